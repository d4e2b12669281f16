//! `scripts/bench --visits`: writes of a replicated service whose members all live in this process, beside openraft.
//!
//! | system | what it is |
//! |---|---|
//! | `ebpf` `udp` | [`electrode_replica::Node`], a thread each, with kernel programs and without (`visits/nodes.rs`) |
//! | `openraft` | that library, its members joined by TCP (`visits/raft.rs`, feature `openraft`) |
//! | `openraft-memory` | the same members, which call each other's functions: there is no network |
//!
//! The service is that of the tutorial: [`Visits`]. Each member has a virtual host of its own, except where there is no network.
//! Writers are tasks of one tokio runtime with a thread for each CPU, as a program with `#[tokio::main]` has it; openraft's
//! members run on the same runtime. A writer writes again as soon as it has its answer.
//!
//! Every answer is checked ([`ledger`]), and every member's state at the end.

pub mod ledger;
mod load;
mod nodes;
#[cfg(feature = "openraft")]
mod raft;
pub mod report;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use clap::ValueEnum;
use electrode::fabric::FabricError;
use electrode_replica::{App, At, OpenError};
use paxos_demo::stop::Stop;
use serde::{Deserialize, Serialize};

use self::ledger::Ledger;
use self::report::Run;

/// How often each page was visited: a write counts one visit and answers how many there are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visits(BTreeMap<String, u64>);

impl Visits {
    fn visit(&mut self, page: String) -> u64 {
        let seen = self.0.entry(page).or_default();
        *seen += 1;
        *seen
    }

    fn of(&self, page: &str) -> u64 {
        self.0.get(page).copied().unwrap_or(0)
    }
}

impl App for Visits {
    type Command = String;
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, page: String, _: At) -> u64 {
        self.visit(page)
    }

    fn read(&self, page: String) -> u64 {
        self.of(&page)
    }
}

/// A running group, and the member at which it is written.
trait Service: Send + Sync + 'static {
    /// Counts a visit.
    fn write(&self, page: String) -> impl Future<Output = Result<u64, String>> + Send;

    /// What one member counts by now, whatever the others do.
    fn count(&self, member: usize, page: &str) -> impl Future<Output = Result<u64, String>> + Send;
}

/// What is compared.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// Electrode's nodes with the eBPF offloads.
    Ebpf,
    /// Electrode's nodes over kernel UDP.
    Udp,
    /// openraft over TCP.
    Openraft,
    /// openraft without a network.
    OpenraftMemory,
}

impl System {
    /// The word on the command line and in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ebpf => "ebpf",
            Self::Udp => "udp",
            Self::Openraft => "openraft",
            Self::OpenraftMemory => "openraft-memory",
        }
    }

    /// Why it cannot be measured in this way.
    pub fn obstacle(self, at: Place) -> Option<&'static str> {
        match self {
            Self::Ebpf | Self::Udp => None,
            _ if !cfg!(feature = "openraft") => Some("this was built without the feature `openraft`"),
            _ if at == Place::Follower => Some("its followers do not forward writes; the application has to"),
            _ => None,
        }
    }

    /// What a reader of its figures must know.
    pub fn note(self) -> Option<&'static str> {
        match self {
            Self::Ebpf | Self::Udp => None,
            Self::Openraft => Some(
                "openraft: log and state in memory; pipelined replication over TCP; each member on \
                 its own virtual host, as with ebpf and udp.",
            ),
            Self::OpenraftMemory => Some(
                "openraft-memory: no network. Members call each other's functions, so nothing is encoded and nothing \
                 crosses the kernel.",
            ),
        }
    }
}

/// At whose node the writers are.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// The leader.
    #[default]
    Leader,
    /// A follower, which forwards every write.
    Follower,
}

/// One run.
#[derive(Copy, Clone, Debug)]
pub struct Spec {
    /// Of what.
    pub system: System,
    /// Members of the group.
    pub members: usize,
    /// Tasks that write.
    pub writers: usize,
    /// Where.
    pub at: Place,
    /// Length of the measured window.
    pub seconds: f64,
    /// Number of the repeat, from 0.
    pub repeat: usize,
}

/// A run and what its answers were.
#[derive(Debug)]
pub struct Measured {
    /// The figures.
    pub run: Run,
    /// All answers.
    pub ledger: Ledger,
}

/// Why a run could not be made.
#[derive(Debug, thiserror::Error)]
pub enum VisitsError {
    /// No virtual hosts.
    #[error(transparent)]
    Fabric(#[from] FabricError),
    /// One of our nodes does not start.
    #[error("member {id}: {source}")]
    Open {
        /// Which.
        id: usize,
        /// Why.
        source: OpenError,
    },
    /// The group does not serve.
    #[error("{} is unavailable: {reason}", system.as_str())]
    NotReady {
        /// Of which system.
        system: System,
        /// What it says.
        reason: String,
    },
    /// The system refused something.
    #[error("cannot {action}: {source}")]
    System {
        /// What was tried.
        action: &'static str,
        /// What the system said.
        source: io::Error,
    },
    /// The user does not want it any more.
    #[error("interrupted; all temporary resources were removed")]
    Interrupted,
}

/// How long what is left of a run may take to end.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a group, writes, checks every answer and every member, and removes it.
pub fn measure(spec: &Spec, stop: &Stop) -> Result<Measured, VisitsError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|source| VisitsError::System { action: "start the writers' threads", source })?;
    let measured = match spec.system {
        System::Ebpf | System::Udp => {
            nodes::start(spec, &runtime).and_then(|group| load::run(&runtime, group, spec, stop))
        }
        #[cfg(feature = "openraft")]
        System::Openraft | System::OpenraftMemory => {
            raft::start(spec, &runtime).and_then(|group| load::run(&runtime, group, spec, stop))
        }
        #[cfg(not(feature = "openraft"))]
        System::Openraft | System::OpenraftMemory => unreachable!("it has an obstacle"),
    };
    // Tasks that still wait for something end here, and with them the last sockets.
    runtime.shutdown_timeout(END_TIMEOUT);
    measured
}
