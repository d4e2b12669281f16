//! Scripts that clients name by their hash.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use sha1::{Digest, Sha1};

/// What all of them may take, with so much for each besides its text.
const KNOWN_BYTES: usize = 16 << 20;
const EACH_BYTES: usize = 256;

/// Scripts by their SHA-1, in hexadecimal; those that came first are forgotten first.
#[derive(Clone, Debug, Default)]
pub struct Scripts(Arc<Mutex<Known>>);

/// Why a script is cached.
#[derive(Copy, Clone, Debug)]
pub(super) enum Origin {
    /// A client sent it to this replica.
    Local,
    /// The group stored it at this time.
    Group(Instant),
    /// The group no longer stores it.
    Flushed,
}

#[derive(Debug, Default)]
struct Known {
    by_hash: HashMap<String, (Arc<[u8]>, Origin)>,
    order: VecDeque<String>,
    bytes: usize,
}

impl Scripts {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers one; its hash, and itself.
    pub fn keep(&self, source: &[u8]) -> (String, Arc<[u8]>) {
        self.insert(source, Origin::Local)
    }

    pub(super) fn insert(&self, source: &[u8], origin: Origin) -> (String, Arc<[u8]>) {
        let hash = hash_of(source);
        let mut known = self.known();
        if let Some((source, old)) = known.by_hash.get_mut(&hash) {
            *old = origin;
            return (hash, Arc::clone(source));
        }
        let source: Arc<[u8]> = source.into();
        known.bytes += source.len() + EACH_BYTES;
        known.by_hash.insert(hash.clone(), (Arc::clone(&source), origin));
        known.order.push_back(hash.clone());
        while known.bytes > KNOWN_BYTES
            && let Some(oldest) = known.order.pop_front()
        {
            known.bytes -= known.by_hash.remove(&oldest).map_or(0, |(source, _)| source.len() + EACH_BYTES);
        }
        (hash, source)
    }

    /// How many there are, and what they take.
    pub fn size(&self) -> (usize, usize) {
        let known = self.known();
        (known.order.len(), known.bytes)
    }

    /// Forgets all of them.
    pub fn forget(&self) {
        *self.known() = Known::default();
    }

    /// The one that is meant.
    pub fn get(&self, hash: &[u8]) -> Option<Arc<[u8]>> {
        self.find(hash).map(|(source, _)| source)
    }

    pub(super) fn mark_flushed(&self, hash: &[u8]) {
        if let Some((_, origin @ Origin::Group(_))) =
            self.known().by_hash.get_mut(&String::from_utf8_lossy(hash).to_lowercase())
        {
            *origin = Origin::Flushed;
        }
    }

    pub(super) fn find(&self, hash: &[u8]) -> Option<(Arc<[u8]>, Origin)> {
        self.known().by_hash.get(&String::from_utf8_lossy(hash).to_lowercase()).cloned()
    }
}

/// SHA-1 in hexadecimal, as clients name scripts.
pub fn hash_of(bytes: &[u8]) -> String {
    let digits = Sha1::digest(bytes).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}
