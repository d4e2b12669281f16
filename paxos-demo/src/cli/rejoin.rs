//! Options of `rejoin` and `regroup`.

use std::path::PathBuf;

use clap::Args;

use super::choices::GroupArgs;
use super::values::{client_count, seconds, surviving_count};

/// Options of `rejoin`.
#[derive(Debug, Args)]
pub struct RejoinArgs {
    /// Replicas of the group: at least three, or the others could not go on.
    #[arg(long, default_value_t = 3, value_parser = surviving_count)]
    pub replicas: usize,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub group: GroupArgs,
    /// Clients, which together ask half as much as they could.
    #[arg(long, default_value_t = 16, value_parser = client_count)]
    pub clients: usize,
    /// Size of the state that is fetched, in MB.
    #[arg(long, value_name = "MB", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub state_mb: u64,
    /// Time between the follower's death and its start, which is not measured. A virtual machine may stand still meanwhile, while its
    /// host takes back the memory that was freed.
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    pub away: u16,
    /// Length of the windows that are compared with it. A machine's rare stalls count alike only if they are about as long as the transfer.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Times to do it with one group.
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
    /// Clients, which together ask half as much as they could.
    #[arg(long, default_value_t = 16, value_parser = client_count)]
    pub clients: usize,
    /// Length of a window, in which three become five and three again.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Pairs of windows.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub repeat: u16,
}
