//! The BBR congestion controller (draft-ietf-ccwg-bbr).
//!
//! BBR estimates a path's bandwidth and minimum RTT. It paces at about that bandwidth, and limits the bytes in
//! flight to a multiple of their product, the BDP. The [parent module](super) lists the differences from the draft.

use super::delivery::{DeliveryRate, Transmission};
use super::pacer::Pacer;
use super::{Limits, Rtt};

/// The model's RTT and the length of a round are at least this. Below it, the RTT depends on the peer's
/// scheduling and disk rather than on the network, and a window of one BDP would throttle group commit.
const RTT_FLOOR_NS: u64 = 5_000_000;
/// The minimum RTT expires if no sample has confirmed it for this long.
const MIN_RTT_LIFETIME_NS: u64 = 5_000_000_000;
const PROBE_RTT_NS: u64 = 200_000_000;
/// The bandwidth has been found after this many saturated rounds without growth.
const PLATEAU_ROUNDS: u32 = 3;
const DRAIN_ROUNDS_MAX: u32 = 3;
const CRUISE_ROUNDS: u32 = 6;
/// The path has a standing queue if the RTT was raised throughout this many rounds.
const QUEUE_ROUNDS: usize = 8;
const JUMP_ROUNDS: usize = 3;
/// Without a queue, loss means congestion only if it exceeds both this share of a round and this many datagrams.
const LOSS_SHARE: f64 = 0.02;
const LOSS_DATAGRAMS: u64 = 6;
/// The factor by which congestion reduces the bytes in flight, as in CUBIC.
const BETA: f64 = 0.7;
/// After congestion, the ceiling holds for as many rounds as it has datagrams, within these limits. A Reno or
/// CUBIC flow needs about that long to regain its share.
const HOLD_ROUNDS_MAX: u64 = 63;
const HOLD_NS_MAX: u64 = 2_000_000_000;
/// The smallest burst, and the lowest pacing rate per round trip.
const PACED_DATAGRAMS_MIN: u64 = 4;

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// Doubles the rate in each round until the bandwidth stops growing.
    Startup,
    /// Sends more slowly than the bandwidth, to remove the queue that probing has built.
    Drain,
    Cruise,
    /// Sends faster than the estimate for as long as that raises it.
    ProbeUp,
}

/// The maximum of the samples in the current and the previous period.
#[derive(Copy, Clone, Debug, Default)]
struct MaxFilter([f64; 2]);

impl MaxFilter {
    fn record(&mut self, sample: f64) {
        self.0[0] = self.0[0].max(sample);
    }

    fn get(self) -> f64 {
        self.0[0].max(self.0[1])
    }

    fn next_period(&mut self) {
        self.0 = [0.0, self.0[0]];
    }
}

/// One round trip. It ends with the ack of a packet that was sent after it began.
#[derive(Copy, Clone, Debug, Default)]
struct Round {
    started_at: u64,
    delivered_before: u64,
    lost: u64,
    is_app_limited: bool,
    is_congested: bool,
}

/// The limit on the bytes in flight since the last congestion.
#[derive(Copy, Clone, Debug)]
struct Ceiling {
    bytes: u64,
    /// The loss of a packet that was sent before this time belongs to the same congestion event.
    set_at: u64,
    hold_rounds: u64,
    /// The next increase, which doubles in each round.
    step: u64,
}

/// The state before the last congestion, for as long as its lost packets may only have been late (RFC 3522).
#[derive(Copy, Clone, Debug)]
struct Undo {
    window: u64,
    peak: u64,
    ceiling: Option<Ceiling>,
    phase: Phase,
    phase_rounds: u32,
    plateau: f64,
    bandwidth: MaxFilter,
    extra_acked: MaxFilter,
}

/// The reduced window with which the controller drains its own queue to measure the minimum RTT again.
#[derive(Copy, Clone, Debug)]
struct RttProbe {
    window: u64,
    expired_rtt: u64,
    /// Set once the bytes in flight fit the window.
    drained_at: Option<u64>,
}

/// What an ack has newly acknowledged.
pub(super) struct Ack {
    pub bytes: u64,
    /// The highest packet.
    pub latest: Transmission,
    /// An upper bound on the current RTT, unless the packet was retransmitted.
    pub rtt: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Bbr {
    limits: Limits,
    window: u64,
    pacer: Pacer,
    delivery: DeliveryRate,
    phase: Phase,
    /// The rounds in this phase. While probing, only saturated rounds without growth count.
    phase_rounds: u32,
    round: Round,
    /// In bytes per nanosecond. A period is one cycle of the phases.
    bandwidth: MaxFilter,
    /// The bandwidth when it last grew during a probe.
    plateau: f64,
    /// How many bytes the acks have run ahead of the bandwidth. Group commit and cumulative acks after a loss
    /// acknowledge in bursts, and the window must last from one burst to the next.
    extra_acked: MaxFilter,
    /// When the current burst of acks began, and its bytes.
    ack_burst: (u64, u64),
    /// The minimum RTT and when it was last confirmed.
    min_rtt: Option<(u64, u64)>,
    /// The lowest RTT of each recent round, starting with the current one.
    recent_rtts: [u64; QUEUE_ROUNDS],
    /// The window at the end of each recent round. Its queue outlasts a reduction of the window.
    recent_windows: [u64; JUMP_ROUNDS + 1],
    rtt_probe: Option<RttProbe>,
    ceiling: Option<Ceiling>,
    undo: Option<Undo>,
    /// The most bytes that were in flight since the last congestion.
    peak: u64,
    /// Whether the last packet filled the window.
    was_full: bool,
}

impl Bbr {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            window: limits.window_min,
            pacer: Pacer::default(),
            delivery: DeliveryRate::default(),
            phase: Phase::Startup,
            phase_rounds: 0,
            round: Round::default(),
            bandwidth: MaxFilter::default(),
            plateau: 0.0,
            extra_acked: MaxFilter::default(),
            ack_burst: (0, 0),
            min_rtt: None,
            recent_rtts: [0; QUEUE_ROUNDS],
            recent_windows: [0; JUMP_ROUNDS + 1],
            rtt_probe: None,
            ceiling: None,
            undo: None,
            peak: 0,
            was_full: false,
        }
    }

    /// Forgets the path's model. The count of delivered bytes continues, because packets in flight refer to it.
    pub(crate) fn reset(&mut self) {
        *self = Self { delivery: self.delivery.clone(), ..Self::new(self.limits) };
    }

    pub(crate) fn window(&self) -> u64 {
        self.rtt_probe.map_or(self.window, |probe| self.window.min(probe.window))
    }

    pub(crate) fn has_met_congestion(&self) -> bool {
        self.ceiling.is_some()
    }

    pub(crate) fn paced_until(&self) -> u64 {
        self.pacer.paused_until()
    }

    /// Records a packet of `bytes`. `in_flight` does not include it.
    pub(crate) fn on_sent(&mut self, now: u64, bytes: u64, in_flight: u64) -> Transmission {
        let was_idle = self.pacer.on_sent(now, bytes) || in_flight == 0;
        if (was_idle && !self.was_full) || self.rtt_probe.is_some() {
            self.delivery.mark_app_limited(in_flight);
        }
        self.peak = self.peak.max(in_flight + bytes);
        self.was_full = in_flight + bytes >= self.window();
        self.delivery.on_sent(now, in_flight)
    }

    /// Records an ack, after which `in_flight` bytes remain.
    pub(crate) fn on_ack(&mut self, now: u64, ack: &Ack, in_flight: u64, rtt: &Rtt) {
        if let Some(sample) = ack.rtt {
            self.update_min_rtt(now, sample);
        }
        self.update_rtt_probe(now, ack, in_flight);
        // A cumulative ack is late if it has waited for a retransmission. Its lateness must not shorten later intervals.
        let due_at = rtt.smoothed_ns().map_or(now, |ns| now.min(ack.latest.sent_at.saturating_add(ns)));
        let min_rtt = self.min_rtt.map_or(u64::MAX, |(min_rtt, _)| min_rtt);
        if let Some(rate) = self.delivery.on_ack(now, due_at, &ack.latest, ack.bytes, min_rtt) {
            self.bandwidth.record(rate);
        }
        self.update_extra_acked(now, ack.bytes);
        self.round.is_app_limited |= ack.latest.is_app_limited;
        if ack.latest.delivered >= self.round.delivered_before
            && now.saturating_sub(self.round.started_at) >= RTT_FLOOR_NS
        {
            self.end_round(now);
        }
        if self.phase == Phase::Drain && in_flight <= self.bdp(1.0) {
            self.enter(Phase::Cruise);
        }
        self.update_window(ack.bytes);
        self.update_pacing_rate(rtt);
        if in_flight == 0 {
            self.pacer.resume();
        }
    }

    /// Records the loss of `bytes` that were sent at `sent_at`.
    pub(crate) fn on_loss(&mut self, now: u64, sent_at: u64, bytes: u64, in_flight: u64, rtt: &Rtt) {
        if self.round.is_congested || self.ceiling.is_some_and(|ceiling| sent_at < ceiling.set_at) {
            return;
        }
        let Limits { window_min, datagram_bytes, .. } = self.limits;
        self.round.lost += bytes;
        let round_bytes = in_flight.max(self.delivery.delivered() - self.round.delivered_before);
        let is_heavy = self.round.lost >= LOSS_DATAGRAMS.saturating_mul(datagram_bytes)
            && self.round.lost as f64 > LOSS_SHARE * round_bytes as f64;
        // A queue that outlasts this flow's own probes belongs to other flows.
        let has_queue = self.min_rtt.is_some_and(|(min_rtt, _)| {
            self.recent_rtts.iter().all(|ns| *ns > min_rtt.saturating_add(min_rtt / 4 + RTT_FLOOR_NS))
        });
        if !is_heavy && !has_queue {
            return;
        }
        let Self { window, peak, ceiling, phase, phase_rounds, plateau, bandwidth, extra_acked, .. } = *self;
        self.undo =
            Some(Undo { window, peak, ceiling, phase, phase_rounds, plateau, bandwidth, extra_acked });
        let bytes = ((self.window.min(self.peak) as f64 * BETA) as u64).max(window_min);
        let hold_rounds = (bytes / datagram_bytes.max(1)).min(HOLD_ROUNDS_MAX);
        self.ceiling = Some(Ceiling { bytes, set_at: now, hold_rounds, step: datagram_bytes.max(1) });
        (self.window, self.peak, self.round.is_congested) = (bytes, bytes, true);
        if matches!(self.phase, Phase::Startup | Phase::ProbeUp) && self.bandwidth.get() > 0.0 {
            self.enter(Phase::Drain);
            self.update_pacing_rate(rtt);
        }
    }

    /// Records the ack of a packet that counted as lost. If all losses were spurious, this undoes the response to them.
    pub(crate) fn on_lost_packet_acked(&mut self, was_spurious: bool, was_last: bool) {
        let Some(mut undo) = self.undo.take_if(|_| was_last || !was_spurious).filter(|_| was_spurious) else {
            return;
        };
        undo.bandwidth.record(self.bandwidth.get());
        undo.extra_acked.record(self.extra_acked.get());
        (self.bandwidth, self.extra_acked) = (undo.bandwidth, undo.extra_acked);
        (self.window, self.peak, self.ceiling) = (undo.window, undo.peak, undo.ceiling);
        (self.phase, self.phase_rounds, self.plateau) = (undo.phase, undo.phase_rounds, undo.plateau);
        (self.round.lost, self.round.is_congested) = (0, false);
    }

    pub(crate) fn min_rtt_ns(&self) -> u64 {
        self.min_rtt.map_or(0, |(min_rtt, _)| min_rtt)
    }

    fn bdp(&self, gain: f64) -> u64 {
        (gain * self.bandwidth.get() * self.min_rtt_ns().max(RTT_FLOOR_NS) as f64) as u64
    }

    fn update_min_rtt(&mut self, now: u64, sample: u64) {
        self.recent_rtts[0] = self.recent_rtts[0].min(sample);
        let (min_rtt, confirmed_at) = self.min_rtt.unwrap_or((sample, now));
        if sample <= min_rtt.saturating_add(min_rtt / 8).max(RTT_FLOOR_NS) {
            self.min_rtt = Some((min_rtt.min(sample), now));
        } else if now.saturating_sub(confirmed_at) >= MIN_RTT_LIFETIME_NS || self.has_rtt_jumped() {
            // After a jump, the bandwidth estimate may be outdated too.
            let gain = if self.has_rtt_jumped() { 0.0 } else { 0.5 };
            // On a slow link, even the minimum window builds a queue, which would pass for the path's RTT.
            let window =
                self.bdp(gain).max(PACED_DATAGRAMS_MIN.saturating_mul(self.limits.datagram_bytes).max(1));
            self.rtt_probe = Some(RttProbe { window, expired_rtt: min_rtt, drained_at: None });
            self.min_rtt = Some((sample, now));
        }
    }

    /// Returns whether the RTT of the last rounds was far above what this flow's own queue can explain. The route
    /// has changed or another flow fills the queue, and waiting for the minimum RTT to expire would starve this flow.
    fn has_rtt_jumped(&self) -> bool {
        // A full window takes this long to drain. It holds at least two BDPs unless congestion has reduced it.
        let drain_ns =
            self.recent_windows.into_iter().fold(self.window, u64::max) as f64 / self.bandwidth.get();
        let explained = drain_ns.max(2.0 * self.min_rtt_ns().max(RTT_FLOOR_NS) as f64);
        let rounds = &self.recent_rtts[..JUMP_ROUNDS];
        // A new route has a steady RTT. One that still grows is probably a queue, which a restart would overfill.
        let is_steady = rounds[0] / 5 <= rounds[JUMP_ROUNDS - 1] / 4;
        let factor = if is_steady { 1.25 } else { 3.0 };
        rounds.iter().all(|ns| *ns as f64 > factor * explained)
    }

    fn update_rtt_probe(&mut self, now: u64, ack: &Ack, in_flight: u64) {
        let Some(probe) = &mut self.rtt_probe else { return };
        match probe.drained_at {
            None if in_flight <= probe.window => probe.drained_at = Some(now),
            Some(at) if ack.latest.sent_at >= at && now.saturating_sub(at) >= PROBE_RTT_NS => {
                let expired_rtt = probe.expired_rtt;
                self.rtt_probe = None;
                self.restart_if_rtt_grew(expired_rtt);
            }
            _ => {}
        }
    }

    /// Searches for the bandwidth again if the minimum RTT has grown by half. The outdated value has kept the window
    /// too small, so the bandwidth estimate is too low.
    fn restart_if_rtt_grew(&mut self, previous: u64) {
        if self.min_rtt_ns() / 3 > previous.max(RTT_FLOOR_NS) / 2 {
            (self.ceiling, self.undo) = (None, None);
            self.enter(Phase::Startup);
        }
    }

    fn update_extra_acked(&mut self, now: u64, bytes: u64) {
        let (since, acked) = self.ack_burst;
        let mut expected = self.bandwidth.get() * now.saturating_sub(since) as f64;
        if acked as f64 <= expected {
            (self.ack_burst, expected) = ((now, 0), 0.0);
        }
        self.ack_burst.1 += bytes;
        self.extra_acked.record((self.ack_burst.1 as f64 - expected).min(self.window as f64));
    }

    fn end_round(&mut self, now: u64) {
        let next = Round { started_at: now, delivered_before: self.delivery.delivered(), ..Round::default() };
        // Clients that wait for their responses limit a flow even when its bytes only wait in a queue.
        let has_queue =
            self.recent_rtts[0] != u64::MAX && self.recent_rtts[0] / 2 > self.min_rtt_ns().max(RTT_FLOOR_NS);
        let is_saturated = !std::mem::replace(&mut self.round, next).is_app_limited || has_queue;
        if self.recent_rtts[0] != u64::MAX {
            self.recent_rtts.rotate_right(1);
            self.recent_rtts[0] = u64::MAX;
        }
        self.recent_windows.rotate_right(1);
        self.recent_windows[0] = self.window;
        if let Some(ceiling) = &mut self.ceiling {
            if ceiling.hold_rounds > 0 && now.saturating_sub(ceiling.set_at) < HOLD_NS_MAX {
                ceiling.hold_rounds -= 1;
            } else if self.peak >= ceiling.bytes {
                (ceiling.bytes, ceiling.step) =
                    (ceiling.bytes.saturating_add(ceiling.step), ceiling.step.saturating_mul(2));
            }
        }
        match self.phase {
            Phase::Startup | Phase::ProbeUp => self.end_probing_round(is_saturated),
            Phase::Drain if self.phase_rounds + 1 >= DRAIN_ROUNDS_MAX => self.enter(Phase::Cruise),
            Phase::Cruise if self.phase_rounds + 1 >= CRUISE_ROUNDS => self.enter(Phase::ProbeUp),
            Phase::Drain | Phase::Cruise => self.phase_rounds += 1,
        }
    }

    fn end_probing_round(&mut self, is_saturated: bool) {
        let growth = if self.phase == Phase::Startup { 1.25 } else { 1.125 };
        if self.phase == Phase::Startup {
            // The bandwidth estimate lags in this phase, so earlier rounds overstate the bursts.
            self.extra_acked.next_period();
        }
        // After a reset, the estimate comes from earlier packets, and the window must first grow to match it.
        let is_window_limited =
            self.phase == Phase::Startup && self.window < self.bdp(2.0).min(self.limits.window_max);
        if self.bandwidth.get() >= self.plateau * growth {
            (self.plateau, self.phase_rounds) = (self.bandwidth.get(), 0);
        } else if is_saturated && !is_window_limited {
            self.phase_rounds += 1;
        }
        if self.phase_rounds >= PLATEAU_ROUNDS {
            self.enter(Phase::Drain);
        }
    }

    fn enter(&mut self, phase: Phase) {
        if phase == Phase::Drain {
            // A probe has ended, so the period has seen what the path can carry.
            self.bandwidth.next_period();
            self.extra_acked.next_period();
        }
        (self.phase, self.phase_rounds, self.plateau) = (phase, 0, self.bandwidth.get());
    }

    fn update_window(&mut self, acked: u64) {
        let Limits { window_min, window_max, .. } = self.limits;
        let gain = if self.phase == Phase::Startup { 3.0 } else { 2.0 };
        let mut target = self.bdp(gain).saturating_add(self.extra_acked.get() as u64);
        if self.phase == Phase::Startup {
            // Until the first measurement, the window grows as in slow start.
            target = if self.bandwidth.get() == 0.0 { window_max } else { target.max(self.window) };
        }
        // An underused window reveals nothing about the path, so it does not grow (RFC 9002, section 7.8).
        let grown = self.window.saturating_add(acked).min(self.peak.saturating_mul(2)).max(self.window);
        let ceiling = self.ceiling.map_or(u64::MAX, |ceiling| ceiling.bytes);
        self.window = grown.min(target).min(ceiling).clamp(window_min, window_max);
    }

    fn update_pacing_rate(&mut self, rtt: &Rtt) {
        let Some(round_trip) = rtt.smoothed_ns().map(|ns| ns as f64) else { return };
        let burst_min = PACED_DATAGRAMS_MIN.saturating_mul(self.limits.datagram_bytes);
        let (rate, burst_min) = match self.phase {
            // A flow that never saturates its path stays in this phase. Its bandwidth estimate is only its own
            // average rate, so pacing by that would delay each of its bursts.
            Phase::Startup => (2.0 * self.window as f64 / round_trip, self.limits.window_min),
            Phase::Drain => (0.75 * self.bandwidth.get(), burst_min),
            Phase::Cruise => (self.bandwidth.get(), burst_min),
            Phase::ProbeUp => (1.25 * self.bandwidth.get(), burst_min),
        };
        self.pacer.set_rate(rate.max(burst_min as f64 / round_trip), burst_min);
    }
}
