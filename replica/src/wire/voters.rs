//! The set of voters (M1).

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use serde::{Deserialize, Serialize};

/// The voters of a configuration.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Voters {
    /// The op that set them; 0 for the initial voters.
    pub since: OpNumber,
    voters: u32,
}

impl Voters {
    /// Creates the set of voters that op `since` establishes.
    pub fn new(since: OpNumber, voters: ReplicaSet) -> Self {
        Self { since, voters: voters.mask() }
    }

    /// Returns the initial voters, which are the first `members` members.
    pub fn initial(members: usize) -> Self {
        Self::new(OpNumber(0), ReplicaSet::all(members))
    }

    /// Returns the voters' IDs.
    pub fn voters(self) -> ReplicaSet {
        ReplicaSet::from_mask(self.voters)
    }

    /// Returns whether a member is a voter.
    pub fn has(self, member: ReplicaId) -> bool {
        self.voters().contains(member)
    }

    /// Returns the number of voters.
    pub fn size(self) -> usize {
        self.voters().len()
    }

    /// Returns the size of a majority.
    pub fn quorum(self) -> usize {
        self.size() / 2 + 1
    }

    /// Returns the smallest number of voters that is sure to intersect every quorum. A recovering replica
    /// needs responses from that many other voters (D4).
    pub fn recovery_quorum(self) -> usize {
        self.size() - self.quorum() + 1
    }

    /// Counts the voters among `members`.
    pub fn count(self, members: impl IntoIterator<Item = ReplicaId>) -> usize {
        members.into_iter().filter(|member| self.has(*member)).count()
    }

    pub(crate) fn is_quorum(self, members: ReplicaSet) -> bool {
        self.voters().intersection(members).len() >= self.quorum()
    }
}
