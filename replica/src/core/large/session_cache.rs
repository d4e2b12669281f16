//! Bounded memory for one buffer per session, with admission control.
//!
//! A transfer reserves its whole size when it is admitted, so it can always finish. Its entry is *protected* from
//! eviction while it makes progress. A request that finds no room waits in a [`WaitList`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::wait_list::{Resume, WaitList, Waiter};
use crate::config::Timeouts;
use crate::wire::message::READ;

/// A transfer without progress stays protected for the request timeout divided by this. By default, clients retry sooner.
const STALL_DIVISOR: u64 = 4;
const STALL_SECONDS_MAX: u64 = 2;
/// A transfer is crawling if it would take this many request timeouts.
const CRAWL_TIMEOUTS: u64 = 2;
/// A result that has been sent completely stays protected for at least the stall time divided by this.
const LINGER_DIVISOR: u64 = 64;

/// Short and long entries have separate pools, so that neither waits for the other. Arrays list the short pool first.
#[derive(Copy, Clone, Debug)]
pub(in crate::core) struct Limits {
    pub short_entry_bytes: usize,
    pub entries: [usize; 2],
    pub bytes: [usize; 2],
    /// Idle time after which an entry expires.
    pub idle_ns: u64,
}

#[derive(Debug)]
struct Entry<T> {
    request: u64,
    value: T,
    bytes: usize,
    transferred: usize,
    admitted_at: u64,
    used_at: u64,
    protected_until: u64,
}

#[derive(Debug, Default)]
struct Pool {
    bytes: usize,
    /// The end of each entry's protection, and its client ID.
    eviction_order: BTreeSet<(u64, u64)>,
    waiting: WaitList,
    /// How long the last finished transfer took.
    transfer_ns: u64,
}

/// Holds the value of one request per session. Ordered maps make it deterministic, so that simulations can be replayed.
#[derive(Debug)]
pub(in crate::core) struct SessionCache<T> {
    by_client: BTreeMap<u64, Entry<T>>,
    pools: [Pool; 2],
    transferred: usize,
    pub limits: Limits,
    /// How long a request waits after its transfer.
    pub queueing_ns: u64,
    /// The time after which clients are expected to give up.
    request_timeout_ns: u64,
    stall_ns: u64,
}

impl<T> SessionCache<T> {
    pub(crate) fn new(limits: Limits) -> Self {
        let request_timeout_ns = Timeouts::default().request_timeout_ms * 1_000_000;
        Self {
            by_client: BTreeMap::new(),
            pools: Default::default(),
            transferred: 0,
            limits,
            queueing_ns: 0,
            request_timeout_ns,
            stall_ns: request_timeout_ns / STALL_DIVISOR,
        }
    }

    pub(crate) fn clear(&mut self) {
        (self.by_client, self.pools, self.transferred) = Default::default();
    }

    pub(crate) fn set_request_timeout(&mut self, ns: u64, second_ns: u64) {
        (self.request_timeout_ns, self.stall_ns) =
            (ns, (ns / STALL_DIVISOR).min(STALL_SECONDS_MAX * second_ns));
    }

    fn pool_of(&self, bytes: usize) -> usize {
        usize::from(bytes > self.limits.short_entry_bytes)
    }

    /// Replaces the session's entry with an unprotected one, ahead of any waiting request. Returns false if there is no room.
    pub(crate) fn insert(&mut self, now: u64, id: (u64, u64), bytes: usize, value: T) -> bool {
        self.insert_protected(now, id, bytes, value, now)
    }

    fn insert_protected(
        &mut self,
        now: u64,
        (client, request): (u64, u64),
        bytes: usize,
        value: T,
        protected_until: u64,
    ) -> bool {
        self.remove(client);
        if !self.make_room(now, bytes, usize::MAX) {
            return false;
        }
        let pool = &mut self.pools[self.pool_of(bytes)];
        pool.bytes += bytes;
        pool.eviction_order.insert((protected_until, client));
        let entry =
            Entry { request, value, bytes, transferred: 0, admitted_at: now, used_at: now, protected_until };
        self.by_client.insert(client, entry);
        true
    }

    /// Evicts unprotected entries until `bytes` fit their pool and the `budget`. An empty pool has room for any size,
    /// except that a budget of 0 admits no long entry.
    fn make_room(&mut self, now: u64, bytes: usize, budget: usize) -> bool {
        if budget == 0 && bytes > self.limits.short_entry_bytes {
            return false;
        }
        let index = self.pool_of(bytes);
        let (entries_max, bytes_max) = (self.limits.entries[index], self.limits.bytes[index].min(budget));
        let is_full =
            |pool: &Pool| pool.eviction_order.len() >= entries_max || pool.bytes + bytes > bytes_max;
        while is_full(&self.pools[index])
            && let Some(&(protected_until, client)) = self.pools[index].eviction_order.first()
        {
            if now < protected_until {
                return false;
            }
            if self.by_client[&client].transferred == 0 {
                self.pools[index].waiting.on_unused_turn(now, self.request_timeout_ns);
            }
            self.remove(client);
        }
        true
    }

    /// Returns the request number of the session's entry.
    pub(crate) fn request(&self, client: u64) -> Option<u64> {
        self.by_client.get(&client).map(|entry| entry.request)
    }

    /// Returns whether `bytes` are reserved for a request.
    pub(crate) fn holds(&self, (client, request): (u64, u64), bytes: usize) -> bool {
        self.by_client.get(&client).is_some_and(|entry| (entry.request, entry.bytes) == (request, bytes))
    }

    /// Returns the value if it belongs to `request`, and marks it as used. Use is not progress.
    pub(crate) fn get(&mut self, now: u64, client: u64, request: u64) -> Option<&mut T> {
        let entry = self.by_client.get_mut(&client).filter(|entry| entry.request == request)?;
        entry.used_at = now;
        Some(&mut entry.value)
    }

    /// Records how many bytes of an entry have been transferred. New bytes extend its protection in proportion.
    pub(crate) fn on_progress(&mut self, now: u64, client: u64, transferred: usize) {
        let stall_ns = self.stall_ns;
        let Some(entry) = self.by_client.get_mut(&client).filter(|entry| transferred > entry.transferred)
        else {
            return;
        };
        let new_bytes = transferred - std::mem::replace(&mut entry.transferred, transferred);
        let (bytes, held_ns) = (entry.bytes, now.saturating_sub(entry.admitted_at));
        self.transferred += new_bytes;
        let until = if transferred < bytes {
            let credit_ns =
                (self.request_timeout_ns / bytes as u64).saturating_mul(CRAWL_TIMEOUTS * new_bytes as u64);
            // A transfer that has fallen behind must catch up before it is protected again.
            entry.protected_until.saturating_add(credit_ns)
        } else {
            self.pools[self.pool_of(bytes)].transfer_ns = held_ns;
            now.saturating_add(self.linger_ns(held_ns))
        };
        self.protect(client, until.min(now.saturating_add(stall_ns)));
    }

    /// Removes the entry of a transfer that has finished.
    pub(crate) fn finish(&mut self, now: u64, client: u64) -> Option<T> {
        let &Entry { bytes, admitted_at, .. } = self.by_client.get(&client)?;
        self.pools[self.pool_of(bytes)].transfer_ns = now.saturating_sub(admitted_at);
        self.remove(client)
    }

    /// Clients do not confirm a result. The transfer has taken at least a round trip, so this leaves time to repair a loss.
    fn linger_ns(&self, held_ns: u64) -> u64 {
        held_ns.saturating_mul(2).clamp(self.stall_ns / LINGER_DIVISOR, self.stall_ns)
    }

    /// Records that the bytes of a result up to `end` were sent. Retransmissions protect it for one request timeout at most.
    pub(crate) fn on_sent(&mut self, now: u64, client: u64, end: usize) {
        let Some(entry) = self.by_client.get(&client) else { return };
        let held_ns = now.saturating_sub(entry.admitted_at);
        if end > entry.transferred {
            self.on_progress(now, client, end);
        } else if held_ns < self.request_timeout_ns {
            self.protect(client, entry.protected_until.max(now.saturating_add(self.linger_ns(held_ns))));
        }
    }

    /// Removes a request, whether it is admitted or waits.
    pub(crate) fn forget(&mut self, client: u64, request: u64) {
        if self.request(client) == Some(request) {
            self.remove(client);
        }
        for pool in self.pools.iter_mut().filter(|pool| pool.waiting.request(client) == Some(request)) {
            pool.waiting.remove(client);
        }
    }

    pub(crate) fn protect(&mut self, client: u64, until: u64) {
        if let Some(entry) = self.by_client.get_mut(&client).filter(|entry| entry.protected_until != until) {
            let (before, bytes) = (std::mem::replace(&mut entry.protected_until, until), entry.bytes);
            let order = &mut self.pools[self.pool_of(bytes)].eviction_order;
            order.remove(&(before, client));
            order.insert((until, client));
        }
    }

    pub(crate) fn remove(&mut self, client: u64) -> Option<T> {
        let entry = self.by_client.remove(&client)?;
        let pool = &mut self.pools[self.pool_of(entry.bytes)];
        pool.bytes -= entry.bytes;
        pool.eviction_order.remove(&(entry.protected_until, client));
        self.transferred -= entry.transferred;
        Some(entry.value)
    }

    /// Removes idle entries. It stops at the first one in use, so that its cost does not grow with the load.
    pub(crate) fn expire(&mut self, now: u64) {
        for index in 0..self.pools.len() {
            while let Some(&(_, client)) = self.pools[index].eviction_order.first()
                && now >= self.by_client[&client].used_at.saturating_add(self.limits.idle_ns)
            {
                self.remove(client);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_client.len()
    }

    /// Returns the sum of the entries' progress.
    pub(crate) fn transferred(&self) -> usize {
        self.transferred
    }
}

/// Admission. A `budget` lowers the size of the pools.
impl<T: Default> SessionCache<T> {
    /// Ensures that a request has an entry, ahead of any waiting request. Returns false if there is no room.
    pub(crate) fn reserve(&mut self, now: u64, id: (u64, u64), bytes: usize) -> bool {
        self.holds(id, bytes)
            || self.insert_protected(now, id, bytes, T::default(), now.saturating_add(self.stall_ns))
    }

    /// Reserves room for a request if it is its turn. Otherwise the request waits, and this returns false.
    pub(crate) fn admit(&mut self, now: u64, waiter: Waiter, budget: usize) -> bool {
        let (id @ (client, request), index) = (waiter.id, self.pool_of(waiter.bytes));
        if self.holds(id, waiter.bytes) {
            return true;
        }
        if self.is_superseded(id) {
            return false;
        }
        // A read that is executed again keeps its turn, although its result may have another size.
        let earlier = self.by_client.get(&client).filter(|entry| entry.request == request);
        let turn_end = earlier.map(|entry| entry.protected_until).filter(|until| now < *until);
        let has_turn = turn_end.is_some()
            || matches!(waiter.resume, Resume::AppliedWrite)
            || self.pools[index].waiting.is_empty();
        self.remove(client);
        self.pools[1 - index].waiting.remove(client);
        if has_turn && self.make_room(now, waiter.bytes, budget) && self.reserve(now, id, waiter.bytes) {
            self.pools[index].waiting.remove(client);
            turn_end.into_iter().for_each(|until| self.protect(client, until));
            return true;
        }
        self.pools[index].waiting.push(now, waiter);
        false
    }

    /// Returns whether the session is known to have a later request. Reads and writes are numbered separately, so they are unordered.
    pub(crate) fn is_superseded(&self, (client, request): (u64, u64)) -> bool {
        let waiting = self.pools.iter().filter_map(|pool| pool.waiting.request(client));
        waiting.chain(self.request(client)).any(|other| request & READ == other & READ && request < other)
    }

    #[inline]
    pub(crate) fn has_waiting(&self) -> bool {
        self.pools.iter().any(|pool| !pool.waiting.is_empty())
    }

    /// Returns whether a request is waiting, and records that its client still is.
    pub(crate) fn on_retry(&mut self, now: u64, id: (u64, u64), from: SocketAddr) -> bool {
        self.pools.iter_mut().any(|pool| pool.waiting.refresh(now, id, from))
    }

    /// Admits a waiting request, if there is room for it now.
    pub(crate) fn admit_next(&mut self, now: u64, budget: usize) -> Option<Waiter> {
        (0..self.pools.len()).find_map(|index| {
            let (silence_ns, pool) = (2 * self.stall_ns, &mut self.pools[index]);
            // The margin is for the replication of a command, and for the time before the request first arrived.
            let wait_ns_max = (self.request_timeout_ns / 8 * 7)
                .saturating_sub((pool.transfer_ns + self.queueing_ns).saturating_mul(2));
            let &Waiter { id, bytes, .. } = pool.waiting.peek(now, wait_ns_max, silence_ns)?;
            let is_admitted = self.make_room(now, bytes, budget) && self.reserve(now, id, bytes);
            is_admitted.then(|| self.pools[index].waiting.remove(id.0))?
        })
    }
}

#[cfg(test)]
mod tests;
