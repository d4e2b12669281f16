//! The endpoint: one replica's connection to its group, on one UDP address.
//!
//! `elec_broadcast` queues a round, and `flush` or the next poll sends it. Packets that no kernel program
//! consumed are handled here by the same [rules](crate::rules). `elec_poll_message` delivers logged batches,
//! completed rounds and application messages.

mod answers;
#[cfg(feature = "tokio")]
mod async_endpoint;
mod bypass;
mod carriers;
mod drops;
mod follower;
mod gate;
mod hearing;
pub(crate) mod leader;
mod moves;
mod open;
mod pace;
mod paths;
mod pieces;
mod receive;
mod refusals;
mod send;
#[cfg(feature = "simulation")]
mod simulated;
mod tails;
mod threads;
mod train;
mod wait;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

pub use self::answers::{Again, Answers, Rests};
#[cfg(feature = "tokio")]
pub use self::async_endpoint::AsyncEndpoint;
pub use self::gate::Gate;
pub use self::leader::Round;
pub use self::open::Choice;
pub use self::wait::Patience;

use self::answers::Table;
use self::bypass::Bypass;
use self::carriers::Carriers;
use self::follower::{Follower, LastBatch};
use self::hearing::Hearing;
use self::leader::Leader;
use self::paths::Paths;
use self::pieces::Pieces;
use self::refusals::Refusals;
use self::send::Burst;
use self::train::Train;
use crate::auth::Keys;
use crate::backend::FastPath;
#[cfg(feature = "ebpf")]
use crate::backend::Logged;
use crate::clock::Clock;
use crate::config::EndpointConfig;
use crate::error::{Error, Result};
use crate::net::socket::BatchSocket;
use crate::stats::Stats;
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::wire::Origin;
use crate::words::GateState;

/// An event delivered by [`Endpoint::elec_poll_message`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// Follower: the next batch, in order and without gaps. Treat it as already acknowledged, unless the
    /// configuration leaves acknowledgement to the caller.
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
    /// Persist all entries delivered so far, then call [`Keeping::done`]. Occurs only after
    /// [`Endpoint::keep_log`].
    Keep(Keeping<'a>),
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
    /// Follower: a member responded to [`Endpoint::ask_tails`]. Duplicates are possible.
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
    /// An application message.
    Message {
        /// The source address.
        from: SocketAddr,
        /// The sending member, if the ID in the header matches the source address; otherwise `None`.
        sender: Option<ReplicaId>,
        /// The sender's incarnation.
        incarnation: u32,
        /// Whether this member's message is neither replayed nor overtaken by a newer one (U9). It can be
        /// from the expected incarnation or from a later, unknown one. In the latter case it does not prove
        /// that the sender is alive.
        fresh: bool,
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
pub struct Keeping<'a>(&'a AtomicBool);

impl Keeping<'_> {
    /// Confirms that all entries delivered so far survive a crash of this process. The endpoint may then
    /// acknowledge them and reuse their kernel log slots.
    pub fn done(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(feature = "ebpf")]
impl<'a> From<Logged<'a>> for Event<'a> {
    fn from(Logged { view, first, last, payload, .. }: Logged<'a>) -> Self {
        Self::Logged { view, first, last, payload }
    }
}

/// A busy endpoint polls so often that even a look at the clock each time would be felt. An idle one looks when it goes to sleep.
const LOOK_POLLS: u32 = 64;
/// Between two looks at the network around.
const LOOK_INTERVAL_NS: u64 = 500_000_000;

/// Rules of the user-space half broken on purpose, to prove that checkers notice (`paper-notes/rules.md`, "Planted bugs"). All
/// off; only a simulation can switch one on.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Plants {
    /// A5, U8: user space appends while the kernel may.
    pub append_beside_kernel: bool,
    /// A6, L4: one vote completes a round.
    pub single_vote_commits: bool,
    /// A8, L4: rounds are counted by their bits, not by the maxima.
    pub count_by_bits: bool,
    /// A9, L5: rounds are recounted only when an ack got through to user space.
    pub no_scan: bool,
    /// P2, U6: the gate is opened with the epoch of the opening before.
    pub same_epoch: bool,
}

/// One replica's connection to its group: a UDP socket and, where available, the eBPF offloads.
///
/// An endpoint starts frozen. Open its [`Gate`] as leader or follower, then alternate between
/// [`wait`](Self::wait) and [`elec_poll_message`](Self::elec_poll_message). It is `Send` but not `Sync`.
///
/// # Examples
///
/// A follower; the [crate documentation](crate) shows the leader.
///
/// ```no_run
/// use electrode::types::{OpNumber, ReplicaId, View};
/// use electrode::{Endpoint, Event, Patience, config::EndpointConfig};
///
/// let members = (1..=3).map(|host| ([10, 0, 0, host], 7000).into()).collect();
/// let mut endpoint = Endpoint::open(EndpointConfig::new(members, ReplicaId(1)))?;
/// endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0))?;
/// while endpoint.held() == OpNumber(0) {
///     endpoint.wait(std::time::Duration::from_millis(10), Patience::Eager)?;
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
    paths: Paths,
    pieces: Pieces,
    bypass: Bypass,
    look_at: u64,
    polls: u32,
    origin: Origin,
    socket: BatchSocket,
    /// `udp-multicast` only: where the group's packets arrive.
    group_socket: Option<BatchSocket>,
    path: Box<dyn FastPath>,
    choice: Choice,
    /// What [`Endpoint::wait`] waits for; nothing in a simulation.
    wait: Option<OwnedFd>,
    clock: Clock,
    /// Rules broken on purpose; none but in a simulation.
    plants: Plants,
    carriers: Carriers,
    refusals: Refusals,
    burst: Option<Burst>,
    train: Train,
    state: GateState,
    view: View,
    leader_id: ReplicaId,
    epoch: Epoch,
    follower: Follower,
    leader: Leader,
    last_batch: LastBatch,
    incarnations: [u32; crate::abi::MEMBERS_MAX],
    commit_told: OpNumber,
    /// What is logged outlives the process, and whether some of it is still to be kept by the caller.
    keeps_log: bool,
    is_unkept: bool,
    /// Commits and messages sent, in this life (U9).
    sent: u64,
    hearing: Hearing,
    /// Messages to members leave each by itself, for each gets a departure time.
    is_paced: bool,
    /// Events of the polls since the last wait: plain sockets take many polls for what batches bring at once.
    events_since_wait: usize,
    answers: Table,
    last_leader_ns: u64,
    /// D4: when filters run out that were on this machine's interfaces at the opening, and may be an earlier life's.
    earlier_filters_end_ns: u64,
    stats: Stats,
}

impl Endpoint {
    /// Largest payload in bytes.
    pub fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }

    /// The endpoint's own address.
    pub fn local_addr(&self) -> SocketAddr {
        self.config.addr()
    }

    /// The addresses of all members, by index.
    pub fn members(&self) -> &[SocketAddr] {
        &self.config.members
    }

    /// Returns the backend and hook in use, and why they were chosen.
    pub fn choice(&self) -> &Choice {
        &self.choice
    }

    /// Returns the gate, which freezes and opens the fast path.
    pub fn gate(&mut self) -> Gate<'_> {
        Gate(self)
    }

    /// Returns the last op delivered in [`Event::Logged`], or the op with which the gate was opened since.
    #[doc(alias = "last_op")]
    pub fn held(&self) -> OpNumber {
        self.follower.held
    }

    /// Makes acknowledged ops survive a crash of this process.
    ///
    /// Creates the directory `log` on a BPF file system and pins the kernel log there ([`crate::kept`]). Ops
    /// that user space logs are acknowledged once the caller has persisted them ([`Event::Keep`]). The caller
    /// must also persist its log before each opening of the gate.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the gate has ever been opened. Also fails if the log cannot be pinned in `log`.
    #[doc(alias = "pin_log")]
    pub fn keep_log(&mut self, log: &Path) -> Result<()> {
        if self.epoch != Epoch(0) {
            let is = role_name(self.state);
            return Err(Error::Role { what: "keeping the log", needs: "be new", is });
        }
        if self.path.appends() {
            self.path.pin_log(log)?;
        }
        self.keeps_log = true;
        Ok(())
    }

    /// Returns whether [`Endpoint::keep_log`] is in effect.
    pub fn keeps_log(&self) -> bool {
        self.keeps_log
    }

    /// Replaces the keys. The endpoint then sends with the new sending key and accepts both keys of the set.
    /// [`crate::auth`] describes the steps of a rotation.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the endpoint was opened without keys, because all members must agree on that.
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
        // What is queued was made under the old keys' rule; it leaves with the key that everybody knows.
        self.flush()?;
        self.path.set_keys(keys)?;
        self.config.keys = Some(keys.clone());
        self.config.client_keys = self.config.client_keys.take().map(|_| keys.for_clients());
        Ok(())
    }

    /// Counts acks from `peer` only if they carry this incarnation. With 0, none count (L2).
    pub fn expect_incarnation(&mut self, peer: ReplicaId, incarnation: u32) {
        let before = std::mem::replace(&mut self.incarnations[peer.index()], incarnation);
        self.path.expect_incarnation(peer, incarnation);
        if before != incarnation {
            // It counts from 1 again.
            let leads = peer == self.leader_id;
            self.hearing.introduce(peer, incarnation, leads);
            if leads && self.state == GateState::Follow {
                self.path.restart_count(self.epoch, self.hearing.leader().count);
            }
        }
    }

    /// Returns the highest op that `peer` has acknowledged since the gate was opened. [`Gate::lead`] resets
    /// it to 0. Acks are cumulative, so the peer's first ack restores it.
    #[doc(alias = "match_index")]
    pub fn acked(&self, peer: ReplicaId) -> OpNumber {
        self.leader.acked(&*self.path, peer)
    }

    /// Returns whether the kernel logs a follower's Prepares until the next poll. Otherwise they arrive on
    /// the socket and wake the process.
    pub fn logs_in_kernel(&self) -> bool {
        self.path.appends()
    }

    /// Returns the peers that the broadcast offload currently reaches: those with a resolved next hop. Empty
    /// without the offload.
    pub fn reached_by_carrier(&self) -> ReplicaSet {
        self.path.reached(self.config.peers())
    }

    /// Returns the peers that the broadcast of the round ending at `op` missed (L7). Each is reported once.
    pub fn take_missed(&mut self, op: OpNumber) -> ReplicaSet {
        self.train.missed.remove(&op).unwrap_or_else(|| self.path.take_missed(op))
    }

    /// Delivers pending events to `f` without blocking, and returns their number (paper section 4.4).
    ///
    /// Flushes queued sends, reports everything that the kernel logged and counted, and receives up to
    /// `budget` datagrams. The last receive batch is processed whole, so it can exceed the budget.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if a system call fails; [`Error::NotKept`] if `f` does not confirm an [`Event::Keep`].
    #[doc(alias = "poll", alias = "recv")]
    pub fn elec_poll_message(&mut self, budget: usize, f: &mut dyn FnMut(Event<'_>)) -> Result<usize> {
        let mut events = 0;
        let mut f = |event: Event<'_>| {
            events += usize::from(!matches!(event, Event::Keep(_)));
            f(event);
        };
        self.flush()?;
        self.path.renew_lease();
        self.polls = self.polls.wrapping_add(1);
        if self.polls.is_multiple_of(LOOK_POLLS) {
            self.look_around();
        }
        self.drain(&mut f);
        let mut taken = 0;
        let mut held_over = false;
        while taken < budget {
            let received = self.receive(&mut f, &mut held_over)?;
            taken += received.datagrams;
            // U8: while the log is ours, until the socket is empty; what came meanwhile is in it.
            if received.datagrams == 0 || !(received.more || held_over) {
                break;
            }
        }
        self.close_gap(&mut f, &mut held_over)?;
        self.keep(&mut f)?;
        if held_over {
            // U8: the socket is empty, or the budget is used up; what comes after the opening is the kernel's again, and what
            // came before it is in the socket for the next poll.
            self.reopen(false)?;
        }
        self.send_acks();
        self.tell(&mut f);
        self.flush()?;
        self.events_since_wait += events;
        Ok(events)
    }

    /// What nobody announces: a network that changed.
    fn look_around(&mut self) {
        let now = self.now_ns();
        if now >= self.look_at {
            self.look_at = now + LOOK_INTERVAL_NS;
            self.paths.look(&self.config);
            self.look_for_bypass();
            // A simulated network has no filters.
            if self.wait.is_some() {
                self.refusals.ask_anew();
            }
        }
    }

    /// What ships keeps every rule: only a build for the simulation looks.
    fn plants(&self) -> Plants {
        if cfg!(feature = "simulation") { self.plants } else { Plants::default() }
    }

    /// Tells what follows from words rather than packets: quorums, commit numbers, gaps.
    fn tell(&mut self, f: &mut dyn FnMut(Event<'_>)) {
        match self.state {
            GateState::Lead => {
                let members = self.config.members.len();
                let plants = self.plants();
                if plants.no_scan && !self.leader.take_ack_arrived() {
                    return;
                }
                self.leader.recount(&*self.path, members, plants, |done| {
                    f(Event::Quorum { first: done.first, last: done.last, tag: done.tag });
                });
            }
            GateState::Follow => {
                // F10: in this opening of the gate.
                let commit = self.follower.commit.max(self.path.commit_seen(self.epoch));
                self.follower.commit = commit;
                if commit > self.commit_told {
                    self.commit_told = commit;
                    f(Event::Commit { view: self.view, commit });
                }
                if let Some((have, missing)) = self.follower.take_gap() {
                    f(Event::Gap { have, missing });
                }
            }
            GateState::Frozen => {}
        }
    }

    /// Returns when the kernel or user space last received a fresh packet from the leader, in
    /// `CLOCK_MONOTONIC` nanoseconds (U9).
    ///
    /// A valid packet is fresh if it carries new ops or is a new Commit. Replays do not count. The kernel's
    /// timestamps can be early by [`COARSE_LAG_NS`](crate::clock::COARSE_LAG_NS).
    #[doc(alias = "heartbeat")]
    pub fn last_leader_ns(&self) -> u64 {
        self.last_leader_ns.max(self.path.last_leader_ns())
    }

    /// Returns the time after which the programs of this member's previous incarnation can no longer
    /// acknowledge, in `CLOCK_MONOTONIC` nanoseconds (D4).
    ///
    /// A member that lost its log must not start recovery before then. The caller must ensure that the
    /// previous process has exited.
    pub fn earlier_life_ends_ns(&self) -> u64 {
        self.path.earlier_life_ends_ns().max(self.earlier_filters_end_ns)
    }

    /// Returns the number of rounds that await a quorum. Opening the gate discards them.
    pub fn rounds_in_flight(&self) -> usize {
        self.leader.in_flight()
    }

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

    /// Returns the socket, user-space and kernel counters.
    ///
    /// # Errors
    ///
    /// [`Error::Kernel`] if the kernel's counters cannot be read.
    #[doc(alias = "metrics")]
    pub fn stats(&self) -> Result<Stats> {
        let mut stats = self.stats.clone();
        stats.socket = self.socket.stats();
        stats.dropped_early = self.follower.dropped;
        stats.kernel = self.path.verdicts()?;
        (stats.program_runs, stats.program_ns) = self.path.time_of_programs();
        Ok(stats)
    }
}

fn role_name(state: GateState) -> &'static str {
    match state {
        GateState::Frozen => "frozen",
        GateState::Follow => "following",
        GateState::Lead => "leading",
    }
}
