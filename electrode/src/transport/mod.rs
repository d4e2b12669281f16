//! Reliable messages and reliable broadcast over an [`Endpoint`], for adapting a consensus library.
//!
//! A [`Transport`] handles retransmission, congestion control, fragmentation, the path MTU, peer restarts, and the kernel
//! log that is pinned to survive a process crash. The consensus library remains responsible for elections,
//! catch-up and storage, and [sends](Transport::send) its own messages for them.
//!
//! In the steady state, the leader [broadcasts](Transport::broadcast) *records*. A record holds consecutive log entries in any encoding,
//! and is identified by the index of the last one. The leader [invites](Transport::invite) each follower at the current index.
//! The follower [joins](Transport::join) once its log matches the leader's up to there, and then receives every later record in order.
//!
//! For raft-rs, use the crate `electrode-raft`, which is built on this module. For another library, start from
//! `examples/adapter`. In the repository, `docs/protocol.md` explains the five duties that keep an adapter safe.
//!
//! # Examples
//!
//! ```no_run
//! use electrode::transport::{Config, PeerState, Transport};
//! use electrode::types::{ReplicaId, View};
//! use electrode::{WakePolicy, config::EndpointConfig};
//!
//! // Members on other hosts need `EndpointConfig::keys`.
//! let members = [7000, 7001].map(|port| ([127, 0, 0, 1], port).into()).to_vec();
//! let mut leader = Transport::open(Config::new(EndpointConfig::new(members, ReplicaId(0)), "member-0"))?;
//! leader.lead(View(1), 0)?;
//! leader.invite(ReplicaId(1)); // the follower calls `join`, `next_record` and `set_persisted`
//! leader.broadcast(1, vec![7; 1 << 20]);
//! while leader.peer_state(ReplicaId(1)) != (PeerState::Joined { matched: 1 }) {
//!     leader.wait(std::time::Duration::from_millis(100), WakePolicy::Eager)?;
//!     leader.poll(&mut |_, _| {})?;
//! }
//! # Ok::<(), electrode::Error>(())
//! ```

mod config;
mod connection;
mod directory;
mod essentials;
mod follower;
mod in_flight;
mod journal;
mod leader;
mod liveness;
mod peers;
mod replication;
#[cfg(all(test, feature = "simulation"))]
mod simulation;
#[cfg(test)]
mod tests;
mod warnings;
mod wire;

use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::time::Duration;

pub use self::config::{Config, Durability, PEER_TIMEOUT_DEFAULT};
pub use self::peers::{Incoming, Unlisted};
pub use self::replication::{Invitation, PeerState, Record};

use self::directory::Directory;
use self::follower::Follower;
use self::leader::Leader;
use self::peers::Peers;
use self::warnings::Warnings;
use crate::auth::Keys;
use crate::config::{Acks, EndpointConfig};
use crate::types::{ReplicaId, ReplicaSet};
use crate::{Endpoint, Error, Event, Result};

/// The maximum size of a message.
pub const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// The size limit for each of three backlogs: the messages queued for one peer, the records that a leader
/// retains, and the records that a follower has not persisted.
pub const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// The minimum datagram payload size, which fits the transport's headers and one gap report.
const PAYLOAD_BYTES_MIN: usize = 64;
/// The maximum number of datagrams received per poll.
const POLL_BUDGET: usize = 256;

/// One member's connection to its group. See the [module documentation](self).
///
/// | purpose | main calls |
/// |---|---|
/// | [Essential calls](#essential-calls) | [`open`](Self::open), [`poll`](Self::poll), [`wait`](Self::wait), [`send`](Self::send), [`next_incoming`](Self::next_incoming) |
/// | [Leading](#leading) | [`lead`](Self::lead), [`invite`](Self::invite), [`broadcast`](Self::broadcast), [`peer_state`](Self::peer_state), [`set_commit`](Self::set_commit) |
/// | [Following](#following) | [`join`](Self::join), [`next_record`](Self::next_record), [`set_persisted`](Self::set_persisted), [`freeze`](Self::freeze), [`is_recovering`](Self::is_recovering) |
/// | [Sending and waking](#sending-and-waking) | [`send_unreliable`](Self::send_unreliable), [`flush`](Self::flush), [`wake_on`](Self::wake_on) |
/// | [Members and keys](#members-and-keys) | [`set_members`](Self::set_members), [`set_removed`](Self::set_removed), [`set_keys`](Self::set_keys) |
/// | [Status](#status) | [`endpoint`](Self::endpoint) |
///
/// Stop the member after an error of [`poll`](Self::poll), or of a method that changes its role or writes to its directory.
/// Dropping the transport makes the acknowledged records survive a reboot, unless the thread is panicking.
///
/// # Serving clients
///
/// Give clients a socket of their own, because the transport's port drops plain datagrams. Make the socket
/// non-blocking, pass it to [`wake_on`](Self::wake_on), and read it after each [`wait`](Self::wait).
/// `examples/adapter/service.rs` shows this.
#[non_exhaustive]
pub struct Transport {
    /// The registration with tokio, from the first [`Self::wait_async`] on.
    #[cfg(feature = "tokio")]
    readiness: Option<crate::endpoint::Readiness>,
    endpoint: Endpoint,
    me: ReplicaId,
    durability: Durability,
    directory: Directory,
    peers: Peers,
    leader: Option<Leader>,
    invitations_sent: u64,
    follower: Follower,
    invitation: Option<Invitation>,
    /// Whether a write to the journal has failed. The pinned log then holds the only copy of some records.
    has_failed: bool,
    warnings: Warnings,
}

/// Adds a hint about `pin_dir` to an error that concerns the pinned log at `log`.
fn with_pin_dir_hint(mut error: Error, log: &std::path::Path) -> Error {
    if let Error::Unavailable { reason, hint } = &mut error
        && reason.contains(&*log.to_string_lossy())
    {
        hint.insert_str(0, "set `pin_dir` to a writable directory on a BPF file system. For the default, ");
    }
    error
}

impl Transport {
    /// Like [`Self::open`], over a simulated network and clock, and without kernel programs.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn open_simulated(
        config: Config,
        network: Box<dyn crate::internal::simulation::Transport>,
        clock: crate::clock::Clock,
    ) -> Result<Self> {
        Self::open_with(config, |endpoint, pinned_log| {
            let path = crate::internal::simulation::udp_path();
            let mut endpoint = Endpoint::open_simulated(endpoint, network, path, clock, Default::default())?;
            pinned_log.map_or(Ok(()), |log| endpoint.pin_log(log)).map(|()| endpoint)
        })
    }

    fn open_with(
        mut config: Config,
        open_endpoint: impl FnOnce(EndpointConfig, Option<&std::path::Path>) -> Result<Endpoint>,
    ) -> Result<Self> {
        if config.peer_timeout < Duration::from_millis(1) {
            return Err(Error::Config("peer_timeout must be at least 1 ms".into()));
        }
        config.endpoint.validate()?;
        if config.endpoint.payload_bytes_max.is_some_and(|bytes| bytes < PAYLOAD_BYTES_MIN) {
            return Err(Error::Config(format!("payload_bytes_max must be at least {PAYLOAD_BYTES_MIN}")));
        }
        let (directory, recovered) = Directory::open(&config)?;
        let (me, durability, incarnation) = (config.endpoint.me, config.durability, directory.incarnation());
        let acks = if durability == Durability::Synced { Acks::ByCaller } else { Acks::OnReceipt };
        config.endpoint = EndpointConfig { acks, incarnation, peer_incarnation: 0, ..config.endpoint };
        // A kernel that cannot acknowledge would only add a copy and a wake-up.
        config.endpoint.offloads.fast_ack &= acks == Acks::OnReceipt;
        let endpoint = open_endpoint(config.endpoint.clone(), directory.pinned_log())?;
        Ok(Self {
            #[cfg(feature = "tokio")]
            readiness: None,
            peers: Peers::new(&endpoint, &config),
            endpoint,
            me,
            durability,
            directory,
            leader: None,
            invitations_sent: 0,
            follower: Follower::new(recovered),
            invitation: None,
            has_failed: false,
            warnings: Warnings::default(),
        })
    }

    /// Runs `call` on the endpoint, and dispatches the events that it emits.
    fn receive<T>(
        &mut self,
        on_client: &mut dyn FnMut(SocketAddr, &[u8]),
        call: impl FnOnce(&mut Endpoint, &mut dyn FnMut(Event<'_>)) -> Result<T>,
    ) -> Result<T> {
        if self.has_failed {
            // `NotKept` means that acknowledged records could not be stored.
            return Err(Error::NotKept);
        }
        let (now, mut stored) = (self.endpoint.now_ns(), Ok(()));
        let (has_keys, mut is_misaddressed) = (self.endpoint.has_keys(), false);
        let result = call(&mut self.endpoint, &mut |event| match event {
            Event::Message { sender: Some(sender), incarnation, payload, .. } => {
                self.peers.receive(now, sender, incarnation, payload);
            }
            Event::Misaddressed { .. } => is_misaddressed = true,
            Event::Message { from, fresh, payload, .. } => {
                // With keys, a client cannot pass for a member.
                let is_authentic = std::mem::take(&mut is_misaddressed) || fresh;
                if self.peers.is_member(from) {
                    self.peers.reject(from);
                } else if is_authentic || !has_keys && wire::parse_ping(payload).is_some() {
                    self.peers.on_unlisted(from, payload);
                } else {
                    on_client(from, payload);
                }
            }
            Event::Misconfigured { from, .. } => self.peers.reject(from),
            event if stored.is_ok() => stored = self.follower.on_event(event, &mut self.directory),
            _ => {}
        });
        self.has_failed = stored.is_err();
        stored.and(result)
    }

    /// Flushes, and returns how long the caller may sleep.
    fn prepare_to_wait(&mut self, timeout: Duration) -> Result<Duration> {
        self.flush()?;
        let left = self.deadline().unwrap_or(u64::MAX).saturating_sub(self.endpoint.now_ns());
        Ok(timeout.min(Duration::from_nanos(left)))
    }

    /// Returns when the next poll is due if no packet arrives.
    fn deadline(&self) -> Option<u64> {
        let leader = self.leader.as_ref().and_then(|leader| leader.deadline(self.endpoint.now_ns()));
        let record = self.follower.has_record().then_some(0);
        [leader, record, self.follower.deadline(), self.peers.deadline()].into_iter().flatten().min()
    }
}

/// # Sending and waking
///
/// These calls send heartbeats, report backpressure, and add descriptors to a wait.
impl Transport {
    /// Sends what is queued, as far as the congestion windows allow.
    pub fn flush(&mut self) -> Result<()> {
        let now = self.endpoint.now_ns();
        self.flush_replication(now)?;
        self.peers.send(&mut self.endpoint, now)?;
        self.endpoint.flush()
    }

    /// Queues a message that may be lost, duplicated or reordered, such as a heartbeat. It does not wait behind a large transfer.
    /// A message that does not fit in a datagram is sent reliably with [`Self::send`].
    pub fn send_unreliable(&mut self, to: ReplicaId, message: &[u8]) -> bool {
        if self.leader.is_some() {
            // Reads may wait for the responses to a leader's heartbeats, which need no sync.
            self.endpoint.expect_response();
        }
        self.peers.get_mut(to).is_some_and(|peer| peer.send_unreliable(wire::MESSAGE, message))
            || self.send(to, message)
    }

    /// Queues a datagram with Electrode's internal header for a non-member, as [`Endpoint::send_message`] does.
    pub fn send_to_client(&mut self, to: SocketAddr, payload: &[u8]) -> Result<()> {
        self.endpoint.send_message(to, payload)
    }

    /// Returns whether `peer` is listed, and neither [removed](Self::set_removed) nor [unreachable](Incoming::Unreachable).
    pub fn is_reachable(&self, peer: ReplicaId) -> bool {
        self.peers.get(peer).is_some()
    }

    /// Returns the total size of the reliable messages that `peer` has not acknowledged.
    pub fn queued_bytes(&self, peer: ReplicaId) -> usize {
        self.peers.queued_bytes(peer)
    }

    /// See [`Endpoint::wake_on`].
    pub fn wake_on(&mut self, fd: BorrowedFd<'_>) -> Result<()> {
        self.endpoint.wake_on(fd)
    }
}

/// # Members and keys
///
/// The consensus library decides on a membership change. These calls apply it to the transport.
impl Transport {
    /// Changes addresses and appends members, as [`Endpoint::move_members`] does.
    pub fn set_members(&mut self, members: &[SocketAddr]) -> Result<()> {
        self.endpoint.move_members(members)?;
        self.peers.resize(&self.endpoint);
        Ok(())
    }

    /// Sets the members that have left the group, replacing the previous set. Their queued messages are
    /// discarded, they get no further ones, and their datagrams are [rejected](Incoming::Rejected).
    pub fn set_removed(&mut self, removed: ReplicaSet) -> Result<()> {
        self.peers
            .set_removed(&mut self.endpoint, removed)
            .iter()
            .try_for_each(|peer| self.replace_member(peer))
    }

    /// Discards the connection to `peer`. Call this when a new member takes over that ID.
    pub fn replace_member(&mut self, peer: ReplicaId) -> Result<()> {
        self.peers.reset(&mut self.endpoint, peer);
        self.reset_peer(peer)
    }

    /// See [`Endpoint::set_keys`].
    pub fn set_keys(&mut self, keys: &Keys) -> Result<()> {
        self.endpoint.set_keys(keys)
    }
}

/// # Status
impl Transport {
    /// Returns the endpoint, for example to inspect its backend and counters.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the number of packets that have failed authentication. It is updated once a second.
    pub fn unauthenticated_packets(&self) -> u64 {
        self.warnings.faults.unauthenticated
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // Errors are ignored, because the next start then recovers as it would from a crash.
            let _ = self.leave().and_then(|()| self.directory.close()).and_then(|()| self.flush());
        }
    }
}
