//! A request's timeout and retry timers, whose intervals adapt to the measured response time.
//!
//! A probe is an early retransmission to the same member, like TCP's tail loss probe. A retry comes later and
//! may go to another member.

use std::time::{Duration, Instant};

use electrode::flow::Rtt;

use super::Group;
use super::route::Route;

/// The minimum probe delay is the configured retry interval divided by this.
pub(super) const PROBE_DIVISOR: u32 = 16;
/// A retry waits for at most this many round trips, unless the configured interval is longer.
const ROUND_TRIPS_MAX: u32 = 3;
/// A measured retry interval is capped so that this many fit in the request timeout.
const INTERVALS_MIN: u32 = 4;
/// A response time counts as at most this many retry intervals. A longer wait is more likely an outage than a
/// slow path, so the interval grows only in steps, each of which later responses must confirm.
const SAMPLE_INTERVALS_MAX: u32 = 8;

/// A poll of watchers is repeated after this many retry intervals, but no later than [`POLL_INTERVAL_MAX`].
const POLL_RETRIES: u32 = 4;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct RetryTimer {
    started: Instant,
    /// How long the request was queued before it started. This counts towards its timeout.
    pub queued: Duration,
    is_read: bool,
    retry_at: Instant,
    /// The current retry interval, which backs off from `base_interval`.
    interval: Duration,
    base_interval: Duration,
    /// The transmissions since the last progress, not counting probes.
    tries: u32,
    /// When to send the next probe. Only single-datagram requests are probed, and only before their first retry.
    probe_at: Option<Instant>,
    /// When the request started or was last resent after a refusal. `None` after the first response.
    waiting_since: Option<Instant>,
    /// When the request first went to a member other than its first target.
    rerouted_at: Option<Instant>,
    /// The response times of writes and of reads that cross the network.
    response_times: [ResponseTime; 2],
}

impl RetryTimer {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started: now,
            queued: Duration::ZERO,
            is_read: false,
            retry_at: now,
            interval: Duration::ZERO,
            base_interval: Duration::ZERO,
            tries: 0,
            probe_at: None,
            waiting_since: None,
            rerouted_at: None,
            response_times: Default::default(),
        }
    }

    pub(crate) fn copy_response_times(&mut self, other: &Self) {
        self.response_times = other.response_times;
    }

    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    pub(crate) fn tries(&self) -> u32 {
        self.tries
    }

    pub(crate) fn waited(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.started) + self.queued
    }

    pub(crate) fn deadline(&self, group: &Group) -> Instant {
        self.started + group.timeout().saturating_sub(self.queued)
    }

    /// Returns whether an attempt at this time leaves a retry interval for its response.
    pub(crate) fn has_time_for_attempt(&self, group: &Group, at: Instant) -> bool {
        at + group.retry() <= self.deadline(group)
    }

    pub(crate) fn is_retry_due(&self, now: Instant) -> bool {
        now >= self.retry_at
    }

    /// Returns the time of the next probe, retransmission or retry.
    pub(crate) fn next_at(&self, retransmit_at: Option<Instant>) -> Instant {
        self.probe_at.or(retransmit_at).map_or(self.retry_at, |at| at.min(self.retry_at))
    }

    pub(crate) fn start(
        &mut self,
        group: &Group,
        is_read: bool,
        retransmit_at: Option<Instant>,
        now: Instant,
    ) {
        (self.started, self.waiting_since, self.is_read, self.tries) = (now, Some(now), is_read, 1);
        self.rerouted_at = None;
        self.base_interval = self.response_times[usize::from(is_read)].retry_interval(group);
        if let Some(at) = retransmit_at {
            // Use the retransmission timeout of the upload's path, which another session may have measured.
            self.base_interval = self.base_interval.max(clamp_interval(group, (at - now) * 2));
        }
        (self.interval, self.retry_at) = (self.base_interval, now + self.base_interval);
        if self.queued + self.interval > group.timeout() {
            self.postpone(group, now);
        }
    }

    pub(crate) fn schedule_first_probe(&mut self, group: &Group) {
        if let Some(timeout) = self.response_times[usize::from(self.is_read)].probe_delay(group) {
            self.schedule_probe(group, self.started + timeout);
        }
    }

    /// Schedules the next probe after twice the time that the request has taken so far.
    pub(crate) fn schedule_next_probe(&mut self, group: &Group, now: Instant) {
        self.schedule_probe(group, now + 2 * now.saturating_duration_since(self.started));
    }

    fn schedule_probe(&mut self, group: &Group, at: Instant) {
        self.probe_at = (at < self.retry_at && self.has_time_for_attempt(group, at)).then_some(at);
    }

    pub(crate) fn take_due_probe(&mut self, now: Instant) -> bool {
        self.probe_at.take_if(|at| now >= *at).is_some() && now < self.retry_at
    }

    pub(crate) fn cancel_probe(&mut self) {
        self.probe_at = None;
    }

    pub(crate) fn postpone(&mut self, group: &Group, now: Instant) {
        self.retry_at = (now + self.interval).min(self.deadline(group)).max(now);
    }

    /// Restarts the timeout of a poll, because a member has confirmed that nothing has changed.
    pub(crate) fn on_unchanged(&mut self, group: &Group, now: Instant) {
        (self.started, self.tries, self.probe_at, self.interval) = (now, 1, None, self.base_interval);
        self.retry_at = now + (group.retry() * POLL_RETRIES).min(POLL_INTERVAL_MAX).min(group.timeout() / 2);
    }

    pub(crate) fn stop_retrying(&mut self, group: &Group) {
        self.retry_at = self.deadline(group);
    }

    pub(crate) fn reset_backoff(&mut self) {
        self.interval = self.base_interval;
    }

    /// Makes the next transmission count as the first.
    pub(crate) fn reset_tries(&mut self) {
        self.tries = 0;
        self.reset_backoff();
    }

    /// Counts a retry, and schedules the next one with exponential backoff.
    pub(crate) fn on_retry(&mut self, group: &Group, route: &Route, follows_response: bool, now: Instant) {
        self.tries += 1;
        if route.target() != route.first_sent_to() {
            self.rerouted_at.get_or_insert(now);
        }
        if follows_response {
            self.waiting_since = self.waiting_since.and(Some(now));
        }
        self.postpone(group, now);
        self.interval = (self.interval * 2).min(group.retry() * 8).max(self.base_interval);
    }

    /// Records the first response to a request. Returns when the wait for it began.
    ///
    /// Time spent on an unreachable member is not sampled. It is a multiple of the retry interval, which
    /// would then grow with every request. The rest of the wait can only shorten the interval, which would
    /// otherwise stay long for as long as reads go to a dead member first.
    pub(crate) fn on_response(&mut self, route: &Route, leader: usize, now: Instant) -> Option<Instant> {
        let since = self.waiting_since.take()?;
        let response_time = &mut self.response_times[usize::from(self.is_read)];
        if [leader, route.target()].contains(&route.first_sent_to()) {
            let elapsed = (now - self.started).min(self.base_interval * SAMPLE_INTERVALS_MAX);
            response_time.record(elapsed, self.tries > 1);
        } else if let Some(at) = self.rerouted_at {
            response_time.record_if_shorter(now - at);
        }
        Some(since)
    }

    /// Restarts the retries after an upload or download has advanced.
    pub(crate) fn on_progress(
        &mut self,
        group: &Group,
        route: &Route,
        retransmit_at: Option<Instant>,
        now: Instant,
    ) {
        // Keep the retry interval above the transfer's retransmission timeout, which grows with queueing
        // delay, so that retransmission recovers losses first. The wait for the first response may consist of
        // earlier intervals, so it has a fixed bound.
        let first_response = self
            .on_response(route, route.target(), now)
            .map(|since| (now - since).min(group.retry() * SAMPLE_INTERVALS_MAX));
        if let Some(round_trip) = first_response.max(retransmit_at.map(|at| at - now)) {
            self.base_interval = self.base_interval.max(clamp_interval(group, round_trip * ROUND_TRIPS_MAX));
        }
        (self.tries, self.probe_at, self.interval) = (1, None, self.base_interval);
        self.postpone(group, now);
    }

    pub(crate) fn base_interval(&self) -> Duration {
        self.base_interval
    }
}

/// The time to the first response, for either reads or writes.
///
/// A reply does not identify the transmission that caused it, so a retried request's response time may
/// include a failover. The retry interval therefore grows only if several responses in a row were slow, and
/// one fast response restores it.
#[derive(Copy, Clone, Debug, Default)]
struct ResponseTime {
    rtt: Rtt,
    recent_ns: [u64; 3],
}

impl ResponseTime {
    fn record(&mut self, elapsed: Duration, was_retried: bool) {
        let ns = elapsed.as_nanos() as u64;
        self.recent_ns = [ns, self.recent_ns[0], self.recent_ns[1]];
        if !was_retried || ns / u64::from(ROUND_TRIPS_MAX) <= self.shortest_ns() {
            self.rtt.record(ns);
        }
    }

    fn record_if_shorter(&mut self, elapsed: Duration) {
        if elapsed < Duration::from_nanos(self.shortest_ns()) {
            self.record(elapsed, true);
        }
    }

    fn shortest_ns(&self) -> u64 {
        self.recent_ns.into_iter().fold(u64::MAX, u64::min)
    }

    /// Returns when to repeat a request to the same member, if that is sooner than the configured retry.
    fn probe_delay(&self, group: &Group) -> Option<Duration> {
        let timeout = Duration::from_nanos(self.rtt.timeout_ns()?);
        (timeout < group.retry()).then(|| timeout.max(group.retry() / PROBE_DIVISOR))
    }

    /// Returns the first retry interval.
    fn retry_interval(&self, group: &Group) -> Duration {
        let shortest = self.shortest_ns();
        let timeout = self.rtt.timeout_ns().unwrap_or(0).max(shortest.saturating_add(shortest / 2));
        clamp_interval(
            group,
            Duration::from_nanos(timeout.min(shortest.saturating_mul(ROUND_TRIPS_MAX.into()))),
        )
    }
}

/// Keeps a measured retry interval within what the configuration allows.
fn clamp_interval(group: &Group, interval: Duration) -> Duration {
    if interval <= group.retry() {
        return group.retry();
    }
    interval.min(group.timeout() / INTERVALS_MIN).max(group.retry())
}
