//! Expired state is freed without client traffic (L17).
//!
//! Only ops advance the state machine's clock and free memory, so an idle leader orders no-ops while anything has expired.
//! Every release applies a no-op in the same way.

use super::plant::Plant;
use super::{Replica, Role};
use crate::machine::StateMachine;

/// No-ops in flight at a time. A client's write waits behind at most this many.
const OPS_AT_ONCE: u64 = 64;

impl<M: StateMachine> Replica<M> {
    /// Queues no-ops if the pipeline is empty. New deadlines are checked once per heartbeat; a backlog is worked off without pause.
    pub(super) fn reclaim_expired(&mut self, time_ms: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.rounds.is_empty() || leader.batcher.queued_ops() > 0 || self.handover.is_some() {
            return;
        }
        let time_ms = if self.now >= leader.reclaim_at {
            leader.reclaim_at = self.now + self.config.heartbeat_ns;
            time_ms
        } else {
            self.service.clock_ms()
        };
        for _ in 0..self.reclaim_ops(time_ms).min(OPS_AT_ONCE).min(self.config.window_ops.div_ceil(2)) {
            self.prepare_barrier();
        }
    }

    /// Skips the wait for the next check. Returns whether anything has expired.
    pub(super) fn reclaim_now(&mut self) -> bool {
        if let Role::Leader(leader) = &mut self.role {
            leader.reclaim_at = self.now;
        }
        let time_ms = self.group_time_ms();
        self.reclaim_ops(time_ms) > 0
    }

    fn reclaim_ops(&self, time_ms: u64) -> u64 {
        if self.planted(Plant::T2) { 0 } else { self.service.machine().reclaim_ops(time_ms) }
    }
}
