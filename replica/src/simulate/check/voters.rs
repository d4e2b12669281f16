//! Who votes, as the log says (M1).

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::{Checker, Committed};

impl Committed {
    /// Who votes from this op on, if it says so.
    fn voters(&self) -> Option<ReplicaSet> {
        let mask = <[u8; 4]>::try_from(&self.command[..]).ok()?;
        (self.client == 0 && self.parts == 0).then(|| ReplicaSet::from_mask(u32::from_le_bytes(mask)))
    }
}

impl Checker {
    /// Keeps an op apart that says who votes.
    pub(super) fn learn_voters(&mut self, op: &Committed) {
        if let Some(voters) = op.voters() {
            self.elections.insert(op.value, voters);
        }
    }

    /// Whose acks count for an op of a replica's log.
    pub(super) fn voters_at(&self, node: usize, op: OpNumber) -> ReplicaSet {
        self.last_election(self.witnesses[node].log.iter().take(op.0 as usize).copied())
    }

    /// Who votes by what is committed.
    pub(in super::super) fn voters(&self) -> ReplicaSet {
        self.last_election(self.committed.iter().map(|op| op.value))
    }

    fn last_election(&self, values: impl DoubleEndedIterator<Item = u64>) -> ReplicaSet {
        if self.elections.is_empty() {
            return ReplicaSet::all(self.founders);
        }
        let found = values.rev().find_map(|value| self.elections.get(&value));
        found.copied().unwrap_or(ReplicaSet::all(self.founders))
    }

    /// Whether a leader ordered a change that is not committed, and may yet be.
    pub(in super::super) fn is_electing(&self) -> bool {
        let committed = self.committed.len();
        let open = self.orders.values().flat_map(|order| order.values.iter().skip(committed));
        !self.elections.is_empty() && { open }.any(|value| self.elections.contains_key(value))
    }

    /// Members of `voters` other than `node` that satisfy something.
    pub(super) fn others_of(&self, voters: ReplicaSet, node: usize, holds: impl Fn(usize) -> bool) -> usize {
        let others = voters.without(ReplicaId(node as u8)).iter().map(ReplicaId::index);
        others.filter(|member| holds(*member)).count()
    }
}
