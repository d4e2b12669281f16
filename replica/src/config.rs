//! `cluster.toml`: what the members of one consensus group, and their clients, know of each other.
//!
//! A wrong file is refused as a whole, with the line and the reason; an unknown key is an error, because
//! a misspelt timeout that is silently ignored is found out in production.

mod file;
pub(crate) mod group;
pub(crate) mod hosts;
pub(crate) mod key_file;
mod text;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::time::Duration;

use electrode::abi;
use serde::{Deserialize, Serialize};

pub use self::hosts::HostNames;
pub use crate::core::batcher::Batching;
pub use crate::storage::Durability;
pub use electrode::config::Offloads as OffloadChoice;

pub(crate) use self::file::timeout_fields;
use crate::machine::ANSWER_BYTES_MAX;
use crate::wire::message::TRAVEL_BYTES;

/// Slots of a replica's log by default: with [`PAYLOAD_BYTES_MAX_DEFAULT`] just under 24 MiB a replica.
pub const LOG_SLOTS_DEFAULT: u32 = 16_384;
/// Payload room of a log slot by default: what one Ethernet MTU of 1500 holds over IPv4.
pub const PAYLOAD_BYTES_MAX_DEFAULT: u32 = abi::PAYLOAD_BYTES_MAX as u32;
/// What the network between members is taken to hold at most, unless the file says more.
pub const MTU_DEFAULT: u32 = 1500;
/// The most that it may say: jumbo frames.
pub const MTU_MAX: u32 = abi::JUMBO_MTU as u32;
/// Least payload room: one reply holds the result of any op, so whoever changed something learns what it returned.
pub const PAYLOAD_BYTES_MIN: u32 = (TRAVEL_BYTES + ANSWER_BYTES_MAX) as u32;
/// Quorum rounds in flight by default.
pub const QUORUM_WINDOW_DEFAULT: u32 = 4096;
/// Most slots of a replica's log: they fit into [`LOG_BYTES_MAX`], those for jumbo frames half as many.
pub const LOG_SLOTS_MAX: u32 = 1 << 16;
/// Memory that one replica's log may take: it is locked kernel memory.
pub const LOG_BYTES_MAX: u64 = 288 << 20;
const _: () = assert!(LOG_SLOTS_MAX as u64 * slot_bytes(PAYLOAD_BYTES_MAX_DEFAULT) <= LOG_BYTES_MAX);
/// Bytes of a log slot with so much payload room (`paper-notes/wire-format.md`, `elec_slots`).
pub const fn slot_bytes(payload_bytes_max: u32) -> u64 {
    abi::SLOT_HEADER_BYTES as u64 + (payload_bytes_max as u64).next_multiple_of(8) + 8
}

/// Longer files are not read: 32 replicas with every key take a few thousand bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Least state that a member may be told to hold: room for a value of the greatest length, and others.
pub const STATE_BYTES_MIN: u64 = 4 << 20;

/// An IPv6 header is 20 bytes longer than an IPv4 header, and the MTU is the same.
pub const PAYLOAD_BYTES_MAX_IPV6: u32 = PAYLOAD_BYTES_MAX_DEFAULT - 20;

/// Timeouts in milliseconds.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    /// A leader sends an op again to the peers that have not acknowledged it for so long (L6).
    pub resend_timeout_ms: u64,
    /// An idle leader tells the followers its commit number after so long (F10).
    pub commit_notice_delay_ms: u64,
    /// Interval of an idle leader's signs of life.
    pub heartbeat_interval_ms: u64,
    /// A follower that has not heard its leader for so long suspects that it is gone; a quorum of these starts a
    /// view change. Several heartbeats.
    pub leader_timeout_ms: u64,
    /// A client sends a request again when no reply came for so long; doubles up to eight times this.
    pub client_retry_ms: u64,
    /// A client gives up on a request after so long.
    pub request_timeout_ms: u64,
    /// A leader looks for the next packet for so long before it sleeps: on an idle CPU a
    /// sleeper takes longer to wake. Zero never looks.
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
    /// [`Timeouts::client_retry_ms`] as a duration.
    pub fn client_retry(&self) -> Duration {
        Duration::from_millis(self.client_retry_ms)
    }

    /// [`Timeouts::request_timeout_ms`] as a duration.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms)
    }
}

/// A validated cluster configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Consensus group: packets of another group are not ours (F1).
    pub group: u32,
    /// Address and port of each replica; the position is the replica's index.
    pub replicas: Vec<SocketAddr>,
    /// Of replicas that have moved since the group began: where they were then. The group knows them by that.
    pub first_addresses: BTreeMap<usize, SocketAddr>,
    /// Replicas that are named in the place of an address; `replicas` has what was found.
    pub host_names: HostNames,
    /// So many of the replicas, the last ones, have no vote: they follow, and neither lead nor count.
    pub observers: usize,
    /// What an acknowledgement promises.
    pub durability: Durability,
    /// Which jobs go to the kernel.
    pub offloads: OffloadChoice,
    /// How the leader fills a Prepare.
    pub batching: Batching,
    /// Reads need no round while their leader is sure of its place, by the members' clocks.
    pub read_leases: bool,
    /// A leader's kernel answers reads that it has seen answered, while the lease lasts.
    pub kernel_reads: bool,
    /// A follower answers reads itself, those of its own process too, once it has what a quorum has.
    pub follower_reads: bool,
    /// Threads that send a leader's Prepares: 1 or 2.
    pub leader_threads: u8,
    /// Timeouts.
    pub timeouts: Timeouts,
    /// Slots of a replica's log, a power of two.
    pub log_slots: u32,
    /// Longest payload of a client's datagram, and without jumbo frames of a Prepare.
    pub payload_bytes_max: u32,
    /// Above [`MTU_DEFAULT`] Prepares are jumbo frames of up to this length, while every member says so and the network holds them.
    pub mtu: u32,
    /// Quorum rounds in flight, a power of two.
    pub quorum_window: u32,
    /// The group's key file ([`crate::node::key_file`]), as written: relative to the configuration file's directory.
    /// [`ClusterConfig::load`] makes a path of it that can be opened. Without one nothing is authenticated.
    pub key_file: Option<PathBuf>,
    /// The clients' key file, as written, like `key_file`. If one is named, members hear no client without a key.
    pub client_key_file: Option<PathBuf>,
    /// No member serves clients of other hosts by a protocol of theirs (Redis) unless they say a password.
    pub protected: bool,
    /// Which events a member writes down, where its program leaves that to this file.
    pub log_level: LogLevel,
}

/// Valid values of `loss_window_ms`.
pub(crate) const LOSS_WINDOW_MS: RangeInclusive<u64> = 10..=600_000;

/// The least that an event has to be.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// What ends a member, or a part of it.
    Error,
    /// What somebody should look after.
    Warn,
    /// Whatever happens.
    #[default]
    Info,
}

impl LogLevel {
    /// As cluster.toml says it.
    pub(crate) fn line(self) -> String {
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
        /// What the system said.
        source: std::io::Error,
    },
    /// The file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// A line of the file is wrong.
    #[error("{}line {line}: {reason}", file_prefix(path.as_deref()))]
    Line {
        /// The file, where there is one.
        path: Option<PathBuf>,
        /// Line, from 1.
        line: usize,
        /// What is wrong with it and what to write instead.
        reason: String,
    },
    /// A host that is named in the file is not known.
    #[error(
        "{}line {line}: cannot resolve '{host}': {source}. Is it in DNS or /etc/hosts?", file_prefix(path.as_deref())
    )]
    UnknownHost {
        /// The file, where there is one.
        path: Option<PathBuf>,
        /// Line, from 1.
        line: usize,
        /// Its name and port.
        host: String,
        /// What the system said.
        source: std::io::Error,
    },
}

fn file_prefix(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| format!("{}: ", path.display()))
}

/// All of a file, unless it is far longer than one of these ever is: then none of it.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let too_long =
        || io::Error::new(io::ErrorKind::FileTooLarge, "the file exceeds the 1 MiB limit for a cluster.toml");
    if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(too_long());
    }
    let mut bytes = Vec::new();
    // A pipe does not say how long it is.
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX { Err(too_long()) } else { Ok(bytes) }
}

/// The line, from 1, in which an offset lies.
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
    /// A configuration of these replicas with defaults for everything else.
    pub fn new(group: u32, replicas: Vec<SocketAddr>) -> Self {
        let ipv6 = replicas.first().is_some_and(SocketAddr::is_ipv6);
        Self {
            group,
            replicas,
            first_addresses: BTreeMap::new(),
            host_names: HostNames::default(),
            observers: 0,
            durability: Durability::default(),
            offloads: OffloadChoice::default(),
            batching: Batching::default(),
            read_leases: true,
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
            protected: false,
            log_level: LogLevel::Info,
        }
    }

    /// Payload room of one log slot, and so the longest Prepare that this member asks for.
    pub fn prepare_bytes_max(&self) -> u32 {
        let plain = if self.is_ipv6() { PAYLOAD_BYTES_MAX_IPV6 } else { PAYLOAD_BYTES_MAX_DEFAULT };
        if self.mtu > MTU_DEFAULT { plain + (self.mtu - MTU_DEFAULT) } else { self.payload_bytes_max }
    }

    /// Ops that may be in flight: fewer than there are round slots, which are found by op (L1).
    pub fn window_ops(&self) -> u64 {
        crate::core::WINDOW_OPS.min(u64::from(self.quorum_window) / 2)
    }

    /// Reads and validates a file. Hosts that it names and that are not known here have no address (`0.0.0.0`): a client can do
    /// without some of them.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        group::Group::load_partial(path).map(|group| group.config)
    }

    /// Parses and validates the text of a file. Hosts that it names are not looked up: they have no address (`0.0.0.0`).
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        file::parse(text, &mut hosts::nobody).map(|group| group.config)
    }

    /// The text of a file that parses to this configuration.
    pub fn to_toml(&self) -> String {
        let mut group = group::Group::from(self.clone());
        group.set_durability(self.durability);
        file::write(&group)
    }

    /// Writes the file. [`Group::save`](crate::Group::save) also keeps the settings that only a group has.
    pub fn save(&self, path: &Path) -> Result<(), ConfigError> {
        let (mut config, dir) = (self.clone(), path.parent().unwrap_or(path));
        for file in [&mut config.key_file, &mut config.client_key_file].into_iter().flatten() {
            // `load` has put the directory in front.
            if let Ok(written) = file.strip_prefix(dir)
                && file.is_relative()
            {
                *file = written.into();
            }
        }
        std::fs::write(path, config.to_toml())
            .map_err(|source| ConfigError::Write { path: path.to_owned(), source })
    }

    /// The address by which the group knows a replica: where it was when the group began.
    ///
    /// # Panics
    /// If there is no such replica.
    pub fn first_address(&self, replica: usize) -> SocketAddr {
        self.first_addresses.get(&replica).copied().unwrap_or(self.replicas[replica])
    }

    /// Replicas that vote when the group begins: the first ones.
    pub fn voters(&self) -> usize {
        self.replicas.len() - self.observers
    }

    /// Whether the replicas are reached over IPv6.
    pub fn is_ipv6(&self) -> bool {
        self.replicas.first().is_some_and(SocketAddr::is_ipv6)
    }

    /// The hash as it is on the wire: members with and without keys do not hear each other, and say so. Which
    /// keys they hold is not part of it. A client needs no key, but must know whether the group has one.
    pub fn wire_hash(&self) -> u64 {
        electrode::auth::config_hash(self.config_hash(), self.key_file.is_some())
    }

    /// Hash of what all members must agree on, the durability mode included (F1): members with another hash
    /// refuse each other's packets. Offloads, batching and timeouts may differ from member to member. The value
    /// is stable across versions of the program: FNV-1a (64 bits) over a canonical text, mixed once more. What is
    /// stored carries it, so the key file is not part of it: a group gets one without losing its data
    /// ([`Self::wire_hash`]).
    pub fn config_hash(&self) -> u64 {
        let mut hash = fnv1a(FNV_OFFSET, b"electrode cluster configuration 1\n");
        let mut field = |name: &str, value: String| {
            hash = fnv1a(hash, format!("{name}={value}\n").as_bytes());
        };
        field("group", self.group.to_string());
        field("durability", self.durability.to_string());
        field("log_slots", self.log_slots.to_string());
        field("payload_bytes_max", self.payload_bytes_max.to_string());
        // Who has no vote comes and goes.
        for index in 0..self.voters() {
            field("replica", format!("{index} {}", self.identity(index)));
        }
        // FNV leaves the last bytes badly mixed; zero is kept for "no hash".
        let mixed = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 29).max(1)
    }
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

fn fnv1a(start: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(start, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests;
