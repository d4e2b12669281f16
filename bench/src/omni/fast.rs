//! OmniPaxos on the kernel's fast path: how a consensus library that knows nothing of `electrode` is put on it.
//!
//! In its steady state the library sends each follower the same entries (`AcceptDecide`), gets an answer from each (`Accepted`), and
//! tells each what is decided (`Decide`). These three messages are dropped here, and the kernel does in their place what they are for:
//!
//! | the library | here |
//! |---|---|
//! | `AcceptDecide` to each follower | what the leader's log has grown by leaves as one round ([`FastPath::send`]) |
//! | `Accepted` from each | the followers' kernels log the round and acknowledge it; the leader's kernel counts, and wakes once ([`FastPath::count`]) |
//! | `Decide` to each | the commit number that rides along with the next round |
//!
//! Elections, promises, catching up and trimming are the library's own messages, as before. What makes that right is one rule, the
//! same for any such library: *whatever the kernel has acknowledged is in the library's log before the library makes another promise.*
//! So the gate is frozen and drained before each message or tick by which it may do so ([`FastPath::close`]), and opened again when
//! the library's log is a prefix of its leader's, at exactly the length of that log ([`FastPath::open`]). An entry is op number *index*,
//! and a ballot is a view. `docs/protocol.md` has the duties in brackets.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, Result, Round};
use omnipaxos::OmniPaxos;
use omnipaxos::ballot_leader_election::Ballot;
use omnipaxos::messages::Message;
use omnipaxos::messages::sequence_paxos::{AcceptDecide, Accepted, Decide, PaxosMessage, PaxosMsg};
use omnipaxos::util::{LogEntry, SequenceNumber};
use omnipaxos_storage::memory_storage::MemoryStorage;

use super::Op;
use super::wire::{CONFIG, member_of};

/// The library's node.
pub type Paxos = OmniPaxos<Op, MemoryStorage<Op>>;

/// A round that a member has not acknowledged for so long is sent to it again, by a timer of that period [4].
pub const RESEND: Duration = Duration::from_millis(20);
/// Rounds that are sent again to one member at a time. A leader that is awake goes on at their ack: by the timer alone nobody
/// catches up under load.
const RESENDS: usize = 32;
/// Rounds that are kept for those that lack them. Whoever lacks more asks the library.
const KEPT_MAX: usize = 8192;
/// Rounds that may wait for their quorum.
const ROUNDS_MAX: usize = 1024;
/// A follower that has missed something for so long asks the library.
const GAP_MAX: Duration = Duration::from_millis(300);

/// Entries that have left together, or are about to.
struct Batch {
    first: usize,
    last: usize,
    entries: Vec<u8>,
    /// When it left first.
    sent: Option<Instant>,
}

/// The fast path of one node.
pub struct FastPath {
    me: ReplicaId,
    members: usize,
    /// The ballot for which the gate is open.
    ballot: Option<Ballot>,
    /// Leader: entries that are in `batches`, or were.
    taken: usize,
    /// Leader: what somebody may lack, in order.
    batches: VecDeque<Batch>,
    /// Leader: entries of each member that the library knows of.
    acked: Vec<usize>,
    /// Leader: the last entry that each member was sent again, until it has that.
    resent: Vec<Option<usize>>,
    /// Leader: what the followers know to be decided.
    told: usize,
    /// Follower: entries that are decided, as far as it was told. Some may not be here yet.
    decided: usize,
    /// Follower: the library numbers what a leader says to it, and takes nothing out of turn.
    said: SequenceNumber,
    /// Follower: since when entries are missing that were followed by others.
    gap: Option<Instant>,
    resend_at: Instant,
}

impl FastPath {
    /// With a gate that is frozen, as each endpoint has it at first.
    pub fn new(me: ReplicaId, members: usize) -> Self {
        Self {
            me,
            members,
            ballot: None,
            taken: 0,
            batches: VecDeque::new(),
            acked: vec![0; members],
            resent: vec![None; members],
            told: 0,
            decided: 0,
            said: SequenceNumber::default(),
            gap: None,
            resend_at: Instant::now(),
        }
    }

    fn leads(&self) -> bool {
        self.ballot.is_some_and(|ballot| member_of(ballot.pid) == Some(self.me))
    }

    /// Whether the kernel does what this message of the library is for.
    pub fn replaces(message: &Message<Op>) -> bool {
        use PaxosMsg::{AcceptDecide, Accepted, Decide};
        let Message::SequencePaxos(message) = message else { return false };
        matches!(message.msg, AcceptDecide(_) | Accepted(_) | Decide(_))
    }

    /// Gives the library a message of another node.
    pub fn hand_in(
        &mut self,
        message: Message<Op>,
        paxos: &mut Paxos,
        endpoint: &mut Endpoint,
    ) -> Result<()> {
        let mut begins_with = None;
        if let Message::SequencePaxos(PaxosMessage { msg, .. }) = &message {
            match msg {
                PaxosMsg::Prepare(prepare) if prepare.n > paxos.get_promise() => {
                    self.close(paxos, endpoint)?
                }
                PaxosMsg::AcceptSync(sync) => begins_with = Some(sync.seq_num),
                _ => {}
            }
        }
        let accepted_before = accepts(paxos);
        paxos.handle_incoming(message);
        if let Some(said) = begins_with
            && !accepted_before
            && accepts(paxos)
        {
            self.said = said;
        }
        self.open(paxos, endpoint)
    }

    /// The library's clock, by which a follower may make itself a leader.
    pub fn tick(&mut self, paxos: &mut Paxos, endpoint: &mut Endpoint) -> Result<()> {
        if self.leads() {
            // The last word may have been lost.
            self.told = 0;
        } else {
            self.close(paxos, endpoint)?;
        }
        if self.gap.take_if(|since| since.elapsed() > GAP_MAX).is_some() {
            paxos.reconnected(paxos.get_promise().pid);
        }
        paxos.tick();
        self.open(paxos, endpoint)
    }

    /// Freezes the gate, and gives the library all that was acknowledged [9, 10].
    fn close(&mut self, paxos: &mut Paxos, endpoint: &mut Endpoint) -> Result<()> {
        if self.ballot.is_some() {
            endpoint.gate().freeze(&mut |event| self.take(&event, paxos))?;
            self.ballot = None;
        }
        Ok(())
    }

    /// Opens the gate if the library accepts entries, with exactly what its log holds [13].
    ///
    /// A follower accepts entries only after `AcceptSync` has replaced its undecided suffix with the leader's. Raft has no such phase:
    /// an adapter for it must wait until the last entry has the current term.
    fn open(&mut self, paxos: &mut Paxos, endpoint: &mut Endpoint) -> Result<()> {
        let ballot = paxos.get_promise();
        let Some(leader) = member_of(ballot.pid).filter(|_| accepts(paxos) && self.ballot != Some(ballot))
        else {
            return Ok(());
        };
        self.close(paxos, endpoint)?;
        let length = paxos.get_accepted_idx();
        if leader == self.me {
            endpoint.gate().lead(view_of(ballot), OpNumber(length as u64))?;
            (self.taken, self.told) = (length, 0);
            self.batches.clear();
            self.acked.fill(0);
            self.resent.fill(None);
            // What was inherited is acknowledged with the first entry of this ballot [5].
            paxos
                .append(Op::no_op())
                .unwrap_or_else(|error| panic!("nobody reconfigures the group: {error:?}"));
        } else {
            endpoint.gate().follow(view_of(ballot), leader, OpNumber(length as u64))?;
        }
        self.ballot = Some(ballot);
        Ok(())
    }

    /// Something that the kernel has done.
    pub fn take(&mut self, event: &Event<'_>, paxos: &mut Paxos) {
        match event {
            Event::Logged { last, payload, .. } => {
                let (entries, _) = bincode::serde::decode_from_slice(payload, CONFIG)
                    .unwrap_or_else(|error| panic!("a leader of another release? {error}"));
                let decided_idx = self.decided;
                self.say(paxos, |n, seq_num| {
                    PaxosMsg::AcceptDecide(AcceptDecide { n, seq_num, decided_idx, entries })
                });
                // It is acknowledged: without it this node must not go on.
                assert_eq!(
                    paxos.get_accepted_idx() as u64,
                    last.0,
                    "the library did not take what was logged"
                );
                self.gap = None;
            }
            Event::Commit { commit, .. } => {
                // It may be ahead of the log [6]: the library takes what it has.
                self.decided = self.decided.max(commit.0 as usize);
                let decided_idx = self.decided;
                self.say(paxos, |n, seq_num| PaxosMsg::Decide(Decide { n, seq_num, decided_idx }));
            }
            Event::Gap { .. } => self.gap = self.gap.or(Some(Instant::now())),
            _ => {}
        }
    }

    /// Has the library hear something from its leader, in turn.
    fn say(&mut self, paxos: &mut Paxos, what: impl FnOnce(Ballot, SequenceNumber) -> PaxosMsg<Op>) {
        self.said.counter += 1;
        let ballot = paxos.get_promise();
        let (from, to, msg) = (ballot.pid, paxos.get_pid(), what(ballot, self.said));
        paxos.handle_incoming(Message::SequencePaxos(PaxosMessage { from, to, msg }));
    }

    /// Leader: tells the library what the others hold, as far as the kernel has counted.
    pub fn count(&mut self, paxos: &mut Paxos, endpoint: &Endpoint) {
        let Some(n) = self.ballot.filter(|_| self.leads()) else { return };
        for peer in ReplicaSet::all(self.members).without(self.me).iter() {
            let accepted_idx = endpoint.acked(peer).0 as usize;
            if accepted_idx > self.acked[peer.index()] {
                self.acked[peer.index()] = accepted_idx;
                let (from, msg) = (u64::from(peer.0) + 1, PaxosMsg::Accepted(Accepted { n, accepted_idx }));
                let to = paxos.get_pid();
                paxos.handle_incoming(Message::SequencePaxos(PaxosMessage { from, to, msg }));
            }
        }
    }

    /// Leader: what the log has grown by is one round. It is to be asked for before it is longer than a datagram.
    pub fn gather(&mut self, paxos: &Paxos) {
        let length = paxos.get_accepted_idx();
        if !self.leads() || length <= self.taken {
            return;
        }
        let grown = paxos.read_entries(self.taken..length).unwrap_or_default();
        let entries: Vec<Op> = grown
            .into_iter()
            .map(|entry| match entry {
                LogEntry::Undecided(op) | LogEntry::Decided(op) => op,
                other => unreachable!("it was appended a moment ago: {other:?}"),
            })
            .collect();
        let entries = bincode::serde::encode_to_vec(&entries, CONFIG).expect("a list of bytes");
        self.batches.push_back(Batch { first: self.taken + 1, last: length, entries, sent: None });
        self.taken = length;
    }

    /// Leader: sends what is new, what was lost, and what is decided, if that has waited for company long enough.
    pub fn send(&mut self, endpoint: &mut Endpoint, decided: usize, alone: bool, now: Instant) -> Result<()> {
        if !self.leads() {
            return Ok(());
        }
        let peers = ReplicaSet::all(self.members).without(self.me);
        let round = |batch: &Batch| {
            let ops = OpNumber(batch.first as u64)..=OpNumber(batch.last as u64);
            Round::majority(self.members, self.me, ops, OpNumber(decided as u64))
        };
        let new = self.batches.partition_point(|batch| batch.sent.is_some());
        for batch in self.batches.range_mut(new..) {
            if endpoint.rounds_in_flight() >= ROUNDS_MAX {
                break;
            }
            endpoint.elec_broadcast(&round(batch), &batch.entries)?;
            batch.sent = Some(now);
            self.told = decided;
        }
        if alone && self.told < decided {
            endpoint.send_commit(OpNumber(decided as u64), peers)?;
            self.told = decided;
        }
        let is_due = now >= self.resend_at;
        if is_due {
            self.resend_at = now + RESEND;
            let least = peers.iter().map(|peer| self.acked[peer.index()]).min().unwrap_or(0);
            let done = self.batches.partition_point(|batch| batch.last <= least);
            self.batches.drain(..done.max(self.batches.len().saturating_sub(KEPT_MAX)));
        }
        for peer in peers.iter() {
            let (has, resent) = (self.acked[peer.index()], &mut self.resent[peer.index()]);
            if resent.take_if(|last| has >= *last).is_none() && !is_due {
                continue;
            }
            let lacks = self.batches.partition_point(|batch| batch.last <= has);
            let is_late = |batch: &&Batch| batch.sent.is_some_and(|sent| now >= sent + RESEND);
            for batch in self.batches.range(lacks..).take_while(is_late).take(RESENDS) {
                endpoint.resend(&round(batch), ReplicaSet::EMPTY.with(peer), &batch.entries)?;
                *resent = Some(batch.last);
            }
        }
        Ok(())
    }

    /// Leader: when to [`FastPath::send`] at the latest. Where a quorum has lost a round nothing else wakes it [4].
    pub fn resend_at(&self) -> Option<Instant> {
        (self.leads() && !self.batches.is_empty()).then_some(self.resend_at)
    }

    /// Whether followers do not know yet what is decided.
    pub fn has_news(&self, decided: usize) -> bool {
        self.leads() && self.told < decided
    }
}

/// Whether the library takes entries, as a leader or from one.
fn accepts(paxos: &Paxos) -> bool {
    matches!(paxos.get_current_leader(), Some((_, true)))
}

/// A ballot as a number: later ones are greater, and each is one node's.
fn view_of(ballot: Ballot) -> View {
    View(u64::from(ballot.n) << 16 | u64::from(ballot.priority.min(255)) << 8 | ballot.pid)
}
