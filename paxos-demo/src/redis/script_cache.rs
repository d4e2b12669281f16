//! Scripts that clients name by their hash.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sha1::{Digest, Sha1};

/// What all of them may take, with so much for each besides its text.
const KNOWN_BYTES: usize = 16 << 20;
const EACH_BYTES: usize = 256;

/// Scripts by their SHA-1, in hexadecimal; those that came first are forgotten first.
#[derive(Clone, Debug, Default)]
pub struct Scripts(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    by_hash: HashMap<String, Arc<[u8]>>,
    order: VecDeque<String>,
    bytes: usize,
}

impl Scripts {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers one; its hash, and itself.
    pub fn keep(&self, source: &[u8]) -> (String, Arc<[u8]>) {
        let hash = hash_of(source);
        let mut known = self.known();
        if let Some(source) = known.by_hash.get(&hash) {
            return (hash, Arc::clone(source));
        }
        let source: Arc<[u8]> = source.into();
        known.bytes += source.len() + EACH_BYTES;
        known.by_hash.insert(hash.clone(), Arc::clone(&source));
        known.order.push_back(hash.clone());
        while known.bytes > KNOWN_BYTES
            && let Some(oldest) = known.order.pop_front()
        {
            known.bytes -= known.by_hash.remove(&oldest).map_or(0, |source| source.len() + EACH_BYTES);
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
        self.known().by_hash.get(&String::from_utf8_lossy(hash).to_lowercase()).cloned()
    }
}

/// SHA-1 in hexadecimal, as clients name scripts.
pub fn hash_of(bytes: &[u8]) -> String {
    Sha1::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}
