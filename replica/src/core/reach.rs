//! How long a datagram may be that reaches the members in one piece. Networks differ, and change while a group runs; what is longer
//! is cut by the kernel, which no fast path takes, or is dropped by an interface that takes less than its neighbours send.
//!
//! Each member tells the others what reaches it, and a leader makes no batch longer than what reaches all of them. Who says
//! nothing takes plain frames. Jumbo frames are for batches alone, and every member can take them, if only slowly and in fragments: so
//! those of a log stay within reach when a member no longer asks for them.

use super::batcher::Batching;
use super::{Replica, Role};
use crate::machine::StateMachine;
use crate::wire::message::{PEER_MESSAGE_ROOM, TRAVEL_BYTES};
use crate::wire::peer::PeerMessage;
use electrode::types::{OpNumber, ReplicaId};

/// The longest payload that reaches each member, as far as it is known here; a member that says nothing takes `most`.
#[derive(Debug)]
pub(super) struct Reach {
    payload_bytes: Vec<usize>,
    /// Of a plain frame.
    most: usize,
    /// The others were told of something else once, and must hear of every change.
    told: bool,
}

impl Reach {
    pub fn new(members: usize, most: usize) -> Self {
        Self { payload_bytes: vec![most; members], most, told: false }
    }

    pub(super) fn add_member(&mut self) {
        self.payload_bytes.push(self.most);
    }

    fn of(&self, member: ReplicaId) -> usize {
        // A command must not take more ops than fit in flight: it takes half of them at most, in its longest parts.
        let least = TRAVEL_BYTES + (self.most - TRAVEL_BYTES).div_ceil(2);
        self.payload_bytes[member.index()].clamp(least, self.most)
    }

    /// Bytes of a snapshot that go from one member to another in one datagram.
    pub fn chunk_bytes(&self, from: ReplicaId, to: ReplicaId) -> usize {
        self.of(from).min(self.of(to)) - PEER_MESSAGE_ROOM
    }

    /// A member begins a new life, perhaps with another configuration.
    pub(super) fn forget_jumbo(&mut self, member: ReplicaId) {
        let bytes = &mut self.payload_bytes[member.index()];
        *bytes = self.most.min(*bytes);
    }

    /// What a batch may take.
    fn of_batches(&self) -> usize {
        self.payload_bytes.iter().copied().min().unwrap_or(0).max(self.of_all())
    }

    /// What reaches every member in a plain frame, and so the clients beside them.
    pub fn of_all(&self) -> usize {
        (0..self.payload_bytes.len())
            .map(|member| self.of(ReplicaId(member as u8)))
            .min()
            .unwrap_or(self.most)
    }
}

impl<M: StateMachine> Replica<M> {
    /// The longest payload that travels between this member and the others in one piece.
    pub fn set_reach(&mut self, payload_bytes: usize) {
        let me = self.config.me;
        let payload_bytes = payload_bytes.min(self.reach.most.max(self.config.jumbo_bytes_max));
        if self.reach.payload_bytes[me.index()] != payload_bytes {
            self.reach.payload_bytes[me.index()] = payload_bytes;
            self.reach.told |= payload_bytes != self.reach.most;
            self.fit_batches();
            if let Some(message) = self.own_reach() {
                self.send_to_others(&message);
            }
        }
    }

    /// What the others are to know; nothing where all is as everybody takes it to be.
    pub(super) fn own_reach(&self) -> Option<PeerMessage> {
        let payload_bytes = self.reach.payload_bytes[self.config.me.index()] as u32;
        self.reach.told.then_some(PeerMessage::Reach { payload_bytes })
    }

    pub(super) fn on_reach(&mut self, from: ReplicaId, payload_bytes: u32) {
        self.reach.payload_bytes[from.index()] = payload_bytes as usize;
        self.fit_batches();
    }

    /// Who is gone for good counts no longer than its leader.
    pub(super) fn forget_reach(&mut self) {
        let own = self.reach.payload_bytes[self.config.me.index()];
        self.reach.payload_bytes.fill(self.reach.most);
        self.reach.payload_bytes[self.config.me.index()] = own;
    }

    /// A leader's next batches are no longer than what reaches everybody.
    pub(super) fn fit_batches(&mut self) {
        let bytes = self.batch_bytes_max();
        if let Role::Leader(leader) = &mut self.role {
            leader.batcher.set_payload_bytes_max(bytes);
        }
    }

    /// Whether Prepares that are ready together may leave as one packet: all members that are known take that. With one request a
    /// Prepare each is a packet, too, as in the paper.
    pub fn sends_trains(&self) -> bool {
        let takes = |member| {
            let life = self.formation.incarnation(member);
            life.is_none() || self.trains.in_life(member, life).is_some()
        };
        self.is_leading() && self.config.batching == Batching::Auto && self.config.others().iter().all(takes)
    }

    /// The longest payload of a Prepare now: state transfer must be able to send it on.
    pub fn batch_bytes_max(&self) -> usize {
        self.reach.of_batches() - PEER_MESSAGE_ROOM
    }

    /// The longest payload that this member may have to send to another.
    pub(crate) fn datagram_bytes_max(&self) -> usize {
        let logged = self.log.longest_payload_bytes() + PEER_MESSAGE_ROOM;
        self.reach.most.max(self.config.jumbo_bytes_max).max(logged)
    }

    /// The last op that can reach a member in a snapshot alone; 0 if there is none.
    pub(super) fn last_out_of_reach(&self, member: ReplicaId) -> OpNumber {
        if self.reach.of(member) == self.reach.most {
            return OpNumber(0);
        }
        let room = self.reach.of(member) - PEER_MESSAGE_ROOM;
        let applied = self.log.entries_from(OpNumber(1)).take_while(|entry| entry.last <= self.applied);
        applied.filter(|entry| entry.payload.len() > room).last().map_or(OpNumber(0), |entry| entry.last)
    }

    /// The next op for a member that holds those up to `have`, if the batch is too long to reach it. What is applied is in a
    /// snapshot, which comes in shorter pieces.
    pub(super) fn out_of_reach(&self, member: ReplicaId, have: OpNumber) -> Option<OpNumber> {
        if self.reach.of(member) == self.reach.most {
            return None;
        }
        let room = self.reach.of(member) - PEER_MESSAGE_ROOM;
        let entry = self.log.entries_from(have.next()).next()?;
        (entry.payload.len() > room && entry.last <= self.applied).then_some(entry.last)
    }
}
