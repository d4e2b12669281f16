//! Moves leadership away from a disk that holds the group back (D29).
//!
//! While every member syncs the same batches before it acknowledges them, the members' loads are
//! comparable. The leader times one batch after another: until a voter acknowledges it, and until its own sync ends.

use electrode::types::{OpNumber, ReplicaId};

use crate::core::plant::PlantedBug;
use crate::core::{Context, Replica, ViewChangeReason};
use crate::machine::StateMachine;

/// A sync that is over this fast is never slow, because a view change would gain too little.
const QUICK_SYNC_MS: u64 = 20;
/// A sync is slow if it takes this many times as long as a voter's acknowledgement.
const SLOW_FACTOR: u64 = 4;
/// The leader hands over once it has spent this much more time on slow syncs than otherwise.
const PATIENCE_SECONDS: u64 = 3;
/// The patience doubles with each handover of this process, up to this many times.
const DOUBLINGS_MAX: u32 = 8;

#[derive(Debug)]
struct Sample {
    op: OpNumber,
    sent_at: u64,
    /// The first voter to acknowledge the batch, and when it did.
    first_ack: Option<(ReplicaId, u64)>,
}

/// The measurements of one view.
#[derive(Debug, Default)]
pub(super) struct SyncRace {
    sample: Option<Sample>,
    /// When the previous sample ended.
    ended_at: u64,
    /// The time spent on slow syncs, minus all other time. It never falls below zero.
    lost_ns: u64,
    /// The first voter to acknowledge the last batch, if this leader's sync of it was slow.
    faster: Option<ReplicaId>,
}

impl SyncRace {
    pub(crate) fn on_sent(&mut self, now: u64, op: OpNumber) {
        self.sample.get_or_insert(Sample { op, sent_at: now, first_ack: None });
    }

    pub(crate) fn on_acked(&mut self, now: u64, voter: ReplicaId, op: OpNumber) {
        if let Some(sample) = self.sample.as_mut().filter(|sample| op >= sample.op) {
            sample.first_ack.get_or_insert((voter, now));
        }
    }

    /// Handles the leader's own sync of the ops up to `op`, when a quorum has acknowledged those up to `quorum_op`.
    pub(crate) fn on_synced(&mut self, ctx: &Context, op: OpNumber, quorum_op: OpNumber) {
        let Some(sample) = self.sample.take_if(|sample| op >= sample.op) else { return };
        let own_ns = ctx.now - sample.sent_at;
        let is_slow = quorum_op >= sample.op && own_ns >= QUICK_SYNC_MS * ctx.config.second_ns() / 1000;
        let factor = if ctx.planted(PlantedBug::HandoverToSlowVoter) { 0 } else { SLOW_FACTOR };
        let ack = sample.first_ack.filter(|(_, at)| is_slow && factor * (at - sample.sent_at) <= own_ns);
        self.faster = ack.map(|(voter, _)| voter);
        let lost_ns = if self.faster.is_some() { own_ns } else { 0 };
        self.lost_ns = self.lost_ns.saturating_sub(ctx.now - self.ended_at - lost_ns) + lost_ns;
        self.ended_at = ctx.now;
    }
}

impl<M: StateMachine> Replica<M> {
    #[cfg(feature = "simulation")]
    pub(crate) fn slow_disk_handovers(&self) -> u32 {
        self.slow_disk_handovers
    }

    /// Hands over to the faster voter if this leader's syncs have been slow for long enough. Returns whether it did.
    pub(super) fn leave_slow_disk(&mut self) -> bool {
        let race = &self.leader.sync_race;
        let patience_ns =
            (PATIENCE_SECONDS * self.ctx.config.second_ns()) << self.slow_disk_handovers.min(DOUBLINGS_MAX);
        let voter = race.faster.filter(|_| race.lost_ns >= patience_ns);
        let voter = voter.filter(|voter| !self.peers[*voter].is_backlogged(&self.ctx));
        let Some((voter, view)) = voter.and_then(|voter| Some((voter, self.successor_view(Some(voter))?)))
        else {
            return false;
        };
        self.slow_disk_handovers += 1;
        self.ctx.counters.steps_down += 1;
        self.ctx.failure = Some(format!(
            "this replica's disk syncs much more slowly than that of replica {voter}, so it hands leadership over"
        ));
        self.change_view_to(view, ViewChangeReason::Handover);
        true
    }
}
