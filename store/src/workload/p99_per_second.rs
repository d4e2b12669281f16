//! Tracks the 99th percentile latency separately for each second of a run.
//!
//! One stall on a shared machine can determine the p99 of a whole run, but affects only the seconds in which it occurs.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

pub(super) struct P99PerSecond {
    current: Histogram<u64>,
    second_end: Instant,
    /// The percentile of each completed second, in nanoseconds.
    pub p99: Vec<f64>,
}

impl P99PerSecond {
    pub(crate) fn new(start: Instant) -> Self {
        Self { current: super::latencies(&[]), second_end: start + Duration::from_secs(1), p99: Vec::new() }
    }

    pub(crate) fn record(&mut self, now: Instant, latency: Duration) {
        let ns = latency.as_nanos() as u64;
        while now >= self.second_end {
            // A second without responses gets the latency of the next response.
            self.p99
                .push(if self.current.is_empty() { ns } else { self.current.value_at_quantile(0.99) } as f64);
            self.current.reset();
            self.second_end += Duration::from_secs(1);
        }
        self.current.saturating_record(ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_second_gets_a_percentile() {
        let start = Instant::now();
        let mut seconds = P99PerSecond::new(start);
        for (ms, ns) in (1..=100).map(|n| (n, n)).chain([(1500, 7), (3500, 2000)]) {
            seconds.record(start + Duration::from_millis(ms), Duration::from_nanos(ns));
        }
        assert_eq!(seconds.p99, [99.0, 7.0, 2000.0]);
    }
}
