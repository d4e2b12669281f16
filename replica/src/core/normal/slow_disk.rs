//! Moves leadership away from a disk that is much slower than those of a quorum (D29).
//!
//! While every member syncs the same batches before it acknowledges them, the members' loads are
//! comparable. The leader times one batch after another: until it has a quorum, and until its own sync ends.

use electrode::types::OpNumber;

use crate::core::plant::PlantedBug;
use crate::core::{Context, Replica, ViewChangeReason};
use crate::machine::StateMachine;

/// A sync that is over this fast is never slow, because a view change would gain too little.
const QUICK_SYNC_MS: u64 = 20;
/// A sync is slow if it takes this many times as long as the quorum.
const SLOW_FACTOR: u64 = 4;
/// The leader hands over once it has spent this much more time on slow syncs than on others.
const PATIENCE_SECONDS: u64 = 3;
/// The patience doubles with each handover of this process, up to this many times.
const DOUBLINGS_MAX: u32 = 8;
/// A single sync that holds up the commits needs no patience, if it takes this many times as long as the quorum.
const HUNG_FACTOR: u64 = 16;

#[derive(Debug)]
struct Sample {
    op: OpNumber,
    sent_at: u64,
    quorum_at: Option<u64>,
}

impl Sample {
    /// Returns how long this leader's sync has taken, if that is `factor` times as long as the quorum took.
    fn slow_ns(&self, ctx: &Context, factor: u64) -> Option<u64> {
        let (own_ns, quorum_ns) = (ctx.now - self.sent_at, self.quorum_at? - self.sent_at);
        let is_slower = factor * quorum_ns <= own_ns || ctx.planted(PlantedBug::HandoverToSlowVoter);
        (is_slower && own_ns >= QUICK_SYNC_MS * ctx.config.second_ns() / 1000).then_some(own_ns)
    }
}

/// The measurements of one view.
#[derive(Debug, Default)]
pub(super) struct SyncRace {
    sample: Option<Sample>,
    /// The time spent on slow syncs, minus that spent on others. It never falls below zero.
    lost_ns: u64,
}

impl SyncRace {
    pub(crate) fn on_sent(&mut self, now: u64, op: OpNumber) {
        self.sample.get_or_insert(Sample { op, sent_at: now, quorum_at: None });
    }

    pub(crate) fn on_quorum(&mut self, now: u64, op: OpNumber) {
        if let Some(sample) = self.sample.as_mut().filter(|sample| op >= sample.op) {
            sample.quorum_at.get_or_insert(now);
        }
    }

    /// Handles the leader's own sync of the ops up to `op`.
    pub(crate) fn on_synced(&mut self, ctx: &Context, op: OpNumber) {
        let Some(sample) = self.sample.take_if(|sample| op >= sample.op) else { return };
        self.lost_ns = match sample.slow_ns(ctx, SLOW_FACTOR) {
            Some(own_ns) => self.lost_ns + own_ns,
            None => self.lost_ns.saturating_sub(ctx.now - sample.sent_at),
        };
    }
}

impl<M: StateMachine> Replica<M> {
    /// Returns whether this leader's current sync is slow, and its syncs have been so for long enough.
    fn has_slow_disk(&self) -> bool {
        let Self { ctx, state, leader, unsynced, .. } = self;
        let patience_ns = PATIENCE_SECONDS * ctx.config.second_ns();
        let slow_ns = |factor| leader.sync_race.sample.as_ref()?.slow_ns(ctx, factor);
        let is_slow = slow_ns(SLOW_FACTOR).is_some_and(|ns| {
            leader.sync_race.lost_ns + ns >= patience_ns << self.slow_disk_handovers.min(DOUBLINGS_MAX)
        });
        // A voter may have been away when the sync began. If it is still catching up, it may depend on this leader.
        let is_hung = slow_ns(HUNG_FACTOR) >= Some(ctx.config.step_down_ns)
            || unsynced.waited_ns(ctx.now) >= patience_ns
                && ctx.now >= leader.catching_up_at + ctx.config.step_down_ns;
        is_slow
            || is_hung
                && (state.commit() < leader.quorum_op || unsynced.is_full(ctx) || self.waits_for_own_disk())
    }

    /// Hands over if this leader's disk is slow, and a quorum does better. Returns whether it did.
    pub(super) fn leave_slow_disk(&mut self) -> bool {
        if !self.has_slow_disk() {
            return false;
        }
        // The others' disks may have slowed down since, and an election would then only interrupt the reads.
        let (Self { ctx, state, peers, .. }, healthy) = (&*self, self.healthy_members());
        let others = if state.syncs_each_write() { healthy.without(ctx.config.me) } else { healthy };
        let successor = (healthy.iter().filter(|voter| !peers[*voter].is_backlogged(ctx)))
            .filter_map(|voter| Some((self.successor_view(Some(voter))?, voter)))
            .max_by_key(|(view, voter)| (peers.acked(*voter), std::cmp::Reverse(*view)));
        let Some((view, voter)) = successor.filter(|_| state.voters().is_quorum(others)) else {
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
