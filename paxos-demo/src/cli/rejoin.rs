//! Options of `rejoin` and `regroup`.

use std::path::PathBuf;

use clap::Args;

use super::choices::GroupArgs;
use super::values::{client_count, seconds, surviving_count};

/// Options of `rejoin`.
#[derive(Debug, Args)]
pub struct RejoinArgs {
    /// Number of replicas; at least three, so that a quorum remains.
    #[arg(long, default_value_t = 3, value_parser = surviving_count)]
    pub replicas: usize,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub group: GroupArgs,
    /// Number of clients. Together they send at half of their maximum rate.
    #[arg(long, default_value_t = 16, value_parser = client_count)]
    pub clients: usize,
    /// Size of the transferred state, in MB.
    #[arg(long, value_name = "MB", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub state_mb: u64,
    /// Unmeasured delay between killing and restarting the follower. A virtual machine may stall during it, while its
    /// host reclaims the freed memory.
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    pub away: u16,
    /// Duration of the baseline windows. Choose about the duration of the transfer, so that rare machine stalls affect
    /// both equally.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Number of repetitions on the same group.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub repeat: u16,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

/// Options of `regroup`.
#[derive(Debug, Args)]
pub struct RegroupArgs {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub group: GroupArgs,
    /// Number of clients. Together they send at half of their maximum rate.
    #[arg(long, default_value_t = 16, value_parser = client_count)]
    pub clients: usize,
    /// Duration of a window, in which the group grows from three voters to five and shrinks to three.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Pairs of windows.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub repeat: u16,
}
