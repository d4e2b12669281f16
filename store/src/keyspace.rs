//! One database: its key-value pairs, an expiry index and an incrementally updated digest.

use std::collections::BTreeSet;

use electrode_replica::internal::digest::HashChain;
use inline_array::InlineArray;

use super::compaction::UnusedMemory;
use super::key::KeyRef;
use super::pair_hash::PairHash;
use super::pair_map::PairMap;
use super::pairs::{PAIR_OVERHEAD_BYTES, Pair};

/// A database with more pairs than this is freed on a background thread when it is flushed.
const BACKGROUND_DROP_PAIRS: usize = 10_000;

/// A database. `pairs` is copy-on-write, so taking a snapshot is cheap at any size.
#[derive(Clone, Debug, Default)]
pub(super) struct Keyspace {
    pub pairs: PairMap,
    /// An order-independent hash of all pairs.
    pub digest: u64,
    /// The expiry index, derived from `pairs`.
    pub deadlines: BTreeSet<(u64, InlineArray)>,
    /// The number of pairs that have expired but have not been freed.
    pub expired: usize,
    /// The size of all pairs, including a fixed overhead for each.
    pub bytes: u64,
}

impl Keyspace {
    /// Returns the number of unexpired pairs.
    pub(crate) fn len(&self) -> usize {
        self.pairs.len() - self.expired
    }

    /// Returns the earliest deadline after `clock_ms`.
    pub(crate) fn next_deadline(&self, clock_ms: u64) -> Option<u64> {
        let (last, _) = self.deadlines.last()?;
        let after = (clock_ms.saturating_add(1), InlineArray::default());
        (*last > clock_ms).then(|| self.deadlines.range(after..).next().map(|(at, _)| *at))?
    }

    /// Counts and returns the keys that expired between `before` and `now`.
    pub(crate) fn advance(&mut self, before: u64, now: u64) -> Vec<InlineArray> {
        if self.deadlines.last().is_none_or(|(last, _)| *last <= before) {
            return Vec::new();
        }
        let after = |ms: u64| (ms.saturating_add(1), InlineArray::default());
        let expired = self.deadlines.range(after(before)..after(now)).map(|(_, key)| key.clone());
        let expired: Vec<_> = expired.collect();
        self.expired += expired.len();
        expired
    }

    pub(crate) fn set(
        &mut self,
        name: KeyRef<'_>,
        value: &[u8],
        key_value_hash: HashChain,
        deadline_ms: Option<u64>,
        clock_ms: u64,
        unused: &mut UnusedMemory,
    ) {
        let Some(pair) = self.pairs.get_mut(name) else {
            let pair = Pair { value: value.into(), deadline_ms, key_value_hash };
            return self.insert(name, pair, clock_ms, unused);
        };
        self.digest = self.digest.wrapping_sub(pair.hash());
        self.bytes = self.bytes + value.len() as u64 - pair.value.len() as u64;
        if !pair.value.overwrite(value) {
            unused.on_value_replaced(pair.value.len(), value.len());
            pair.value = value.into();
        }
        pair.key_value_hash = key_value_hash;
        let old = std::mem::replace(&mut pair.deadline_ms, deadline_ms);
        self.digest = self.digest.wrapping_add(pair.hash());
        self.reindex(name, old, deadline_ms, clock_ms);
    }

    /// Adds a pair whose key is not stored.
    pub(crate) fn insert(&mut self, name: KeyRef<'_>, pair: Pair, clock_ms: u64, unused: &mut UnusedMemory) {
        let key = name.to_key();
        unused.on_pair_added(key.bytes.len(), pair.value.len());
        self.bytes += (key.bytes.len() + pair.value.len()) as u64 + PAIR_OVERHEAD_BYTES;
        self.index(&key.bytes, pair.deadline_ms, clock_ms);
        self.digest = self.digest.wrapping_add(pair.hash());
        self.pairs.insert(key, pair);
    }

    /// Hashes the long values again, with [`PairHash::Blocks`].
    pub(crate) fn hash_blocks(&mut self) {
        let long = self.pairs.iter().filter(|(_, pair)| PairHash::Blocks.sums_blocks_of(&pair.value));
        for key in Vec::from_iter(long.map(|(key, _)| key.bytes.clone())) {
            let pair = self.pairs.get_mut(KeyRef::new(&key)).expect("the pair exists");
            self.digest = self.digest.wrapping_sub(pair.hash());
            pair.key_value_hash = PairHash::Blocks.of(&key, &pair.value);
            self.digest = self.digest.wrapping_add(pair.hash());
        }
    }

    /// Writes `bytes` into a value.
    pub(crate) fn patch(
        &mut self,
        name: KeyRef<'_>,
        pair_hash: PairHash,
        offset: usize,
        bytes: &[u8],
        unused: &mut UnusedMemory,
    ) {
        let pair = self.pairs.get_mut(name).expect("the pair exists");
        let (old_length, end) = (pair.value.len(), offset + bytes.len());
        self.digest = self.digest.wrapping_sub(pair.hash());
        let rehash = pair_hash.before_write(pair.key_value_hash, name.bytes, &pair.value, offset..end);
        if pair.value.patch(offset, bytes) {
            unused.on_value_replaced(old_length, pair.value.len());
        }
        self.bytes += (pair.value.len() - old_length) as u64;
        pair.key_value_hash = rehash(&pair.value);
        self.digest = self.digest.wrapping_add(pair.hash());
    }

    /// Changes a pair's deadline without copying its value. Returns whether the pair exists.
    pub(crate) fn update_deadline(
        &mut self,
        name: KeyRef<'_>,
        deadline_ms: Option<u64>,
        clock_ms: u64,
    ) -> bool {
        let Some(pair) = self.pairs.get_mut(name) else { return false };
        self.digest = self.digest.wrapping_sub(pair.hash());
        let old = std::mem::replace(&mut pair.deadline_ms, deadline_ms);
        self.digest = self.digest.wrapping_add(pair.hash());
        self.reindex(name, old, deadline_ms, clock_ms);
        true
    }

    pub(crate) fn remove(&mut self, name: KeyRef<'_>, clock_ms: u64, unused: &mut UnusedMemory) {
        let Some((key, pair)) = self.pairs.remove(name) else { return };
        unused.on_pair_removed(key.bytes.len(), pair.value.len());
        self.digest = self.digest.wrapping_sub(pair.hash());
        self.bytes -= (key.bytes.len() + pair.value.len()) as u64 + PAIR_OVERHEAD_BYTES;
        self.unindex(&key.bytes, pair.deadline_ms, clock_ms);
    }

    /// Moves the pairs of a shard to new memory. Returns their size, or `None` if there is no such shard.
    pub(crate) fn compact_shard(&mut self, index: usize) -> Option<u64> {
        let mut bytes = 0;
        let exists = self.pairs.rebuild_shard(index, |key, pair| {
            let key = key.reallocated();
            bytes += (key.bytes.len() + pair.value.len()) as u64 + PAIR_OVERHEAD_BYTES;
            if let Some(at) = pair.deadline_ms {
                self.deadlines.replace((at, key.bytes.clone()));
            }
            (key, Pair { value: pair.value[..].into(), ..*pair })
        });
        exists.then_some(bytes)
    }

    /// Removes all pairs in bounded time.
    pub(crate) fn clear(&mut self) {
        let old = std::mem::take(self);
        if old.pairs.len() > BACKGROUND_DROP_PAIRS {
            // If spawning fails, the pairs are freed here.
            let _ = std::thread::Builder::new().name("flush".into()).spawn(move || drop(old));
        }
    }

    fn reindex(&mut self, name: KeyRef<'_>, old: Option<u64>, new: Option<u64>, clock_ms: u64) {
        if old != new {
            let (key, _) = self.pairs.get(name).expect("the pair exists");
            let key = key.bytes.clone();
            self.unindex(&key, old, clock_ms);
            self.index(&key, new, clock_ms);
        }
    }

    fn index(&mut self, key: &InlineArray, deadline_ms: Option<u64>, clock_ms: u64) {
        let Some(at) = deadline_ms else { return };
        self.deadlines.insert((at, key.clone()));
        self.expired += usize::from(at <= clock_ms);
    }

    fn unindex(&mut self, key: &InlineArray, deadline_ms: Option<u64>, clock_ms: u64) {
        let Some(at) = deadline_ms else { return };
        self.deadlines.remove(&(at, key.clone()));
        self.expired -= usize::from(at <= clock_ms);
    }
}
