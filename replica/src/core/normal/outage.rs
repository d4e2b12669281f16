//! Marks the batches before which the group may have served nobody (L23), so that applications can extend their leases.

use bytes::Bytes;

use crate::core::Replica;
use crate::core::plant::PlantedBug;
use crate::machine::StateMachine;
use crate::wire::batch;
use crate::wire::info::Version;

#[derive(Debug)]
pub(super) struct Outage {
    /// Whether the leader could not serve at its last tick.
    is_down: bool,
    /// Whether that was so at any time since the last batch.
    was_down: bool,
}

impl Outage {
    /// The election was an outage.
    pub(super) const AFTER_ELECTION: Self = Self { is_down: false, was_down: true };
}

impl<M: StateMachine> Replica<M> {
    /// Call this at each tick of the leader, before it sends its heartbeat.
    pub(super) fn check_outage(&mut self) {
        let is_stalled =
            self.ctx.now >= self.stalled_since().saturating_add(self.ctx.config.leader_timeout_ns);
        let is_down = is_stalled || !self.has_quorum() || self.machine_load().is_hung;
        let was_down = self.leader.outage.was_down || is_down || self.leader.has_stood_still(&self.ctx);
        self.leader.outage = Outage { is_down, was_down };
    }

    /// Returns the leader's next batch, with the mark if it needs one.
    #[inline]
    pub(super) fn mark_outage(&mut self, payload: Bytes) -> Bytes {
        if !self.leader.outage.was_down && !self.leader.has_stood_still(&self.ctx) {
            return payload;
        }
        // A time that is not confirmed yet may still jump by the length of the outage (L15).
        let may_jump = !self.time.is_confirmed() && !self.ctx.planted(PlantedBug::OutageEndsBeforeTimeJumps);
        self.leader.outage.was_down = self.leader.outage.is_down || may_jump;
        if self.state.version() >= Version::FIFTH { batch::with_outage(&payload) } else { payload }
    }
}
