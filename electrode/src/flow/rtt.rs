//! Round-trip time estimation (RFC 9002, section 5).

/// The timer granularity.
const GRANULARITY_NS: u64 = 1_000_000;
/// Samples are clamped to this value, which keeps the arithmetic from overflowing.
const SAMPLE_MAX_NS: u64 = u64::MAX / 16;

/// A round-trip time estimator.
#[derive(Copy, Clone, Debug, Default)]
#[non_exhaustive]
pub struct Rtt {
    /// The smoothed RTT, or 0 before the first sample.
    smoothed: u64,
    variation: u64,
    latest: u64,
}

impl Rtt {
    /// Adds a sample.
    #[inline]
    pub fn record(&mut self, ns: u64) {
        let latest = ns.clamp(1, SAMPLE_MAX_NS);
        *self = match self.smoothed {
            0 => Self { smoothed: latest, variation: latest / 2, latest },
            smoothed => Self {
                smoothed: (7 * smoothed + latest) / 8,
                variation: (3 * self.variation + smoothed.abs_diff(latest)) / 4,
                latest,
            },
        };
    }

    /// Returns the smoothed round-trip time, or `None` before the first sample.
    pub fn smoothed_ns(&self) -> Option<u64> {
        (self.smoothed > 0).then_some(self.smoothed)
    }

    /// Returns how long to wait for a response (the probe timeout), or `None` before the first sample.
    pub fn timeout_ns(&self) -> Option<u64> {
        Some(self.smoothed_ns()? + (4 * self.variation).max(GRANULARITY_NS))
    }

    /// Returns the age at which a missing packet counts as lost (section 6.1.2).
    pub(super) fn loss_delay_ns(&self) -> u64 {
        (self.smoothed.max(self.latest) * 9 / 8).max(GRANULARITY_NS)
    }
}
