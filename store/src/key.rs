//! Keys, ordered by a fixed hash.
//!
//! The order is the same on every replica and after restarts, so a position in it can serve as a SCAN cursor.

use std::cmp::Ordering;

use electrode_replica::internal::digest::HashChain;
use equivalent::{Comparable, Equivalent};
use inline_array::InlineArray;

pub(super) fn hash(key: &[u8]) -> u64 {
    HashChain::seeded(0x7761_7463_6865_6421).bytes(key).value()
}

/// An owned key with its hash.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    hash: u64,
    /// Reference-counted like an `Arc<[u8]>`, but one word wide and with a few bytes of overhead instead of 24.
    pub bytes: InlineArray,
}

impl Key {
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns a copy that shares no memory with this key.
    pub(crate) fn reallocated(&self) -> Self {
        KeyRef { hash: self.hash, bytes: &self.bytes }.to_key()
    }
}

/// A borrowed key with its hash, for lookups.
#[derive(Copy, Clone, Debug)]
pub(super) struct KeyRef<'a> {
    pub hash: u64,
    pub bytes: &'a [u8],
}

impl<'a> KeyRef<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { hash: hash(bytes), bytes }
    }

    /// Returns a lower bound for all keys with this hash.
    pub(crate) fn lower_bound(hash: u64) -> Self {
        Self { hash, bytes: &[] }
    }

    /// Not inlined, so that the hash comparison stays small enough to inline.
    #[inline(never)]
    fn compare_bytes(&self, key: &Key) -> Ordering {
        self.bytes.cmp(&key.bytes)
    }

    pub(crate) fn to_key(self) -> Key {
        Key { hash: self.hash, bytes: self.bytes.into() }
    }
}

impl Equivalent<Key> for KeyRef<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.compare(key).is_eq()
    }
}

impl Comparable<Key> for KeyRef<'_> {
    #[inline]
    fn compare(&self, key: &Key) -> Ordering {
        self.hash.cmp(&key.hash).then_with(|| self.compare_bytes(key))
    }
}
