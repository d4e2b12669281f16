//! The hash of a key and its value. The store's digest is the sum of these hashes.
//!
//! Members compare their digests, and snapshots record them, so a store keeps its method until a
//! [logged command](super::Command::HashBlocks) changes it.

use std::ops::Range;

use electrode_replica::internal::digest::HashChain;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A change of a long value hashes the blocks that it touches. This size is part of the digest.
pub(super) const BLOCK_BYTES: usize = 4096;

/// How a store hashes its pairs.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum PairHash {
    /// One chain over the key, the value's length and all its bytes.
    #[default]
    Chain,
    /// For a value longer than a block, the sum of the key's hash and the XXH3 hashes of the blocks, seeded with their numbers.
    Blocks,
}

pub(super) fn key_hash(key: &[u8]) -> HashChain {
    HashChain::seeded(0x6b65_7920_7661_6c75).bytes(key)
}

/// Returns the sum over the blocks of `value` that overlap `range`.
fn block_sum(value: &[u8], range: Range<usize>) -> u64 {
    let blocks = value.chunks(BLOCK_BYTES).enumerate().take(range.end.div_ceil(BLOCK_BYTES));
    let hash = |(number, block)| xxh3_64_with_seed(block, number as u64);
    blocks.skip(range.start / BLOCK_BYTES).map(hash).fold(0, u64::wrapping_add)
}

fn replace_term(sum: HashChain, old: u64, new: u64) -> HashChain {
    HashChain::seeded(sum.seed().wrapping_sub(old).wrapping_add(new))
}

impl PairHash {
    pub(super) fn sums_blocks_of(self, value: &[u8]) -> bool {
        self == Self::Blocks && value.len() > BLOCK_BYTES
    }

    #[inline]
    pub(super) fn of(self, key: &[u8], value: &[u8]) -> HashChain {
        match self.sums_blocks_of(value) {
            true => replace_term(key_hash(key), 0, block_sum(value, 0..value.len())),
            false => key_hash(key).bytes(value),
        }
    }

    /// Returns the hash of `value` under the key `to`, given its `hash` under the key `from`.
    pub(super) fn moved(self, hash: HashChain, from: &[u8], to: &[u8], value: &[u8]) -> HashChain {
        match self.sums_blocks_of(value) {
            true => replace_term(hash, key_hash(from).seed(), key_hash(to).seed()),
            false => self.of(to, value),
        }
    }

    /// Prepares for a write to `range` of the value `old`. The result computes the pair's hash from the new value.
    pub(super) fn before_write<'a>(
        self,
        hash: HashChain,
        key: &'a [u8],
        old: &[u8],
        range: Range<usize>,
    ) -> impl FnOnce(&[u8]) -> HashChain + use<'a> {
        let old_sum = self.sums_blocks_of(old).then(|| block_sum(old, range.clone()));
        move |new| match old_sum {
            Some(old_sum) => replace_term(hash, old_sum, block_sum(new, range)),
            None => self.of(key, new),
        }
    }
}
