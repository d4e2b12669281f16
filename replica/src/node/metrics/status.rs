//! A node's detailed status, which is the typed form of the sample behind its metrics.

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;

use super::Sample;
use crate::core::status::RoleName as Role;

/// The result of [`Probes::status`](crate::Probes::status). All fields describe the same moment, as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[doc(alias = "RaftMetrics")]
pub struct DetailedStatus {
    /// This member's index.
    pub id: u8,
    /// This member's role.
    pub role: Role,
    /// The view number, which increases with each new leader.
    pub view: u64,
    /// The leader's index, if known.
    pub leader: Option<u8>,
    /// The last op in this member's log.
    pub last_op: u64,
    /// The commit number: the last op in this member's log that it knows to be committed.
    #[doc(alias = "commit_index")]
    pub commit: u64,
    /// The last op that this member has applied.
    pub applied: u64,
    /// All members by index, including this one.
    pub members: Vec<MemberStatus>,
    /// The first op after which this member's responses or the hash of its state were found to differ from another's.
    pub diverged: Option<u64>,
    /// The snapshot in the data directory. With durability `memory`, there is none.
    pub snapshot: Option<SnapshotStatus>,
    /// How many snapshots this member has stored since its start, including those that it has received.
    pub snapshots_stored: u64,
}

/// One member in a [`DetailedStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The address that the member advertises.
    pub address: SocketAddr,
    /// The member's part in the group.
    pub role: MemberRole,
    /// The last op that the member has acknowledged. Only the leader knows it, and only for the others.
    #[doc(alias = "matched", alias = "progress")]
    pub acknowledged: Option<u64>,
    /// Whether the member has not responded to this one for several leader timeouts. Followers seldom send to each other, so ask the leader.
    pub is_unreachable: bool,
}

/// A member's part in its group.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MemberRole {
    /// It votes, and can lead.
    Voter,
    /// It replicates the log, but does not vote.
    Learner,
    /// It was [removed for good](crate::Membership::forget).
    Removed,
}

/// A member's stored snapshot. For a state on disk, that holds only the client sessions, and marks a sync of the state.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SnapshotStatus {
    /// The last op that the snapshot includes.
    pub op: u64,
    /// Its size.
    pub bytes: u64,
    /// The time since it was stored. After a restart, that comes from its file, and is unknown for a moment.
    pub age: Option<Duration>,
    /// How long it took to encode, verify and store. That is unknown if the snapshot came from a peer or an earlier process.
    pub duration: Option<Duration>,
}

impl From<Sample> for DetailedStatus {
    fn from(sample: Sample) -> Self {
        let replica = sample.report.status.replica;
        Self {
            id: replica.id.0,
            role: replica.role,
            view: replica.view.0,
            leader: matches!(replica.role, Role::Leader | Role::Follower).then_some(replica.leader.0),
            last_op: replica.last_op.0,
            commit: replica.commit.0,
            applied: replica.applied.0,
            members: sample.members,
            diverged: replica.diverged.map(|op| op.0),
            snapshot: sample.snapshot,
            snapshots_stored: sample.snapshots_stored,
        }
    }
}
