//! The transport's settings.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::EndpointConfig;

/// The default of [`Config::peer_timeout`].
pub const PEER_TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);

/// What a follower guarantees when it acknowledges a record, which is a batch of log entries.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// The caller has [persisted](super::Transport::set_persisted) the record.
    #[default]
    Synced,
    /// The record survives a crash of the process. The kernel acknowledges it and keeps it in a log that is
    /// pinned on a BPF file system. A crash of the host can lose the record, so the member then restarts [in
    /// recovery](super::Transport::is_recovering).
    Process,
    /// The record is in memory. The kernel acknowledges it. This is for protocols that have no storage.
    Memory,
}

/// The configuration of a [`Transport`](super::Transport).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The members, backend and keys. The transport overrides `acks`, `incarnation` and `peer_incarnation`.
    /// With [`Durability::Synced`], it also turns off the offload `fast_ack`.
    pub endpoint: EndpointConfig,
    /// The transport's data directory. Each member needs its own, and must keep it for as long as it keeps its log.
    pub dir: PathBuf,
    /// What this member's acknowledgements guarantee.
    pub durability: Durability,
    /// Where [`Durability::Process`] pins the kernel log: a directory on a BPF file system, by default [`crate::pinned_log::DIR`].
    pub pin_dir: PathBuf,
    /// Whether the caller has a log from an earlier run. If so, [`Durability::Process`] takes an empty `dir`
    /// to mean that acknowledged records may be lost.
    pub has_log: bool,
    /// The caller's ID of this member. Peers that do not list its address get it in [`Unlisted`](super::Unlisted).
    pub member_id: u64,
    /// How long a peer's process may acknowledge nothing; 1 s by default, and at least 1 ms. After that, the peer gets no broadcasts and no new
    /// messages. After ten times as long, its messages [expire](super::Incoming::Unreachable).
    pub peer_timeout: Duration,
}

impl Config {
    /// Creates a configuration with [`Durability::Synced`].
    pub fn new(endpoint: EndpointConfig, dir: impl Into<PathBuf>) -> Self {
        let (durability, pin_dir) = (Durability::default(), crate::pinned_log::DIR.into());
        Self {
            endpoint,
            dir: dir.into(),
            durability,
            pin_dir,
            has_log: false,
            member_id: 0,
            peer_timeout: PEER_TIMEOUT_DEFAULT,
        }
    }
}
