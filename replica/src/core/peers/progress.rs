//! Tracks each follower's replication progress at the leader, with flow control and retransmission (L6).
//!
//! Each follower has its own congestion window. A follower takes part in broadcasts while it has been sent
//! the whole log and its window has room. Otherwise it is lagging: the leader sends it batches from the log
//! as its acks arrive, in bursts that leave room for new Prepares. Ops that a follower reports as missing are
//! retransmitted once they reach a loss threshold. A follower that makes no progress is probed with exponential backoff.
//!
//! The pacers of the fastest quorum time the broadcasts. The other followers' pacers do not exclude them from a
//! broadcast, because followers probe for bandwidth at different times and would keep dropping out.

use std::collections::BTreeMap;

use electrode::flow::{Limits, Sender};
use electrode::internal::abi::HEADER_BYTES;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::{Activity, Peers};
use crate::core::action::Action;
use crate::core::config::{ReplicaConfig, WINDOW_BYTES_MAX};
use crate::core::context::{Context, NEVER};
use crate::core::log::LogEntry;
use crate::core::pacer::{self, Pacer};
use crate::core::state::State;

/// The minimum congestion window, in datagrams. It covers two bursts of Prepares, each of which is acknowledged once.
pub(in crate::core) const WINDOW_DATAGRAMS_MIN: u64 = 32;
/// After this many timeouts, the leader no longer assumes that it knows where the follower's log ends.
const UNRESPONSIVE_TIMEOUTS: u32 = 3;
/// The number of batches in one burst to a lagging follower. Each burst is followed by a pause of [`PAUSE_NS`].
const BURST_BATCHES: u64 = 32;
const PAUSE_NS: u64 = 100_000;
/// The kernel wakes the leader only for a quorum, so the acks of a lagging follower are polled this many times per round trip.
const POLLS_PER_RTT: u64 = 8;
/// A follower is far behind if it lacks more than this many times `repair_ops` committed ops. Under load, it
/// is then sent two ops for each newly committed op.
const FAR_BEHIND_FACTOR: u64 = 16;
/// The number of bursts over which that catch-up budget is spread, because many ops can commit at once after a pause.
const BUDGET_SPREAD_BURSTS: u64 = 16;

#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// Whether the follower has completed the handshake. Until then, it accepts no Prepares.
    is_started: bool,
    acked: OpNumber,
    /// Acknowledgements up to this op may come from an earlier incarnation.
    stale_upto: OpNumber,
    /// Congestion control for the ops sent to the follower, `base + 1 ..= sent`. A packet's sequence number is its last op.
    flow: Sender,
    base: OpNumber,
    sent: OpNumber,
    probe_at: u64,
    /// Whether `acked` has advanced since `probe_at` was set.
    has_advanced: bool,
    /// When to send from the log next.
    send_at: u64,
    /// Paces a follower that is far behind. `catch_up_budget` is the total number of ops that it may be sent,
    /// and `burst_budget` the number for the current burst.
    pacer: Pacer,
    catch_up_budget: u64,
    burst_budget: u64,
    /// The receive limit of a follower with a backlog, and when it expires.
    limit: Option<(OpNumber, u64)>,
}

impl Progress {
    /// Creates the progress of a follower, which is assumed to hold the log up to `last_op` until it reports otherwise.
    pub(super) fn new(config: &ReplicaConfig, last_op: OpNumber) -> Self {
        let datagram = (HEADER_BYTES + config.payload_bytes_max) as u64;
        let window = WINDOW_DATAGRAMS_MIN * datagram..=WINDOW_BYTES_MAX;
        Self {
            is_started: false,
            acked: OpNumber(0),
            stale_upto: OpNumber(0),
            flow: Sender::new(Limits::new(datagram, window, config.resend_ns..=config.resend_max_ns)),
            base: last_op,
            sent: last_op,
            probe_at: NEVER,
            has_advanced: false,
            send_at: NEVER,
            pacer: Pacer::default(),
            catch_up_budget: 0,
            burst_budget: 0,
            limit: None,
        }
    }

    /// Takes over the progress of the follower's previous incarnation. Its highest ack is retained, because
    /// the endpoint also retains it and rollback detection needs it (D7).
    pub(super) fn inherit(&mut self, previous: Self, last_op: OpNumber) {
        (self.acked, self.stale_upto) =
            (previous.acked, if previous.is_started { last_op } else { previous.stale_upto });
        self.flow = previous.flow;
        self.restart_after(last_op);
    }

    fn restart_after(&mut self, op: OpNumber) {
        self.flow.restart();
        (self.base, self.sent) = (op, op);
    }

    /// Starts replication to a newly admitted incarnation of the follower.
    pub(super) fn start(&mut self, ctx: &Context, last_op: OpNumber) {
        self.is_started = true;
        self.restart_timer(ctx.now, last_op);
    }

    fn restart_timer(&mut self, now: u64, last_op: OpNumber) {
        self.has_advanced = false;
        self.probe_at =
            if self.is_started && self.acked < last_op { now + self.flow.timeout_ns() } else { NEVER };
    }

    pub(super) fn acked(&self) -> OpNumber {
        self.acked
    }

    pub(super) fn confirmed(&self) -> OpNumber {
        if self.acked > self.stale_upto { self.acked } else { OpNumber(0) }
    }

    pub(crate) fn holds(&self, op: OpNumber) -> bool {
        self.is_started && self.acked >= op
    }

    pub(crate) fn was_sent(&self, op: OpNumber) -> bool {
        self.sent >= op
    }

    /// Returns whether the follower can take part in the broadcast of the batch that starts at `first`.
    pub(crate) fn is_ready_for(&self, first: OpNumber) -> bool {
        self.sent.next() == first && self.has_room()
    }

    pub(crate) fn paced_until(&self) -> u64 {
        self.flow.paced_until()
    }

    fn has_room(&self) -> bool {
        self.flow.has_room() && self.limit.is_none_or(|(limit, _)| self.sent < limit)
    }

    pub(crate) fn set_limit(&mut self, ctx: &Context, limit: Option<OpNumber>) {
        self.limit = limit.map(|limit| (limit, ctx.now + ctx.config.leader_timeout_ns));
        self.send_at = self.send_at.min(ctx.now);
    }

    /// Returns whether the follower has acknowledged all ops up to its receive limit.
    pub(crate) fn is_at_limit(&self) -> bool {
        self.limit.is_some_and(|(limit, _)| self.acked >= limit)
    }

    fn on_sent(&mut self, now: u64, entry: &LogEntry) {
        self.flow.on_sent(now, entry.last.0, (HEADER_BYTES + entry.payload.len()) as u32);
        self.sent = entry.last;
    }

    /// Handles the follower's report that it holds the log up to `follower_last_op` and lacks `missing`.
    pub(crate) fn on_report(
        &mut self,
        ctx: &mut Context,
        state: &State,
        to: ReplicaId,
        follower_last_op: OpNumber,
        missing: Missing,
    ) {
        let follower_last_op = follower_last_op.max(self.confirmed()).min(state.last_op());
        let is_stream_intact = (self.base..=self.sent).contains(&follower_last_op);
        let batches_upto = |op| follower_last_op.0 + 1..=state.log().get(op).map_or(op, |entry| entry.last).0;
        self.flow.on_received(follower_last_op.0);
        match missing {
            _ if !is_stream_intact => self.restart_after(follower_last_op),
            // Only a gap below `sent` indicates a loss. A probe can skip ahead of `sent`, so a longer gap may
            // include ops that were never sent.
            Missing::Gap { after, upto } if upto < self.sent => {
                self.flow.on_overtaken(ctx.now, after.0 + 1..=upto.0)
            }
            Missing::Gap { after, upto } => self.flow.on_missing(ctx.now, after.0 + 1..=upto.0),
            Missing::UpTo(upto) => self.flow.on_missing(ctx.now, batches_upto(upto)),
        }
        if self.base < follower_last_op && follower_last_op <= self.stale_upto.min(self.acked) {
            // The endpoint reports no ack below the previous incarnation's highest, so treat this report as an ack.
            self.flow.on_ack(ctx.now, follower_last_op.0);
        }
        if !is_stream_intact || self.flow.has_lost() {
            // If unacknowledged retransmissions fill the window, only a probe can elicit the missing ack. Repeated
            // reports must not postpone that probe.
            if !is_stream_intact || self.flow.retransmit_at().is_some() {
                self.restart_timer(ctx.now, state.last_op());
            }
            self.send_from_log(ctx, state, to);
        } else {
            self.send_at = self.send_at.min(self.flow.retransmit_at().unwrap_or(NEVER));
        }
    }

    /// Takes the next batch that the window admits: a lost one, or else the first that was never sent.
    fn next_batch<'a>(&mut self, now: u64, state: &'a State) -> Option<&'a LogEntry> {
        if let Some(last) = self.flow.next_retransmission(now) {
            return state.log().get(OpNumber(last));
        }
        let entry = self.has_room().then(|| state.log().get(self.sent.next()))??;
        self.on_sent(now, entry);
        Some(entry)
    }

    fn send_from_log(&mut self, ctx: &mut Context, state: &State, to: ReplicaId) {
        let (now, commit, repair_ops) = (ctx.now, state.commit(), ctx.config.repair_ops);
        let load = self
            .pacer
            .sample(now, commit)
            .filter(|_| self.sent.0 + FAR_BEHIND_FACTOR * repair_ops < commit.0);
        if let Some(load) = &load {
            self.catch_up_budget = (self.catch_up_budget + 2 * (commit.0 - load.start_commit.0))
                .min(BUDGET_SPREAD_BURSTS * repair_ops);
            self.burst_budget = self.burst_budget.max(self.catch_up_budget / BUDGET_SPREAD_BURSTS);
        }
        self.send_at = now + PAUSE_NS;
        for _ in 0..BURST_BATCHES {
            if now < self.flow.paced_until() {
                self.send_at = self.flow.paced_until();
                return;
            }
            let Some(entry) = self.next_batch(now, state) else {
                let waits_for_window = !self.is_at_limit()
                    && self.flow.timeouts() == 0
                    && (self.sent < state.last_op() || self.flow.has_lost());
                let poll_at = if waits_for_window { self.poll_at(ctx) } else { NEVER };
                self.send_at = poll_at.min(self.flow.retransmit_at().unwrap_or(NEVER));
                return;
            };
            let ops = entry.last.0 - entry.first.0 + 1;
            (self.burst_budget, self.catch_up_budget) =
                (self.burst_budget.saturating_sub(ops), self.catch_up_budget.saturating_sub(ops));
            ctx.counters.repairs += 1;
            resend(ctx, state, entry, ReplicaSet::EMPTY.with(to));
            if load.is_some() && self.burst_budget == 0 {
                self.send_at = now + pacer::PAUSE_NS;
                return;
            }
        }
    }

    /// Schedules sending from the log for `at` at the latest, unless the leader only pauses between two bursts.
    fn send_by(&mut self, now: u64, at: u64) {
        if self.is_started && self.send_at > now + pacer::PAUSE_NS {
            self.send_at = self.send_at.min(at);
        }
    }

    fn poll_at(&self, ctx: &Context) -> u64 {
        let interval = self.flow.rtt().smoothed_ns().map_or(NEVER, |rtt| rtt / POLLS_PER_RTT);
        ctx.now + interval.min(ctx.config.repair_quiet_ns).max(PAUSE_NS)
    }

    /// Returns the last op to send in a probe, which makes the follower either acknowledge everything or
    /// report a gap. The op is beyond `sent` only if the follower may have advanced through state transfer.
    fn probe_end(&self, state: &State) -> OpNumber {
        let is_streaming = self.flow.bytes_in_flight() > 0 && self.sent >= state.log().first_op();
        if is_streaming && self.flow.timeouts() < UNRESPONSIVE_TIMEOUTS { self.sent } else { state.last_op() }
    }

    /// Checks the retransmission timer, and returns how many of the oldest unacknowledged batches to resend.
    fn probes_due(&mut self, ctx: &Context, last_op: OpNumber) -> usize {
        if ctx.now < self.probe_at {
            return 0;
        }
        if self.has_advanced || self.is_at_limit() {
            self.restart_timer(ctx.now, last_op);
            return 0;
        }
        self.flow.on_timeout(ctx.now);
        self.restart_timer(ctx.now, last_op);
        if self.flow.timeouts() > 1 { ctx.config.probe_batches } else { ctx.config.resend_batches }
    }
}

/// The ops that a follower reports as missing.
#[derive(Copy, Clone, Debug)]
pub(crate) enum Missing {
    /// The ops from the end of the follower's log up to this one. They may still be in transit.
    UpTo(OpNumber),
    /// The ops `after + 1 ..= upto`, although a later one has arrived.
    Gap { after: OpNumber, upto: OpNumber },
}

pub(crate) fn resend(ctx: &mut Context, state: &State, entry: &LogEntry, targets: ReplicaSet) {
    let Some(LogEntry { first, last, payload, .. }) = ctx.load(entry) else { return };
    ctx.push(Action::Resend { first, last, commit: state.announced_commit(ctx), payload, targets });
}

impl Peers {
    /// Records the endpoint's highest acknowledgement from a member. Returns whether it has advanced.
    pub(crate) fn on_acked(&mut self, now: u64, member: ReplicaId, op: OpNumber, last_op: OpNumber) -> bool {
        if op <= self.acked(member) || !self.contains(member) {
            return false;
        }
        let activity = &mut self[member].activity;
        let progress = &mut activity.progress;
        (progress.acked, progress.sent, activity.heard_at) = (op, progress.sent.max(op), now);
        progress.flow.on_ack(now, op.0);
        progress.has_advanced = true;
        if op == last_op || progress.probe_at > now + progress.flow.timeout_ns() {
            progress.restart_timer(now, last_op);
        }
        if progress.sent < last_op || progress.flow.has_lost() {
            progress.send_by(now, now);
        }
        true
    }

    /// Records that a new batch is sent to the followers that are ready for it. Returns whether all followers are.
    pub(crate) fn on_broadcast(&mut self, ctx: &Context, entry: &LogEntry) -> bool {
        let mut reaches_all = true;
        for (index, peer) in self.records.iter_mut().enumerate() {
            let progress = &mut peer.activity.progress;
            if index == self.me.index() || peer.is_removed {
                continue;
            } else if progress.is_ready_for(entry.first) {
                progress.on_sent(ctx.now, entry);
            } else {
                reaches_all = false;
                if progress.flow.timeouts() == 0 {
                    progress.send_by(ctx.now, progress.poll_at(ctx));
                }
            }
            if progress.probe_at == NEVER {
                progress.restart_timer(ctx.now, entry.last);
            }
        }
        reaches_all
    }

    /// Shortens the backoff of the unresponsive followers, so that each is probed by `at`.
    pub(crate) fn probe_by(&mut self, at: u64) {
        for Activity { progress, .. } in self.activities() {
            if progress.flow.timeouts() >= UNRESPONSIVE_TIMEOUTS && progress.probe_at != NEVER {
                progress.probe_at = progress.probe_at.min(at);
            }
        }
    }

    pub(crate) fn resend_deadline(&self) -> u64 {
        let progress = self.records.iter().map(|peer| &peer.activity.progress);
        progress.map(|progress| progress.probe_at.min(progress.send_at)).min().unwrap_or(NEVER)
    }

    /// Sends the probes and catch-up bursts that are due. Ops up to `inherited` are not probed, because every
    /// follower in the view holds them.
    pub(crate) fn resend_due(&mut self, ctx: &mut Context, state: &State, inherited: OpNumber) {
        // Each batch is sent once, oldest first, to all followers that lack it.
        let mut probes: BTreeMap<OpNumber, (&LogEntry, ReplicaSet)> = BTreeMap::new();
        for (member, Activity { progress, .. }) in (0..).map(ReplicaId).zip(self.activities()) {
            if progress.limit.is_some_and(|(_, until)| ctx.now >= until) {
                progress.set_limit(ctx, None);
            }
            let (count, held) = (progress.probes_due(ctx, state.last_op()), progress.acked.max(inherited));
            if count > 0 {
                let end = progress.probe_end(state);
                let batches = state.log().entries_from(held.next()).take(count).chain(state.log().get(end));
                for entry in batches.filter(|entry| held < entry.last && entry.last <= end) {
                    let (_, targets) = probes.entry(entry.last).or_insert((entry, ReplicaSet::EMPTY));
                    *targets = targets.with(member);
                }
            }
        }
        for (entry, targets) in probes.into_values() {
            ctx.counters.resends += 1;
            resend(ctx, state, entry, targets);
        }
        for (member, activity) in (0..).map(ReplicaId).zip(self.activities()) {
            if activity.progress.send_at <= ctx.now {
                activity.progress.send_from_log(ctx, state, member);
            }
        }
    }
}
