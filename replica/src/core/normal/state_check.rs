//! Compares [digests of the whole state](crate::StateDigest), which shows a divergence that no response has shown.
//!
//! The leader names its last op, which no follower has passed (L18). Each member pins its state after that op, hashes it in the
//! background and sends the result. A member that misses a round takes part in the next one.
//!
//! Fingerprints chain all responses, so they never agree again after one differed. If the states are equal nevertheless, the leader
//! logs an op that restarts the chain.

use std::collections::BTreeMap;

use electrode::types::{OpNumber, ReplicaId};

use crate::core::executor::PinnedState;
use crate::core::{NEVER, Replica};
use crate::machine::StateMachine;
use crate::wire::batch::BatchEntry;
use crate::wire::peer::{PeerMessage, StateReport};

/// The minimum number of heartbeats between two rounds, and the number while the state is unchanged.
const HEARTBEATS: u64 = 20;
const IDLE_HEARTBEATS: u64 = 200;
/// The pause after a round, in multiples of the time that it held up commands, and of the time that it hashed.
const PAUSE_PER_PIN: u64 = 200;
const PAUSE_PER_HASH: u64 = 100;
/// A follower pauses this much less, so that it skips rounds only if it is far slower than its leader.
const FOLLOWER_PAUSE_DIVISOR: u64 = 10;

#[derive(Debug, Default)]
pub struct StateCheck {
    op: OpNumber,
    /// The digests of `op`, including this replica's.
    reports: BTreeMap<ReplicaId, StateReport>,
    pinned: Option<PinnedState>,
    is_hashing: bool,
    /// When the last round began or ended, and the pause that its cost requires.
    last_at: u64,
    pause_ns: u64,
    /// The sum of the followers' start IDs in the last round.
    followers: u64,
}

impl StateCheck {
    /// `None` means that the machine has no digest.
    pub(super) fn on_pinned(&mut self, pinned: Option<PinnedState>) {
        self.pause_ns = pinned.as_ref().map_or(NEVER, |pinned| pinned.pin_ns.saturating_mul(PAUSE_PER_PIN));
        (self.is_hashing, self.pinned) = (pinned.is_some(), pinned);
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts a round if one is due. Only a driver with threads hashes.
    pub(super) fn state_check_tick(&mut self) {
        let Self { ctx, state_check: check, .. } = self;
        let (elapsed, op) = (ctx.now - check.last_at, self.state.last_op());
        if !ctx.polls_restores || elapsed < check.pause_ns.max(HEARTBEATS * ctx.config.heartbeat_ns) {
            return;
        }
        let targets = self.peers.matching(|peer| peer.start_id() != 0).without(ctx.config.me);
        let followers = targets.iter().fold(0, |sum, id| self.peers[id].start_id().wrapping_add(sum));
        let is_settled =
            (op, followers) == (check.op, check.followers) && check.reports.len() > targets.len();
        let is_due = !is_settled || elapsed >= IDLE_HEARTBEATS * ctx.config.heartbeat_ns;
        if is_due && !targets.is_empty() && op > OpNumber(0) && self.begin_state_check(op) {
            self.state_check.followers = followers;
            targets.iter().for_each(|to| self.ctx.send(to, PeerMessage::CheckState { op }));
        }
    }

    /// Returns false if this replica skips the round.
    pub(in crate::core) fn begin_state_check(&mut self, op: OpNumber) -> bool {
        let Self { ctx, state_check: check, .. } = self;
        let is_ready = ctx.polls_restores
            && !check.is_hashing
            && self.executor.pin_at.is_none()
            && ctx.now - check.last_at >= check.pause_ns / FOLLOWER_PAUSE_DIVISOR;
        if is_ready {
            check.reports.clear();
            (check.op, check.last_at, self.executor.pin_at) = (op, ctx.now, Some(op));
        }
        is_ready
    }

    /// Takes a state to hash. [`Self::on_state_hashed`] must follow.
    #[inline]
    pub(crate) fn take_pinned_state(&mut self) -> Option<PinnedState> {
        self.state_check.pinned.take()
    }

    pub(crate) fn on_state_hashed(&mut self, now: u64, report: Option<StateReport>, hash_ns: u64) {
        let Self { ctx, state, state_check: check, .. } = self;
        ctx.advance(now);
        check.pause_ns = check.pause_ns.max(hash_ns.saturating_mul(PAUSE_PER_HASH));
        (check.is_hashing, check.last_at) = (false, ctx.now);
        let Some(report) = report.filter(|report| report.op == check.op) else { return };
        let report = StateReport { has_alarm: self.divergence.since().is_some(), ..report };
        let targets = self.peers.matching(|peer| peer.start_id() != 0).without(ctx.config.me);
        for to in targets.iter().filter(|to| state.is_leader() || *to == state.leader()) {
            ctx.send(to, PeerMessage::StateReport(report));
        }
        for (from, theirs) in std::mem::replace(&mut check.reports, [(ctx.config.me, report)].into()) {
            self.on_state_report(from, theirs);
        }
    }

    pub(in crate::core) fn on_state_report(&mut self, from: ReplicaId, theirs: StateReport) {
        let Self { ctx, state, state_check: check, .. } = self;
        if theirs.op != check.op || !(state.is_leader() || state.follows(from, state.view())) {
            return ctx.ignore();
        }
        check.reports.insert(from, theirs);
        let Some(own) = check.reports.get(&ctx.config.me).filter(|own| own.version == theirs.version) else {
            return;
        };
        if own.digest != theirs.digest {
            if state.is_follower() {
                self.divergence.on_states_differ(ctx, from, own.op);
            }
            return;
        }
        self.divergence.on_states_agree(ctx);
        if own.history == theirs.history {
            return self.divergence.on_responses_agree(ctx, own.op);
        }
        // The chain restarts only after the follower has reported the divergent op. An older release would not restart it.
        let is_supported = self
            .peers
            .matching(|peer| peer.is_admitted() && peer.start_id() == 0)
            .without(ctx.config.me)
            .is_empty();
        if state.is_leader()
            && is_supported
            && (theirs.has_alarm || own.has_alarm)
            && self.pipeline.has_room(ctx, state, 1)
        {
            self.pipeline.batcher.set_now(ctx.now);
            self.pipeline.batcher.push(BatchEntry::RESTART_HISTORY);
        }
        check.reports.remove(&from);
    }
}
