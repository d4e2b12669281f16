//! The user-space index of the kernel read cache (L14): its entries, their cache keys and their expiry.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Endpoint;
use super::monitor::CachedReplies;
use crate::backend::CacheTable;
use crate::read_cache::{CacheEntry, ClientHash, Query, fingerprint, slots};

/// The number of hash buckets in the index from cache keys to slots.
const BUCKETS: usize = 4096;

/// The cache key and expiry time of a cached response.
#[doc(alias = "CacheKey")]
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The cache key, as passed to [`ReadCache::invalidate`].
    pub on: u64,
    /// The expiry time, if any, on the clock of [`ReadCache::expire`].
    pub until: Option<u64>,
}

/// A callback that refreshes a cache entry. Given the query, it appends the current response to the buffer
/// and returns the response's cache key and expiry. Returning `None` drops the entry.
pub type Refresh<'a> = dyn FnMut(&[u8], &mut Vec<u8>) -> Option<Validity> + 'a;

/// The user-space index of the kernel's entries.
#[derive(Debug, Default)]
pub(super) struct CacheIndex {
    /// Entries by slot, allocated at the first insertion.
    entries: Vec<Option<Entry>>,
    len: usize,
    /// Slots by cache key.
    by_key: Vec<Vec<u32>>,
    /// Slots by expiry time.
    by_expiry: BTreeSet<(u64, u32)>,
    until: u64,
    pub(super) replies: CachedReplies,
}

/// A cached query and its cache key.
#[derive(Debug)]
struct Entry {
    request: Vec<u8>,
    validity: Validity,
}

/// The kernel read cache, returned by [`Endpoint::read_cache`].
///
/// While this endpoint leads and [`Self::allow_until`] permits it, the kernel serves a repeated query by
/// rewriting its packet into the response, without waking the process. The caller must invalidate entries
/// ([`Self::invalidate`], [`Self::expire`]) before it reveals a change to anyone. Each opening of the gate
/// starts with an empty cache.
///
/// The kernel serves only clients that recently reached this process ([`Self::admit`]), so the cache does not
/// bypass a firewall.
///
/// A query is a message that starts with `struct elec_query_hdr` of `bpf/src/abi/wire.h`, and a response starts
/// with `struct elec_response_hdr`. A read batch is served only if every query hits; otherwise
/// the whole batch goes to the process.
///
/// On a follower, the response cached for one write serves all writes: it redirects the client to the leader.
pub struct ReadCache<'a> {
    index: &'a mut CacheIndex,
    kernel: &'a mut dyn CacheTable,
}

impl Endpoint {
    /// Returns the kernel read cache, or `None` if it is unavailable, its size
    /// ([`crate::config::EndpointConfig::answers`]) is 0, encryption is enabled, or clients need a key. The kernel
    /// knows a client only by its address and port, which a client without the key can share.
    pub fn read_cache(&mut self) -> Option<ReadCache<'_>> {
        let is_allowed = !self.encryption.is_on() && !self.authenticates_clients();
        // `answering` returns the kernel's cache table.
        let kernel = self.fast_path.answering().filter(|_| is_allowed)?;
        Some(ReadCache { index: &mut self.read_cache, kernel })
    }

    /// Records that a client has retried `request`, perhaps because the kernel's response has vanished (F13).
    pub(super) fn on_client_retry(&mut self, from: SocketAddr, request: &[u8]) {
        if let Some(ReadCache { index, kernel }) = self.read_cache() {
            let client = ClientHash::new(kernel.seed(), from).index(kernel.places());
            index.replies.on_retry(kernel, client, fingerprint(request));
        }
    }

    pub(super) fn check_cached_replies(&mut self) {
        if let Some(kernel) = self.fast_path.answering() {
            self.read_cache.replies.on_check(kernel);
        }
    }

    pub(super) fn clear_read_cache(&mut self) {
        if let Some(mut cache) = self.read_cache() {
            cache.allow_until(0, 0);
            cache.clear();
        }
    }
}

impl ReadCache<'_> {
    /// Lets the kernel serve responses until `until_ns`, on the clock of [`Endpoint::now_ns`]. The caller
    /// guarantees that no other member leads before then. `slept_ns` is the value of [`Endpoint::slept_ns`]
    /// when that deadline was known to be valid.
    #[doc(alias = "lease")]
    pub fn allow_until(&mut self, until_ns: u64, slept_ns: u64) {
        // Convert to `CLOCK_BOOTTIME`, removing the bias that `Clock::slept_ns` adds.
        let until = if until_ns == 0 { 0 } else { until_ns.saturating_add(slept_ns.saturating_sub(1 << 62)) };
        if until != self.index.until {
            self.index.until = until;
            self.kernel.allow_until(until);
        }
    }

    /// Returns whether the cache had a hit since the last call.
    pub fn take_hit(&mut self) -> bool {
        self.kernel.take_answered()
    }

    /// Returns the number of cached responses.
    pub fn len(&self) -> usize {
        self.index.len
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.index.len == 0
    }

    /// Lets the kernel serve the client at `from` for the next few seconds, unless its responses to that client keep vanishing.
    pub fn admit(&mut self, from: SocketAddr) {
        let client = ClientHash::new(self.kernel.seed(), from);
        if self.index.replies.on_answered(client.index(self.kernel.places())) {
            self.kernel.admit(client);
        }
    }

    /// Caches `response` for `request`. Returns `true` if other queries occupied both of its candidate slots.
    ///
    /// In that case it evicts one of them that had no hit since it was last considered for eviction. If both
    /// had hits, their hit flags are cleared and the response is not cached.
    pub fn insert(&mut self, request: &[u8], response: &[u8], validity: Validity) -> bool {
        let Some(query) = Query::of_any(request) else { return false };
        let Some(encoded) = CacheEntry::new(self.kernel.seed(), &query, response) else { return false };
        // `places` is the number of slots in the kernel table.
        self.index.allocate(self.kernel.places());
        let candidates = slots(encoded.hash, self.kernel.places());
        let has_query = |slot: &u32| {
            let entry = &self.index.entries[*slot as usize];
            entry.as_ref().is_some_and(|entry| Query::of_any(&entry.request).as_ref() == Some(&query))
        };
        let is_free = |slot: &u32| self.index.entries[*slot as usize].is_none();
        let available =
            candidates.into_iter().find(has_query).or_else(|| candidates.into_iter().find(is_free));
        if let Some(slot) =
            available.or_else(|| candidates.into_iter().find(|slot| !self.kernel.take_used(*slot)))
        {
            self.index.remove(slot);
            self.kernel.write(slot, &encoded);
            self.index.insert(slot, Entry { request: request.to_vec(), validity });
        }
        available.is_none()
    }

    /// Invalidates a cache key. Entries that had a hit since they were written are updated through `refresh`,
    /// and the others are removed.
    pub fn invalidate(&mut self, key: u64, refresh: &mut Refresh<'_>) {
        let Some(slots) = self.index.by_key.get_mut(key as usize % BUCKETS) else { return };
        for slot in std::mem::take(slots) {
            let Some(entry) = self.index.take(slot) else { continue };
            if entry.validity.on != key {
                self.index.insert(slot, entry);
                continue;
            }
            let (request, mut response) = (entry.request, Vec::new());
            let validity = if self.kernel.take_used(slot) { refresh(&request, &mut response) } else { None };
            let query = Query::of_any(&request).filter(|_| validity.is_some());
            let encoded = query.and_then(|query| CacheEntry::new(self.kernel.seed(), &query, &response));
            match (validity, encoded) {
                (Some(validity), Some(encoded)) => {
                    self.kernel.write(slot, &encoded);
                    self.index.insert(slot, Entry { request, validity });
                }
                _ => self.kernel.clear(slot),
            }
        }
    }

    /// Returns whether any entry has an expiry time.
    pub fn has_expiring(&self) -> bool {
        !self.index.by_expiry.is_empty()
    }

    /// Removes the entries that have expired at `now`.
    pub fn expire(&mut self, now: u64) {
        while let Some((_, slot)) = self.index.by_expiry.first().copied().filter(|(expiry, _)| *expiry <= now)
        {
            self.index.remove(slot);
            self.kernel.clear(slot);
        }
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        if self.is_empty() {
            return;
        }
        for slot in 0..self.kernel.places() {
            if self.index.take(slot).is_some() {
                self.kernel.clear(slot);
            }
        }
        self.index.by_key.iter_mut().for_each(Vec::clear);
    }
}

impl CacheIndex {
    fn allocate(&mut self, slots: u32) {
        if self.entries.is_empty() {
            self.entries.resize_with(slots as usize, || None);
            self.by_key.resize(BUCKETS, Vec::new());
        }
    }

    fn insert(&mut self, slot: u32, entry: Entry) {
        self.by_key[entry.validity.on as usize % BUCKETS].push(slot);
        if let Some(until) = entry.validity.until {
            self.by_expiry.insert((until, slot));
        }
        self.len += 1;
        let replaced = self.entries[slot as usize].replace(entry);
        assert!(replaced.is_none(), "L14: a cache slot is indexed twice");
    }

    /// Removes a slot's entry, but leaves the slot in `by_key`.
    fn take(&mut self, slot: u32) -> Option<Entry> {
        let entry = self.entries.get_mut(slot as usize)?.take()?;
        self.len -= 1;
        if let Some(until) = entry.validity.until {
            self.by_expiry.remove(&(until, slot));
        }
        Some(entry)
    }

    fn remove(&mut self, slot: u32) {
        if let Some(entry) = self.take(slot) {
            self.by_key[entry.validity.on as usize % BUCKETS].retain(|other| *other != slot);
        }
    }
}
