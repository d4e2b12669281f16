//! The leader side of reliable broadcast. It sends records (batches of log entries) to the members that have
//! accepted its invitation, and retains each record until all of them have acknowledged it.

use std::collections::VecDeque;

use super::in_flight::InFlight;
use super::wire::{self, Control};
use super::{BACKLOG_BYTES_MAX, PeerState};
use crate::types::{OpNumber, ReplicaId, ReplicaSet, View};
use crate::{Endpoint, Error, Result, Round};

/// The interval at which the leader polls for acks. The kernel wakes it only for the ack that completes a quorum (L5).
/// These polls also release paced Prepares, because a pacer pauses only while packets are in flight.
const ACK_POLL_NS: u64 = 1_000_000;
/// The memory that a retained Prepare takes besides its payload.
const PREPARE_OVERHEAD_BYTES: usize = 64;

/// One fragment of a record. Each Prepare has its own op number.
struct Prepare {
    payload: Vec<u8>,
    /// The log index of the last record that is complete once this Prepare has arrived.
    index: u64,
}

/// The Prepares that a member may still need, and the parameters of their rounds. A round is one broadcast and its acks.
struct Backlog {
    prepares: VecDeque<Prepare>,
    /// The op before the first Prepare.
    base: u64,
    bytes: usize,
    round: Round,
}

impl Backlog {
    fn tail(&self) -> u64 {
        self.base + self.prepares.len() as u64
    }

    fn get(&self, op: u64) -> &Prepare {
        &self.prepares[(op - self.base - 1) as usize]
    }

    fn round(&self, op: u64, targets: ReplicaSet) -> Round {
        Round { first: OpNumber(op), last: OpNumber(op), targets, ..self.round }
    }

    fn unicast(&self, endpoint: &mut Endpoint, op: u64, to: ReplicaId) -> Result<()> {
        let targets = ReplicaSet::EMPTY.with(to);
        endpoint.resend(&self.round(op, targets), targets, &self.get(op).payload)
    }
}

struct Member {
    id: ReplicaId,
    /// The serial number of the member's invitation.
    serial: u64,
    has_joined: bool,
    accepts_gso: bool,
    matched: u64,
    in_flight: InFlight,
}

pub(super) struct Leader {
    view: View,
    backlog: Backlog,
    members: Vec<Member>,
    /// The last op that was either broadcast, or skipped because no member needed it.
    sent: u64,
    index: u64,
    announced_commit: OpNumber,
    /// The index of a record that did not follow its predecessor.
    refused_index: Option<u64>,
}

impl Leader {
    pub(crate) fn new(view: View, index: u64, members: usize, me: ReplicaId) -> Self {
        let zero = OpNumber(0);
        let round = Round::majority(members, me, zero..=zero, zero);
        let backlog = Backlog { prepares: VecDeque::new(), base: 0, bytes: 0, round };
        Self {
            view,
            backlog,
            members: Vec::new(),
            sent: 0,
            index,
            announced_commit: zero,
            refused_index: None,
        }
    }

    pub(crate) fn view(&self) -> View {
        self.view
    }

    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    pub(crate) fn set_quorum(&mut self, voters: ReplicaSet, threshold: u32) {
        (self.backlog.round.voters, self.backlog.round.threshold) = (voters, threshold);
    }

    pub(crate) fn set_commit(&mut self, index: u64) {
        self.backlog.round.commit = OpNumber(index);
    }

    pub(crate) fn state(&self, peer: ReplicaId) -> PeerState {
        match self.members.iter().find(|member| member.id == peer) {
            Some(member) if member.has_joined => PeerState::Joined { matched: member.matched },
            Some(_) => PeerState::Invited,
            None => PeerState::Excluded,
        }
    }

    /// Invites a member to receive all Prepares after the last queued one. Starting there ensures that acks
    /// from an earlier invitation or incarnation do not count.
    pub(crate) fn invite(&mut self, id: ReplicaId, serial: u64) -> Control {
        self.exclude(id);
        let (op, index) = (self.backlog.tail(), self.index);
        let in_flight = InFlight::new(op);
        self.members.push(Member {
            id,
            serial,
            has_joined: false,
            accepts_gso: true,
            matched: index,
            in_flight,
        });
        Control::Invite { serial, view: self.view, op, index }
    }

    pub(crate) fn exclude(&mut self, peer: ReplicaId) {
        self.members.retain(|member| member.id != peer);
    }

    pub(crate) fn on_control(&mut self, now: u64, from: ReplicaId, control: Control) {
        let Some(member) = self.members.iter_mut().find(|member| member.id == from) else { return };
        match control {
            Control::Joined { serial, accepts_gso } if serial == member.serial => {
                (member.has_joined, member.accepts_gso) = (true, accepts_gso);
            }
            Control::Gap { serial, ops } if serial == member.serial => member.in_flight.on_gap(now, ops),
            Control::Left { serial } if serial == member.serial => self.exclude(from),
            _ => {}
        }
    }

    pub(crate) fn append(&mut self, index: u64, record: Vec<u8>, payload_bytes: usize) {
        if index < self.index || self.refused_index.is_some() {
            self.refused_index.get_or_insert(index);
            return;
        }
        let previous = std::mem::replace(&mut self.index, index);
        if record.len() > BACKLOG_BYTES_MAX {
            self.members.clear();
        }
        if !self.members.is_empty() {
            wire::fragment(index, record, payload_bytes, |payload, is_last| {
                self.backlog.bytes += PREPARE_OVERHEAD_BYTES + payload.len();
                self.backlog
                    .prepares
                    .push_back(Prepare { payload, index: if is_last { index } else { previous } });
            });
        }
        self.trim();
        while self.backlog.bytes > BACKLOG_BYTES_MAX {
            self.members.retain(|member| member.in_flight.acked() > self.backlog.base);
            self.trim();
        }
    }

    /// Fails if [`Self::append`] has refused a record (L19).
    pub(crate) fn check_order(&self) -> Result<()> {
        let Some(last) = self.refused_index else { return Ok(()) };
        let reason =
            "a record's index must not be below the previous one: broadcast only new entries (duty 1)";
        Err(Error::Round { first: self.index.saturating_add(1), last, reason })
    }

    fn trim(&mut self) {
        let backlog = &mut self.backlog;
        let base = self.members.iter().map(|member| member.in_flight.acked()).min().unwrap_or(backlog.tail());
        for prepare in backlog.prepares.drain(..(base - backlog.base) as usize) {
            backlog.bytes -= PREPARE_OVERHEAD_BYTES + prepare.payload.len();
        }
        (backlog.base, self.sent) = (base, self.sent.max(base));
    }

    pub(crate) fn count_acks(&mut self, endpoint: &mut Endpoint, now: u64) {
        for member in &mut self.members {
            if member.in_flight.on_ack(now, endpoint.acked(member.id).0) > 0 {
                member.matched = self.backlog.get(member.in_flight.acked()).index;
            }
        }
        self.trim();
        // Stop counting acks for committed Prepares. Their rounds may never complete, because the caller's
        // quorum can include members that receive no broadcasts. This is safe, because a round's only purpose
        // here is to wake the leader.
        let Backlog { prepares, base, round, .. } = &self.backlog;
        let committed = prepares.partition_point(|prepare| prepare.index < round.commit.0);
        endpoint.abandon_rounds(OpNumber(base + committed as u64));
    }

    /// Excludes the members that have failed or are `silent`, and returns those that got a retransmission.
    pub(crate) fn retransmit(
        &mut self,
        endpoint: &mut Endpoint,
        now: u64,
        silent: ReplicaSet,
    ) -> Result<ReplicaSet> {
        self.members.retain(|member| !member.in_flight.has_failed() && !silent.contains(member.id));
        let mut targets = ReplicaSet::EMPTY;
        for member in &mut self.members {
            for op in member.in_flight.take_retransmissions(now) {
                self.backlog.unicast(endpoint, op, member.id)?;
                targets = targets.with(member.id);
            }
        }
        Ok(targets)
    }

    fn joined(&self, filter: impl Fn(&InFlight) -> bool) -> ReplicaSet {
        self.members.iter().filter(|m| m.has_joined && filter(&m.in_flight)).map(|member| member.id).collect()
    }

    /// Broadcasts queued Prepares while the congestion windows and pacers of a quorum admit them. Members whose
    /// window is full catch up by unicast.
    pub(crate) fn send(&mut self, endpoint: &mut Endpoint, now: u64) -> Result<()> {
        self.check_order()?;
        for Member { id, in_flight, .. } in self.members.iter_mut().filter(|member| member.has_joined) {
            while in_flight.sent() < self.sent && in_flight.may_send(now) {
                in_flight.on_sent(now, self.backlog.get(in_flight.sent() + 1).payload.len());
                self.backlog.unicast(endpoint, in_flight.sent(), *id)?;
            }
        }
        endpoint.set_gso(self.members.iter().all(|member| member.accepts_gso));
        let Round { voters, threshold, commit, .. } = self.backlog.round;
        while self.sent < self.backlog.tail() {
            let needed =
                self.joined(InFlight::is_reachable).intersection(voters).len().min(threshold as usize);
            let ready = self.joined(|in_flight| in_flight.sent() >= self.sent && in_flight.may_send(now));
            if ready.is_empty() || ready.intersection(voters).len() < needed {
                break;
            }
            let targets = self.joined(|in_flight| in_flight.sent() == self.sent && in_flight.has_room());
            (self.sent, self.announced_commit) = (self.sent + 1, commit);
            let payload = &self.backlog.get(self.sent).payload;
            endpoint.abandon_rounds(OpNumber(self.sent.saturating_sub(endpoint.quorum_window().into())));
            endpoint.elec_broadcast(&self.backlog.round(self.sent, targets), payload)?;
            for member in self.members.iter_mut().filter(|member| targets.contains(member.id)) {
                member.in_flight.on_sent(now, payload.len());
            }
        }
        Ok(())
    }

    pub(crate) fn is_commit_announced(&self) -> bool {
        self.announced_commit >= self.backlog.round.commit
    }

    pub(crate) fn announce_commit(&mut self, endpoint: &mut Endpoint) -> Result<()> {
        self.announced_commit = self.backlog.round.commit;
        endpoint.send_commit(self.announced_commit, self.joined(|_| true))
    }

    pub(crate) fn deadline(&self, now: u64) -> Option<u64> {
        let deadline = |in_flight: &InFlight| {
            in_flight
                .deadline()
                .map(|at| if in_flight.is_reachable() { at.min(now + ACK_POLL_NS) } else { at })
        };
        self.members.iter().filter_map(|member| deadline(&member.in_flight)).min()
    }
}
