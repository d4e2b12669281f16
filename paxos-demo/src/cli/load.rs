//! Options of `load`.

use std::path::PathBuf;

use clap::Args;

use super::values::{client_count, seconds};

/// What it leaves behind, and how several are one.
const MORE: &str = "The generator writes four keys per client, with the prefix `electrode-load:`, and checks every response. It removes these keys when it finishes, also after Ctrl-C. They remain if it is killed or the group stops responding.

If one generator is not enough, start several at the same time, on any hosts, and merge their reports:

  paxos-demo load --config cluster.toml --start-at TIME --json a.json    # TIME: $(($(date +%s) + 10)), the same for all
  paxos-demo load --join a.json b.json --json all.json

Exit codes: 0 success, 1 failure (a response was wrong or missing, or throughput was below the arrival rate), 2 usage error";

/// Options of `load`.
#[derive(Debug, Args)]
#[command(after_help = MORE)]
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
    /// Value size in bytes.
    #[arg(long, value_delimiter = ',', default_value = "64")]
    pub payload_bytes: Vec<usize>,
    /// Percentages of requests that are reads, each from 0 to 100; the rest are writes [default: one in eight].
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: Vec<u8>,
    /// Send each request in its own packet, like clients on separate hosts. By default, simultaneous requests are sent
    /// as one batch, which is cheaper.
    #[arg(long)]
    pub apart: bool,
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
    #[arg(long, value_name = "REPORT", num_args = 1..,
          conflicts_with_all = ["netns", "rate", "reads", "apart", "start_at"])]
    pub join: Vec<PathBuf>,
    /// Write the report to this file, with the histogram of each run's latencies.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write SVG charts to this directory.
    #[arg(long, value_name = "DIR")]
    pub plot: Option<PathBuf>,
}
