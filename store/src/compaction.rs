//! Incremental compaction of the store's memory.
//!
//! An allocator serves each size class from pages of its own, and returns a page only when all of it is free. A few
//! surviving pairs can thus keep the memory of many deleted ones, which values of another size cannot use. Copying all
//! pairs fills some of those pages and empties the rest.
//!
//! Compaction changes no replicated state, so replicas need not agree on it.

use super::keyspace::Keyspace;

/// A pass starts once the unused memory exceeds both this size and half the store. That bounds the copying to twice
/// the freed bytes.
const UNUSED_BYTES_MIN: u64 = 8 << 20;
/// The copying rate in cluster time. It takes about a fifth of the state machine's time.
const BYTES_PER_MS: u64 = 256 << 10;
/// Ends a pass even if the clock stands still.
const BYTES_PER_OP: u64 = 256;
/// The most that one op copies, beyond one shard.
const BUDGET_BYTES_MAX: u64 = 1 << 20;
/// The fixed cost of visiting a shard.
const SHARD_BYTES: u64 = 1024;
/// About what a pair takes in its tree.
const ENTRY_BYTES: u64 = 96;
/// Common allocators have four size classes per power of two. Longer strings share the last class.
const CLASSES: usize = 4 * 21;
/// The class of tree entries. No string is short enough for it.
const ENTRY_CLASS: usize = 0;

/// Estimates the memory that was freed since the last pass, and not allocated again.
#[derive(Clone, Debug)]
pub(super) struct UnusedMemory {
    by_class: [u64; CLASSES],
    total: u64,
}

impl Default for UnusedMemory {
    fn default() -> Self {
        Self { by_class: [0; CLASSES], total: 0 }
    }
}

/// Returns the size class and the size of a reference-counted string.
fn allocation(length: usize) -> (usize, u64) {
    let bytes = length + 2 * size_of::<usize>();
    let shift = (bytes - 1).ilog2() as usize - 2;
    ((4 * shift + ((bytes - 1) >> shift & 3)).min(CLASSES - 1), bytes as u64)
}

impl UnusedMemory {
    pub(crate) fn on_pair_added(&mut self, key_bytes: usize, value_bytes: usize) {
        if self.total > 0 {
            self.allocate((ENTRY_CLASS, ENTRY_BYTES));
            self.allocate(allocation(key_bytes));
            self.allocate(allocation(value_bytes));
        }
    }

    pub(crate) fn on_pair_removed(&mut self, key_bytes: usize, value_bytes: usize) {
        self.free((ENTRY_CLASS, ENTRY_BYTES));
        self.free(allocation(key_bytes));
        self.free(allocation(value_bytes));
    }

    pub(crate) fn on_value_replaced(&mut self, old_bytes: usize, new_bytes: usize) {
        self.free(allocation(old_bytes));
        self.allocate(allocation(new_bytes));
    }

    /// Records that a whole database was freed. It has shared its pages with the others.
    pub(crate) fn on_flushed(&mut self, bytes: u64) {
        self.total += bytes;
    }

    fn free(&mut self, (class, bytes): (usize, u64)) {
        self.by_class[class] += bytes;
        self.total += bytes;
    }

    fn allocate(&mut self, (class, bytes): (usize, u64)) {
        let reused = bytes.min(self.by_class[class]);
        self.by_class[class] -= reused;
        self.total -= reused;
    }
}

/// The progress of one pass over all pairs.
#[derive(Clone, Debug, Default)]
struct Pass {
    database: usize,
    shard: usize,
    /// The bytes that may be copied now. It is negative after a large shard.
    budget: i64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Compactor {
    pub unused: UnusedMemory,
    pass: Option<Pass>,
}

impl Compactor {
    /// Returns whether a pass is due or in progress.
    #[inline]
    pub(crate) fn has_work(&self, keyspaces: &[Keyspace]) -> bool {
        let is_due = || self.unused.total > keyspaces.iter().map(|keyspace| keyspace.bytes).sum::<u64>() / 2;
        self.pass.is_some() || (self.unused.total > UNUSED_BYTES_MIN && is_due())
    }

    /// Does one op's share of the work, `elapsed_ms` after the previous op.
    #[cold]
    pub(crate) fn step(&mut self, keyspaces: &mut [Keyspace], elapsed_ms: u64) {
        let pass = self.pass.get_or_insert_with(|| {
            self.unused = UnusedMemory::default();
            Pass::default()
        });
        pass.budget += elapsed_ms.saturating_mul(BYTES_PER_MS).clamp(BYTES_PER_OP, BUDGET_BYTES_MAX) as i64;
        while pass.budget > 0 {
            let Some(keyspace) = keyspaces.get_mut(pass.database) else {
                self.pass = None;
                return;
            };
            match keyspace.compact_shard(pass.shard) {
                Some(bytes) => {
                    (pass.shard, pass.budget) = (pass.shard + 1, pass.budget - (bytes + SHARD_BYTES) as i64)
                }
                None => (pass.database, pass.shard) = (pass.database + 1, 0),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use electrode_replica::StateMachine;

    use crate::KvStore;

    const PAIRS: u64 = 3000;

    fn filled() -> KvStore {
        let mut store = KvStore::default();
        (0..PAIRS).for_each(|key| {
            store.set(&key.to_le_bytes(), &[key as u8; 4000], (key % 3 == 0).then_some(5000 + key))
        });
        store
    }

    #[test]
    fn a_pass_moves_every_value_and_changes_no_state() {
        let mut store = filled();
        (0..PAIRS).filter(|key| key % 8 != 0).for_each(|key| assert!(store.remove(&key.to_le_bytes())));
        let (before, stats) = (store.pairs(), (store.content_hash(), store.bytes()));
        let mut ops = 0;
        while store.reclaim_ops(store.clock_ms()) > 0 {
            ops += 1;
            store.advance(ops);
        }
        assert!((5..20).contains(&ops), "{ops} ops");
        assert_eq!((store.pairs(), (store.content_hash(), store.bytes())), (before.clone(), stats));
        assert!(store.iter().all(|(key, pair)| pair.value.as_ptr() != before[key].value.as_ptr()));

        store.advance(10_000);
        assert_eq!(store.len() as u64, PAIRS / 8 - PAIRS / 24, "the expiry index still works");
    }

    #[test]
    fn reused_memory_needs_no_pass() {
        let mut store = filled();
        for key in 0..3 * PAIRS {
            store.remove(&key.to_le_bytes());
            store.set(&(key + PAIRS).to_le_bytes(), &[0; 4000], None);
            assert_eq!(store.reclaim_ops(0), 0);
        }
        (3 * PAIRS..4 * PAIRS).for_each(|key| store.set(&key.to_le_bytes(), b"short", None));
        assert_eq!(store.reclaim_ops(0), 1, "the values have changed their size class");
    }
}
