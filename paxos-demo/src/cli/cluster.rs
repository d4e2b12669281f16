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
    /// Replicas of the group.
    #[arg(long, default_value_t = 5, value_parser = replica_count)]
    pub replicas: usize,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub group: GroupArgs,
    /// Requests in a Prepare: 1 or auto.
    #[arg(long, default_value = "auto")]
    pub batch: Batch,
    /// Longest packet between replicas: above 1500, and up to 9000, Prepares are jumbo frames.
    #[arg(long, value_name = "BYTES", default_value_t = MTU_DEFAULT, value_parser = mtu)]
    pub mtu: u32,
    /// Each replica answers the reads of its Redis clients itself; they stay linearizable.
    #[arg(long)]
    pub follower_reads: bool,
    /// Replica i serves Redis clients on this port plus i, on the loopback address.
    #[arg(long, value_name = "PORT", default_value_t = 7000)]
    pub resp_port: u16,
    /// Once every replica serves, write its address, pid and namespace to this file.
    #[arg(long, value_name = "FILE")]
    pub ready_file: Option<PathBuf>,
    /// Start a replica that died again after so long, with its data directory.
    #[arg(long, value_name = "MS")]
    pub restart_after_ms: Option<u64>,
    /// Keep the replicas' state here [default: a temporary directory].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Make a key for the group: replicas believe each other by it.
    #[arg(long)]
    pub authenticated: bool,
    /// Run the replicas as this user; needs root. Their directories become that user's.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Restart the replicas of the `cluster` that already keeps a group up in --data-dir, with the program as it is on disk
    /// now: one after the other, so that clients are served all the time. Returns once all serve again; Ctrl-C spares those
    /// whose turn has not come.
    #[arg(long, requires = "data_dir", conflicts_with_all = [
        "replicas", "backend", "offloads", "hook", "durability", "batch", "mtu", "resp_port", "ready_file", "restart_after_ms",
        "follower_reads",
        "authenticated", "user",
    ])]
    pub rolling_restart: bool,
}
