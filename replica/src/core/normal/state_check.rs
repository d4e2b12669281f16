//! Compares [digests of the whole state](crate::StateDigest), to detect divergence that has not yet affected any response.
//!
//! The leader starts a round by announcing its last op, because no follower has applied a later one (L18).
//! Each member captures (pins) its state after that op, hashes it in the background and reports the digest. A
//! member that misses a round takes part in the next one.
//!
//! A follower that differs from the leader also sends its digest to the other members. Each member then judges its own
//! state, by that of a majority if there is one, and otherwise by the leader's (H1).
//!
//! Fingerprints are a hash chain over all responses, so they never agree again once a response has differed.
//! If the states are nevertheless equal, the leader logs an op that restarts the chain.

use std::collections::BTreeMap;

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use crate::core::executor::{Pinned, PinnedState};
use crate::core::plant::PlantedBug;
use crate::core::state_record::Comparison;
use crate::core::{Replica, ReplicaEvent, Voters};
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
    /// The leader that began the round.
    leader: ReplicaId,
    /// Whether this replica's state has differed since its restart. It then reports to nobody, so that members whose
    /// replays have gone wrong in the same way cannot outvote one that has kept its state.
    pub(super) differs_since_start: bool,
    /// Whether that held when the round began.
    only_listens: bool,
    /// Whether equal states had different responses, so that the next round is due even if no op follows.
    needs_repeat: bool,
    /// Each member's digest of the state after `op`, including this replica's.
    reports: BTreeMap<ReplicaId, StateReport>,
    pinned: Option<PinnedState>,
    pub(in crate::core) is_hashing: bool,
    /// How long the last hash took.
    pub(super) hash_ns: u64,
    /// When the last round began or ended. The next round may start `pause_ns` later.
    pub(super) last_at: u64,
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
    /// Discards the reports of the current round, because this replica's state has been replaced.
    pub(in crate::core) fn abandon_round(&mut self) {
        self.op = OpNumber(0);
        self.reports.clear();
    }

    /// Discards the report of a member that is replacing its state, so that it counts towards no majority.
    pub(in crate::core) fn forget_report(&mut self, member: ReplicaId) {
        self.reports.remove(&member);
    }

    /// Returns a quorum of voters whose states are equal.
    fn majority(&self, voters: Voters, except: Option<ReplicaId>) -> Option<ReplicaSet> {
        let reports = || self.reports.iter().filter(|(id, _)| voters.has(**id) && Some(**id) != except);
        let holders = |state: &StateReport| -> ReplicaSet {
            let agrees = |report: &StateReport| report.compare(state, false) == Comparison::Equal;
            reports().filter(|(_, report)| agrees(report)).map(|(id, _)| *id).collect()
        };
        reports().map(|(_, state)| holders(state)).find(|holders| voters.is_quorum(*holders))
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts a round if one is due.
    pub(super) fn state_check_tick(&mut self) {
        let has_alarm = self.state_check.has_follower_alarm || self.divergence.since().is_some();
        let pause_ns = if has_alarm && self.has_early_round() { 0 } else { self.state_check.pause_ns };
        let Self { ctx, state_check: check, .. } = self;
        let (elapsed, op) = (ctx.now - check.last_at, self.state.last_op());
        if elapsed < pause_ns.max(HEARTBEATS * ctx.config.heartbeat_ns) {
            return;
        }
        if self.divergence.since().is_some() && self.peers.others().is_empty() {
            // The members that this one differed from have been removed.
            self.divergence.on_responses_agree(ctx, op);
            self.divergence.on_states_agree(ctx);
        }
        let targets = self.peers.matching(|peer| peer.is_admitted()).without(ctx.config.me);
        let start_id_sum = targets.iter().fold(0, |sum, id| self.peers[id].start_id().wrapping_add(sum));
        let is_settled = (op, start_id_sum) == (check.op, check.start_id_sum)
            && check.reports.len() > targets.len()
            && !check.needs_repeat;
        let is_due = !is_settled || elapsed >= IDLE_HEARTBEATS * ctx.config.heartbeat_ns;
        // A member without peers also hashes its state, for the check of a replay.
        if is_due && op > OpNumber(0) && self.begin_state_check(op) {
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
        check.early_rounds.0 > 0
    }

    /// Schedules capturing the state after `op`. Returns false if this replica skips the round.
    pub(in crate::core) fn begin_state_check(&mut self, op: OpNumber) -> bool {
        let has_early_round = self.has_early_round();
        let Self { ctx, state_check: check, .. } = self;
        let divisor = if self.state.is_leader() { 1 } else { FOLLOWER_PAUSE_DIVISOR };
        let is_early = ctx.now - check.last_at < check.pause_ns / divisor;
        let is_ready = self.state.pauses_after().is_none()
            && !check.is_hashing
            && self.executor.pin_at.is_none()
            && (!is_early || has_early_round);
        if is_ready {
            check.early_rounds.0 -= u32::from(is_early);
            (check.has_follower_alarm, check.needs_repeat) = (false, false);
            check.differs_since_start &= !self.state.is_trusted();
            (check.leader, check.only_listens) = (self.state.leader(), check.differs_since_start);
            check.reports.clear();
            (check.op, check.last_at, self.executor.pin_at) = (op, ctx.now, Some(op));
        }
        is_ready
    }

    pub(super) fn on_pinned(&mut self, pinned: Pinned) {
        let check = &mut self.state_check;
        match pinned {
            Pinned::Unavailable => {
                check.pause_ns = IDLE_HEARTBEATS * self.ctx.config.heartbeat_ns;
                self.on_state_hashed(self.ctx.now, None, 0);
            }
            Pinned::Hashed { report, pin_ns } => {
                check.pause_ns = pin_ns.saturating_mul(PAUSE_PER_PIN);
                self.on_state_hashed(self.ctx.now, Some(report), 0);
            }
            Pinned::Unhashed(pinned) => {
                check.pause_ns = pinned.pin_ns.saturating_mul(PAUSE_PER_PIN);
                (check.is_hashing, check.pinned) = (true, Some(pinned));
            }
        }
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
        (check.is_hashing, check.last_at, check.hash_ns) = (false, ctx.now, hash_ns);
        if state.awaited_state().is_some() {
            return self.end_replay_check(report);
        }
        let Some(report) = report.filter(|report| report.op == check.op) else { return };
        if state.is_trusted() {
            state.set_agreed(Some(report));
        }
        let report = StateReport { has_alarm: self.divergence.since().is_some(), ..report };
        check.reports.insert(ctx.config.me, report);
        let (me, leader, reporters) =
            (ctx.config.me, check.leader, check.reports.keys().copied().collect::<ReplicaSet>());
        self.send_report(|to| to == leader || me == leader);
        reporters.without(me).iter().for_each(|from| self.compare_with(from));
    }

    pub(super) fn send_report(&mut self, is_wanted: impl Fn(ReplicaId) -> bool) {
        let Self { ctx, state_check: check, .. } = self;
        let Some(own) = check.reports.get(&ctx.config.me).filter(|_| !check.only_listens) else { return };
        let targets = self.peers.matching(|peer| peer.is_admitted()).without(ctx.config.me);
        targets
            .iter()
            .filter(|to| is_wanted(*to))
            .for_each(|to| ctx.send(to, PeerMessage::StateReport(*own)));
    }

    pub(in crate::core) fn on_state_report(&mut self, from: ReplicaId, theirs: StateReport) {
        if theirs.op != self.state_check.op {
            return self.ctx.ignore();
        }
        if self.state_check.reports.insert(from, theirs) != Some(theirs) {
            self.compare_with(from);
        }
    }

    fn compare_with(&mut self, member: ReplicaId) {
        let (me, check) = (self.ctx.config.me, &self.state_check);
        let Some((&own, &theirs)) = check.reports.get(&me).zip(check.reports.get(&member)) else { return };
        let leader = check.leader;
        if own.version != theirs.version {
            return;
        }
        if member == leader && own.digest != theirs.digest {
            self.divergence.on_states_differ(&mut self.ctx, leader, own.op);
            // The other followers need this report to tell whether the leader is the one who differs.
            self.send_report(|to| to != leader);
        }
        self.judge_own_state(own);
        if own.digest == theirs.digest && (member == leader || me == leader) {
            self.on_equal_states(own, theirs);
        }
    }

    /// Compares this replica's state with that of a majority or, if there is none, with the leader's (H1).
    fn judge_own_state(&mut self, own: StateReport) {
        let Self { ctx, state, state_check: check, .. } = self;
        let me = ctx.config.me;
        let majority = match ctx.planted(PlantedBug::LeaderYieldsToOneMember) && check.leader == me {
            true => Some(check.reports.keys().copied().collect::<ReplicaSet>().without(me)),
            false => check.majority(state.voters(), check.only_listens.then_some(me)),
        };
        let witnesses = majority.unwrap_or(ReplicaSet::EMPTY.with(check.leader).without(me));
        let reports = || witnesses.iter().filter_map(|id| Some((id, *check.reports.get(&id)?)));
        let Some((member, theirs)) = reports().next() else { return };
        let all_are =
            |expected| reports().all(|(_, report)| own.compare(&report, ctx.hash_suffices) == expected);
        if state.differs_at().is_some() && all_are(Comparison::Equal) {
            state.set_agreed(Some(own));
            self.cancel_repair();
        } else if state.is_trusted() && all_are(Comparison::Different) {
            ctx.report(ReplicaEvent::KnownToDiffer { member, op: own.op });
            self.on_state_differs(theirs, majority);
        }
    }

    fn on_equal_states(&mut self, own: StateReport, theirs: StateReport) {
        let Self { ctx, state, .. } = self;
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
        self.state_check.needs_repeat = true;
    }
}
