//! Decides which encrypted datagrams get a header tag, which leaves their payload to the cipher (E4).
//!
//! Each encrypted message announces what its sender accepts, in bits of `leader_epoch` that older releases ignore. A full
//! tag is always accepted, so a lost, late or replayed announcement costs only time.

#[cfg(all(test, feature = "simulation"))]
mod simulation;

use crate::abi::{EPOCH_HEADER_TAG, Header};
#[cfg(test)]
use crate::auth::planted_bug::PlantedBug;
use crate::types::{ReplicaId, ReplicaSet};

/// The sender accepts header tags.
const ACCEPTS: u16 = 2;
/// The sender's kernel logs Prepares, which it can do only if their tags cover the payload.
const LOGS_IN_KERNEL: u16 = 4;

/// What the peers have announced.
#[derive(Debug, Default)]
pub(super) struct HeaderTags {
    accepting: ReplicaSet,
    logging_in_kernel: ReplicaSet,
    /// Whether this member announces nothing and uses full tags, like release 0.1.6.
    #[cfg(test)]
    is_silent: bool,
}

impl HeaderTags {
    /// Records the announcement of an authentic message. Only the expected incarnation can enable header tags, so that
    /// a replay cannot cut off a member that was rolled back to an older release.
    pub(crate) fn on_message(&mut self, sender: ReplicaId, header: &Header, is_expected: bool) {
        #[cfg(test)]
        let is_expected = is_expected || PlantedBug::ReplayEnablesHeaderTags.is_active();
        for (members, bit) in [(&mut self.accepting, ACCEPTS), (&mut self.logging_in_kernel, LOGS_IN_KERNEL)]
        {
            let is_set = is_expected && header.leader_epoch.get() & bit != 0;
            *members = if is_set { members.with(sender) } else { members.without(sender) };
        }
    }

    /// Forgets the announcement of a member's earlier incarnation, which a replay may have repeated until now.
    pub(crate) fn on_restart(&mut self, member: ReplicaId) {
        self.accepting = self.accepting.without(member);
    }

    /// Adds this member's announcement to a message that is about to be encrypted, and selects its tag.
    pub(crate) fn mark_message(&self, header: &mut Header, logs_in_kernel: bool) {
        #[cfg(test)]
        if self.is_silent {
            return;
        }
        header.leader_epoch |= ACCEPTS | if logs_in_kernel { LOGS_IN_KERNEL } else { 0 };
        if self.are_accepted_by(ReplicaSet::from_mask(header.targets.get())) {
            header.leader_epoch |= EPOCH_HEADER_TAG;
        }
    }

    /// Returns whether encrypted Prepares for `targets` get header tags. A kernel log is worth a full tag, except for a
    /// large batch: hashing that takes longer than waking the follower's process.
    pub(crate) fn suit_prepares(&self, targets: ReplicaSet, is_large: bool) -> bool {
        self.are_accepted_by(targets) && (is_large || targets.intersection(self.logging_in_kernel).is_empty())
    }

    fn are_accepted_by(&self, targets: ReplicaSet) -> bool {
        targets.difference(self.accepting).is_empty()
    }
}
