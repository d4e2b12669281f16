//! Quorum arithmetic.
//!
//! These functions derive the commit number from each member's match index (L4). A threshold of zero is never
//! reached, so that an uninitialised value commits nothing (D1).
//!
//! These thresholds include the leader. [`Round::threshold`](crate::Round::threshold) does not, so it is zero for a
//! leader that is the only voter.

use crate::abi;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};

/// Returns the size of a majority of `members`.
pub fn majority(members: usize) -> usize {
    members / 2 + 1
}

/// Returns how many members can fail while a majority remains: f of 2f + 1.
pub fn tolerated_failures(members: usize) -> usize {
    members.saturating_sub(1) / 2
}

/// Returns the highest op that at least `threshold` of `voters` have acknowledged, or 0.
///
/// `acked[i]` is member i's match index in this view and epoch (F9). The leader's own entry is its last
/// durable op (L4). A missing entry counts as 0.
pub fn quorum_point(acked: &[OpNumber], voters: ReplicaSet, threshold: usize) -> OpNumber {
    let mut ops = [OpNumber(0); abi::MEMBERS_MAX];
    let mut count = 0;
    for (slot, id) in ops.iter_mut().zip(voters.iter()) {
        *slot = acked.get(id.index()).copied().unwrap_or_default();
        count += 1;
    }
    if threshold == 0 || threshold > count {
        return OpNumber(0);
    }
    ops[..count].sort_unstable_by(|a, b| b.cmp(a));
    ops[threshold - 1]
}

/// Returns the highest op that a leader whose log ends at `own` may commit. The result never exceeds `own`.
///
/// `threshold` includes the leader's own ack.
///
/// # Panics
///
/// Panics unless `me` is below [`crate::MEMBERS_MAX`].
pub fn commit_point(
    acked: &[OpNumber],
    me: ReplicaId,
    own: OpNumber,
    voters: ReplicaSet,
    threshold: usize,
) -> OpNumber {
    let mut all = [OpNumber(0); abi::MEMBERS_MAX];
    for (slot, op) in all.iter_mut().zip(acked) {
        *slot = *op;
    }
    all[me.index()] = own;
    quorum_point(&all, voters.with(me), threshold).min(own)
}

/// Returns whether `acks` includes at least `threshold` of `voters`.
pub fn is_quorum(acks: ReplicaSet, voters: ReplicaSet, threshold: usize) -> bool {
    threshold != 0 && acks.intersection(voters).len() >= threshold
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A brute-force reference implementation.
    fn naive_quorum_point(acked: &[OpNumber], voters: ReplicaSet, threshold: usize) -> OpNumber {
        let mut best = OpNumber(0);
        for candidate in acked {
            let mut holders = 0;
            for member in 0..32u8 {
                let holds = acked.get(usize::from(member)).is_some_and(|op| op >= candidate);
                if voters.contains(ReplicaId(member)) && holds {
                    holders += 1;
                }
            }
            if threshold > 0 && holders >= threshold && *candidate > best {
                best = *candidate;
            }
        }
        best
    }

    fn ops(list: &[u64]) -> Vec<OpNumber> {
        list.iter().copied().map(OpNumber).collect()
    }

    #[test]
    fn majorities_overlap_and_survive_f_failures() {
        for members in 1..=abi::MEMBERS_MAX {
            assert!(2 * majority(members) > members);
            assert!(2 * (majority(members) - 1) <= members);
            assert_eq!(majority(members) + tolerated_failures(members), members);
        }
        assert_eq!([1, 2, 3, 4, 5, 7].map(majority), [1, 2, 2, 3, 3, 4]);
        assert_eq!([1, 2, 3, 4, 5, 7].map(tolerated_failures), [0, 0, 1, 1, 2, 3]);
    }

    #[test]
    fn quorum_point_examples() {
        let three = ReplicaSet::all(3);
        assert_eq!(quorum_point(&ops(&[9, 7, 5]), three, 2), OpNumber(7));
        assert_eq!(quorum_point(&ops(&[9, 0, 0]), three, 2), OpNumber(0));
        assert_eq!(quorum_point(&ops(&[9, 7, 5]), three, 3), OpNumber(5));
        assert_eq!(
            quorum_point(&ops(&[9, 7, 5]), three, 4),
            OpNumber(0),
            "the threshold exceeds the number of voters"
        );
        assert_eq!(
            quorum_point(&ops(&[9, 7, 5]), three, 0),
            OpNumber(0),
            "a threshold of zero is never reached"
        );
        assert_eq!(quorum_point(&ops(&[9, 7, 5]), ReplicaSet::from_mask(0b110), 1), OpNumber(7));
        assert_eq!(quorum_point(&ops(&[9]), three, 1), OpNumber(9), "missing entries count as 0");
    }

    #[test]
    fn commit_point_is_bounded_by_own_log() {
        let three = ReplicaSet::all(3);
        assert_eq!(commit_point(&ops(&[0, 9, 9]), ReplicaId(0), OpNumber(4), three, 2), OpNumber(4));
        assert_eq!(commit_point(&ops(&[0, 3, 0]), ReplicaId(0), OpNumber(4), three, 2), OpNumber(3));
        assert_eq!(commit_point(&ops(&[7, 3, 0]), ReplicaId(0), OpNumber(4), three, 1), OpNumber(4));
    }

    proptest! {
        #[test]
        fn quorum_point_agrees_with_the_definition(
            acked in proptest::collection::vec(0u64..12, 0..=32),
            mask: u32,
            threshold in 0usize..=33,
        ) {
            let (acked, voters) = (ops(&acked), ReplicaSet::from_mask(mask));
            prop_assert_eq!(
                quorum_point(&acked, voters, threshold),
                naive_quorum_point(&acked, voters, threshold)
            );
        }

        #[test]
        fn is_quorum_agrees_with_quorum_point(
            acked in proptest::collection::vec(0u64..6, 1..=7),
            mask in 0u32..128,
            threshold in 0usize..=7,
            op in 1u64..6,
        ) {
            let (acked, voters, op) = (ops(&acked), ReplicaSet::from_mask(mask), OpNumber(op));
            let holders: ReplicaSet =
                (0..acked.len()).filter(|i| acked[*i] >= op).map(|i| ReplicaId(i as u8)).collect();
            prop_assert_eq!(
                is_quorum(holders, voters, threshold),
                quorum_point(&acked, voters, threshold) >= op
            );
        }
    }
}
