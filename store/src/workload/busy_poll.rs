//! Busy-polling for a response before sleeping.
//!
//! Waking a thread on an idle CPU takes tens of microseconds, which would inflate the latency of a single
//! closed-loop session. Such a session therefore polls first. Polling counts as CPU time and grows with
//! latency, so CPU per request means little with one client. With more sessions, polling would take CPU from
//! the replicas and shrink the receive batches.

use std::time::{Duration, Instant};

use electrode::internal::clock::yield_was_contended;

/// The longest busy-poll. It exceeds the single-client median latency of every benchmarked system, including
/// etcd. With a lower limit, only the slower systems' latencies would include a thread wake-up, which would
/// be unfair.
const BUSY_POLL_MAX: Duration = Duration::from_millis(1);

/// A period of busy-polling.
#[derive(Debug)]
pub struct BusyPoll(Instant);

impl BusyPoll {
    /// Starts the period.
    pub fn begin() -> Self {
        Self(Instant::now())
    }

    /// Yields the CPU. Returns `false` if another thread used it or the period has ended.
    pub fn should_continue(&self) -> bool {
        keep_polling(self.0.elapsed(), yield_was_contended())
    }
}

fn keep_polling(elapsed: Duration, contended: bool) -> bool {
    elapsed < BUSY_POLL_MAX && !contended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_ends_on_timeout_or_contention() {
        let us = Duration::from_micros;
        assert!(keep_polling(us(0), false));
        assert!(keep_polling(us(999), false));
        assert!(!keep_polling(us(1000), false));
        assert!(!keep_polling(us(10), true));
        let busy_poll = BusyPoll::begin();
        while busy_poll.should_continue() {}
    }
}
