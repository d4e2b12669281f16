//! Further options of `bench`, `cluster` and `rejoin`, such as emulated links. They are defined separately
//! because new fields in the commands' argument types would break the public API.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use electrode::fabric::{EmulatedLinks, Fabric, FabricError, LinkProfile};
use serde::Serialize;

use crate::lab::sync_delay::DiskArgs;
use crate::store::VALUE_BYTES_MAX;

const LINKS_HEADING: &str = "Emulated links between replicas (need root; clients bypass them)";
const HOST_HEADING: &str = "CPU time per host (needs root and real-time scheduling)";
/// How long each round-trip time lasts with `--alternate-rtt-ms`.
const RTT_PERIOD: Duration = Duration::from_secs(3);

/// The links between the replicas of a local group.
#[derive(Copy, Clone, Debug, Default, Args, Serialize)]
#[non_exhaustive]
pub struct LinkArgs {
    /// Round-trip time, in milliseconds. At most 250, because it must stay below the default leader timeout.
    #[arg(long, help_heading = LINKS_HEADING, value_name = "MS", default_value_t, allow_negative_numbers = true,
          value_parser = |text: &str| number_in_range(text, 0.0..=250.0))]
    rtt_ms: f64,
    /// Packet loss in each direction (0 to 50).
    #[arg(long, help_heading = LINKS_HEADING, value_name = "PERCENT", default_value_t, allow_negative_numbers = true,
          value_parser = |text: &str| number_in_range(text, 0.0..=50.0))]
    loss_percent: f64,
    /// Rate at which each replica can send to all others together, in Mbit/s (0.1 to 100000) [default: unlimited].
    #[arg(long, help_heading = LINKS_HEADING, value_name = "MBIT", allow_negative_numbers = true,
          value_parser = |text: &str| number_in_range(text, 0.1..=100_000.0))]
    link_mbit: Option<f64>,
    /// Size of the tail-drop queue in front of that limit, in kB (2 to 100000) [default: 1000].
    #[arg(long, help_heading = LINKS_HEADING, value_name = "KB", requires = "link_mbit", allow_negative_numbers = true,
          value_parser = |text: &str| number_in_range(text, 2.0..=100_000.0))]
    queue_kb: Option<f64>,
    /// The percentage of packets that take 0.5 ms longer, so that later ones overtake them (0 to 50).
    #[arg(long, help_heading = LINKS_HEADING, value_name = "PERCENT", default_value_t, allow_negative_numbers = true,
          value_parser = |text: &str| number_in_range(text, 0.0..=50.0))]
    reorder_percent: f64,
    /// A second round-trip time, in milliseconds (0 to 250). It alternates with --rtt-ms every 3 s, so measure for at least 6 s.
    #[arg(long, help_heading = LINKS_HEADING, value_name = "MS", allow_negative_numbers = true,
          value_parser = |text: &str| number_in_range(text, 0.0..=250.0))]
    alternate_rtt_ms: Option<f64>,
}

impl LinkArgs {
    /// Returns whether the links differ from those of a plain bridge.
    pub fn is_emulated(&self) -> bool {
        self.profile() != LinkProfile::default()
    }

    /// Starts the emulation among the first `replicas` hosts, if one is needed.
    pub fn apply(&self, fabric: &Fabric, replicas: usize) -> Result<Option<EmulatedLinks>, FabricError> {
        self.is_emulated().then(|| fabric.emulate_links(replicas, self.profile())).transpose()
    }

    fn profile(&self) -> LinkProfile {
        let mut profile = LinkProfile::default();
        profile.rtt = Duration::from_secs_f64(self.rtt_ms / 1e3);
        profile.loss = self.loss_percent / 100.0;
        profile.bits_per_second = self.link_mbit.map(|mbit| (mbit * 1e6) as u64);
        profile.queue_bytes = self.queue_kb.map_or(profile.queue_bytes, |kb| (kb * 1e3) as u64);
        profile.reordering = self.reorder_percent / 100.0;
        profile.alternate_rtt =
            self.alternate_rtt_ms.map(|ms| (Duration::from_secs_f64(ms / 1e3), RTT_PERIOD));
        profile
    }
}

impl fmt::Display for LinkArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Links between replicas: {} ms round trip", self.rtt_ms)?;
        if let Some(ms) = self.alternate_rtt_ms {
            write!(f, " for the first {} s, then alternating with {ms} ms", RTT_PERIOD.as_secs())?;
        }
        write!(f, ", {} % loss", self.loss_percent)?;
        if self.reorder_percent > 0.0 {
            write!(f, ", {} % reordering", self.reorder_percent)?;
        }
        if let Some(mbit) = self.link_mbit {
            write!(f, ", {mbit} Mbit/s per sender behind a {} kB queue", self.profile().queue_bytes / 1000)?;
        }
        f.write_str(". Clients bypass them.")
    }
}

#[derive(Debug, Default, Args)]
pub(crate) struct Testbed {
    /// Run the replicas from this `paxos-demo` executable, such as an earlier release [default: this one].
    #[arg(long, value_name = "FILE", value_parser = executable)]
    pub program: Option<PathBuf>,
    #[command(flatten)]
    pub links: LinkArgs,
}

impl Testbed {
    /// The IDs of all its options.
    pub(crate) const OPTIONS: [&str; 7] =
        ["program", "rtt_ms", "loss_percent", "link_mbit", "queue_kb", "reorder_percent", "alternate_rtt_ms"];
}

#[derive(Debug, Default, Args)]
#[command(mut_arg("sync_us", |arg| arg.conflicts_with("plot")))]
pub(crate) struct BenchOptions {
    /// Kill one follower with SIGKILL during the warm-up, and measure after the group has reacted.
    #[arg(long, conflicts_with = "plot")]
    pub fail_follower: bool,
    /// Measure the CPU time per request of the leader's host, which limits a group on separate hosts, and of the followers'
    /// hosts. The compared groups take turns of 20 ms on the last CPU, at real-time priority, until each has run for
    /// --seconds. Each client has its own UDP port, --no-gso applies, and --generators has no effect.
    #[arg(long, help_heading = HOST_HEADING, conflicts_with_all = ["plot", "at_least"])]
    pub leader_host: bool,
    /// Let all clients share one socket, like the concurrent calls of one library client. Each request is still a packet of
    /// its own, but the leader's host can merge requests with GRO, and replies with GSO.
    #[arg(long, help_heading = HOST_HEADING, requires = "leader_host")]
    pub one_socket: bool,
    /// Give the leader's host a firewall with connection tracking and NAT, like that of a container host. Needs `nft`.
    #[arg(long, help_heading = HOST_HEADING, requires = "leader_host")]
    pub conntrack: bool,
    /// Compare each eBPF group with one that has `client_path = true`.
    #[arg(long, help_heading = HOST_HEADING, requires = "leader_host", conflicts_with = "one_socket")]
    pub client_path: bool,
    /// Compare each group with one that runs this `paxos-demo` executable, such as an earlier release.
    #[arg(long, help_heading = HOST_HEADING, value_name = "FILE", requires = "leader_host", value_parser = executable)]
    pub against: Option<PathBuf>,
    /// Check the method: compare each group with an identical one. The ratio should be 1.
    #[arg(long, help_heading = HOST_HEADING, requires = "leader_host")]
    pub control: bool,
    /// Check the method: compare each group with one whose leader's host spins for this many microseconds (up to 1000) on
    /// each packet from a client, at the TC hook.
    #[arg(long, help_heading = HOST_HEADING, value_name = "US", requires = "leader_host", allow_negative_numbers = true,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub added_us: Option<u32>,
    #[command(flatten)]
    pub disks: DiskArgs,
    #[command(flatten)]
    pub testbed: Testbed,
}

impl BenchOptions {
    /// Returns a line of the report for each condition that is set.
    pub(crate) fn conditions(&self) -> impl Iterator<Item = String> {
        let failure = self.fail_follower.then(|| {
            "One follower was killed before each measurement. The checks cover the other replicas.".to_owned()
        });
        let leader_host = self.leader_host.then(|| {
            let sockets = if self.one_socket {
                "All clients shared one socket."
            } else {
                "Each client had its own UDP port."
            };
            let firewall = if self.conntrack { " The leader's host tracked connections." } else { "" };
            format!("All hosts shared one CPU, so only the figures per request apply. {sockets}{firewall}")
        });
        self.disks.description().into_iter().chain(failure).chain(leader_host)
    }
}

#[derive(Debug, Default, Args)]
pub(crate) struct RejoinOptions {
    /// Size of the clients' values, up to 1 MiB [default: 64].
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=VALUE_BYTES_MAX as i64))]
    pub payload_bytes: Option<u32>,
    /// Delete the follower's data directory, so that it also fetches the whole state with `process` or `disk`.
    #[arg(long)]
    pub wipe: bool,
    /// Pause the clients during the transfer.
    #[arg(long)]
    pub idle: bool,
    #[command(flatten)]
    pub testbed: Testbed,
}

fn number_in_range(text: &str, range: RangeInclusive<f64>) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("use a number from {} to {}", range.start(), range.end()))
}

fn executable(text: &str) -> Result<PathBuf, String> {
    let path = std::path::absolute(text).map_err(|error| error.to_string())?;
    let is_executable = path.is_file() && rustix::fs::access(&path, rustix::fs::Access::EXEC_OK).is_ok();
    if is_executable { Ok(path) } else { Err("not an executable file".into()) }
}
