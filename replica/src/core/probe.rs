//! Progress probes (M3): before the leader relies on a member, the member must acknowledge a new op.
//!
//! Heartbeats and earlier acknowledgements prove too little. A member that is recovering, or whose disk has stalled, still responds,
//! and in an idle group it lacks no op either. The probe is the next op of the log, or a barrier if no client writes.

use std::collections::BTreeMap;

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::plant::Plant;
use super::{Replica, Role};
use crate::machine::StateMachine;

/// The change that waits for a probe.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Vote(ReplicaId),
    Move(ReplicaId),
}

#[derive(Copy, Clone, Debug)]
struct Probe {
    op: OpNumber,
    deadline: u64,
}

/// The leader's open probes.
#[derive(Debug, Default)]
pub(super) struct Probes(BTreeMap<Purpose, Probe>);

/// The state of a probe.
#[derive(Copy, Clone, Debug)]
pub(super) struct Probed {
    /// Members that have acknowledged it.
    pub confirmed: ReplicaSet,
    /// The other members did not acknowledge it in time, and the probe is closed.
    pub timed_out: bool,
}

impl<M: StateMachine> Replica<M> {
    /// Polls the probe of a change, and starts one if none is open.
    pub(super) fn poll_probe(&mut self, purpose: Purpose) -> Probed {
        let Role::Leader(leader) = &mut self.role else {
            return Probed { confirmed: ReplicaSet::EMPTY, timed_out: false };
        };
        let (now, timeout) = (self.now, self.config.step_down_ns);
        // Nobody polled these when they timed out, so they belong to abandoned requests.
        leader.probes.0.retain(|_, probe| now < probe.deadline + timeout);
        let new = Probe { op: self.log.last_op().next(), deadline: now + timeout };
        let Probe { op, deadline } = *leader.probes.0.entry(purpose).or_insert(new);
        if op > self.log.last_op() {
            self.ensure_next_op();
        }
        let timed_out = now >= deadline;
        if timed_out {
            self.close_probe(purpose);
        }
        let has_acked = |member: &ReplicaId| {
            self.answers_now(*member) && (self.confirmed_op(*member) >= op || self.planted(Plant::V1))
        };
        Probed {
            confirmed: ReplicaSet::all(self.config.everybody()).iter().filter(has_acked).collect(),
            timed_out,
        }
    }

    /// Closes a probe, so that the next request needs new acknowledgements.
    pub(super) fn close_probe(&mut self, purpose: Purpose) {
        if let Role::Leader(leader) = &mut self.role {
            leader.probes.0.remove(&purpose);
        }
    }

    /// Keeps a successful probe open while its change waits for the operator.
    pub(super) fn extend_probe(&mut self, purpose: Purpose) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(probe) = leader.probes.0.get_mut(&purpose)
        {
            probe.deadline = self.now + self.config.step_down_ns;
        }
    }

    /// Gives the members of an idle group an op to acknowledge. An empty log stays empty, because its members may stop freely.
    pub(crate) fn probe_if_idle(&mut self) {
        if self.commit == self.log.last_op() && self.commit > OpNumber(0) && self.handover.is_none() {
            self.ensure_next_op();
        }
    }

    /// Queues a barrier, unless an op is queued already or the window is full.
    fn ensure_next_op(&mut self) {
        let has_room = self.log.last_op().0 - self.commit.0 < self.config.window_ops;
        if has_room && matches!(&self.role, Role::Leader(leader) if leader.batcher.queued_ops() == 0) {
            self.prepare_barrier();
        }
    }

    /// The last op that this leader knows to be stored by the current incarnation of `member`.
    pub(crate) fn confirmed_op(&self, member: ReplicaId) -> OpNumber {
        match &self.role {
            Role::Leader(leader) if member != self.config.me => leader.resender.confirmed_by(member),
            Role::Leader(_) if self.config.durable => self.durable,
            Role::Leader(_) => self.log.last_op(),
            _ => OpNumber(0),
        }
    }
}
