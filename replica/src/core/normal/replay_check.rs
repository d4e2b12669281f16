//! Checks that a replay of the log reaches the state that the member had before its restart (H2).
//!
//! The member pauses its replay at the op of its [record](crate::core::StateRecord), and serves no request until it has
//! compared the states. While there is no leader, the members share their records, so that one that has missed the last
//! ops cannot lead with a history that the others know to be changed.

use electrode::types::ReplicaId;

use crate::core::plant::PlantedBug;
use crate::core::state_record::{Comparison, StateRecord};
use crate::core::{Replica, ReplicaEvent};
use crate::machine::StateMachine;
use crate::wire::peer::{PeerMessage, StateReport};

impl<M: StateMachine> Replica<M> {
    /// Begins the check, or reports a difference that was known before the restart. The snapshot must be loaded.
    pub(in crate::core) fn resume_state_record(&mut self) {
        if !self.ctx.planted(PlantedBug::ReplayNotCompared) {
            self.state.resume_record(*self.ctx.config.meta.state_record);
        }
        self.state_check.differs_since_start = true;
        self.report_earlier_difference();
    }

    pub(in crate::core) fn poll_replay_check(&mut self) {
        let Some(expected) = self.state.awaited_state() else { return };
        if self.state.is_normal() && self.state.last_op() < expected.op {
            // The log of a view holds every committed op, so the record belongs to another history.
            return self.end_replay_check(None);
        }
        if self.state.applied() == expected.op && !self.executor.is_running() && !self.state_check.is_hashing
        {
            self.executor.pin_at = Some(expected.op);
        }
    }

    pub(in crate::core) fn announce_expected_state(&mut self) {
        let is_wanted = !self.state.is_trusted() && !self.state.is_normal();
        if let Some(expected) = self.state.record().expected.filter(|_| is_wanted) {
            self.ctx.broadcast(&PeerMessage::ExpectsState(expected));
        }
    }

    /// Returns whether `member` may have a snapshot of the unchecked replay, because it has announced that it will make the same check.
    /// That is so only for a stalled leader that cannot finish its replay without another commit, for which it may need `member`.
    pub(in crate::core) fn hand_over_replay_check(&mut self, member: ReplicaId) -> bool {
        let Self { ctx, state, pipeline, peers, .. } = self;
        let is_stuck = state.is_leader()
            && state.record().differs_at.is_none()
            && state.voters().has(member)
            && ctx.now >= pipeline.stalled_since().saturating_add(ctx.config.leader_timeout_ns);
        let Some(expected) =
            state.awaited_state().filter(|expected| is_stuck && state.commit() < expected.op)
        else {
            return false;
        };
        ctx.send(member, PeerMessage::ExpectsState(expected));
        // A member whose state is known to differ forgets its record when it installs a snapshot.
        peers[member].activity.expected_op == expected.op && !peers[member].state_differs(ctx)
    }

    /// Takes over a member's record if that is later than this replica's state and record.
    pub(in crate::core) fn on_expected_state(&mut self, from: ReplicaId, expected: StateReport) {
        self.peers[from].activity.expected_op = expected.op;
        let own = self.state.record();
        // A job or a hash in progress assumes the current record.
        let is_idle = !self.executor.is_running() && !self.state_check.is_hashing;
        let is_later =
            expected.op > self.state.applied() && own.expected.is_none_or(|own| own.op < expected.op);
        if is_later
            && is_idle
            && !self.state.is_normal()
            && !self.state.is_stopping()
            && own.differs_at.is_none()
        {
            self.state.resume_record(StateRecord { expected: Some(expected), ..own });
            self.executor.pin_at = None;
        }
    }

    /// Ends the check with the replayed state, or with `None` if there is nothing to compare.
    pub(super) fn end_replay_check(&mut self, replayed: Option<StateReport>) {
        let Some(expected) = self.state.awaited_state() else { return };
        self.state.stop_awaiting_state();
        let comparison = replayed.map(|replayed| replayed.compare(&expected, self.ctx.hash_suffices));
        let has_changed = |replayed: StateReport| {
            replayed.version == expected.version
                && (replayed.digest, replayed.history) != (expected.digest, expected.history)
        };
        if comparison != Some(Comparison::Different) && replayed.is_some_and(has_changed) {
            self.ctx.report(ReplicaEvent::ReplayMayDiffer { op: expected.op });
        }
        match comparison {
            Some(Comparison::Equal) => self.state.set_agreed(Some(expected)),
            Some(Comparison::Different) => {
                self.ctx.report(ReplicaEvent::ReplayDiffers { op: expected.op });
                self.on_state_differs(expected, None);
            }
            _ => self.report_earlier_difference(),
        }
        self.serve_deferred();
    }

    fn report_earlier_difference(&mut self) {
        if let Some(op) = self.state.differs_at() {
            self.ctx.report(ReplicaEvent::StillDiffers { op });
            self.withdraw(None);
        }
    }
}
