//! Compares [digests of the whole state](crate::StateDigest), to detect divergence that has not yet affected any response.
//!
//! The leader starts a round by announcing its last op, because no follower has applied a later one (L18).
//! Each member captures (pins) its state after that op, hashes it in the background and reports the digest. A
//! member that misses a round takes part in the next one.
//!
//! Fingerprints are a hash chain over all responses, so they never agree again once a response has differed.
//! If the states are nevertheless equal, the leader logs an op that restarts the chain.

use std::collections::BTreeMap;

use electrode::types::{OpNumber, ReplicaId};

use crate::core::executor::PinnedState;
use crate::core::{NEVER, Replica};
use crate::machine::StateMachine;
use crate::wire::batch::BatchEntry;
use crate::wire::peer::{PeerMessage, StateReport};

/// The minimum interval between rounds, in heartbeats. [`IDLE_HEARTBEATS`] applies instead while the state is unchanged.
const HEARTBEATS: u64 = 20;
const IDLE_HEARTBEATS: u64 = 200;
/// The pause after a round, as a multiple of the time for which capturing the state blocked commands.
/// [`PAUSE_PER_HASH`] does the same for the hashing time.
const PAUSE_PER_PIN: u64 = 200;
const PAUSE_PER_HASH: u64 = 100;
/// A follower's pause is divided by this, so that it skips rounds only if it is far slower than its leader.
const FOLLOWER_PAUSE_DIVISOR: u64 = 10;
/// How many rounds may skip the pause after a member has restarted. An upgrade can raise the alarm, and with a large
/// state the next regular round, which would clear it, is minutes away.
const EARLY_ROUNDS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct StateCheck {
    op: OpNumber,
    /// Each member's digest of the state after `op`, including this replica's.
    reports: BTreeMap<ReplicaId, StateReport>,
    pinned: Option<PinnedState>,
    is_hashing: bool,
    /// When the last round began or ended. The next round may start `pause_ns` later.
    last_at: u64,
    pause_ns: u64,
    /// The sum of the followers' start IDs in the last round. Each process picks a random start ID, so the
    /// sum changes when a follower restarts.
    start_id_sum: u64,
    /// The remaining [`EARLY_ROUNDS`], and the sum of the start IDs for which they were granted.
    early_rounds: (u32, u64),
    /// Whether a follower has found a differing fingerprint since the last round began.
    pub(super) has_follower_alarm: bool,
}

impl StateCheck {
    /// Stores the captured state until the driver hashes it. `None` means that the state machine does not support digests.
    pub(super) fn on_pinned(&mut self, pinned: Option<PinnedState>) {
        self.pause_ns = pinned.as_ref().map_or(NEVER, |pinned| pinned.pin_ns.saturating_mul(PAUSE_PER_PIN));
        (self.is_hashing, self.pinned) = (pinned.is_some(), pinned);
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts a round if one is due. Rounds need a driver with background threads, which `polls_restores` indicates.
    pub(super) fn state_check_tick(&mut self) {
        let has_alarm = self.state_check.has_follower_alarm || self.divergence.since().is_some();
        let pause_ns = if has_alarm && self.has_early_round() { 0 } else { self.state_check.pause_ns };
        let Self { ctx, state_check: check, .. } = self;
        let (elapsed, op) = (ctx.now - check.last_at, self.state.last_op());
        if !ctx.polls_restores || elapsed < pause_ns.max(HEARTBEATS * ctx.config.heartbeat_ns) {
            return;
        }
        if self.divergence.since().is_some() && self.peers.others().is_empty() {
            // The members that this one differed from have been removed.
            self.divergence.on_responses_agree(ctx, op);
            self.divergence.on_states_agree(ctx);
        }
        let targets = self.peers.matching(|peer| peer.is_admitted()).without(ctx.config.me);
        let start_id_sum = targets.iter().fold(0, |sum, id| self.peers[id].start_id().wrapping_add(sum));
        let is_settled =
            (op, start_id_sum) == (check.op, check.start_id_sum) && check.reports.len() > targets.len();
        let is_due = !is_settled || elapsed >= IDLE_HEARTBEATS * ctx.config.heartbeat_ns;
        if is_due && !targets.is_empty() && op > OpNumber(0) && self.begin_state_check(op) {
            self.state_check.start_id_sum = start_id_sum;
            targets.iter().for_each(|to| self.ctx.send(to, PeerMessage::CheckState { op }));
        }
    }

    fn has_early_round(&mut self) -> bool {
        let start_id_sum = self.peers.iter().fold(0, |sum, (_, peer)| peer.start_id().wrapping_add(sum));
        let check = &mut self.state_check;
        if check.early_rounds.1 != start_id_sum {
            check.early_rounds = (EARLY_ROUNDS, start_id_sum);
        }
        check.early_rounds.0 > 0 && check.pause_ns != NEVER
    }

    /// Schedules capturing the state after `op`. Returns false if this replica skips the round.
    pub(in crate::core) fn begin_state_check(&mut self, op: OpNumber) -> bool {
        let has_early_round = self.has_early_round();
        let Self { ctx, state_check: check, .. } = self;
        let divisor = if self.state.is_leader() { 1 } else { FOLLOWER_PAUSE_DIVISOR };
        let is_early = ctx.now - check.last_at < check.pause_ns / divisor;
        let is_ready = ctx.polls_restores
            && !check.is_hashing
            && self.executor.pin_at.is_none()
            && (!is_early || has_early_round);
        if is_ready {
            check.early_rounds.0 -= u32::from(is_early);
            check.has_follower_alarm = false;
            check.reports.clear();
            (check.op, check.last_at, self.executor.pin_at) = (op, ctx.now, Some(op));
        }
        is_ready
    }

    /// Takes the captured state. The driver must hash it and then call [`Self::on_state_hashed`].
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
        let targets = self.peers.matching(|peer| peer.is_admitted()).without(ctx.config.me);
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
        // Restart the hash chain only after the divergence has been reported.
        if state.is_leader() && (theirs.has_alarm || own.has_alarm) && self.pipeline.has_room(ctx, state, 1) {
            self.pipeline.batcher.set_now(ctx.now);
            self.pipeline.batcher.push(BatchEntry::RESTART_HISTORY);
            // The followers' alarms end with the next fingerprint, but nobody sends one to the leader.
            self.divergence.on_responses_agree(ctx, theirs.op);
        }
        check.reports.remove(&from);
    }
}
