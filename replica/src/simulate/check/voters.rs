//! Derives the set of voters from the log (M1).

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::{Checker, Committed};

impl Committed {
    /// Returns the new voters if this is a membership op.
    fn voters(&self) -> Option<ReplicaSet> {
        let mask = <[u8; 4]>::try_from(&self.command[..]).ok()?;
        (self.client == 0 && self.parts == 0).then(|| ReplicaSet::from_mask(u32::from_le_bytes(mask)))
    }
}

impl Checker {
    pub(super) fn record_voter_change(&mut self, op: &Committed) {
        if let Some(voters) = op.voters() {
            self.voter_changes.insert(op.value, voters);
        }
    }

    /// Returns the voters whose acks count for an op of a replica's log.
    pub(super) fn voters_at(&self, node: usize, op: OpNumber) -> ReplicaSet {
        self.latest_voters(self.replicas[node].log.iter().take(op.0 as usize).copied())
    }

    /// Returns the voters according to the committed log.
    pub(in super::super) fn voters(&self) -> ReplicaSet {
        self.latest_voters(self.committed.iter().map(|op| op.value))
    }

    fn latest_voters(&self, values: impl DoubleEndedIterator<Item = u64>) -> ReplicaSet {
        if self.voter_changes.is_empty() {
            return ReplicaSet::all(self.initial_voters);
        }
        let found = values.rev().find_map(|value| self.voter_changes.get(&value));
        found.copied().unwrap_or(ReplicaSet::all(self.initial_voters))
    }

    /// Returns whether an uncommitted membership op may still commit.
    pub(in super::super) fn has_pending_voter_change(&self) -> bool {
        let committed = self.committed.len();
        let uncommitted =
            self.leader_logs.values().flat_map(|leader_log| leader_log.values.iter().skip(committed));
        !self.voter_changes.is_empty() && { uncommitted }.any(|value| self.voter_changes.contains_key(value))
    }

    /// Counts the `voters` other than `node` that satisfy a predicate.
    pub(super) fn count_other_voters(
        &self,
        voters: ReplicaSet,
        node: usize,
        predicate: impl Fn(usize) -> bool,
    ) -> usize {
        let others = voters.without(ReplicaId(node as u8)).iter().map(ReplicaId::index);
        others.filter(|member| predicate(*member)).count()
    }
}
