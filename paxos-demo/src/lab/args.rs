//! Command-line options of the commands that run local clusters, benchmarks and fault tests.

mod values;

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use self::values::{
    client_count, fault_tolerant_replica_count, group_count, log_slots, mtu, replica_count, seconds,
};
use crate::lab::report::Batch;
use crate::lab::workload::Skew;
use crate::server::choices::{BackendChoice, FastPathArgs, GroupArgs, HookChoice, Switch};
use electrode_replica::internal::config::{LOG_SLOTS_DEFAULT, MTU_DEFAULT};
use electrode_replica::{Durability, Timeouts};

/// Options of `cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Number of replicas.
    #[arg(long, default_value_t = 5, value_parser = replica_count)]
    pub replicas: usize,
    #[command(flatten)]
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
    /// Generate a group key and authenticate messages between replicas. An existing keys.toml and clients.toml in
    /// --data-dir are used instead, and may enable encryption.
    #[arg(long)]
    pub authenticated: bool,
    /// Run the replicas as this user, who becomes the owner of their directories; needs root.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Restart the replicas of the `cluster` running in --data-dir with the executable now on disk, one at a time, so
    /// that the group stays available. The leader restarts last, and the replicas use the timeouts that are now in
    /// cluster.toml. Returns when all are ready; Ctrl-C skips the remaining replicas.
    #[arg(long, requires = "data_dir", conflicts_with_all = [
        "replicas", "backend", "offloads", "hook", "durability", "batch", "mtu", "resp_port", "ready_file", "restart_after_ms",
        "follower_reads",
        "authenticated", "user",
    ])]
    pub rolling_restart: bool,
}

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
    /// Value size in bytes, up to 1 MiB.
    #[arg(long, value_delimiter = ',', default_value = "64")]
    pub payload_bytes: Vec<usize>,
    /// Message authentication: `off`, `on` or `off,on`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "off")]
    pub authentication: Vec<Switch>,
    /// Encryption of the members' and the clients' traffic, which includes authentication: `off`, `on` or `off,on`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "off")]
    pub encryption: Vec<Switch>,
    /// Percentages of requests that are reads, each from 0 to 100; the rest are writes [default: one in eight].
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: Vec<u8>,
    /// Total number of keys, rounded up so that each client owns an equal share. All are written before the measurement
    /// [default: four per client, used in turn].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=2_000_000))]
    pub keys: Vec<u32>,
    /// Access distribution over a client's keys: `uniform`, `zipf` or `uniform,zipf`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "uniform", requires = "keys")]
    pub skew: Vec<Skew>,
    /// Read leases: `on`, `off` or `on,off`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "off")]
    pub read_leases: Vec<Switch>,
    /// The leader's kernel read cache: `on`, `off` or `on,off`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "on")]
    pub kernel_reads: Vec<Switch>,
    /// Threads that send the leader's Prepares, with every backend: `1`, `2` or `1,2`.
    #[arg(long, value_delimiter = ',', default_value = "1", value_parser = clap::value_parser!(u8).range(1..=2))]
    pub leader_threads: Vec<u8>,
    /// Send each request in its own packet, like clients on separate hosts. By default, simultaneous requests are sent
    /// as one batch, which is cheaper.
    #[arg(long = "no-gso")]
    pub no_gso: bool,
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
    pub fast_path: FastPathArgs,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write SVG charts to this directory. They show only one MTU, read percentage and key set.
    #[arg(long, value_name = "DIR")]
    pub plot: Option<PathBuf>,
}

const LOAD_AFTER_HELP: &str = "The generator writes four keys per client, with the prefix `electrode-load:`, and checks every response. It removes these keys when it finishes, also after Ctrl-C. They remain if it is killed or the group stops responding.

If one generator is not enough, start several at the same time, on any hosts, and merge their reports:

  paxos-demo load --config cluster.toml --start-at TIME --json a.json    # TIME: $(($(date +%s) + 10)), the same for all
  paxos-demo load --merge a.json b.json --json all.json

Exit codes: 0 success, 1 failure (a response was wrong or missing, or throughput was below the arrival rate), 2 usage error";

/// Options of `load`.
#[derive(Debug, Args)]
#[command(after_help = LOAD_AFTER_HELP)]
pub struct LoadArgs {
    /// The group's cluster.toml.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Network namespace from which to connect to the group.
    #[arg(long, value_name = "PATH")]
    pub netns: Option<PathBuf>,
    /// Number of clients, each with one request in flight. Several values give one run each.
    #[arg(long, value_delimiter = ',', default_value = "16", value_parser = client_count)]
    pub clients: Vec<usize>,
    /// Open-loop arrival rates in requests per second; requests queue while all clients are busy, and latency counts
    /// from the scheduled arrival. The default is a closed loop: each client sends its next request when it gets a
    /// response.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub rate: Vec<u32>,
    /// Value size in bytes, up to 1 MiB.
    #[arg(long, value_delimiter = ',', default_value = "64")]
    pub payload_bytes: Vec<usize>,
    /// Percentages of requests that are reads, each from 0 to 100; the rest are writes [default: one in eight].
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: Vec<u8>,
    /// Send each request in its own packet, like clients on separate hosts. By default, simultaneous requests are sent
    /// as one batch, which is cheaper.
    #[arg(long = "no-gso")]
    pub no_gso: bool,
    /// Measurement duration per run, in seconds, after a warm-up of half a second.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Runs of each setting.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub repeat: u16,
    /// Start at this Unix time, in seconds (as printed by `date +%s`).
    #[arg(long, value_name = "TIME")]
    pub start_at: Option<u64>,
    /// Merge these reports of concurrent generators instead of generating load.
    #[arg(long = "merge", value_name = "REPORT", num_args = 1..,
          conflicts_with_all = ["netns", "rate", "reads", "no_gso", "start_at"])]
    pub join: Vec<PathBuf>,
    /// Write the report to this file, with the histogram of each run's latencies.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write SVG charts to this directory.
    #[arg(long, value_name = "DIR")]
    pub plot: Option<PathBuf>,
}

/// Options of `plot`.
#[derive(Debug, Args)]
pub struct PlotArgs {
    /// Reports of `bench --json` and `load --json`.
    #[arg(required = true, value_name = "REPORT")]
    pub reports: Vec<PathBuf>,
    /// Output directory for the SVG charts.
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
}

/// Options of `demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Number of replicas.
    #[arg(long, default_value_t = 5, value_parser = replica_count)]
    pub replicas: usize,
    /// Measurement duration per run, in seconds.
    #[arg(long, default_value_t = 3.0, value_parser = seconds)]
    pub seconds: f64,
    /// Backend to run; auto compares eBPF with UDP where possible.
    #[arg(long, value_enum, default_value_t)]
    pub backend: BackendChoice,
    /// Generate a key for each group and authenticate messages between replicas.
    #[arg(long)]
    pub authenticated: bool,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

/// Options of `failover`.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// Number of replicas; a failover needs at least three.
    #[arg(long, default_value_t = 3, value_parser = fault_tolerant_replica_count)]
    pub replicas: usize,
    #[command(flatten)]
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

/// Options of `rejoin`.
#[derive(Debug, Args)]
pub struct RejoinArgs {
    /// Number of replicas; at least three, so that a quorum remains.
    #[arg(long, default_value_t = 3, value_parser = fault_tolerant_replica_count)]
    pub replicas: usize,
    #[command(flatten)]
    pub group: GroupArgs,
    /// Number of clients. Together they send at half of their maximum rate.
    #[arg(long, default_value_t = 16, value_parser = client_count)]
    pub clients: usize,
    /// Size of the transferred state, in MB.
    #[arg(long, value_name = "MB", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub state_mb: u64,
    /// Unmeasured delay between killing and restarting the follower. A virtual machine may stall during it, while its
    /// host reclaims the freed memory.
    #[arg(long = "downtime", default_value_t = 0, value_name = "SECONDS")]
    pub downtime_s: u16,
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
    pub group: GroupArgs,
    /// Number of clients. Together they send at half of their maximum rate.
    #[arg(long, default_value_t = 16, value_parser = client_count)]
    pub clients: usize,
    /// Duration of a window, in which the group grows from three voters to five and shrinks to three.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Number of repetitions. Each measures one window with membership changes and one without.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub repeat: u16,
}

/// Where the leaders of several groups are.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Leaders {
    /// All on one host.
    #[default]
    Together,
    /// Round-robin across the hosts.
    Spread,
}

/// Options of `groups`.
#[derive(Clone, Debug, Args)]
pub struct GroupsArgs {
    /// Numbers of concurrent groups.
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8", value_parser = group_count)]
    pub groups: Vec<u16>,
    /// Leader placement: together, spread.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "together")]
    pub leaders: Vec<Leaders>,
    /// Replicas per group.
    #[arg(long, default_value_t = 3, value_parser = replica_count)]
    pub replicas: usize,
    /// Clients per group, each with one request in flight.
    #[arg(long, default_value_t = 16, value_parser = client_count)]
    pub clients: usize,
    /// Backends to compare: ebpf, udp, udp-sendto.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "udp,ebpf")]
    pub backends: Vec<BackendChoice>,
    /// Requests per Prepare: 1 or auto.
    #[arg(long, default_value = "1")]
    pub batch: Batch,
    /// Measurement duration per run, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    pub seconds: f64,
    /// Runs per group count and backend.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub repeat: u16,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

/// The backends that `soak` supports. Its packet accounting needs every sent packet to be counted per destination.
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

/// Parses the options of one command.
#[cfg(test)]
pub(super) fn parse_options<A: Args>(line: &str) -> A {
    let command = A::augment_args(clap::Command::new("test").no_binary_name(true));
    A::from_arg_matches(&command.try_get_matches_from(line.split_whitespace()).unwrap()).unwrap()
}
