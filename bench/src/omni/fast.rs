//! The adapter that puts OmniPaxos on the fast path. Numbers in brackets refer to the list of an adapter's
//! duties in `docs/protocol.md`.
//!
//! | the library's message | what replaces it |
//! |---|---|
//! | `AcceptDecide` to each follower | one broadcast `Record` with the new entries |
//! | `Accepted` from each | the acks that the kernels send and count |
//! | `Decide` to each | the commit index of the next broadcast |
//!
//! Elections, catch-up and trimming still use the library's own messages. An OmniPaxos ballot maps to the
//! transport's view, and the log length to the transport's index. A follower joins the broadcasts by
//! accepting the leader's invitation, which names the index after which they start.

use electrode::Result;
use electrode::transport::{PeerState, Record, Transport};
use electrode::types::{ReplicaSet, View};
use omnipaxos::OmniPaxos;
use omnipaxos::ballot_leader_election::Ballot;
use omnipaxos::messages::Message;
use omnipaxos::messages::sequence_paxos::{AcceptDecide, Accepted, Decide, PaxosMessage, PaxosMsg};
use omnipaxos::util::{LogEntry, SequenceNumber};
use omnipaxos_storage::memory_storage::MemoryStorage;

use super::{CODEC, Op};
use microbench::node::member_of;

/// The library's node.
pub type Paxos = OmniPaxos<Op, MemoryStorage<Op>>;

pub struct FastPath {
    peers: ReplicaSet,
    /// On the leader, the match index last reported to the library for each member.
    matched: [u64; electrode::MEMBERS_MAX],
    /// On a follower, the sequence number of the last leader message passed to the library, which accepts
    /// only consecutive numbers.
    sequence: SequenceNumber,
}

impl FastPath {
    pub fn new(peers: ReplicaSet) -> Self {
        Self { peers, matched: Default::default(), sequence: SequenceNumber::default() }
    }

    /// Passes a peer's message to the library.
    pub fn step(&mut self, message: Message<Op>, paxos: &mut Paxos, transport: &mut Transport) -> Result<()> {
        match &message {
            Message::SequencePaxos(PaxosMessage { msg: PaxosMsg::Prepare(_), .. }) => {
                self.freeze(paxos, transport)?
            }
            Message::SequencePaxos(PaxosMessage { msg: PaxosMsg::AcceptSync(sync), .. })
                if !is_accepting(paxos) =>
            {
                self.sequence = sync.seq_num;
            }
            _ => {}
        }
        paxos.handle_incoming(message);
        self.update_role(paxos, transport)
    }

    /// Advances the library's clock, which may start an election.
    pub fn tick(&mut self, paxos: &mut Paxos, transport: &mut Transport) -> Result<()> {
        self.freeze(paxos, transport)?;
        for peer in self.peers.iter() {
            if transport.peer_state(peer) == PeerState::Excluded {
                transport.invite(peer);
            }
        }
        // Resend the commit index, in case its last announcement was lost.
        transport.announce_commit()?;
        let is_behind = |index: u64| index > paxos.get_accepted_idx() as u64;
        if transport.invitation().is_some_and(|invitation| {
            Some(invitation.view) == accepting_view(paxos) && is_behind(invitation.index)
        }) {
            paxos.reconnected(paxos.get_promise().pid);
        }
        paxos.tick();
        self.update_role(paxos, transport)
    }

    /// Stops kernel acks and passes all acknowledged entries to the library, which must have them before it
    /// promises a new ballot [4].
    fn freeze(&mut self, paxos: &mut Paxos, transport: &mut Transport) -> Result<()> {
        transport.freeze()?;
        self.append_records(paxos, transport, &mut || {})
    }

    /// Makes the transport lead or follow, according to the library's current role.
    ///
    /// A follower joins the broadcasts only after `AcceptSync` has made its log a prefix of the leader's [2].
    pub fn update_role(&mut self, paxos: &mut Paxos, transport: &mut Transport) -> Result<()> {
        let (view, length) = (accepting_view(paxos), paxos.get_accepted_idx() as u64);
        let current =
            transport.leading().map(|(view, _)| view).or(transport.following().map(|joined| joined.view));
        if current.is_some() && current != view {
            transport.leave()?;
        }
        match view {
            Some(view) if paxos.get_promise().pid == paxos.get_pid() && current != Some(view) => {
                self.matched.fill(0);
                transport.lead(view, length)
            }
            Some(view)
                if transport
                    .invitation()
                    .is_some_and(|invitation| invitation.view == view && invitation.index <= length) =>
            {
                self.freeze(paxos, transport)?;
                transport.join().map(drop)
            }
            _ => transport.resume(),
        }
    }

    /// Follower: passes the records and the commit index to the library [3].
    pub fn append_records(
        &mut self,
        paxos: &mut Paxos,
        transport: &mut Transport,
        after_each: &mut dyn FnMut(),
    ) -> Result<()> {
        let decided_idx = transport.commit() as usize;
        while let Some(Record { view, index, bytes, .. }) = transport.next_record() {
            let (mut entries, _): (Vec<Op>, _) =
                bincode::serde::decode_from_slice(&bytes, CODEC).expect("all nodes run one build");
            let new_entries = (index as usize).saturating_sub(paxos.get_accepted_idx());
            entries.drain(..entries.len() - new_entries);
            self.step_from_leader(paxos, |n, seq_num| {
                PaxosMsg::AcceptDecide(AcceptDecide { n, seq_num, decided_idx, entries })
            });
            assert!(paxos.get_accepted_idx() as u64 >= index, "the library ignored acknowledged entries");
            transport.set_persisted(view, index)?;
            after_each();
        }
        if decided_idx > paxos.get_decided_idx() {
            self.step_from_leader(paxos, |n, seq_num| PaxosMsg::Decide(Decide { n, seq_num, decided_idx }));
        }
        Ok(())
    }

    fn step_from_leader(
        &mut self,
        paxos: &mut Paxos,
        build: impl FnOnce(Ballot, SequenceNumber) -> PaxosMsg<Op>,
    ) {
        self.sequence.counter += 1;
        let ballot = paxos.get_promise();
        let (from, to, msg) = (ballot.pid, paxos.get_pid(), build(ballot, self.sequence));
        paxos.handle_incoming(Message::SequencePaxos(PaxosMessage { from, to, msg }));
    }

    /// Leader: reports the followers' match indexes to the library [1].
    pub fn count_acks(&mut self, paxos: &mut Paxos, transport: &mut Transport) {
        for peer in self.peers.iter() {
            if let PeerState::Joined { matched } = transport.peer_state(peer)
                && matched > std::mem::replace(&mut self.matched[peer.index()], matched)
            {
                let msg =
                    PaxosMsg::Accepted(Accepted { n: paxos.get_promise(), accepted_idx: matched as usize });
                let (from, to) = (u64::from(peer.0) + 1, paxos.get_pid());
                paxos.handle_incoming(Message::SequencePaxos(PaxosMessage { from, to, msg }));
            }
        }
        transport.set_commit(paxos.get_decided_idx() as u64);
    }

    /// Removes the steady-state messages from `outgoing`. A leader broadcasts its new entries instead [1].
    pub fn intercept(outgoing: &mut Vec<Message<Op>>, paxos: &Paxos, transport: &mut Transport) {
        outgoing.retain(|message| {
            let Message::SequencePaxos(PaxosMessage { to, msg, .. }) = message else { return true };
            if let (PaxosMsg::AcceptSync(_), Some(peer)) = (msg, member_of(*to)) {
                transport.invite(peer);
            }
            !matches!(msg, PaxosMsg::AcceptDecide(_) | PaxosMsg::Accepted(_) | PaxosMsg::Decide(_))
        });
        let length = paxos.get_accepted_idx();
        let Some((_, sent)) = transport.leading().filter(|(_, sent)| *sent < length as u64) else { return };
        let op = |entry| match entry {
            LogEntry::Undecided(op) | LogEntry::Decided(op) => op,
            other => unreachable!("a new entry cannot be compacted: {other:?}"),
        };
        let entries: Vec<Op> =
            paxos.read_entries(sent as usize..length).into_iter().flatten().map(op).collect();
        transport.broadcast(
            length as u64,
            bincode::serde::encode_to_vec(&entries, CODEC).expect("entries are serializable"),
        );
    }
}

/// Returns whether the library is in the accept phase, as leader or follower.
fn is_accepting(paxos: &Paxos) -> bool {
    matches!(paxos.get_current_leader(), Some((_, true)))
}

/// Returns the ballot as a view while in the accept phase. The encoding preserves the order and uniqueness of ballots.
fn accepting_view(paxos: &Paxos) -> Option<View> {
    let Ballot { n, priority, pid, .. } = paxos.get_promise();
    is_accepting(paxos).then(|| View(u64::from(n) << 16 | u64::from(priority.min(255)) << 8 | pid))
}
