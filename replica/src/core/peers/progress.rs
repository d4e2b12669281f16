//! The leader's view of each follower's log, with flow control and retransmission (L6).
//!
//! Each follower has its own congestion window. It takes part in broadcasts while it has been sent the whole log and its window has
//! room. Otherwise it lags, and is served from the log as its acks arrive, in bursts that leave room for new
//! Prepares. What it reports
//! as missing is retransmitted at once. If it makes no progress, it gets probes at growing intervals.

use std::collections::BTreeMap;

use electrode::abi::HEADER_BYTES;
use electrode::flow::{Limits, Sender};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::{Activity, Peers};
use crate::core::action::Action;
use crate::core::config::{ReplicaConfig, WINDOW_BYTES_MAX};
use crate::core::context::{Context, NEVER};
use crate::core::log::LogEntry;
use crate::core::pacer::{self, Pacer};
use crate::core::state::State;

/// The smallest window: two bursts of Prepares, each of which gets one ack.
const WINDOW_DATAGRAMS_MIN: u64 = 32;
/// After this many timeouts, the leader no longer assumes that it knows where the follower's log ends.
const SILENT_TIMEOUTS: u32 = 3;
/// Batches in one burst for a lagging follower, and the pause after it.
const BURST: u64 = 32;
const PAUSE_NS: u64 = 100_000;
/// The kernel wakes the leader only for a quorum, so the acks of a lagging follower are polled this many times per round trip.
const POLLS_PER_RTT: u64 = 8;
/// A follower is far behind if it lacks more committed ops than this many repairs hold. Under load it gets two ops for each new one.
const FAR_REPAIRS: u64 = 16;
/// Those ops are spread over this many bursts, because many ops commit at once after a pause.
const SPREAD: u64 = 16;

#[derive(Clone, Debug)]
pub struct Progress {
    /// The follower has passed the handshake. Before that, its gate is closed.
    is_started: bool,
    acked: OpNumber,
    /// Acknowledgements up to this op may come from an earlier incarnation.
    stale_upto: OpNumber,
    /// The stream to the follower began after op `base` and has reached `sent`. Its packets are numbered by their last ops.
    flow: Sender,
    base: OpNumber,
    sent: OpNumber,
    probe_at: u64,
    /// `acked` has grown since `probe_at` was set.
    has_advanced: bool,
    /// When to send from the log next.
    send_at: u64,
    /// While the follower is far behind: the ops that it has earned, and those that it may get now.
    pacer: Pacer,
    earned: u64,
    credit: u64,
    /// The receive limit of a follower with a backlog, and when it expires.
    limit: Option<(OpNumber, u64)>,
}

impl Progress {
    /// The follower is assumed to hold the log up to `last_op` until it says otherwise.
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
            earned: 0,
            credit: 0,
            limit: None,
        }
    }

    /// The endpoint keeps a member's highest ack across its incarnations, and rollback detection needs it (D7).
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

    /// An incarnation of the follower was admitted.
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

    pub fn holds(&self, op: OpNumber) -> bool {
        self.is_started && self.acked >= op
    }

    pub fn was_sent(&self, op: OpNumber) -> bool {
        self.sent >= op
    }

    /// Whether it can take part in the broadcast of the batch that starts at `first`.
    pub fn is_ready_for(&self, first: OpNumber) -> bool {
        self.sent.next() == first && self.has_room()
    }

    fn has_room(&self) -> bool {
        self.flow.has_room() && self.limit.is_none_or(|(limit, _)| self.sent < limit)
    }

    pub fn set_limit(&mut self, ctx: &Context, limit: Option<OpNumber>) {
        self.limit = limit.map(|limit| (limit, ctx.now + ctx.config.leader_timeout_ns));
        self.send_at = self.send_at.min(ctx.now);
    }

    /// Whether the follower has acknowledged all that it accepts.
    pub fn is_at_limit(&self) -> bool {
        self.limit.is_some_and(|(limit, _)| self.acked >= limit)
    }

    fn on_sent(&mut self, now: u64, entry: &LogEntry) {
        self.flow.on_sent(now, entry.last.0, (HEADER_BYTES + entry.payload.len()) as u32);
        self.sent = entry.last;
    }

    /// The follower holds the log up to `have`, and lacks `missing`.
    pub fn on_report(
        &mut self,
        ctx: &mut Context,
        state: &State,
        to: ReplicaId,
        have: OpNumber,
        missing: Missing,
    ) {
        let have = have.max(self.confirmed()).min(state.last_op());
        let is_stream_intact = (self.base..=self.sent).contains(&have);
        let batches_upto = |op| have.0 + 1..=state.log().get(op).map_or(op, |entry| entry.last).0;
        match missing {
            _ if !is_stream_intact => self.restart_after(have),
            // A probe opens a gap that reaches beyond the stream, and proves no loss.
            Missing::Gap { after, upto } if upto < self.sent => {
                self.flow.on_gap(ctx.now, after.0 + 1..=upto.0)
            }
            Missing::Gap { after, upto } => self.flow.on_missing(ctx.now, after.0 + 1..=upto.0),
            Missing::UpTo(upto) => self.flow.on_missing(ctx.now, batches_upto(upto)),
            Missing::Requested(upto) => self.flow.on_gap(ctx.now, batches_upto(upto)),
        }
        if self.base < have && have <= self.stale_upto.min(self.acked) {
            // The acks of an earlier incarnation hide those of this one.
            self.flow.on_ack(ctx.now, have.0);
        }
        if !is_stream_intact || self.flow.has_lost() {
            self.restart_timer(ctx.now, state.last_op());
            self.send_from_log(ctx, state, to);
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
        let load =
            self.pacer.sample(now, commit).filter(|_| self.sent.0 + FAR_REPAIRS * repair_ops < commit.0);
        if let Some(load) = &load {
            self.earned = (self.earned + 2 * (commit.0 - load.start_commit.0)).min(SPREAD * repair_ops);
            self.credit = self.credit.max(self.earned / SPREAD);
        }
        self.send_at = now + PAUSE_NS;
        for _ in 0..BURST {
            let Some(entry) = self.next_batch(now, state) else {
                let waits = !self.is_at_limit()
                    && self.flow.timeouts() == 0
                    && (self.sent < state.last_op() || self.flow.has_lost());
                self.send_at = if waits { self.poll_at(ctx) } else { NEVER };
                return;
            };
            let ops = entry.last.0 - entry.first.0 + 1;
            (self.credit, self.earned) = (self.credit.saturating_sub(ops), self.earned.saturating_sub(ops));
            ctx.counters.repairs += 1;
            resend(ctx, state, entry, ReplicaSet::EMPTY.with(to));
            if load.is_some() && self.credit == 0 {
                self.send_at = now + pacer::PAUSE_NS;
                return;
            }
        }
    }

    fn poll_at(&self, ctx: &Context) -> u64 {
        let interval = self.flow.rtt().smoothed_ns().map_or(NEVER, |rtt| rtt / POLLS_PER_RTT);
        ctx.now + interval.min(ctx.config.repair_quiet_ns).max(PAUSE_NS)
    }

    /// The newest op of a probe, which makes the follower acknowledge everything or report a gap. It lies beyond the stream only for a
    /// follower that may have got further by state transfer.
    fn probe_end(&self, state: &State) -> OpNumber {
        let is_streaming = self.flow.bytes_in_flight() > 0 && self.sent >= state.log().first_op();
        if is_streaming && self.flow.timeouts() < SILENT_TIMEOUTS { self.sent } else { state.last_op() }
    }

    /// How many of the oldest unacknowledged batches the timer resends now.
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

/// What a follower lacks.
#[derive(Copy, Clone, Debug)]
pub enum Missing {
    /// The ops from the end of its log up to this one. They may be on their way.
    UpTo(OpNumber),
    /// The same from an older release, which has no other way to report a gap.
    Requested(OpNumber),
    /// The ops `after + 1 ..= upto`, although a later one has arrived.
    Gap { after: OpNumber, upto: OpNumber },
}

pub fn resend(ctx: &mut Context, state: &State, entry: &LogEntry, targets: ReplicaSet) {
    let LogEntry { first, last, payload, .. } = entry.clone();
    ctx.push(Action::Resend { first, last, commit: state.announced_commit(ctx), payload, targets });
}

impl Peers {
    /// Records the endpoint's highest acknowledgement from a member. Returns whether it is progress.
    pub fn on_acked(&mut self, now: u64, member: ReplicaId, op: OpNumber, last_op: OpNumber) -> bool {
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
        if progress.is_started
            && progress.send_at == NEVER
            && (progress.sent < last_op || progress.flow.has_lost())
        {
            progress.send_at = now;
        }
        true
    }

    /// A new batch goes to the followers that are ready for it. Returns whether all are.
    pub fn on_broadcast(&mut self, ctx: &Context, entry: &LogEntry) -> bool {
        let mut reaches_all = true;
        for (index, peer) in self.records.iter_mut().enumerate() {
            let progress = &mut peer.activity.progress;
            if index == self.me.index() || peer.is_removed {
                continue;
            } else if progress.is_ready_for(entry.first) {
                progress.on_sent(ctx.now, entry);
            } else {
                reaches_all = false;
                if progress.is_started && progress.send_at == NEVER && progress.flow.timeouts() == 0 {
                    progress.send_at = progress.poll_at(ctx);
                }
            }
            if progress.probe_at == NEVER {
                progress.restart_timer(ctx.now, entry.last);
            }
        }
        reaches_all
    }

    pub fn resend_deadline(&self) -> u64 {
        let progress = self.records.iter().map(|peer| &peer.activity.progress);
        progress.map(|progress| progress.probe_at.min(progress.send_at)).min().unwrap_or(NEVER)
    }

    /// Sends the probes and the bursts from the log that are due. Every follower in the view holds the `inherited` ops.
    pub fn resend_due(&mut self, ctx: &mut Context, state: &State, inherited: OpNumber) {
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
