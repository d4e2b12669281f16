//! Marks the batches before which the group may have served nobody (L23), so that applications can extend their leases.

use bytes::Bytes;

use crate::core::Replica;
use crate::core::plant::PlantedBug;
use crate::machine::StateMachine;
use crate::wire::batch;
use crate::wire::info::Version;

const MS: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Outage {
    /// Whether the leader could not serve at its last tick.
    is_down: bool,
    /// Whether that was so at any time since the last batch.
    was_down: bool,
    /// By how much the time of the last batch was ahead of the monotonic clock.
    lead_ms: i128,
}

impl Outage {
    /// The election was an outage.
    pub(super) const AFTER_ELECTION: Self = Self { is_down: false, was_down: true, lead_ms: 0 };
}

impl<M: StateMachine> Replica<M> {
    /// Call this at each tick of the leader, before it sends its heartbeat.
    pub(super) fn check_outage(&mut self) {
        let is_stalled =
            self.ctx.now >= self.stalled_since().saturating_add(self.ctx.config.leader_timeout_ns);
        let is_down = is_stalled || !self.has_quorum() || self.machine_load().is_hung;
        let was_down = self.leader.outage.was_down || is_down || self.leader.has_stood_still(&self.ctx);
        self.leader.outage = Outage { is_down, was_down, ..self.leader.outage };
    }

    /// Returns the leader's next batch, with the mark if it needs one.
    #[inline]
    pub(super) fn mark_outage(&mut self, payload: Bytes) -> Bytes {
        let Self { ctx, leader, .. } = self;
        let (time_ms, _) = batch::open(&payload).expect("the leader has encoded it");
        let lead_ms = i128::from(time_ms) - i128::from(ctx.now / MS);
        // The time jumps when a new leader learns the clocks after an outage (L15), and after a suspension of the host.
        let has_jumped = lead_ms > leader.outage.lead_ms + i128::from(ctx.config.leader_timeout_ns / MS)
            && !ctx.planted(PlantedBug::TimeJumpIsNoOutage);
        let is_marked = leader.outage.was_down || has_jumped || leader.has_stood_still(ctx);
        leader.outage = Outage { was_down: leader.outage.is_down, lead_ms, ..leader.outage };
        if is_marked && self.state.version() >= Version::FIFTH {
            batch::with_outage(&payload)
        } else {
            payload
        }
    }
}
