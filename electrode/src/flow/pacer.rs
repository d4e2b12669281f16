//! A token bucket that spreads packets over time (RFC 9002, section 7.7).

/// The bucket holds at least this much time at the pacing rate. Larger bursts need fewer timers and system calls.
const BURST_NS: f64 = 2e6;
/// A sender that has waited for the pacer may be woken late, and may then catch up by this many bursts.
const LATE_BURSTS: f64 = 4.0;

#[derive(Clone, Debug, Default)]
pub(super) struct Pacer {
    /// Bytes per nanosecond, or 0 while the flow is not paced.
    rate: f64,
    burst: f64,
    /// The bytes that are missing from a full bucket. It is negative while a late sender catches up.
    used: f64,
    updated_at: u64,
    paused_until: u64,
}

impl Pacer {
    pub(crate) fn set_rate(&mut self, bytes_per_ns: f64, burst_bytes_min: u64) {
        (self.rate, self.burst) = (bytes_per_ns, (bytes_per_ns * BURST_NS).max(burst_bytes_min as f64));
    }

    pub(crate) fn paused_until(&self) -> u64 {
        self.paused_until
    }

    /// Ends a pause early.
    pub(crate) fn resume(&mut self) {
        self.paused_until = self.paused_until.min(self.updated_at);
    }

    /// Charges a packet. Returns whether the bucket had overflowed, so that the flow is slower than its pacing rate.
    pub(crate) fn on_sent(&mut self, now: u64, bytes: u64) -> bool {
        if self.rate == 0.0 {
            return false;
        }
        let may_be_late = self.paused_until > self.updated_at || self.used < 0.0;
        let full = if may_be_late { -LATE_BURSTS * self.burst } else { 0.0 };
        let refilled = self.used - now.saturating_sub(self.updated_at) as f64 * self.rate;
        let has_overflowed = refilled < full;
        let used = if has_overflowed { 0.0 } else { refilled };
        // A caller may send during a pause, as for a broadcast. That debt is limited to one more burst.
        self.used = used.min(2.0 * self.burst) + bytes as f64;
        self.updated_at = self.updated_at.max(now);
        if self.used >= self.burst {
            // Wait for half a bucket, so that packets leave in batches.
            self.paused_until = now.saturating_add(((self.used - self.burst / 2.0) / self.rate) as u64);
        }
        has_overflowed
    }
}
