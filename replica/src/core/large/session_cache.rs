//! A cache with one entry per session, bounded in entries, bytes and idle time.

use std::collections::BTreeMap;

pub(in crate::core) trait Size {
    /// Bytes that count against [`Limits::bytes`].
    fn size(&self) -> usize;
}

#[derive(Debug)]
pub(in crate::core) struct Limits {
    pub entries: usize,
    /// Total size of all entries. A single entry may exceed it.
    pub bytes: usize,
    /// Idle time after which an entry expires.
    pub idle_ns: u64,
}

#[derive(Debug)]
struct Entry<T> {
    request: u64,
    value: T,
    used_at: u64,
}

/// Holds the value of one request per session, and evicts the least recently used.
#[derive(Debug)]
pub(in crate::core) struct SessionCache<T> {
    /// The entries by client ID. An ordered map makes eviction deterministic, so that simulations can be replayed.
    by_client: BTreeMap<u64, Entry<T>>,
    bytes: usize,
    limits: Limits,
}

impl<T: Size> SessionCache<T> {
    pub fn new(limits: Limits) -> Self {
        Self { by_client: BTreeMap::new(), bytes: 0, limits }
    }

    /// Inserts a value, replacing the session's previous one.
    pub fn insert(&mut self, now: u64, client: u64, request: u64, value: T) {
        self.remove(client);
        while self.by_client.len() >= self.limits.entries {
            self.evict_lru(client);
        }
        self.make_room(client, value.size());
        self.bytes += value.size();
        self.by_client.insert(client, Entry { request, value, used_at: now });
    }

    /// Returns the request number of the session's entry.
    pub fn request(&self, client: u64) -> Option<u64> {
        self.by_client.get(&client).map(|entry| entry.request)
    }

    /// Returns the value if it belongs to `request`, and marks it as used.
    pub fn get(&mut self, now: u64, client: u64, request: u64) -> Option<&T> {
        let entry = self.by_client.get_mut(&client).filter(|entry| entry.request == request)?;
        entry.used_at = now;
        Some(&entry.value)
    }

    /// Runs `change`, which may grow the value by up to `extra_bytes`. Evicts other entries to make room.
    pub fn grow<R>(
        &mut self,
        client: u64,
        extra_bytes: usize,
        change: impl FnOnce(&mut T) -> R,
    ) -> Option<R> {
        self.make_room(client, extra_bytes);
        let entry = self.by_client.get_mut(&client)?;
        let before = entry.value.size();
        let result = change(&mut entry.value);
        self.bytes = self.bytes - before + entry.value.size();
        Some(result)
    }

    pub fn remove(&mut self, client: u64) -> Option<T> {
        let removed = self.by_client.remove(&client)?;
        self.bytes -= removed.value.size();
        Some(removed.value)
    }

    pub fn expire(&mut self, now: u64) {
        let Self { by_client, bytes, limits } = self;
        by_client.retain(|_, entry| {
            let keep = now < entry.used_at.saturating_add(limits.idle_ns);
            *bytes -= if keep { 0 } else { entry.value.size() };
            keep
        });
    }

    pub fn len(&self) -> usize {
        self.by_client.len()
    }

    pub fn bytes(&self) -> usize {
        debug_assert_eq!(self.bytes, self.by_client.values().map(|entry| entry.value.size()).sum::<usize>());
        self.bytes
    }

    #[cfg(test)]
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.by_client.values().map(|entry| &entry.value)
    }

    fn make_room(&mut self, client: u64, extra_bytes: usize) {
        while self.bytes + extra_bytes > self.limits.bytes && self.evict_lru(client) {}
    }

    fn evict_lru(&mut self, except: u64) -> bool {
        let others = self.by_client.iter().filter(|(client, _)| **client != except);
        let idle = others.min_by_key(|(_, entry)| entry.used_at).map(|(client, _)| *client);
        idle.is_some_and(|idle| self.remove(idle).is_some())
    }
}
