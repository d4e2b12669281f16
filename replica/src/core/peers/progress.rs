//! The leader's view of each follower's log, and retransmission (L6).
//!
//! Acknowledgements are cumulative. A follower that is behind and makes no progress for `resend_ns` gets its missing batches. If that
//! does not help, it gets a few batches at growing intervals. A follower that requests a repair gets it at once, in portions that
//! leave room for new Prepares.

use electrode::abi::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::Peers;
use crate::core::action::Action;
use crate::core::context::{Context, NEVER};
use crate::core::log::LogEntry;
use crate::core::pace::{self, Pace};
use crate::core::state::State;

/// Batches in one portion of a repair, and the pause after it.
const BURST: u64 = 32;
const PAUSE_NS: u64 = 100_000;
/// A follower is far behind if it lacks more committed ops than this many repairs hold. Under load it gets two ops for each new one.
const FAR_REPAIRS: u64 = 16;
/// Those ops are spread over this many portions, because many ops commit at once after a pause.
const SPREAD: u64 = 16;

#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The follower has passed the handshake. Before that, its gate is closed.
    is_started: bool,
    acked: OpNumber,
    /// Acknowledgements up to this op may come from an earlier incarnation.
    stale_upto: OpNumber,
    /// `acked` has grown since `resend_at` was set.
    has_advanced: bool,
    resend_at: u64,
    interval_ns: u64,
    /// The last op that was sent on request, and when.
    repaired: OpNumber,
    repaired_at: u64,
    /// The last op requested, and when the next portion is due.
    requested: OpNumber,
    repair_at: u64,
    /// While the follower is far behind: the ops that it has earned, those that it may get now, and when it gets more.
    pace: Pace,
    earned: u64,
    credit: u64,
    paced_until: u64,
}

impl Progress {
    pub(super) fn new(interval_ns: u64) -> Self {
        Self { resend_at: NEVER, repair_at: NEVER, interval_ns, ..Self::default() }
    }

    /// The endpoint keeps a member's highest ack across its incarnations, and rollback detection needs it (D7).
    pub(super) fn inherit(&mut self, previous: &Self, last_op: OpNumber) {
        (self.acked, self.stale_upto) =
            (previous.acked, if previous.is_started { last_op } else { previous.stale_upto });
    }

    /// An incarnation of the follower was admitted.
    pub(super) fn start(&mut self, ctx: &Context, last_op: OpNumber) {
        self.is_started = true;
        if last_op > self.acked {
            self.resend_at = self.resend_at.min(ctx.now + ctx.config.resend_ns);
        }
    }

    pub(super) fn acked(&self) -> OpNumber {
        self.acked
    }

    pub(super) fn confirmed(&self) -> OpNumber {
        if self.acked > self.stale_upto { self.acked } else { OpNumber(0) }
    }

    pub fn holds(&self, op: OpNumber) -> bool {
        self.is_started && self.acked >= op
    }

    /// The follower requests the ops after `have`. Those that were sent a moment ago are not sent again.
    pub fn request_repair(
        &mut self,
        ctx: &mut Context,
        state: &State,
        to: ReplicaId,
        have: OpNumber,
        upto: OpNumber,
    ) {
        let is_in_transit = ctx.now < self.repaired_at.saturating_add(ctx.config.repair_quiet_ns);
        self.repaired = if is_in_transit { have.max(self.repaired) } else { have };
        self.requested = upto.min(OpNumber(self.repaired.0 + ctx.config.repair_ops));
        self.repair(ctx, state, to);
    }

    fn repair(&mut self, ctx: &mut Context, state: &State, to: ReplicaId) {
        let (now, commit, repair_ops) = (ctx.now, state.commit(), ctx.config.repair_ops);
        if now < self.paced_until && self.credit == 0 {
            self.repair_at = self.paced_until;
            return;
        }
        self.repair_at = NEVER;
        let load =
            self.pace.look(now, commit).filter(|_| self.repaired.0 + FAR_REPAIRS * repair_ops < commit.0);
        if let Some(load) = &load {
            self.earned = (self.earned + 2 * (commit.0 - load.after.0)).min(SPREAD * repair_ops);
            self.credit = self.credit.max(self.earned / SPREAD);
            self.paced_until = now + pace::PAUSE_NS;
        }
        let entries = state.log().entries_from(self.repaired.next());
        for (sent, entry) in (0..).zip(entries.take_while(|entry| entry.first <= self.requested)) {
            if sent == BURST || (load.is_some() && self.credit == 0 && sent > 0) {
                self.repair_at = if sent == BURST { now + PAUSE_NS } else { self.paced_until };
                break;
            }
            let ops = entry.last.0 - entry.first.0 + 1;
            (self.credit, self.earned) = (self.credit.saturating_sub(ops), self.earned.saturating_sub(ops));
            ctx.counters.repairs += 1;
            resend(ctx, state, entry, ReplicaSet::EMPTY.with(to));
            (self.repaired, self.repaired_at) = (entry.last, now);
            // The follower is alive, and the timer need not repeat this batch yet.
            (self.interval_ns, self.resend_at) = (ctx.config.resend_ns, now + ctx.config.resend_ns);
        }
    }

    /// How many batches the timer resends now.
    fn batches_due(&mut self, ctx: &Context, last_op: OpNumber) -> usize {
        let config = &ctx.config;
        if ctx.now < self.resend_at {
            return 0;
        }
        if std::mem::take(&mut self.has_advanced) || self.acked >= last_op {
            self.interval_ns = config.resend_ns;
            self.resend_at = if self.acked >= last_op { NEVER } else { ctx.now + self.interval_ns };
            return 0;
        }
        let is_silent = self.interval_ns > config.resend_ns;
        self.interval_ns = (self.interval_ns * 2).min(config.resend_max_ns);
        self.resend_at = ctx.now + self.interval_ns;
        if is_silent { config.probe_batches } else { config.resend_batches }
    }
}

pub fn resend(ctx: &mut Context, state: &State, entry: &LogEntry, targets: ReplicaSet) {
    let LogEntry { first, last, payload, .. } = entry.clone();
    ctx.push(Action::Resend { first, last, commit: state.commit(), payload, targets });
}

impl Peers {
    /// Records the endpoint's highest acknowledgement from a member.
    pub fn on_acked(&mut self, now: u64, member: ReplicaId, op: OpNumber) {
        if op > self.acked(member) && self.contains(member) {
            let activity = &mut self[member].activity;
            (activity.progress.acked, activity.progress.has_advanced, activity.heard_at) = (op, true, now);
        }
    }

    /// A Prepare was broadcast, so followers that were up to date have something to acknowledge.
    pub fn start_resend_timers(&mut self, now: u64) {
        for progress in self.activities().map(|activity| &mut activity.progress) {
            if progress.is_started && progress.resend_at == NEVER {
                progress.resend_at = now + progress.interval_ns;
            }
        }
    }

    pub fn resend_deadline(&self) -> u64 {
        let progress = self.records.iter().map(|peer| &peer.activity.progress);
        progress.map(|progress| progress.resend_at.min(progress.repair_at)).min().unwrap_or(NEVER)
    }

    /// Sends the retransmissions and repairs that are due. Every follower in the view holds the `inherited` ops.
    pub fn resend_due(&mut self, ctx: &mut Context, state: &State, inherited: OpNumber) {
        let mut wanted = [(OpNumber(0), 0); MEMBERS_MAX];
        for (activity, wanted) in self.activities().zip(&mut wanted) {
            let next = activity.progress.acked.max(inherited).next().max(state.log().first_op());
            *wanted = (next, activity.progress.batches_due(ctx, state.last_op()));
        }
        // Each batch is sent once, oldest first, to all followers that lack it.
        while let Some(oldest) = wanted.iter().filter(|(_, left)| *left > 0).map(|(next, _)| *next).min()
            && let Some(entry) = state.log().get(oldest)
        {
            let mut targets = ReplicaSet::EMPTY;
            for (member, (next, left)) in (0..).map(ReplicaId).zip(&mut wanted) {
                if *left > 0 && *next <= entry.last {
                    targets = targets.with(member);
                    (*next, *left) =
                        (entry.last.next(), if entry.last < state.last_op() { *left - 1 } else { 0 });
                }
            }
            ctx.counters.resends += 1;
            resend(ctx, state, entry, targets);
        }
        for (member, activity) in (0..).map(ReplicaId).zip(self.activities()) {
            if activity.progress.repair_at <= ctx.now {
                activity.progress.repair(ctx, state, member);
            }
        }
    }
}
