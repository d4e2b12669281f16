//! Protocol types: view, op number, epoch, replica ID and replica set.

use bitvec::{array::BitArray, order::Lsb0};
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::abi;

/// A view number (VR section 4), like a term in Raft. Each view has one leader.
#[doc(alias = "term", alias = "ballot")]
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct View(pub u64);

impl View {
    /// Returns the next view.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// A position in the replicated log. The first op is 1, and 0 means none.
#[doc(alias = "log index")]
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OpNumber(pub u64);

impl OpNumber {
    /// The highest op that packets and shared memory can hold.
    pub(crate) const MAX: Self = Self((1 << abi::OP_BITS) - 1);

    /// Returns the next op.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// Identifies one period in which the [gate](crate::endpoint::Gate) enables the fast path. The range is 1..=8191 (D1).
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u16);

impl Epoch {
    /// Returns whether this `leader_epoch` of a header or log slot marks the payload as encrypted.
    pub(crate) fn marks_encrypted(self) -> bool {
        self.0 & crate::abi::EPOCH_ENCRYPTED != 0
    }

    /// Largest epoch: 13 bits of the gate word.
    pub const MAX: u16 = (1 << abi::EPOCH_BITS) - 1;

    /// Returns the next epoch, wrapping from [`Epoch::MAX`] to 1.
    pub fn next(self) -> Self {
        if self.0 >= Self::MAX { Self(1) } else { Self(self.0 + 1) }
    }
}

/// Index of a member of the group, below [`abi::MEMBERS_MAX`].
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u8);

impl ReplicaId {
    /// Returns the ID as an index.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A set of members, stored as a bitmap, such as the voters of a round or the targets of a broadcast.
#[derive(Copy, Clone, Default, PartialEq, Eq, Hash)]
pub struct ReplicaSet(BitArray<[u32; 1], Lsb0>);

impl ReplicaSet {
    /// The empty set.
    pub const EMPTY: Self = Self(BitArray::ZERO);

    /// Returns the set `0..members`.
    ///
    /// # Panics
    ///
    /// Panics if `members` exceeds [`crate::MEMBERS_MAX`].
    #[inline]
    pub fn all(members: usize) -> Self {
        assert!(members <= abi::MEMBERS_MAX);
        Self::from_mask(((1u64 << members) - 1) as u32)
    }

    /// Creates a set from a mask in which bit i is member i.
    pub fn from_mask(mask: u32) -> Self {
        Self(BitArray::new([mask]))
    }

    /// Returns the mask used on the wire.
    pub fn mask(self) -> u32 {
        self.0.data[0]
    }

    /// Returns this set with `id` added.
    ///
    /// # Panics
    ///
    /// Panics unless `id` is below [`crate::MEMBERS_MAX`].
    #[must_use]
    #[inline]
    pub fn with(mut self, id: ReplicaId) -> Self {
        self.0.set(id.index(), true);
        self
    }

    /// Returns this set with `id` removed.
    #[must_use]
    #[inline]
    pub fn without(self, id: ReplicaId) -> Self {
        self.difference(Self::from_mask(1u32.checked_shl(id.0.into()).unwrap_or(0)))
    }

    /// Returns whether `id` is in the set. An out-of-range ID never is.
    #[inline]
    pub fn contains(self, id: ReplicaId) -> bool {
        self.0.get(id.index()).is_some_and(|bit| *bit)
    }

    /// Returns the number of members in the set.
    pub fn len(self) -> usize {
        self.mask().count_ones() as usize
    }

    /// Returns whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.mask() == 0
    }

    /// Returns the members in both sets.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self::from_mask(self.mask() & other.mask())
    }

    /// Returns the members of this set that are not in `other`.
    #[must_use]
    pub fn difference(self, other: Self) -> Self {
        Self::from_mask(self.mask() & !other.mask())
    }

    /// Iterates over the members in ascending order.
    pub fn iter(self) -> impl Iterator<Item = ReplicaId> {
        let mut mask = self.mask();
        std::iter::from_fn(move || {
            (mask != 0).then(|| {
                let id = ReplicaId(mask.trailing_zeros() as u8);
                mask &= mask - 1;
                id
            })
        })
    }
}

impl FromIterator<ReplicaId> for ReplicaSet {
    fn from_iter<T: IntoIterator<Item = ReplicaId>>(ids: T) -> Self {
        ids.into_iter().fold(Self::EMPTY, Self::with)
    }
}

impl fmt::Debug for ReplicaSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(|id| id.0)).finish()
    }
}

macro_rules! display_as_number {
    ($($t:ty),*) => {$(
        impl fmt::Display for $t {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}
display_as_number!(View, OpNumber, Epoch, ReplicaId);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_operations_agree_with_masks() {
        let set = ReplicaSet::from_mask(0b1011);
        assert_eq!(set.iter().map(|r| r.0).collect::<Vec<_>>(), [0, 1, 3]);
        assert_eq!(set.len(), 3);
        assert_eq!(set.without(ReplicaId(1)).mask(), 0b1001);
        assert_eq!(set.difference(ReplicaSet::from_mask(0b1)).mask(), 0b1010);
        assert_eq!(ReplicaSet::all(32).mask(), u32::MAX);
        assert!(!set.contains(ReplicaId(200)));
        assert_eq!(set.without(ReplicaId(32)), set);
    }

    #[test]
    fn epoch_wraps_past_zero() {
        assert_eq!(Epoch(Epoch::MAX).next(), Epoch(1));
        assert_eq!(Epoch(0).next(), Epoch(1));
    }
}
