//! A copy-on-write map of a database's key-value pairs, ordered by key hash.
//!
//! A tree lookup spends most of its time on branch mispredictions in comparisons. Larger maps are therefore
//! sharded by the top bits of the hash, and each bit saves one comparison. A clone shares all tree nodes with
//! the original.

use super::key::{Key, KeyRef};
use super::pairs::Pair;

/// The sizes at which a map is resharded: at `n` pairs, it gets `2 * n` shards. Small maps have few shards,
/// so they stay cheap to create and to clone.
const SPLIT_PAIRS: [usize; 3] = [8, 32, 256];

/// One shard's tree. A write checks at each level that no snapshot shares the node. `ArcTK` has no weak
/// references, which makes that check a plain load.
type Shard = imbl::GenericOrdMap<Key, Pair, archery::ArcTK>;

#[derive(Clone, Debug)]
pub(super) struct PairMap {
    shards: Vec<Shard>,
    len: usize,
}

impl Default for PairMap {
    fn default() -> Self {
        Self { shards: vec![Shard::default()], len: 0 }
    }
}

impl PairMap {
    fn index(&self, hash: u64) -> usize {
        (((hash >> 32) * self.shards.len() as u64) >> 32) as usize
    }

    fn shard_mut(&mut self, hash: u64) -> &mut Shard {
        let index = self.index(hash);
        &mut self.shards[index]
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, name: KeyRef<'_>) -> Option<(&Key, &Pair)> {
        self.shards[self.index(name.hash)].get_key_value(&name)
    }

    /// The first pair whose key has this hash.
    pub(crate) fn get_by_hash(&self, hash: u64) -> Option<&Pair> {
        let (key, pair) = self.shards[self.index(hash)].get_next(&KeyRef::lower_bound(hash))?;
        (key.hash() == hash).then_some(pair)
    }

    pub(crate) fn get_mut(&mut self, name: KeyRef<'_>) -> Option<&mut Pair> {
        self.shard_mut(name.hash).get_mut(&name)
    }

    pub(crate) fn insert(&mut self, key: Key, pair: Pair) {
        if SPLIT_PAIRS.contains(&self.len) && self.shards.len() < self.len {
            let old_shards = std::mem::replace(&mut self.shards, vec![Shard::default(); 2 * self.len]);
            old_shards
                .into_iter()
                .flatten()
                .for_each(|(key, pair)| _ = self.shard_mut(key.hash()).insert(key, pair));
        }
        self.len += usize::from(self.shard_mut(key.hash()).insert(key, pair).is_none());
    }

    pub(crate) fn remove(&mut self, name: KeyRef<'_>) -> Option<(Key, Pair)> {
        self.shard_mut(name.hash).remove_with_key(&name).inspect(|_| self.len -= 1)
    }

    /// Rebuilds a shard from the copies that `copy` makes of its pairs. Returns false if there is no such shard.
    pub(crate) fn rebuild_shard(
        &mut self,
        index: usize,
        mut copy: impl FnMut(&Key, &Pair) -> (Key, Pair),
    ) -> bool {
        let Some(shard) = self.shards.get_mut(index) else { return false };
        let old = std::mem::take(shard);
        let mut pairs: Vec<_> = old.iter().collect();
        // Inserting in order would leave every node half empty.
        pairs.sort_unstable_by_key(|(key, _)| key.hash() as u32);
        shard.extend(pairs.into_iter().map(|(key, pair)| copy(key, pair)));
        true
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &Pair)> {
        self.shards.iter().flatten()
    }

    /// Iterates in order over the pairs whose key hash is at least `hash`.
    pub(crate) fn iter_from(&self, hash: u64) -> impl Iterator<Item = (&Key, &Pair)> {
        let index = self.index(hash);
        self.shards[index].range(KeyRef::lower_bound(hash)..).chain(self.shards[index + 1..].iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resharding_preserves_order_and_clones() {
        let keys: Vec<_> = (0..1000).map(usize::to_le_bytes).collect();
        let (mut map, mut clones) = (PairMap::default(), Vec::new());
        for chunk in keys.chunks(5) {
            for key in chunk {
                map.insert(
                    KeyRef::new(key).to_key(),
                    Pair { value: key[..].into(), deadline_ms: None, key_value_hash: Default::default() },
                );
            }
            clones.push(map.clone());
        }
        assert!(keys.iter().all(|key| *map.remove(KeyRef::new(key)).unwrap().1.value == *key));
        assert_eq!((map.len(), map.iter().count()), (0, 0));
        for (chunks, map) in (1..).zip(clones) {
            let mut hashes: Vec<_> = keys[..chunks * 5].iter().map(|key| KeyRef::new(key).hash).collect();
            hashes.sort_unstable();
            assert_eq!(map.len(), hashes.len());
            assert!(
                map.iter_from(hashes[chunks]).map(|(key, _)| key.hash()).eq(hashes[chunks..].iter().copied())
            );
            assert!(
                hashes
                    .iter()
                    .all(|hash| map.get_by_hash(*hash).is_some() && map.get_by_hash(hash - 1).is_none())
            );
        }
    }
}
