//! Measures the state machine's speed, bounds the ops that wait for it, and reports when it is slow.
//!
//! A leader accepts only as many unapplied ops as it can apply in one second. A follower that stays busy
//! sends its leader a receive limit, which allows two seconds' worth of unapplied ops. A view change can
//! leave a follower with a larger backlog. The follower then accepts one new op for every two that it
//! applies, so that the group keeps committing if the quorum depends on this follower.

use electrode::types::{OpNumber, View};

use crate::core::config::ReplicaConfig;
use crate::core::context::{Context, NEVER};
use crate::core::events::{MachineCall, ReplicaEvent};
use crate::core::peers::Peers;
use crate::core::state::State;
use crate::wire::peer::PeerMessage;

const TARGET_BACKLOG_NS: f64 = 1e9;
const BACKLOG_OPS_MIN: u64 = 4;
pub(crate) const BACKLOG_OPS_MAX: u64 = 1 << 16;
/// The weight that earlier jobs keep in the estimate of the speed.
const DECAY: f64 = 15.0 / 16.0;
/// How long a backlog lasts before it is first logged. The interval between events then doubles, up to [`EVENT_INTERVAL_NS`].
const FIRST_EVENT_NS: u64 = 1_000_000_000;
const EVENT_INTERVAL_NS: u64 = 60_000_000_000;

/// How long a member counts as failing after a fault.
const FAULT_NS: u64 = 10_000_000_000;

/// A call that takes this long counts as hung.
pub(crate) fn hang_timeout_ns(config: &ReplicaConfig) -> u64 {
    config.leader_timeout_ns.saturating_mul(10)
}

/// How busy the state machine is.
#[derive(Copy, Clone, Debug, Default)]
#[non_exhaustive]
pub(crate) struct MachineLoad {
    /// The total time spent in state machine calls.
    pub busy_ns: u64,
    /// The number of calls that took longer than a leader timeout, by kind, in the order of [`MachineCall::ALL`].
    pub slow_calls: [u64; MachineCall::ALL.len()],
    /// Whether the current call counts as hung.
    pub is_hung: bool,
    /// Whether a read or an outgoing snapshot has failed lately, or a restore has stalled.
    pub is_failing: bool,
}

/// A period in which the state machine always had work.
#[derive(Debug)]
struct BusyPeriod {
    since: u64,
    report_at: u64,
    event_at: u64,
    /// The baseline of the receive limit: the view, last op and applied op at this follower's first report in that view.
    baseline: Option<(View, OpNumber, OpNumber)>,
    is_reported: bool,
}

#[derive(Debug)]
struct Fault {
    until: u64,
    report_at: u64,
    /// The penalty that is added to the reported apply delay while the fault lasts.
    delay_ns: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    busy: Option<BusyPeriod>,
    fault: Option<Fault>,
    running_since: Option<u64>,
    /// Whether the running job has already been counted as slow.
    is_slow: bool,
    last_job_ns: u64,
    /// Exponentially decaying sums of the duration and the op count of the jobs that applied ops.
    recent_ns: f64,
    recent_ops: f64,
    warn_at: [u64; MachineCall::ALL.len()],
    load: MachineLoad,
}

impl Backlog {
    pub(crate) fn on_started(&mut self, ctx: &Context) {
        self.running_since = Some(ctx.now);
        let (report_at, event_at) = (ctx.now + ctx.config.heartbeat_ns, ctx.now + FIRST_EVENT_NS);
        self.busy.get_or_insert(BusyPeriod {
            since: ctx.now,
            report_at,
            event_at,
            baseline: None,
            is_reported: false,
        });
    }

    pub(crate) fn on_finished(&mut self, now: u64, ops: u64) {
        self.last_job_ns = self.running_ns(now);
        (self.running_since, self.is_slow, self.load.is_hung) = (None, false, false);
        self.load.busy_ns += self.last_job_ns;
        if ops > 0 {
            self.recent_ns = self.recent_ns * DECAY + self.last_job_ns as f64;
            self.recent_ops = self.recent_ops * DECAY + ops as f64;
        }
    }

    /// Ends the busy period once all committed ops are applied, and lifts any receive limit.
    pub(crate) fn on_drained(&mut self, ctx: &mut Context, state: &State, peers: &Peers) {
        if self.busy.take().is_some_and(|busy| busy.is_reported) {
            send_report(ctx, state, peers, None, self.fault_delay_ns());
        }
    }

    pub(crate) fn on_fault(&mut self, ctx: &mut Context, state: &State, peers: &Peers) {
        let report_at = self.fault.as_ref().map_or(ctx.now, |fault| fault.report_at);
        self.fault =
            Some(Fault { until: ctx.now + FAULT_NS, report_at, delay_ns: hang_timeout_ns(&ctx.config) });
        self.report_fault(ctx, state, peers);
    }

    pub(crate) fn clear_fault(&mut self) {
        self.fault = None;
    }

    fn fault_delay_ns(&self) -> u64 {
        self.fault.as_ref().map_or(0, |fault| fault.delay_ns)
    }

    fn report_fault(&mut self, ctx: &mut Context, state: &State, peers: &Peers) {
        self.fault.take_if(|fault| ctx.now >= fault.until);
        let Some(fault) = self.fault.as_mut().filter(|fault| ctx.now >= fault.report_at) else { return };
        fault.report_at = ctx.now + ctx.config.heartbeat_ns;
        if !self.busy.as_ref().is_some_and(|busy| busy.is_reported) {
            send_report(ctx, state, peers, None, fault.delay_ns);
        }
    }

    fn running_ns(&self, now: u64) -> u64 {
        self.running_since.map_or(0, |since| now - since)
    }

    pub(crate) fn last_job_ns(&self) -> u64 {
        self.last_job_ns
    }

    pub(crate) fn load(&self, now: u64) -> MachineLoad {
        MachineLoad {
            busy_ns: self.load.busy_ns + self.running_ns(now),
            is_failing: self.fault.is_some(),
            ..self.load
        }
    }

    fn ns_per_op(&self) -> f64 {
        self.recent_ns / self.recent_ops.max(1.0)
    }

    /// Returns the maximum number of unapplied ops that a leader accepts.
    pub(crate) fn ops_max(&self) -> u64 {
        ((TARGET_BACKLOG_NS / self.ns_per_op()) as u64).clamp(BACKLOG_OPS_MIN, BACKLOG_OPS_MAX / 2)
    }

    /// Estimates the time until `op` is applied. The remaining time of a running call is assumed to equal its elapsed time.
    pub(crate) fn delay_ns(&self, now: u64, state: &State, op: OpNumber) -> u64 {
        let ops = op.0.saturating_sub(state.applied().0);
        ((ops as f64 * self.ns_per_op()) as u64).saturating_add(self.running_ns(now) + self.fault_delay_ns())
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.busy
            .as_ref()
            .map_or(NEVER, |busy| busy.report_at)
            .min(self.fault.as_ref().map_or(NEVER, |fault| fault.report_at))
    }

    pub(crate) fn tick(&mut self, ctx: &mut Context, state: &State, peers: &Peers, call: MachineCall) {
        self.report_fault(ctx, state, peers);
        if ctx.now < self.deadline() {
            return;
        }
        self.check_call(ctx, call);
        let (ops_max, delay_ns) = (2 * self.ops_max(), self.delay_ns(ctx.now, state, state.commit()));
        let Some(busy) = &mut self.busy else { return };
        (busy.report_at, busy.is_reported) = (ctx.now + (ctx.config.heartbeat_ns / 2).max(1), true);
        let limit = state.is_follower().then(|| busy.receive_limit(state, ops_max));
        send_report(ctx, state, peers, limit, delay_ns);
        if ctx.now >= busy.event_at && state.applied() < state.commit() && !self.is_slow {
            busy.event_at = ctx.now + (ctx.now - busy.since).min(EVENT_INTERVAL_NS);
            ctx.report(ReplicaEvent::Applying {
                applied: state.applied(),
                commit: state.commit(),
                delay_ms: delay_ns / 1_000_000,
            });
        }
    }

    fn check_call(&mut self, ctx: &mut Context, call: MachineCall) {
        let ns = self.running_ns(ctx.now);
        if ns >= ctx.config.leader_timeout_ns && !std::mem::replace(&mut self.is_slow, true) {
            self.load.slow_calls[call as usize] += 1;
            if ctx.now >= self.warn_at[call as usize] {
                self.warn_at[call as usize] = ctx.now + EVENT_INTERVAL_NS;
                ctx.report(ReplicaEvent::SlowCall { call, ms: ns / 1_000_000 });
            }
        }
        if ns >= hang_timeout_ns(&ctx.config) && !std::mem::replace(&mut self.load.is_hung, true) {
            ctx.report(ReplicaEvent::HungCall { call, ms: ns / 1_000_000 });
        }
    }
}

impl BusyPeriod {
    fn receive_limit(&mut self, state: &State, ops_max: u64) -> OpNumber {
        self.baseline.take_if(|(view, ..)| *view != state.view());
        let (_, last_op, applied) =
            *self.baseline.get_or_insert((state.view(), state.last_op(), state.applied()));
        OpNumber(
            (state.applied().0 + ops_max).max(last_op.0 + state.applied().0.saturating_sub(applied.0) / 2),
        )
    }
}

fn send_report(ctx: &mut Context, state: &State, peers: &Peers, limit: Option<OpNumber>, delay_ns: u64) {
    if !state.has_log() {
        return;
    }
    for to in peers.others().iter() {
        ctx.send(to, PeerMessage::Backlog { view: state.view(), limit, delay_ns });
    }
}
