//! Requests that wait for the memory of their transfer.

use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Further requests are not remembered. Their clients' retries ask again.
pub(super) const WAITERS_MAX: usize = 4096;
/// The longest query that is kept with a waiting read.
pub(super) const QUERY_BYTES_MAX: usize = 256;

/// How a transfer starts once it is admitted.
#[derive(Debug)]
pub(in crate::core) enum Resume {
    /// The leader acknowledges zero bytes, upon which clients of every release upload the command.
    Upload,
    /// The leader executes this query again.
    Read(Vec<u8>),
    /// The client's next retry finds the memory reserved.
    Retry,
    /// Like `Retry`, for the result of a write. It goes ahead of reads, because its work is already done.
    AppliedWrite,
}

impl Resume {
    pub(crate) fn read(query: &[u8]) -> Self {
        if query.len() <= QUERY_BYTES_MAX { Self::Read(query.to_vec()) } else { Self::Retry }
    }
}

#[derive(Debug)]
pub(in crate::core) struct Waiter {
    /// The client ID and request number.
    pub id: (u64, u64),
    pub address: SocketAddr,
    pub bytes: usize,
    pub resume: Resume,
}

/// The time of a request's arrival, and a sequence number that breaks ties.
type Position = (u64, u64);
/// Replaces the time of arrival for requests that go first.
const URGENT: u64 = u64::MAX;
/// The estimate of the clients' patience grows by the elapsed time divided by this.
const RECOVERY_DIVISOR: u64 = 16;

#[derive(Debug)]
struct Entry {
    waiter: Waiter,
    position: Position,
    heard_at: u64,
}

/// A queue with at most one request per session.
#[derive(Debug, Default)]
pub(super) struct WaitList {
    by_client: BTreeMap<u64, Entry>,
    order: BTreeMap<Position, u64>,
    arrivals: u64,
    /// How long clients seem to wait before they give up, and when that was estimated.
    patience: Option<(u64, u64)>,
}

impl WaitList {
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(crate) fn request(&self, client: u64) -> Option<u64> {
        self.by_client.get(&client).map(|entry| entry.waiter.id.1)
    }

    /// Appends a request. A retry keeps its position.
    pub(crate) fn push(&mut self, now: u64, waiter: Waiter) {
        if self.refresh(now, waiter.id, waiter.address) {
            return;
        }
        if self.is_empty() {
            self.patience = None;
        }
        let arrived_at = if matches!(waiter.resume, Resume::AppliedWrite) { URGENT } else { now };
        let (client, position) = (waiter.id.0, (arrived_at, self.arrivals));
        self.remove(client);
        if self.order.len() < WAITERS_MAX {
            self.arrivals += 1;
            self.order.insert(position, client);
            self.by_client.insert(client, Entry { waiter, position, heard_at: now });
        }
    }

    /// Records a retry. Returns whether its request is in the list.
    pub(crate) fn refresh(&mut self, now: u64, id: (u64, u64), from: SocketAddr) -> bool {
        let entry = self.by_client.get_mut(&id.0).filter(|entry| entry.waiter.id == id);
        entry.map(|entry| (entry.heard_at, entry.waiter.address) = (now, from)).is_some()
    }

    pub(crate) fn remove(&mut self, client: u64) -> Option<Waiter> {
        let entry = self.by_client.remove(&client)?;
        self.order.remove(&entry.position);
        Some(entry.waiter)
    }

    /// Shortens the waits, because a client had gone when its turn came. It may have crashed, or have a timeout of its own.
    pub(crate) fn on_unused_turn(&mut self, now: u64, request_timeout_ns: u64) {
        self.patience = Some((self.patience_ns(now).min(request_timeout_ns) / 8 * 7, now));
    }

    fn patience_ns(&self, now: u64) -> u64 {
        self.patience
            .map_or(u64::MAX, |(ns, at)| ns.saturating_add(now.saturating_sub(at) / RECOVERY_DIVISOR))
    }

    /// Returns the oldest request that has waited for at most `wait_ns_max`, or else the newest. In strict order,
    /// a long queue would admit each request just before its client gives up, and none would finish.
    ///
    /// Drops requests without a retry for `silence_ns`.
    pub(crate) fn peek(&mut self, now: u64, wait_ns_max: u64, silence_ns: u64) -> Option<&Waiter> {
        let earliest = now.saturating_sub(wait_ns_max.min(self.patience_ns(now)));
        loop {
            let (oldest, newest) = (self.order.values().next()?, self.order.values().next_back()?);
            let in_time = [URGENT, earliest].into_iter().find_map(|at| self.order.range((at, 0)..).next());
            let next = *in_time.map_or(newest, |(_, client)| client);
            let is_silent = |client: &u64| now >= self.by_client[client].heard_at.saturating_add(silence_ns);
            let Some(silent) = [*oldest, next].into_iter().find(is_silent) else {
                return Some(&self.by_client[&next].waiter);
            };
            self.remove(silent);
        }
    }
}
