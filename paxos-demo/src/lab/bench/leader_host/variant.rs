//! The variants of a run. Each has a group of its own, and all take part in the same turns.

use std::path::Path;
use std::time::Duration;

use crate::lab::cluster::Spec;
use crate::lab::testbed::BenchOptions;
use crate::server::choices::BackendChoice;

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Variant<'a> {
    /// The run as planned.
    Plain,
    /// An identical group, which shows the noise of the method.
    Control,
    /// The leader's host spends this much more on each packet from a client.
    Added(Duration),
    /// The replicas have `client_path = true`.
    ClientPath,
    /// The replicas run this executable.
    Against(&'a Path),
}

impl<'a> Variant<'a> {
    /// Returns [`Self::Plain`], followed by the variants that the options ask for.
    pub(crate) fn requested(options: &'a BenchOptions, backend: BackendChoice) -> Vec<Self> {
        let mut variants = vec![Self::Plain];
        variants.extend((options.client_path && backend == BackendChoice::Ebpf).then_some(Self::ClientPath));
        variants.extend(options.control.then_some(Self::Control));
        variants.extend(options.added_us.map(|us| Self::Added(Duration::from_micros(us.into()))));
        variants.extend(options.against.as_deref().map(Self::Against));
        variants
    }

    /// Returns the name in the table and in the JSON report.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::ClientPath => "client_path",
            Self::Control => "control",
            Self::Added(_) => "added",
            Self::Against(_) => "against",
        }
    }

    pub(crate) fn configure(self, cluster: &mut Spec) {
        if let Self::Against(program) = self {
            cluster.program = program.to_owned();
        }
    }

    pub(crate) fn added_cost(self) -> Duration {
        if let Self::Added(cost) = self { cost } else { Duration::ZERO }
    }
}
