//! Checks that a replay of the log reaches the state that the member had before its restart (H2).
//!
//! The member pauses its replay at the op of its [record](crate::core::StateRecord), and serves no request until it has
//! compared the states. Equal responses rule out a known difference, so an ordinary restart hashes nothing.

use crate::core::plant::PlantedBug;
use crate::core::state_record::Comparison;
use crate::core::{Replica, ReplicaEvent};
use crate::machine::StateMachine;
use crate::wire::peer::StateReport;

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
        let Some(service) = self.executor.service().filter(|_| self.state.applied() == expected.op) else {
            return;
        };
        let needs_hash = self.ctx.hash_suffices
            || service.digest().history != expected.history
            || self.state.record().differs_at.is_some();
        if !needs_hash {
            self.end_replay_check(None);
        } else if !self.state_check.is_hashing {
            self.executor.pin_at = Some(expected.op);
        }
    }

    /// Ends the check with the replayed state, or with `None` if there is nothing to compare.
    pub(super) fn end_replay_check(&mut self, replayed: Option<StateReport>) {
        let Some(expected) = self.state.awaited_state() else { return };
        self.state.stop_awaiting_state();
        match replayed.map(|replayed| replayed.compare(&expected, self.ctx.hash_suffices)) {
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
