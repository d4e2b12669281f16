//! Options of `cluster`.

use std::path::PathBuf;

use clap::Args;

use super::choices::GroupArgs;
use super::values::{mtu, replica_count};
use crate::lab::report::Batch;
use electrode_replica::node::config::MTU_DEFAULT;

/// Options of `cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Number of replicas.
    #[arg(long, default_value_t = 5, value_parser = replica_count)]
    pub replicas: usize,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub group: GroupArgs,
    /// Requests per Prepare: 1 or auto.
    #[arg(long, default_value = "auto")]
    pub batch: Batch,
    /// MTU between replicas, up to 9000. Above 1500, Prepares use jumbo frames.
    #[arg(long, value_name = "BYTES", default_value_t = MTU_DEFAULT, value_parser = mtu)]
    pub mtu: u32,
    /// Let each replica serve linearizable reads to its own Redis clients.
    #[arg(long)]
    pub follower_reads: bool,
    /// Replica i serves Redis clients on this port plus i, on the loopback address.
    #[arg(long, value_name = "PORT", default_value_t = 7000)]
    pub resp_port: u16,
    /// When all replicas are ready, write their addresses, PIDs and namespaces to this file.
    #[arg(long, value_name = "FILE")]
    pub ready_file: Option<PathBuf>,
    /// Restart a crashed replica with its data directory after this many milliseconds.
    #[arg(long, value_name = "MS")]
    pub restart_after_ms: Option<u64>,
    /// Keep the replicas' state here [default: a temporary directory].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Generate a group key and authenticate messages between replicas.
    #[arg(long)]
    pub authenticated: bool,
    /// Run the replicas as this user, who becomes the owner of their directories; needs root.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Restart the replicas of the `cluster` running in --data-dir with the executable now on disk, one at a time, so
    /// that the group stays available. Returns when all are ready; Ctrl-C skips the remaining replicas.
    #[arg(long, requires = "data_dir", conflicts_with_all = [
        "replicas", "backend", "offloads", "hook", "durability", "batch", "mtu", "resp_port", "ready_file", "restart_after_ms",
        "follower_reads",
        "authenticated", "user",
    ])]
    pub rolling_restart: bool,
}
