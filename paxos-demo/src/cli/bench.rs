//! Options of `bench`.

use std::path::PathBuf;

use clap::Args;

use super::choices::{BackendChoice, FastPathArgs, Switch};
use super::values::{client_count, log_slots, mtu, replica_count, seconds};
use crate::lab::report::Batch;
use crate::lab::workload::Skew;
use electrode_replica::node::config::{Durability, LOG_SLOTS_DEFAULT, MTU_DEFAULT};

/// Options of `bench`.
#[derive(Debug, Args)]
pub struct BenchArgs {
    /// Sizes of the group.
    #[arg(long, value_delimiter = ',', default_value = "3,5,7", value_parser = replica_count)]
    pub replicas: Vec<usize>,
    /// Backends to compare: ebpf, udp, udp-sendto, udp-multicast.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "udp,ebpf")]
    pub backends: Vec<BackendChoice>,
    /// Number of clients, each with one request in flight.
    #[arg(long, value_delimiter = ',', default_value = "1,16", value_parser = client_count)]
    pub clients: Vec<usize>,
    /// Open-loop arrival rates in requests per second; requests queue while all clients are busy. The default is a
    /// closed loop: each client sends its next request when it gets a response.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub rate: Vec<u32>,
    /// Requests per Prepare: 1 or auto.
    #[arg(long, value_delimiter = ',', default_value = "1")]
    pub batch: Vec<Batch>,
    /// Value size in bytes.
    #[arg(long, value_delimiter = ',', default_value = "64")]
    pub payload_bytes: Vec<usize>,
    /// Message authentication: off, on or both.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "off")]
    pub authentication: Vec<Switch>,
    /// Percentages of requests that are reads, each from 0 to 100; the rest are writes [default: one in eight].
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: Vec<u8>,
    /// Total number of keys, rounded up so that each client owns an equal share. All are written before the measurement
    /// [default: four per client, used in turn].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=2_000_000))]
    pub keys: Vec<u32>,
    /// Access distribution over a client's keys: uniform, zipf or both.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "uniform", requires = "keys")]
    pub skew: Vec<Skew>,
    /// Read leases: on, off or both.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "on")]
    pub read_leases: Vec<Switch>,
    /// The leader's kernel read cache: on, off or both.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "on")]
    pub kernel_reads: Vec<Switch>,
    /// Threads that send the leader's Prepares, with every backend: 1, 2 or both.
    #[arg(long, value_delimiter = ',', default_value = "1", value_parser = clap::value_parser!(u8).range(1..=2))]
    pub leader_threads: Vec<u8>,
    /// Send each request in its own packet, like clients on separate hosts. By default, simultaneous requests are sent
    /// as one batch, which is cheaper.
    #[arg(long)]
    pub apart: bool,
    /// Load generator threads, each with its own socket and at least one client. On one machine, kernel-served reads
    /// use the CPU time of the requesting thread.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub generators: u8,
    /// Durability modes: one or more of memory, process and disk.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "memory")]
    pub durability: Vec<Durability>,
    /// Log slots per replica, powers of two from 16 to 65536. Below 4096, the quorum window (twice the limit of ops in
    /// flight) shrinks to the same size.
    #[arg(long, value_delimiter = ',', default_values_t = [LOG_SLOTS_DEFAULT], value_parser = log_slots)]
    pub log_slots: Vec<u32>,
    /// MTUs between replicas, up to 9000. Above 1500, Prepares use jumbo frames.
    #[arg(long, value_name = "BYTES", value_delimiter = ',', default_values_t = [MTU_DEFAULT], value_parser = mtu)]
    pub mtu: Vec<u32>,
    /// Also run ebpf with each offload on its own.
    #[arg(long)]
    pub each_offload: bool,
    /// Fail if the median throughput ratio ebpf / udp is below this value, or if a pair of runs is missing.
    #[arg(long, value_name = "RATIO")]
    pub at_least: Option<f64>,
    /// Measurement duration per run, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Runs of each setting and backend.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub repeat: u16,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub fast_path: FastPathArgs,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write SVG charts to this directory. They show only one MTU, read percentage and key set.
    #[arg(long, value_name = "DIR")]
    pub plot: Option<PathBuf>,
}
