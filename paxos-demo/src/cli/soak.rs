//! Options of `soak`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::choices::{BackendChoice, HookChoice, Switch};
use super::values::{client_count, replica_count, seconds};
use crate::lab::report::Batch;

/// Backends whose packets are all counted by destination.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum SoakBackend {
    /// The kernel fast path.
    #[default]
    Ebpf,
    /// Kernel UDP.
    Udp,
}

impl From<SoakBackend> for BackendChoice {
    fn from(backend: SoakBackend) -> Self {
        match backend {
            SoakBackend::Ebpf => Self::Ebpf,
            SoakBackend::Udp => Self::Udp,
        }
    }
}

/// Options of `soak`.
#[derive(Clone, Debug, Args)]
pub struct SoakArgs {
    /// Number of replicas.
    #[arg(long, default_value_t = 5, value_parser = replica_count)]
    pub replicas: usize,
    /// Number of clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_parser = client_count)]
    pub clients: usize,
    /// Duration of the load, in seconds.
    #[arg(long, default_value_t = 600.0, value_parser = seconds)]
    pub seconds: f64,
    /// Network backend.
    #[arg(long, value_enum, default_value_t)]
    pub backend: SoakBackend,
    /// Where the ingress programs are attached.
    #[arg(long, value_enum, default_value_t)]
    pub hook: HookChoice,
    /// Requests per Prepare: 1 or auto.
    #[arg(long, default_value = "auto")]
    pub batch: Batch,
    /// Message authentication.
    #[arg(long, value_enum, default_value = "off")]
    pub authentication: Switch,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}
