//! Congestion control for large commands and results.
//!
//! A [`Requester`] schedules both downloads and uploads. In an upload, it treats a block of fragments as the
//! request and their ack as the response.
//!
//! The sessions of a [`Group`] and its clones share the congestion state of each path, as in RFC 9040. A
//! transfer starts with the window and round-trip time of the last finished transfer. While n transfers run,
//! each charges n times its bytes against its window, so together they use about one window. Each may always
//! have one block in flight, so no session has to wake another.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use electrode::flow::{Limits, Requester};

use super::Group;
use super::timer::PROBE_DIVISOR;
use crate::wire::message::{WINDOW_FRAGMENTS, window_end};

/// The minimum number of command fragments per ack, and of result fragments per request.
pub(super) const BLOCK_FRAGMENTS: usize = 4;
/// Half of the receive buffer that clients and replicas request.
const WINDOW_BYTES_MAX: u64 = 2 << 20;
/// An unused window is forgotten after this time.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// A direction, and the index of the member at the other end.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    To(usize),
    From(usize),
}

pub(super) type Paths = BTreeMap<Path, PathState>;

#[derive(Debug, Default)]
pub(super) struct PathState {
    /// Counts the running transfers through its reference count: each holds a clone.
    pub users: Arc<()>,
    /// Whether the member accepted requests for fewer than `WINDOW_FRAGMENTS` fragments when it last sent a result.
    pub has_short_blocks: bool,
    last_finished: Option<Flow>,
}

/// Decides which bytes of one transfer are in flight.
#[derive(Clone, Debug)]
pub(super) struct Flow {
    requester: Requester,
    /// Time zero of the requester.
    origin: Instant,
    /// The position in the requester's byte stream that corresponds to `range.start`. The stream continues across transfers.
    base: u64,
    range: Range<usize>,
    shared: Option<(Path, Arc<()>)>,
    /// When a block was last sent or delivered.
    active_at: Instant,
    /// A lower bound on the retransmission timeout, needed because early losses leave the requester without
    /// an RTT sample. `None` until the first response.
    timeout_min: Option<Duration>,
}

impl Flow {
    /// Creates a flow with its own initial window.
    pub(crate) fn new(group: &Group, range: Range<usize>, now: Instant) -> Self {
        let datagram = group.payload_bytes(false) as u64;
        let timeout = nanos(group.retry() / PROBE_DIVISOR)..=nanos(group.timeout());
        let limits = Limits::new(datagram, WINDOW_FRAGMENTS as u64 * datagram..=WINDOW_BYTES_MAX, timeout);
        let requester = Requester::new(limits, 0);
        Self { requester, origin: now, base: 0, range, shared: None, active_at: now, timeout_min: None }
    }

    /// Creates a flow that shares the window of `path`, unless the initial window covers the whole range.
    pub(crate) fn on_path(group: &Group, path: Path, range: Range<usize>, now: Instant) -> Self {
        if window_end(range.end, range.start, group.payload_bytes(false)) == range.end {
            return Self::new(group, range, now);
        }
        let mut paths = group.paths();
        let state = paths.entry(path).or_default();
        let shared = Some((path, Arc::clone(&state.users)));
        match state.last_finished.clone().filter(|last| now < last.active_at + IDLE_MAX) {
            Some(last) => Self { base: last.requester.received(), range, shared, active_at: now, ..last },
            None => Self { shared, ..Self::new(group, range, now) },
        }
    }

    /// Makes the next flow on `path` start with the initial window.
    pub(crate) fn reset_path(group: &Group, path: Path) {
        group.paths().entry(path).or_default().last_finished = None;
    }

    /// Returns whether the peer has responded to this flow or to the one that it continues.
    pub(crate) fn is_established(&self) -> bool {
        self.timeout_min.is_some()
    }

    /// Returns when to call [`Self::next_block`] if nothing arrives.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let paced_until = self.requester.paced_until().map(|ns| self.origin + Duration::from_nanos(ns));
        self.retransmit_at().into_iter().chain(paced_until).min()
    }

    /// Returns when a block in flight counts as lost.
    pub(crate) fn retransmit_at(&self) -> Option<Instant> {
        let earliest = self.active_at + self.timeout_min?;
        Some(earliest.max(self.origin + Duration::from_nanos(self.requester.retransmit_at()?)))
    }

    /// Returns the number of transfers that share the window, including this one.
    pub(crate) fn users(&self) -> usize {
        self.shared.as_ref().map_or(1, |(_, users)| Arc::strong_count(users) - 1).max(1)
    }

    /// Takes the next block to transfer: up to `fragments` of `fragment_bytes` each.
    pub(crate) fn next_block(
        &mut self,
        group: &Group,
        fragments: usize,
        fragment_bytes: usize,
        now: Instant,
    ) -> Option<Range<usize>> {
        let cost = u32::try_from(self.users() * fragments * group.payload_bytes(false)).unwrap_or(u32::MAX);
        let (end, length) = (self.position(self.range.end), (fragments * fragment_bytes) as u64);
        let block = self.requester.next_request(nanos(now - self.origin), end, length, cost)?;
        self.active_at = now;
        Some(self.offset(block.start)..self.offset(block.end))
    }

    /// Records a timer-driven transmission, whose ack also covers the blocks before it.
    pub(crate) fn on_ack_elicited(&mut self, now: Instant) {
        self.requester.on_ack_elicited(nanos(now - self.origin));
    }

    /// Marks bytes as delivered. Returns whether any of them are new.
    pub(crate) fn on_delivered(&mut self, group: &Group, bytes: Range<usize>, now: Instant) -> bool {
        let positions = self.position(bytes.start)..self.position(bytes.end);
        if !self.requester.on_received(nanos(now - self.origin), positions) {
            return false;
        }
        self.timeout_min.get_or_insert((now - self.origin) * 5 / 4);
        self.active_at = now;
        if self.delivered() == self.range.end
            && let Some((path, _)) = self.shared.take()
        {
            let finished = Self { timeout_min: Some(Duration::ZERO), ..self.clone() };
            group.paths().entry(path).or_default().last_finished = Some(finished);
        }
        true
    }

    /// Returns the end of the contiguously delivered bytes.
    pub(crate) fn delivered(&self) -> usize {
        self.offset(self.requester.received())
    }

    fn position(&self, offset: usize) -> u64 {
        self.base + offset.min(self.range.end).saturating_sub(self.range.start) as u64
    }

    fn offset(&self, position: u64) -> usize {
        self.range.start + (position - self.base) as usize
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
