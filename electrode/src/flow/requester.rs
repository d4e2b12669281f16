//! Flow control for a transfer that the receiver drives with range requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::window::Window;
use super::{Limits, PERSISTENT_TIMEOUTS, Rtt};

/// A request is lost once this many later ones have overtaken it (RFC 9002, section 6.1.1).
const REORDERING_MAX: u64 = 3;

#[derive(Clone, Debug)]
struct Request {
    /// The first position that has not arrived.
    start: u64,
    bytes: u64,
    /// Counts transmissions across all requests.
    number: u64,
    sent_at: u64,
    /// A response may not belong to the transmission at `sent_at`.
    is_ambiguous: bool,
}

/// Decides which ranges of a transfer to request, and when. Positions can be bytes, ops or any other unit.
///
/// Call [`Self::next_request`] until it returns `None`: at the start, after [`Self::on_received`] and at [`Self::deadline`].
/// Besides reacting to loss, the window stops growing while queues double the round-trip time, so that a transfer delays other traffic
/// little.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Requester {
    limits: Limits,
    rtt: Rtt,
    window: Window,
    /// The first position that was never requested.
    next: u64,
    /// Incomplete requests by their end. Each is either in flight, listed by its number, or lost.
    open: BTreeMap<u64, Request>,
    in_flight: BTreeMap<u64, u64>,
    lost: BTreeSet<u64>,
    /// Responses that have overtaken an earlier part of their request: the end of each by its start.
    early: BTreeMap<u64, u64>,
    bytes: u64,
    transmissions: u64,
    /// The highest transmission that is known to be answered.
    answered: u64,
    timer_start: u64,
    timeouts: u32,
    /// The number of the last probe, until a request that was sent only once gets a response.
    probe: Option<u64>,
    ack_elicited_at: u64,
}

impl Requester {
    /// Creates a transfer that begins at `start`.
    pub fn new(limits: Limits, start: u64) -> Self {
        Self {
            limits,
            rtt: Rtt::default(),
            window: Window::new(limits, 0),
            next: start,
            open: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            lost: BTreeSet::new(),
            bytes: 0,
            early: BTreeMap::new(),
            transmissions: 0,
            answered: 0,
            timer_start: 0,
            timeouts: 0,
            probe: None,
            ack_elicited_at: 0,
        }
    }

    /// Returns the position before which everything has arrived.
    pub fn received(&self) -> u64 {
        self.open.values().next().map_or(self.next, |request| request.start)
    }

    /// Returns the time of the next retransmission, or `None` if no request is in flight.
    pub fn deadline(&self) -> Option<u64> {
        let oldest = &self.open[self.in_flight.values().next()?];
        Some(self.probe_at()?.min(self.lost_at(oldest)))
    }

    /// Returns when a request counts as lost because later ones were answered.
    fn lost_at(&self, request: &Request) -> u64 {
        match self.answered.saturating_sub(request.number) {
            0 => u64::MAX,
            1..REORDERING_MAX => request.sent_at.saturating_add(self.rtt.loss_delay_ns()),
            _ => 0,
        }
    }

    fn probe_at(&self) -> Option<u64> {
        let timeout = self.limits.timeout_ns(&self.rtt, self.timeouts);
        (!self.in_flight.is_empty()).then(|| self.timer_start.saturating_add(timeout))
    }

    /// Takes the next range to request. A new one has up to `length` positions before `end`, and its response has about `bytes`.
    pub fn next_request(&mut self, now: u64, end: u64, length: u64, bytes: u32) -> Option<Range<u64>> {
        self.mark_lost(now, 0);
        if self.probe_at().is_some_and(|at| now >= at) {
            return self.on_timeout(now);
        }
        if self.bytes >= self.window.bytes() {
            return None;
        }
        if let Some(end) = self.lost.pop_first() {
            return self.transmit(now, end);
        }
        let (start, end) = (self.next, end.min(self.next.saturating_add(length)));
        if start >= end {
            return None;
        }
        self.next = end;
        self.open.insert(
            end,
            Request { start, bytes: bytes.into(), number: 0, sent_at: now, is_ambiguous: false },
        );
        self.transmit(now, end)
    }

    fn transmit(&mut self, now: u64, end: u64) -> Option<Range<u64>> {
        let request = self.open.get_mut(&end)?;
        if self.in_flight.is_empty() {
            self.timer_start = now;
        }
        self.transmissions += 1;
        (request.is_ambiguous, request.number, request.sent_at) =
            (request.number > 0, self.transmissions, now);
        self.in_flight.insert(request.number, end);
        self.bytes += request.bytes;
        self.window.on_sent(self.bytes);
        Some(request.start..end)
    }

    /// Repeats only the oldest request, because the peer may only be slow.
    fn on_timeout(&mut self, now: u64) -> Option<Range<u64>> {
        if let Some(probe) = self.probe.filter(|probe| !self.in_flight.contains_key(probe)) {
            // The peer has answered the last probe, and nothing that was sent before it.
            self.mark_lost(now, probe);
        }
        (self.timer_start, self.timeouts) = (now, self.timeouts.saturating_add(1));
        if self.timeouts == PERSISTENT_TIMEOUTS && self.rtt.smoothed_ns().is_some() {
            self.window = Window::new(self.limits, now);
        }
        let end = *self.open.keys().next()?;
        self.withdraw(end);
        self.probe = Some(self.transmissions + 1);
        self.transmit(now, end)
    }

    /// Removes an open request from `in_flight` and `lost`.
    fn withdraw(&mut self, end: u64) {
        let request = &self.open[&end];
        self.bytes -= self.in_flight.remove(&request.number).map_or(0, |_| request.bytes);
        self.lost.remove(&end);
    }

    /// Marks the requests that are overdue, and all with a number below `before`.
    fn mark_lost(&mut self, now: u64, before: u64) {
        while let Some((&number, &end)) = self.in_flight.first_key_value()
            && (number < before || now >= self.lost_at(&self.open[&end]))
        {
            self.window.on_loss(now, self.open[&end].sent_at, self.bytes);
            self.withdraw(end);
            self.lost.insert(end);
        }
    }

    /// Records that the peer is still preparing its response. This restarts the timer without backoff, and
    /// the oldest request gives no RTT sample.
    pub fn on_keepalive(&mut self, now: u64) {
        self.open.values_mut().take(1).for_each(|oldest| oldest.is_ambiguous = true);
        (self.timer_start, self.timeouts) = (now, 0);
    }

    /// Records that the caller has sent a probe. Its cumulative ack may cover earlier requests whose own acks
    /// were lost, so the time before the probe does not count towards their RTT samples.
    pub fn on_ack_elicited(&mut self, now: u64) {
        self.ack_elicited_at = now;
    }

    /// Records a response for `range`. Returns whether it adds to an open request, in which case the caller must keep it.
    pub fn on_received(&mut self, now: u64, range: Range<u64>) -> bool {
        let (mut position, mut is_useful) = (range.start, false);
        while position < range.end
            && let Some((&end, request)) = self.open.range_mut(position + 1..).next()
        {
            position = end;
            if request.start >= range.end {
                break;
            }
            let start = request.start.max(range.start);
            if self.early.get(&start).is_some_and(|known| *known >= range.end) {
                continue;
            }
            self.early.insert(start, range.end);
            let first = request.start;
            while let Some((&start, &early_end)) = self.early.range(first..=request.start.min(end - 1)).next()
            {
                self.early.remove(&start);
                request.start = request.start.max(early_end);
            }
            is_useful = true;
            self.probe = self.probe.filter(|_| request.is_ambiguous);
            if request.start >= end {
                self.complete(now, end);
            }
        }
        if is_useful {
            self.next = self.next.max(range.end);
            (self.timer_start, self.timeouts) = (now, 0);
        }
        is_useful
    }

    fn complete(&mut self, now: u64, end: u64) {
        self.withdraw(end);
        let Some(done) = self.open.remove(&end) else { return };
        if !done.is_ambiguous {
            let [longest, shortest] =
                [done.sent_at, done.sent_at.max(self.ack_elicited_at)].map(|at| now.saturating_sub(at));
            self.rtt.record(self.rtt.smoothed_ns().unwrap_or(longest).clamp(shortest, longest));
            self.answered = self.answered.max(done.number);
        }
        // Two requests must fit, because the oldest one may be repeated every time, and then gives no sample.
        if !self.rtt.is_inflated() || self.window.bytes() <= done.bytes {
            self.window.on_ack(done.sent_at, done.bytes);
        }
    }
}
