//! Options of `failover`.

use std::path::PathBuf;

use clap::Args;

use super::choices::GroupArgs;
use super::values::surviving_count;
use electrode_replica::node::config::Timeouts;

/// Options of `failover`.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// Number of replicas; a failover needs at least three.
    #[arg(long, default_value_t = 3, value_parser = surviving_count)]
    pub replicas: usize,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub group: GroupArgs,
    /// Generate a group key and authenticate messages between replicas.
    #[arg(long)]
    pub authenticated: bool,
    /// Stop leaders gracefully (SIGTERM), as for an upgrade, instead of killing them.
    #[arg(long)]
    pub planned: bool,
    /// Run a background load of this many requests per second, and check every response.
    #[arg(long, value_name = "REQUESTS", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub rate: Option<u32>,
    /// Number of leaders to kill.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub kills: u32,
    /// Milliseconds without contact after which followers suspect the leader.
    #[arg(long, value_name = "MS", default_value_t = Timeouts::default().leader_timeout_ms)]
    pub leader_timeout_ms: u64,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}
