//! Keys in the order in which the store has them: by a hash that all replicas share.
//!
//! So a place in this order means the same to each of them, today and after a restart: that is what a cursor of SCAN is.

use std::cmp::Ordering;

use electrode_replica::digest::Chain;
use equivalent::{Comparable, Equivalent};
use inline_array::InlineArray;

/// The hash of a key.
pub(super) fn hash(key: &[u8]) -> u64 {
    Chain::seeded(0x7761_7463_6865_6421).bytes(key).value()
}

/// A key that is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    hash: u64,
    /// One word, and shared like an `Arc`, for a few bytes more instead of 24.
    pub bytes: InlineArray,
}

impl Key {
    pub fn hash(&self) -> u64 {
        self.hash
    }
}

/// A key that somebody names.
#[derive(Copy, Clone, Debug)]
pub(super) struct Name<'a> {
    pub hash: u64,
    pub bytes: &'a [u8],
}

impl<'a> Name<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { hash: hash(bytes), bytes }
    }

    /// The place before all keys of a hash.
    pub fn before(hash: u64) -> Self {
        Self { hash, bytes: &[] }
    }

    /// Apart, so that a search by hashes makes no call.
    #[inline(never)]
    fn compare_bytes(&self, key: &Key) -> Ordering {
        self.bytes.cmp(&key.bytes)
    }

    pub fn to_key(self) -> Key {
        Key { hash: self.hash, bytes: self.bytes.into() }
    }
}

impl Equivalent<Key> for Name<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.compare(key).is_eq()
    }
}

impl Comparable<Key> for Name<'_> {
    #[inline]
    fn compare(&self, key: &Key) -> Ordering {
        self.hash.cmp(&key.hash).then_with(|| self.compare_bytes(key))
    }
}
