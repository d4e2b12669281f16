//! Derives the leader, the voters and the source of a backup from one round of statuses.

use electrode::types::{OpNumber, ReplicaId};

use super::node_status::NodeStatus;
use crate::core::status::{RoleName, Status};

/// Returns the leader of the latest view, if one responded.
pub fn leader(statuses: &[Option<NodeStatus>]) -> Option<&Status> {
    let replicas = statuses.iter().flatten().map(|status| &status.replica);
    replicas.filter(|replica| replica.role == RoleName::Leader).max_by_key(|replica| replica.view)
}

/// Returns the voters according to the latest leader, or else the latest view, or else the first `initial_voters` members.
/// They may include members that the configuration does not list.
pub fn voters(statuses: &[Option<NodeStatus>], initial_voters: usize) -> Vec<usize> {
    let replicas = statuses.iter().flatten().map(|status| &status.replica);
    let latest = replicas.max_by_key(|replica| (replica.role == RoleName::Leader, replica.view));
    let voters = latest.and_then(|replica| replica.voters.as_ref());
    voters.map_or((0..initial_voters).collect(), |voters| voters.iter().map(|id| id.index()).collect())
}

/// Returns the member to take a backup from, preferably a follower, and an op that covers all acknowledged
/// writes. Returns `None` unless a leader has a quorum.
pub fn backup_donor(statuses: &[Option<NodeStatus>], initial_voters: usize) -> Option<(ReplicaId, OpNumber)> {
    let replicas = || statuses.iter().flatten().map(|status| &status.replica);
    let leader = leader(statuses)?;
    let same_view = || replicas().filter(|replica| replica.view == leader.view);
    // Count only voters: `is_learner` marks a learner.
    if same_view().filter(|replica| !replica.is_learner).count() <= voters(statuses, initial_voters).len() / 2
    {
        return None;
    }
    Some((*backup_donors(statuses).last()?, leader.last_op))
}

/// Returns the leader and the followers that agree with it, with the best source of a backup last.
pub(crate) fn backup_donors(statuses: &[Option<NodeStatus>]) -> Vec<ReplicaId> {
    let Some(leader) = leader(statuses) else { return Vec::new() };
    let agrees = |replica: &&Status| {
        (replica.view, replica.role, replica.diverged) == (leader.view, RoleName::Follower, None)
    };
    let mut followers: Vec<_> =
        statuses.iter().flatten().map(|status| &status.replica).filter(agrees).collect();
    followers.sort_by_key(|replica| replica.applied);
    [leader].into_iter().chain(followers).map(|replica| replica.id).collect()
}
