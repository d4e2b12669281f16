//! The NewReno congestion window (RFC 9002, section 7).

use super::Limits;

#[derive(Clone, Debug)]
pub(super) struct Window {
    limits: Limits,
    bytes: u64,
    slow_start_threshold: u64,
    /// Packets sent before this time neither grow nor shrink the window.
    recovery_start: u64,
    /// Bytes acknowledged since the last increase in congestion avoidance.
    acked: u64,
    /// The most bytes that were in flight since the last decrease.
    peak: u64,
}

impl Window {
    pub fn new(limits: Limits, now: u64) -> Self {
        Self {
            limits,
            bytes: limits.window_min,
            slow_start_threshold: u64::MAX,
            recovery_start: now,
            acked: 0,
            peak: 0,
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn on_sent(&mut self, in_flight: u64) {
        self.peak = self.peak.max(in_flight);
    }

    pub fn on_ack(&mut self, sent_at: u64, bytes: u64) {
        // Do not grow during recovery, or while the window is underutilised, which reveals nothing about the
        // path's capacity (section 7.8).
        if sent_at < self.recovery_start || self.bytes >= 2 * self.peak {
            return;
        }
        if self.bytes < self.slow_start_threshold {
            self.bytes += bytes;
        } else {
            self.acked += bytes;
            if self.acked >= self.bytes {
                self.acked -= self.bytes;
                self.bytes += self.limits.datagram_bytes;
            }
        }
        self.bytes = self.bytes.min(self.limits.window_max);
    }

    pub fn on_loss(&mut self, now: u64, sent_at: u64, in_flight: u64) {
        let Limits { window_min, datagram_bytes, .. } = self.limits;
        if sent_at >= self.recovery_start && in_flight > window_min.saturating_add(datagram_bytes) {
            let bytes = (self.bytes / 2).max(window_min);
            *self = Self { bytes, slow_start_threshold: bytes, ..Self::new(self.limits, now) };
        }
    }
}
