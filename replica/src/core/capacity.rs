//! How large a state the members can hold. A leader takes no write that could make it larger than that: what is refused here
//! enters no log, so members stay alike whatever each of them can hold.
//!
//! Each member [tells](super::host) the others. One that went away still counts, for it is to hold the state when it comes back.

use super::{Action, Replica, Role, Warning};
use crate::machine::StateMachine;
use crate::wire::message::{ClientReply, ClientRequest, ReplyStatus};
use electrode::types::{ReplicaId, ReplicaSet};
use std::net::SocketAddr;

/// No bound is known.
pub(super) const UNBOUNDED: u64 = u64::MAX;

/// What the members can hold, as far as it is known here.
#[derive(Debug)]
pub(super) struct Capacity {
    /// By member.
    state_bytes: Vec<u64>,
    /// Writes refused.
    refused: u64,
    /// The operator knows that the state is full.
    told: bool,
}

impl Capacity {
    pub fn new(members: usize) -> Self {
        Self { state_bytes: vec![UNBOUNDED; members], refused: 0, told: false }
    }

    pub(super) fn add_member(&mut self) {
        self.state_bytes.push(UNBOUNDED);
    }

    /// The least of all that vote, and whose it is.
    fn least(&self, voters: ReplicaSet) -> (u64, ReplicaId) {
        let held = voters.iter().filter_map(|voter| Some((*self.state_bytes.get(voter.index())?, voter)));
        held.min().unwrap_or((UNBOUNDED, ReplicaId(0)))
    }
}

impl<M: StateMachine> Replica<M> {
    /// Says how large a state this member can hold. Without that it counts as boundless.
    pub fn set_state_bytes_max(&mut self, state_bytes: u64) {
        self.can_hold(self.config.me, state_bytes);
        if matches!(self.role, Role::Follower(_)) {
            // It may be what has all writes refused, and without one the leader would not hear of it.
            self.tell_host(self.leader());
        }
    }

    /// How large the state may become: a leader knows what the others can hold, too.
    pub fn state_bytes_max(&self) -> Option<u64> {
        let own = self.own_state_bytes();
        let bytes = if self.is_leading() { self.capacity.least(self.electorate().voters()).0 } else { own };
        (bytes != UNBOUNDED).then_some(bytes)
    }

    /// Writes that this member refused as their leader, because the state was as large as it may be.
    pub(super) fn refused_writes(&self) -> u64 {
        self.capacity.refused
    }

    /// Who is gone for good counts no longer than its leader.
    pub(super) fn forget_capacities(&mut self) {
        let own = self.own_state_bytes();
        self.capacity.state_bytes.fill(UNBOUNDED);
        self.can_hold(self.config.me, own);
    }

    /// What this member can hold, as others are told.
    pub(super) fn own_state_bytes(&self) -> u64 {
        self.capacity.state_bytes[self.config.me.index()]
    }

    pub(super) fn can_hold(&mut self, member: ReplicaId, state_bytes: u64) {
        self.capacity.state_bytes[member.index()] = state_bytes;
    }

    /// Whether the state has room for a new write. If not, its client hears so.
    pub(super) fn has_room(&mut self, from: SocketAddr, request: ClientRequest<'_>) -> bool {
        let (max, member) = self.capacity.least(self.electorate().voters());
        let Role::Leader(leader) = &self.role else { return true };
        let machine = self.service.machine();
        let (state, max) = machine.stats().bytes.map_or((0, UNBOUNDED), |state| (state, max));
        let queued = leader.batcher.queued_bytes() + leader.assemblies.bytes() + self.service.partial_bytes();
        let needed = state.saturating_add((queued + request.command.len()) as u64);
        let fits_members = |in_flight: usize| needed.saturating_add(in_flight as u64) <= max;
        let fits =
            |in_flight| fits_members(in_flight) && machine.has_room_for(request.command, queued + in_flight);
        // What was applied is in the state already; looking through the log for the rest is worth it near the bound only.
        if fits(self.log.payload_bytes()) {
            self.capacity.told &= needed > max / 8 * 7;
            return true;
        }
        let in_flight: usize =
            self.log.entries_from(self.applied.next()).map(|entry| entry.payload.len()).sum();
        self.capacity.told &= needed.saturating_add(in_flight as u64) > max / 8 * 7;
        if fits(in_flight) || !machine.grows(request.command) {
            return true;
        }
        if self.reclaim_now() {
            self.counters.requests_try_again += 1;
            self.answer(from, request, ReplyStatus::TryAgain);
            return false;
        }
        self.capacity.refused += 1;
        if !fits_members(in_flight) && !std::mem::replace(&mut self.capacity.told, true) {
            self.outbox.push(Action::Warn(Warning::Full { state_bytes: state, max, member }));
        }
        let ClientRequest { client, request, attempt, .. } = request;
        let (status, leader, view) = (ReplyStatus::BadRequest, self.config.me, self.view);
        let result = ClientReply::FULL;
        self.outbox.reply(from, &ClientReply { status, leader, view, client, request, attempt, result });
        false
    }
}
