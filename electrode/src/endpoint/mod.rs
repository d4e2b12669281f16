//! The endpoint: one replica's connection to its group, on one UDP address.
//!
//! `elec_broadcast` queues a round, and `flush` or the next poll sends it. Packets that no kernel program
//! consumed are handled here by the same rules. `elec_poll_message` delivers logged batches,
//! completed rounds and application messages.
//!
//! [`Endpoint`] owns the socket, the fast path and its components: sender, receiver, gate, path monitor, encryption,
//! read cache and client path. Each component's state is private to its module.

// Rustdoc lists the methods of `Endpoint` in the order of these modules, with a module's children before the
// module itself. The blank lines keep rustfmt from sorting them.
mod essentials;
mod sender;

mod receiver;

mod read_cache;

mod client_path;
mod wait;

pub(crate) mod monitor;
mod open;

#[cfg(feature = "tokio")]
mod async_endpoint;
mod encryption;
mod fragments;
mod gate;
mod gro;
mod header_tags;
mod incarnations;
pub(crate) mod leader;
#[cfg(all(test, feature = "simulation"))]
mod random_calls;
mod unused_ops;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "tokio")]
pub use self::async_endpoint::AsyncEndpoint;
#[cfg(feature = "tokio")]
pub(crate) use self::async_endpoint::Readiness;
pub use self::gate::Gate;
pub use self::leader::Round;
pub use self::open::Choice;
pub use self::read_cache::{ReadCache, Refresh, Validity};
pub use self::wait::WakePolicy;

use self::encryption::Encryption;
use self::gate::GateControl;
use self::leader::Leader;
use self::monitor::PathMonitor;
use self::read_cache::CacheIndex;
use self::receiver::Receiver;
use self::sender::Sender;
use crate::auth::Keys;
use crate::backend::FastPath;
use crate::backend::Logged;
use crate::clock::Clock;
use crate::config::{Acks, EndpointConfig};
use crate::error::{Error, Result};
use crate::net::socket::BatchSocket;
use crate::stats::Stats;
use crate::sys::Poller;
use crate::types::{OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::GateState;

/// An event delivered by [`Endpoint::elec_poll_message`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// Follower: the next batch, in order and without gaps. Treat it as already acknowledged, unless the
    /// configuration leaves acknowledgement to the caller.
    ///
    /// **If you queue these events, append them before you vote.** [`Gate::freeze`] does not deliver them again.
    Logged {
        /// View in which the leader ordered it.
        view: View,
        /// First op.
        first: OpNumber,
        /// Last op.
        last: OpNumber,
        /// The batch, as the leader sent it.
        payload: &'a [u8],
    },
    /// Follower: the leader's commit number advanced (F10). It restarts from 0 whenever the gate opens, so
    /// keep the maximum.
    Commit {
        /// View.
        view: View,
        /// All ops up to this one are committed. Some may not have arrived yet, so apply up to `min(commit,
        /// last op logged)`.
        commit: OpNumber,
    },
    /// Follower: ops `have + 1 ..= missing` are missing, but later ones arrived. Request them from the leader
    /// (L6).
    Gap {
        /// Last contiguous op.
        have: OpNumber,
        /// Last op that is missing.
        missing: OpNumber,
    },
    /// Persist all entries delivered so far, then call [`PersistRequest::done`]. Occurs only after
    /// [`Endpoint::pin_log`].
    Keep(PersistRequest<'a>),
    /// Leader: a round reached its quorum, as verified in user space (L4). Delivered once per round, and
    /// never for a round from an earlier opening of the gate.
    Quorum {
        /// First op of the round.
        first: OpNumber,
        /// Last op of the round.
        last: OpNumber,
        /// Tag of the round.
        tag: u64,
    },
    /// A member responded to [`Endpoint::request_tails`]. Duplicates are possible.
    Tail {
        /// The view of both members.
        view: View,
        /// The responding member.
        sender: ReplicaId,
        /// The request's number.
        number: u64,
        /// The last op in the sender's log, at some time after the request was sent.
        last: OpNumber,
    },
    /// A protocol packet from a higher view arrived (F3).
    NewerView {
        /// The view.
        view: View,
        /// The member that sent the packet.
        sender: ReplicaId,
    },
    /// An application message from another endpoint. Plain datagrams are not delivered; see
    /// [Serving clients](Endpoint#serving-clients).
    Message {
        /// The source address.
        from: SocketAddr,
        /// The sending member, if the ID in the header matches the source address; otherwise `None`.
        sender: Option<ReplicaId>,
        /// The sender's incarnation.
        incarnation: u32,
        /// Whether the message is from a member, and is neither a replay nor older than one already received (U9).
        ///
        /// A message from an incarnation later than the expected one can also be fresh, but does not prove
        /// that the sender is alive. If `sender` is `None`, this can be true only for a new member that is
        /// not listed yet ([`EndpointConfig::may_grow`]).
        fresh: bool,
        /// The message.
        payload: &'a [u8],
    },
    /// A member's key authenticates an application message, but it came from another address than that member's. The
    /// member may have moved, or someone may have replayed the message. An [`Event::Message`] without a sender follows.
    Misaddressed {
        /// The source address.
        from: SocketAddr,
        /// The member that wrote the message.
        sender: ReplicaId,
        /// The message.
        payload: &'a [u8],
    },
    /// A member has a different group number or configuration. Its packets are ignored (F1).
    Misconfigured {
        /// The source address.
        from: SocketAddr,
        /// Its configuration hash, as on the wire.
        config_hash: u64,
        /// The only difference is that one side uses keys and the other does not.
        keys_differ: bool,
    },
}

/// A request to persist the delivered entries. Call [`done`](Self::done) once they are persisted.
#[derive(Debug)]
pub struct PersistRequest<'a>(&'a AtomicBool);

impl PersistRequest<'_> {
    /// Confirms that all entries delivered so far survive a crash of this process. The endpoint may then
    /// acknowledge them and reuse their kernel log slots.
    pub fn done(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<'a> From<Logged<'a>> for Event<'a> {
    fn from(Logged { view, first, last, payload, .. }: Logged<'a>) -> Self {
        Self::Logged { view, first, last, payload }
    }
}

/// Planted bugs, with which a simulation tests its checkers (see `paper-notes/rules.md`). All are off by default.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
#[doc(hidden)]
pub struct PlantedBugs {
    /// A5, U8: user space appends without freezing the gate.
    pub append_beside_kernel: bool,
    /// A6, L4: one ack completes a round.
    pub single_vote_commits: bool,
    /// A8, L4: rounds are counted by their ack bits instead of the match indexes.
    pub count_by_bits: bool,
    /// A9, L5: rounds are recounted only when an ack got through to user space.
    pub no_scan: bool,
    /// P2, U6: the gate reopens with the same epoch.
    pub same_epoch: bool,
}

/// One replica's connection to its group: a UDP socket and, where available, the eBPF offloads.
///
/// An endpoint starts frozen. Open its [`Gate`] as leader or follower, then alternate between
/// [`wait`](Self::wait) and [`elec_poll_message`](Self::elec_poll_message). It is `Send` but not `Sync`.
///
/// An endpoint does not retransmit. To adapt an existing consensus library, use
/// [`Transport`](crate::transport::Transport), which does.
///
/// # Misuse
///
/// A protocol has 16 duties, which `docs/protocol.md` in the repository lists. A call that visibly breaks one has no
/// effect, and returns an error that names the duty. The endpoint keeps no payloads and forgets everything when it
/// closes, so it cannot check that logs match or that a retransmission is unchanged.
///
/// # Serving clients
///
/// Give clients a socket of their own, with any protocol. The endpoint's port accepts only datagrams with Electrode's
/// internal header, and counts others in [`Stats::malformed`]. Make the socket non-blocking, pass it to
/// [`wake_on`](Self::wake_on), and read it after each [`wait`](Self::wait). `examples/quorum.rs` shows this.
///
/// # Methods by purpose
///
/// The first group replicates a message. A complete protocol also needs the next four. The others are optional.
///
/// | purpose | main calls |
/// |---|---|
/// | [Essential calls](#essential-calls) | [`elec_broadcast`](Self::elec_broadcast), [`elec_poll_message`](Self::elec_poll_message), [`open`](Self::open), [`gate`](Self::gate), [`wait`](Self::wait) |
/// | [Leading](#leading) | [`resend`](Self::resend), [`acked`](Self::acked), [`send_commit`](Self::send_commit) |
/// | [Sending messages](#sending-messages) | [`send_to_member`](Self::send_to_member), [`send_message`](Self::send_message), [`flush`](Self::flush) |
/// | [Following](#following) | [`last_leader_ns`](Self::last_leader_ns), [`acknowledge`](Self::acknowledge) |
/// | [Surviving restarts](#surviving-restarts) | [`expect_incarnation`](Self::expect_incarnation), [`pin_log`](Self::pin_log) |
/// | [Tuning the send path](#tuning-the-send-path) | [`set_gso`](Self::set_gso), [`send_on_two_threads`](Self::send_on_two_threads), [`set_pace`](Self::set_pace) |
/// | [Reading without the log](#reading-without-the-log) | [`request_tails`](Self::request_tails), [`read_cache`](Self::read_cache) |
/// | [The client path](#the-client-path) | [`enable_client_path`](Self::enable_client_path) |
/// | [Using your own event loop](#using-your-own-event-loop) | [`wake_on`](Self::wake_on), [`fd`](Self::fd), [`arm`](Self::arm), [`disarm`](Self::disarm) |
/// | [Handling network conditions](#handling-network-conditions) | [`bypassed`](Self::bypassed), [`path_payload_bytes`](Self::path_payload_bytes), [`enforce_input_rules`](Self::enforce_input_rules) |
/// | [Backend and counters](#backend-and-counters) | [`choice`](Self::choice), [`stats`](Self::stats) |
/// | [Members and keys](#members-and-keys) | [`move_members`](Self::move_members), [`set_keys`](Self::set_keys) |
/// | [Clocks](#clocks) | [`now_ns`](Self::now_ns) |
///
/// # Examples
///
/// A follower; the [crate documentation](crate) shows the leader.
///
/// ```no_run
/// use electrode::auth::{Key, Keys};
/// use electrode::types::{OpNumber, ReplicaId, View};
/// use electrode::{Endpoint, Event, WakePolicy, config::EndpointConfig};
///
/// let members = (1..=3).map(|host| ([10, 0, 0, host], 7000).into()).collect();
/// let mut config = EndpointConfig::new(members, ReplicaId(1));
/// let secret = std::fs::read("secret")?[..].try_into()?;
/// config.keys = Some(Keys::new(Key::new(1, secret)?.with_encryption()));
/// let mut endpoint = Endpoint::open(config)?;
/// endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0))?;
/// while endpoint.last_op() == OpNumber(0) {
///     endpoint.wait(std::time::Duration::from_millis(10), WakePolicy::Eager)?;
///     endpoint.elec_poll_message(64, &mut |event| {
///         if let Event::Logged { first, payload, .. } = event {
///             println!("op {first}: {payload:?}");
///         }
///     })?;
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Endpoint {
    config: EndpointConfig,
    payload_bytes_max: usize,
    socket: BatchSocket,
    /// The socket that receives multicast packets, for `udp-multicast` only.
    group_socket: Option<BatchSocket>,
    fast_path: Box<dyn FastPath>,
    choice: Choice,
    /// `None` in a simulation.
    poller: Option<Poller>,
    /// The receive queues that the last wait found empty. The next poll skips them, which saves system calls. A
    /// datagram that has arrived since then ends the next wait at once.
    empty_queues: [bool; 2],
    clock: Clock,
    planted_bugs: PlantedBugs,
    gate: GateControl,
    sender: Sender,
    receiver: Receiver,
    incarnations: incarnations::Incarnations,
    leader: Leader,
    monitor: PathMonitor,
    read_cache: CacheIndex,
    gro: gro::Gro,
    client_path: Option<Box<client_path::ClientPath>>,
    encryption: Encryption,
    /// The number of events delivered since the last wait. It spans polls, because an unbatched socket needs
    /// many polls for one burst.
    events_since_wait: usize,
    /// The time at which clsact filters left by a previous incarnation stop acknowledging (D4).
    orphaned_filters_expiry_ns: u64,
    stats: Stats,
}

impl Endpoint {
    pub(crate) fn has_keys(&self) -> bool {
        self.config.keys.is_some()
    }

    /// Returns whether the kernel also sends the acks. A leader assumes that its followers do as it would.
    pub(crate) fn acks_in_kernel(&self) -> bool {
        self.logs_in_kernel() && self.config.acks == Acks::OnReceipt
    }

    /// Returns the enabled planted bugs. They are compiled out without the feature `simulation`.
    fn planted_bugs(&self) -> PlantedBugs {
        if cfg!(feature = "simulation") { self.planted_bugs } else { PlantedBugs::default() }
    }

    /// Reports the events that follow from state rather than from one packet: quorums, commits and gaps.
    fn report_progress(&mut self, f: &mut dyn FnMut(Event<'_>)) {
        match self.gate.state() {
            GateState::Lead => {
                let members = self.config.members.len();
                let planted_bugs = self.planted_bugs();
                if planted_bugs.no_scan && !self.leader.take_ack_arrived() {
                    return;
                }
                self.leader.recount(&*self.fast_path, members, planted_bugs, |done| {
                    f(Event::Quorum { first: done.first, last: done.last, tag: done.tag });
                });
            }
            GateState::Follow => self.report_commit_and_gap(f),
            GateState::Frozen => {}
        }
    }

    /// Discards the cumulative rounds up to `op` without an [`Event::Quorum`]. Their acks still count in [`Self::acked`].
    pub(crate) fn abandon_rounds(&mut self, op: OpNumber) {
        self.leader.abandon(op);
    }

    /// Returns how many of `voters` can acknowledge this member's rounds, now or once they are added.
    pub(crate) fn acks_max(&self, voters: ReplicaSet) -> u32 {
        let members = if self.config.may_grow { crate::MEMBERS_MAX } else { self.config.members.len() };
        voters.intersection(ReplicaSet::all(members)).without(self.config.me).len() as u32
    }

    pub(crate) fn quorum_window(&self) -> u32 {
        self.config.quorum_window
    }
}

/// # Members and keys
///
/// Addresses and keys can change while the endpoint runs.
impl Endpoint {
    /// Returns the endpoint's own address.
    pub fn local_addr(&self) -> SocketAddr {
        self.config.addr()
    }

    /// Returns the addresses of all members, by index.
    pub fn members(&self) -> &[SocketAddr] {
        &self.config.members
    }

    /// Replaces the members' addresses while the kernel programs keep running. The old addresses are no
    /// longer accepted.
    ///
    /// `members` lists all members by index. With [`may_grow`](EndpointConfig::may_grow), new ones can be
    /// appended. The caller must update every endpoint, and ensure that only one process acts as each member.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the list is invalid, changes this endpoint's address, removes a member, or adds
    /// one without `may_grow`; [`Error::Io`] if flushing fails.
    pub fn move_members(&mut self, members: &[SocketAddr]) -> Result<()> {
        let config = EndpointConfig { members: members.to_vec(), ..self.config.clone() };
        config.validate()?;
        let old_len = self.config.members.len();
        if members.len() < old_len
            || members.len() > old_len && !config.may_grow
            || config.addr() != self.config.addr()
        {
            let reason = "an endpoint cannot change its own address or remove members, and adds members only with `may_grow`: open a new one";
            return Err(Error::Config(reason.into()));
        }
        // Packets that are already queued have the old addresses.
        self.flush()?;
        for member in config.peers().iter() {
            let to = config.members[member.index()];
            if self.config.members.get(member.index()) != Some(&to) {
                self.fast_path.move_member(member, to);
            }
            if member.index() >= old_len {
                self.add_peer(member);
            }
        }
        self.config = config;
        self.monitor.refresh_mtu(&self.config);
        Ok(())
    }

    /// Replaces the keys. The endpoint then sends with the new sending key and accepts both keys of the set.
    /// [`crate::auth`] describes the steps of a rotation.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the endpoint was opened without keys, because all members must agree on that,
    /// or if it is [protected](EndpointConfig::protected) and a key does not say whether it encrypts.
    /// Also fails if flushing or updating the kernel's keys fails.
    #[doc(alias = "rotate_keys")]
    pub fn set_keys(&mut self, keys: &Keys) -> Result<()> {
        if self.config.keys.is_none() {
            return Err(Error::Config(
                "cannot set keys on an endpoint that was opened without keys: give all members a key and \
                 restart them"
                    .into(),
            ));
        }
        if self.config.protected {
            keys.check_encryption_choice()?;
        }
        // Packets that are already queued must be sent with the old key.
        self.flush()?;
        self.fast_path.set_keys(keys)?;
        self.config.keys = Some(keys.clone());
        self.config.client_keys = self.config.client_keys.take().map(|_| keys.for_clients());
        if keys.any_encrypts() {
            self.clear_read_cache();
        }
        self.encryption.set_keys(&self.config);
        Ok(())
    }

    /// Returns whether clients need a key ([`EndpointConfig::client_keys`]).
    pub fn authenticates_clients(&self) -> bool {
        self.config.client_keys.is_some()
    }
}

/// # Clocks
///
/// A protocol that reads the time here also runs on a simulation's clock.
impl Endpoint {
    /// Returns the endpoint's time in nanoseconds: `CLOCK_MONOTONIC`, except in a simulation.
    pub fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    /// Returns a counter of the time that this host was suspended, which [`Self::now_ns`] excludes. It may
    /// overcount slightly, but never undercounts.
    pub fn slept_ns(&self) -> u64 {
        self.clock.slept_ns()
    }

    /// Returns the wall-clock time in milliseconds since the Unix epoch.
    pub fn unix_ms(&self) -> u64 {
        self.clock.unix_ms()
    }
}
