//! Open loop: requests arrive at a fixed rate, whether or not earlier ones have been answered.
//!
//! A closed loop sends fewer requests to a slow system and so hides its latency (coordinated omission). Here,
//! latency counts from a request's scheduled arrival, even if it waits for a session or this thread is late.

use std::io;
use std::time::{Duration, Instant};

/// Minimises the calling thread's timer slack. The default of 50 us would count as request latency.
#[cfg(target_os = "linux")]
pub(crate) fn minimize_timer_slack() -> io::Result<()> {
    const SLACK_NS: libc::c_ulong = 1;
    // SAFETY: the call takes no pointers.
    match unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, SLACK_NS) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Only Linux has a timer slack per thread.
#[cfg(not(target_os = "linux"))]
pub(crate) fn minimize_timer_slack() -> io::Result<()> {
    Ok(())
}

/// The arrival schedule and the idle sessions.
pub struct Arrivals {
    start: Instant,
    interval_ns: f64,
    burst: u64,
    /// Requests that have arrived.
    count: u64,
    /// Requests that have been assigned to a session.
    assigned: u64,
    /// Sessions that wait for a request.
    idle: Vec<usize>,
}

impl Arrivals {
    /// Schedules `rate` requests per second from `start`. All sessions are idle at first.
    pub fn new(start: Instant, rate: f64, sessions: usize) -> Self {
        Self {
            start,
            interval_ns: 1e9 / rate,
            burst: 1,
            count: 0,
            assigned: 0,
            idle: (0..sessions).rev().collect(),
        }
    }

    /// Makes requests arrive in bursts, at the same average rate.
    pub(crate) fn with_burst(self, requests: usize) -> Self {
        Self { burst: requests.max(1) as u64, ..self }
    }

    /// When the next request arrives.
    pub fn next_at(&self) -> Instant {
        self.at(self.count)
    }

    fn at(&self, number: u64) -> Instant {
        let first = number - number % self.burst;
        self.start + Duration::from_nanos((first as f64 * self.interval_ns) as u64)
    }

    /// Counts the requests that have arrived by `now`.
    pub fn advance(&mut self, now: Instant) {
        while self.next_at() <= now {
            self.count += 1;
        }
    }

    /// Assigns the oldest waiting request to an idle session. Returns the session and the arrival time.
    pub fn assign(&mut self) -> Option<(usize, Instant)> {
        let arrived = (self.assigned < self.count).then(|| self.at(self.assigned))?;
        let session = self.idle.pop()?;
        self.assigned += 1;
        Some((session, arrived))
    }

    /// Makes a session available for the next request.
    pub fn mark_idle(&mut self, session: usize) {
        self.idle.push(session);
    }

    /// Returns the arrival times of the requests that wait for a session.
    pub fn waiting(&self) -> impl Iterator<Item = Instant> {
        (self.assigned..self.count).map(|number| self.at(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_slack_is_minimized() {
        // SAFETY: the call takes no pointers.
        let slack_ns = || unsafe { libc::prctl(libc::PR_GET_TIMERSLACK) };
        assert!(slack_ns() > 1);
        minimize_timer_slack().unwrap();
        assert_eq!(slack_ns(), 1);
    }

    #[test]
    fn bursts_keep_average_rate() {
        let start = Instant::now();
        let mut arrivals = Arrivals::new(start, 10_000.0, 0).with_burst(3);
        arrivals.advance(start + Duration::from_micros(599));
        let times: Vec<_> = arrivals.waiting().map(|at| (at - start).as_micros()).collect();
        assert_eq!(times, [0, 0, 0, 300, 300, 300]);
    }

    #[test]
    fn requests_arrive_by_the_clock_and_wait_for_a_session() {
        let start = Instant::now();
        let at = |us| start + Duration::from_micros(us);
        let mut arrivals = Arrivals::new(start, 10_000.0, 2);
        arrivals.advance(at(0));
        assert_eq!(arrivals.assign(), Some((0, start)));
        assert_eq!(arrivals.assign(), None, "nothing has arrived");
        assert_eq!(arrivals.next_at(), at(100));
        // The thread is late, but the four requests keep their scheduled times.
        arrivals.advance(at(450));
        assert_eq!(arrivals.assign(), Some((1, at(100))));
        assert_eq!(arrivals.assign(), None, "no session is idle");
        assert_eq!(arrivals.waiting().collect::<Vec<_>>(), [at(200), at(300), at(400)]);
        arrivals.mark_idle(0);
        assert_eq!(arrivals.assign(), Some((0, at(200))));
        assert_eq!(arrivals.next_at(), at(500));
    }
}
