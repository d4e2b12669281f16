//! The cluster configuration, `cluster.toml`, which members and clients share.
//!
//! An invalid file is rejected as a whole, with the line and the reason. Unknown keys are errors, so that a
//! misspelt setting is not silently ignored.

mod durability;
mod durable_file;
mod file;
pub(crate) mod group;
pub(crate) mod hosts;
mod init;
pub(crate) mod key_file;
pub(crate) mod lookups;
mod protection;
mod save;
mod text;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::time::Duration;

use electrode::internal::abi;
use serde::{Deserialize, Serialize};

pub use self::durability::Durability;
pub use self::durable_file::{create_config, save_config};
pub use self::hosts::HostNames;
pub use self::init::InitError;
pub use self::protection::Unprotected;
pub use electrode::config::Offloads as OffloadChoice;

pub(crate) use self::file::timeout_fields;
use crate::machine::RESPONSE_BYTES_MAX;
use crate::wire::message::COMMAND_OVERHEAD;

/// Default limit on the number of ops in flight.
pub const WINDOW_OPS: u64 = 4096;
/// Default number of log slots. With [`PAYLOAD_BYTES_MAX_DEFAULT`], they take just under 24 MiB per replica.
pub const LOG_SLOTS_DEFAULT: u32 = 16_384;
/// Default payload capacity of a log slot, which fills an MTU of 1500 over IPv4.
pub const PAYLOAD_BYTES_MAX_DEFAULT: u32 = abi::PAYLOAD_BYTES_MAX as u32;
/// Default MTU of the network between members.
pub const MTU_DEFAULT: u32 = 1500;
/// Maximum MTU, that of jumbo frames.
pub const MTU_MAX: u32 = abi::JUMBO_MTU as u32;
/// Minimum payload capacity. It lets a write's response of the default maximum size fit in one datagram.
pub const PAYLOAD_BYTES_MIN: u32 = (COMMAND_OVERHEAD + RESPONSE_BYTES_MAX) as u32;
/// Default number of quorum rounds in flight.
pub const QUORUM_WINDOW_DEFAULT: u32 = 4096;
/// Maximum number of log slots. With jumbo frames, only half as many fit in [`LOG_BYTES_MAX`].
pub const LOG_SLOTS_MAX: u32 = 1 << 16;
/// Maximum size of a replica's kernel log, which is locked memory.
pub const LOG_BYTES_MAX: u64 = 288 << 20;
const _: () = assert!(LOG_SLOTS_MAX as u64 * slot_bytes(PAYLOAD_BYTES_MAX_DEFAULT) <= LOG_BYTES_MAX);
/// Returns the size of a log slot with the given payload capacity (`paper-notes/wire-format.md`, `elec_slots`).
pub const fn slot_bytes(payload_bytes_max: u32) -> u64 {
    abi::SLOT_HEADER_BYTES as u64 + (payload_bytes_max as u64).next_multiple_of(8) + 8
}

/// Size limit of the file. Even 32 replicas with every setting take only a few kilobytes.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Minimum value of `state_bytes_max`. It leaves room for more than one value of the maximum size.
pub const STATE_BYTES_MIN: u64 = 4 << 20;

/// Maximum payload over IPv6, whose header is 20 bytes longer than IPv4's.
pub const PAYLOAD_BYTES_MAX_IPV6: u32 = PAYLOAD_BYTES_MAX_DEFAULT - 20;

/// How many requests share a Prepare.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Batching {
    /// One request per Prepare, as in the paper.
    One,
    /// As many as are waiting when the pipeline has room. If writes wait for a sync, the leader also holds them
    /// briefly, so that they share one (group commit).
    #[default]
    Auto,
}

/// Timeouts. Those in milliseconds range from 1 to 600000.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    /// Time after which the leader resends an op to the peers that have not acknowledged it (L6).
    /// The leader waits longer if it measures a longer round trip.
    pub resend_timeout_ms: u64,
    /// Time after which an idle leader sends its commit number to the followers (F10).
    /// After a burst of writes, it waits four times as long.
    pub commit_notice_delay_ms: u64,
    /// Interval between an idle leader's heartbeats.
    pub heartbeat_interval_ms: u64,
    /// Time without a message from the leader after which a follower sends a pre-vote. A quorum of pre-votes
    /// starts a view change. A leader that hears no quorum steps down after twice this time.
    ///
    /// It must be at least twice `heartbeat_interval_ms`, and above `resend_timeout_ms`, so that one lost packet
    /// causes no election.
    pub leader_timeout_ms: u64,
    /// Time after which a client resends a request. It doubles with each retry, up to eight times this value.
    ///
    /// A client adapts its first delay to the round trip that it measures. On a fast network, the delay falls to
    /// as little as 1/16 of this value. On a slow one, it rises to at most a quarter of `request_timeout_ms`.
    pub client_retry_ms: u64,
    /// Time after which a client gives up on a request.
    pub request_timeout_ms: u64,
    /// Time for which the leader busy-polls before it sleeps, because waking on an idle CPU is slow. Zero disables busy-polling.
    pub busy_poll_us: u64,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            resend_timeout_ms: 20,
            commit_notice_delay_ms: 2,
            heartbeat_interval_ms: 50,
            leader_timeout_ms: 300,
            client_retry_ms: 100,
            request_timeout_ms: 5000,
            busy_poll_us: 50,
        }
    }
}

impl Timeouts {
    /// Returns [`Timeouts::client_retry_ms`] as a duration.
    pub fn client_retry(&self) -> Duration {
        Duration::from_millis(self.client_retry_ms)
    }

    /// Returns [`Timeouts::request_timeout_ms`] as a duration.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms)
    }
}

/// A validated cluster configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The group number. Packets of other groups are ignored (F1).
    pub group: u32,
    /// Address and port of each replica; the position is the replica's index.
    pub replicas: Vec<SocketAddr>,
    /// The original addresses of the replicas that have moved. They still identify those replicas.
    pub first_addresses: BTreeMap<usize, SocketAddr>,
    /// The replicas that are configured by host name. `replicas` holds the resolved addresses.
    pub host_names: HostNames,
    /// The number of learners, which are the last entries of `replicas`.
    pub observers: usize,
    /// The durability of an acknowledged write.
    pub durability: Durability,
    /// Whether durability `memory` was chosen. Otherwise that value means that there is no choice yet, and nodes and
    /// clients refuse the group. [`Group::set_durability`](crate::Group::set_durability) sets both fields.
    pub is_memory_explicit: bool,
    /// The protocol steps that are offloaded to the kernel.
    pub offloads: OffloadChoice,
    /// How the leader fills a Prepare.
    pub batching: Batching,
    /// Whether the leader serves reads locally while it holds a lease. It is off by default, because a leader whose
    /// clock stands still, as in a paused virtual machine, then serves stale reads.
    pub read_leases: bool,
    /// Whether the leader's kernel read cache serves repeated reads during the lease.
    pub kernel_reads: bool,
    /// Whether followers serve reads, including those of their own process, as quorum reads.
    pub follower_reads: bool,
    /// Threads that send a leader's Prepares: 1 or 2.
    pub leader_threads: u8,
    /// Timeouts.
    pub timeouts: Timeouts,
    /// Slots of a replica's kernel log, a power of two. The log is locked memory, and each slot takes the payload
    /// of the largest Prepare plus 72 bytes.
    pub log_slots: u32,
    /// Maximum payload of a client's datagram. Without jumbo frames, it is also the maximum payload of a Prepare.
    pub payload_bytes_max: u32,
    /// The MTU. Above [`MTU_DEFAULT`], Prepares use jumbo frames if every member enables them and the path MTU allows it.
    pub mtu: u32,
    /// Quorum rounds in flight, a power of two. It limits the [ops in flight](Self::window_ops), and so the size of
    /// a command, which may take only half of those ops so that other requests cannot starve it.
    pub quorum_window: u32,
    /// The group's key file ([`crate::config::key_file`]), relative to the configuration file's directory.
    /// [`ClusterConfig::load`] resolves the path. Without a key file, nothing is authenticated.
    pub key_file: Option<PathBuf>,
    /// The clients' key file, resolved like `key_file`. If it is set, members ignore clients without a key.
    pub client_key_file: Option<PathBuf>,
    /// Whether members refuse settings that admit strangers or that a reboot defeats. It is `true` by default. A group beyond
    /// loopback then needs both key files, and keeps no log on tmpfs. Front ends such as Redis require passwords from other hosts.
    pub protected: bool,
    /// The log level, for programs that take it from this file.
    pub log_level: LogLevel,
}

/// Valid values of `loss_window_ms`.
pub(crate) const LOSS_WINDOW_MS: RangeInclusive<u64> = 10..=600_000;

/// The minimum severity of logged events.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Failures that stop a member or one of its components.
    Error,
    /// Conditions that need an operator's attention.
    Warn,
    /// All events.
    #[default]
    Info,
}

impl LogLevel {
    /// Returns the setting as a line of cluster.toml.
    pub(crate) fn to_toml_line(self) -> String {
        format!("log_level = \"{self:?}\"").to_lowercase()
    }
}

/// Why a configuration was refused.
#[derive(thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {}: {source}; check the path", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// A line of the file is wrong.
    #[error("{}line {line}: {reason}", file_prefix(path.as_deref()))]
    Line {
        /// The file, where there is one.
        path: Option<PathBuf>,
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong with it and what to write instead.
        reason: String,
    },
    /// A host name does not resolve.
    #[error(
        "{}line {line}: cannot resolve '{host}': {source}. Is it in DNS or /etc/hosts?", file_prefix(path.as_deref())
    )]
    UnknownHost {
        /// The file, where there is one.
        path: Option<PathBuf>,
        /// The line number, starting at 1.
        line: usize,
        /// The host name and port.
        host: String,
        /// The cause.
        source: std::io::Error,
    },
}

fn file_prefix(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| format!("{}: ", path.display()))
}

/// Reads a file of at most [`FILE_BYTES_MAX`].
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let too_long = || {
        io::Error::new(io::ErrorKind::FileTooLarge, "the file exceeds the 64 KiB limit for a cluster.toml")
    };
    if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(too_long());
    }
    let mut bytes = Vec::new();
    // The metadata of a pipe has no length.
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX { Err(too_long()) } else { Ok(bytes) }
}

/// Returns the 1-based line number of a byte offset.
pub(crate) fn line_of(text: &str, offset: usize) -> usize {
    text::line_after(&text.as_bytes()[..offset.min(text.len())])
}

impl ConfigError {
    fn at(text: &str, span: Range<usize>, reason: impl Into<String>) -> Self {
        Self::Line { path: None, line: line_of(text, span.start), reason: reason.into() }
    }

    fn in_file(mut self, file: &Path) -> Self {
        if let Self::Line { path, .. } | Self::UnknownHost { path, .. } = &mut self {
            *path = Some(file.to_owned());
        }
        self
    }
}

impl ClusterConfig {
    /// Creates a configuration with these replicas and default settings. Its durability is still to be chosen.
    pub fn new(group: u32, replicas: Vec<SocketAddr>) -> Self {
        let ipv6 = replicas.first().is_some_and(SocketAddr::is_ipv6);
        Self {
            group,
            replicas,
            first_addresses: BTreeMap::new(),
            host_names: HostNames::default(),
            observers: 0,
            durability: Durability::Memory,
            is_memory_explicit: false,
            offloads: OffloadChoice::default(),
            batching: Batching::default(),
            read_leases: false,
            kernel_reads: true,
            follower_reads: false,
            leader_threads: 1,
            timeouts: Timeouts::default(),
            log_slots: LOG_SLOTS_DEFAULT,
            payload_bytes_max: if ipv6 { PAYLOAD_BYTES_MAX_IPV6 } else { PAYLOAD_BYTES_MAX_DEFAULT },
            mtu: MTU_DEFAULT,
            quorum_window: QUORUM_WINDOW_DEFAULT,
            key_file: None,
            client_key_file: None,
            protected: true,
            log_level: LogLevel::Info,
        }
    }

    /// Returns why nodes and clients would refuse the group, if no durability has been chosen for it.
    pub(crate) fn missing_durability(&self) -> Option<&'static str> {
        (self.durability == Durability::Memory && !self.is_memory_explicit).then_some(
            "the group has no durability: call Group::set_durability with Disk, Process or Memory. A group that has run \
             without that call must keep its mode, so call `set_durability(Durability::Memory)` for it",
        )
    }

    /// Returns the payload capacity of a log slot, which is the largest Prepare that this member accepts.
    pub fn prepare_bytes_max(&self) -> u32 {
        let standard = if self.is_ipv6() { PAYLOAD_BYTES_MAX_IPV6 } else { PAYLOAD_BYTES_MAX_DEFAULT };
        if self.mtu > MTU_DEFAULT { standard + (self.mtu - MTU_DEFAULT) } else { self.payload_bytes_max }
    }

    /// Returns the limit on ops in flight. It is below the number of round slots, which are indexed by op (L1).
    pub fn window_ops(&self) -> u64 {
        WINDOW_OPS.min(u64::from(self.quorum_window) / 2)
    }

    /// Reads and validates a file. A host name that does not resolve gets the unspecified address, because a
    /// client does not need every member.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        group::Group::load_partial(path).map(|group| group.config)
    }

    /// Parses and validates the text of a file. Host names are not resolved, and get the unspecified address.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        file::parse(text, &mut hosts::unspecified).map(|group| group.config)
    }

    /// Returns the configuration as the text of a `cluster.toml`.
    pub fn to_toml(&self) -> String {
        file::write(&self.clone().into())
    }

    /// Writes the file. [`Group::save`](crate::Group::save) also writes the settings that this type lacks,
    /// such as `state_bytes_max`.
    pub fn save(&self, path: &Path) -> Result<(), ConfigError> {
        let (mut config, dir) = (self.clone(), path.parent().unwrap_or(path));
        for file in [&mut config.key_file, &mut config.client_key_file].into_iter().flatten() {
            // Strip the directory that `load` prepended.
            if let Ok(written) = file.strip_prefix(dir)
                && file.is_relative()
            {
                *file = written.into();
            }
        }
        save::save(path, &config.into())
    }

    /// Returns a replica's original address, which identifies it in the group.
    ///
    /// # Panics
    /// If there is no such replica.
    pub fn first_address(&self, replica: usize) -> SocketAddr {
        self.first_addresses.get(&replica).copied().unwrap_or(self.replicas[replica])
    }

    /// Returns the number of initial voters, which are the first entries of `replicas`.
    pub fn voters(&self) -> usize {
        self.replicas.len() - self.observers
    }

    /// Returns whether the replicas use IPv6.
    pub fn is_ipv6(&self) -> bool {
        self.replicas.first().is_some_and(SocketAddr::is_ipv6)
    }

    /// Returns the configuration hash that packets carry. It also covers whether the group has a key file,
    /// but not the keys, so members with and without keys report the mismatch. A client needs no key, but
    /// must know whether the group has one.
    pub fn wire_hash(&self) -> u64 {
        electrode::auth::config_hash(self.config_hash(), self.key_file.is_some())
    }

    /// Returns the hash of the settings on which all members must agree, including the durability mode (F1).
    /// Offloads, batching and timeouts may differ between members.
    ///
    /// The value is stable across releases: 64-bit FNV-1a over a canonical text, with a final mix. Data
    /// directories record it. It excludes the key file, unlike [`Self::wire_hash`], so that a group can
    /// enable authentication and keep its data.
    pub fn config_hash(&self) -> u64 {
        let hash = self
            .hashed_settings()
            .fold(fnv1a(FNV_OFFSET, b"electrode cluster configuration 1\n"), |hash, setting| {
                fnv1a(hash, format!("{setting}\n").as_bytes())
            });
        // FNV mixes the last bytes poorly. Zero is reserved for "no hash".
        let mixed = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 29).max(1)
    }

    /// Returns the lines that [`Self::config_hash`] covers. Learners are excluded, so that they can be added and removed.
    pub(crate) fn hashed_settings(&self) -> impl Iterator<Item = String> {
        let settings = [
            format!("group={}", self.group),
            format!("durability={}", self.durability),
            format!("log_slots={}", self.log_slots),
            format!("payload_bytes_max={}", self.payload_bytes_max),
        ];
        let voters = (0..self.voters()).map(|index| format!("replica={index} {}", self.identity(index)));
        settings.into_iter().chain(voters)
    }
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

fn fnv1a(start: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(start, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests;
