//! IDs of sessions that were evicted from the client table.
//!
//! Without a stamp, a retry of an evicted session's first write looks like the first write of a new session. The leader uses these IDs to tell
//! the two apart. They decide only which requests enter the log, never how an op is applied, so they are not part of the
//! replicated state or of a snapshot.

use std::collections::HashSet;

/// The capacity of one generation, as a multiple of the client table's capacity. A `HashSet` grows when it is
/// 7/8 full, so 7 wastes no space if the table's capacity is a power of two.
const IDS_PER_SLOT: usize = 7;

/// The most recent IDs, in two generations. The older generation is dropped when the newer one is full.
#[derive(Debug, Default)]
pub(super) struct Evicted {
    newer: HashSet<u64, ahash::RandomState>,
    older: HashSet<u64, ahash::RandomState>,
}

impl Evicted {
    /// Records an eviction from a client table with `slots` slots.
    pub(crate) fn insert(&mut self, client: u64, slots: usize) {
        if self.newer.len() >= slots.saturating_mul(IDS_PER_SLOT) {
            std::mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
        self.newer.insert(client);
    }

    pub(crate) fn contains(&self, client: u64) -> bool {
        self.newer.contains(&client) || self.older.contains(&client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded() {
        let mut evicted = Evicted::default();
        (0..1000).for_each(|client| evicted.insert(client, 1));
        let remembered = (0..1000).filter(|client| evicted.contains(*client)).count();
        assert!((IDS_PER_SLOT..=2 * IDS_PER_SLOT).contains(&remembered), "{remembered}");
    }
}
