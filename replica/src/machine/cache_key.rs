//! How a state machine names the parts of its state on which cached responses and watchers depend, and invalidates them.

use electrode::endpoint::Validity;

use crate::digest::HashChain;

/// The one part of the state that a cached response or a [pending watcher](crate::Changes::Pending) depends on.
///
/// The leader's kernel serves repeated queries without waking the process, until a command lists the key in
/// its [`Invalidations`] or the response expires.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct CacheKey {
    key: u64,
    until_ms: Option<u64>,
}

impl CacheKey {
    /// Creates a cache key from a name that the state machine chooses.
    pub fn new(name: &[u8]) -> Self {
        Self { key: hash(name), until_ms: None }
    }

    /// Expires the cached response at `time_ms`, in cluster time ([`At::time_ms`](crate::At::time_ms)). This wakes no watcher.
    #[must_use]
    pub fn until_ms(self, time_ms: Option<u64>) -> Self {
        Self { until_ms: time_ms, ..self }
    }

    /// Returns the key as [`Invalidations`] lists it.
    pub(crate) fn hash(self) -> u64 {
        self.key
    }

    pub(crate) fn to_endpoint_key(self) -> Validity {
        // `on` is the hash of the key that the cached response depends on.
        Validity { on: self.key, until: self.until_ms }
    }
}

/// The cache keys that commands invalidate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invalidations {
    pub(crate) keys: Vec<u64>,
    pub(crate) all: bool,
}

impl Invalidations {
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.all = false;
    }

    /// Invalidates the key created by [`CacheKey::new`] with this name.
    pub fn key(&mut self, name: &[u8]) {
        self.keys.push(hash(name));
    }

    /// Invalidates all keys.
    pub fn everything(&mut self) {
        self.all = true;
    }
}

/// Hashes the name of a cache key. A collision only causes an unnecessary invalidation.
fn hash(name: &[u8]) -> u64 {
    HashChain::seeded(0x6772_6f75_6e64).bytes(name).value()
}
