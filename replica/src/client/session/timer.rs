//! Retry intervals that follow the measured response time.

use std::time::Duration;

use electrode::flow::Rtt;

use super::Group;

/// A probe waits for at least this fraction of the configured retry interval.
pub(super) const PROBE_DIVISOR: u32 = 16;
/// A retry waits for at most this many round trips, unless the configured interval is longer.
pub(super) const ROUND_TRIPS_MAX: u32 = 3;
/// Measurements leave room for this many intervals before the request's deadline.
const INTERVALS_MIN: u32 = 4;

/// The time to the first response, for either reads or writes.
///
/// A reply does not tell which copy it answers, so the time of a retried request may include a failover. The interval therefore
/// grows only if several responses in a row were slow, and one fast response restores it.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct ResponseTime {
    rtt: Rtt,
    recent_ns: [u64; 3],
}

impl ResponseTime {
    pub fn record(&mut self, elapsed: Duration, was_retried: bool) {
        let ns = elapsed.as_nanos() as u64;
        self.recent_ns = [ns, self.recent_ns[0], self.recent_ns[1]];
        if !was_retried || ns / u64::from(ROUND_TRIPS_MAX) <= self.shortest_ns() {
            self.rtt.record(ns);
        }
    }

    fn shortest_ns(&self) -> u64 {
        self.recent_ns.into_iter().fold(u64::MAX, u64::min)
    }

    /// Returns when to repeat a request to the same member, if that is sooner than the configured retry.
    pub fn probe(&self, group: &Group) -> Option<Duration> {
        let timeout = Duration::from_nanos(self.rtt.timeout_ns()?);
        (timeout < group.retry()).then(|| timeout.max(group.retry() / PROBE_DIVISOR))
    }

    /// Returns the first retry interval.
    pub fn retry(&self, group: &Group) -> Duration {
        let shortest = self.shortest_ns();
        let timeout = self.rtt.timeout_ns().unwrap_or(0).max(shortest.saturating_add(shortest / 2));
        bounded(group, Duration::from_nanos(timeout.min(shortest.saturating_mul(ROUND_TRIPS_MAX.into()))))
    }
}

/// Keeps a measured retry interval within what the configuration allows.
pub(super) fn bounded(group: &Group, interval: Duration) -> Duration {
    if interval <= group.retry() {
        return group.retry();
    }
    interval.min(group.timeout() / INTERVALS_MIN).max(group.retry())
}
