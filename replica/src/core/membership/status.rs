//! The status of a membership change.

use electrode::types::ReplicaId;
use thiserror::Error;

/// The status of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeProgress {
    /// The change is committed.
    Done,
    /// A dry run succeeded.
    Possible,
    /// The change is in progress, so the caller repeats the request.
    UnderWay(WaitReason),
    /// This replica is not the leader.
    NotLeader,
    /// The leader refuses the change.
    Refused(ChangeRejection),
}

/// The reason why a membership change is still in progress.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Error)]
pub enum WaitReason {
    /// The change has not committed yet.
    #[error("waiting for the change to commit")]
    Commit,
    /// An earlier change has to finish first.
    #[error("another membership change is in progress")]
    Other,
    /// The group has yet to enter a view that supports the change and to apply an op in it.
    #[error("waiting for a view that supports membership changes")]
    View,
    /// The member has not responded yet.
    #[error("replica {0} does not respond yet: start it if it is not running")]
    Answer(ReplicaId),
    /// The member has not reported that its release supports the change.
    #[error("replica {0} has not reported support for this change: upgrade it if it runs an older version")]
    Release(ReplicaId),
    /// The member has to be stopped at its old address before it moves.
    #[error("replica {0} still responds at its old address: stop it there")]
    Stop(ReplicaId),
    /// The leader is new, and is waiting for its followers' first acks.
    #[error("the new leader is checking which members are reachable")]
    Others,
    /// The leader is waiting for members to acknowledge a liveness probe.
    #[error("waiting for the members to acknowledge a new op")]
    Probing,
    /// The leader is being demoted, and has to transfer leadership first.
    #[error("replica {0} is the leader, and is transferring leadership first")]
    Successor(ReplicaId),
    /// The learner has to catch up before it is promoted.
    #[error("replica {member} is {ops} ops behind, and becomes a voter once it has caught up")]
    Log {
        /// The member.
        member: ReplicaId,
        /// The number of ops that it lacks.
        ops: u64,
    },
}

/// The reason why the leader rejects a membership change.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeRejection {
    /// No member has this ID.
    #[error("there is no replica {0}: add it with its address")]
    Unknown(ReplicaId),
    /// Another member does not know the member to promote, because its cluster.toml is out of date.
    #[error("replica {to} does not know replica {member}: add it again with its address")]
    Stranger {
        /// The member to promote.
        member: ReplicaId,
        /// The member that does not list it.
        to: ReplicaId,
    },
    /// A member's state is accepted only if the group has no leader.
    #[error("replica {0} leads, and this replica repairs its state from that leader's")]
    HasLeader(ReplicaId),
    /// Only a voter's state can be accepted.
    #[error("replica {0} is a learner, and cannot lead: choose a voter")]
    LearnerCannotLead(ReplicaId),
    /// Too few voters are healthy.
    #[error(
        "only {there} of {size} voters in the old or new configuration can be reached, and {quorum} are \
         needed: bring one back first. A replica that is recovering, lagging or unable to write its log \
         does not count"
    )]
    Quorum {
        /// The number of voters that are responsive and up to date.
        there: usize,
        /// The number of voters.
        size: usize,
        /// The size of a quorum.
        quorum: usize,
    },
    /// A new member must take the next free ID.
    #[error("there is no replica {member}; the next free ID is {next}")]
    NotNext {
        /// The requested ID.
        member: ReplicaId,
        /// The next free ID.
        next: usize,
    },
    /// The member has to stop for the change, but the group has no quorum without it.
    #[error("stopping replica {0} would leave no quorum: add a voter, or bring one back first")]
    Needed(ReplicaId),
    /// The only voter cannot be demoted.
    #[error("replica {0} is the only voter")]
    Last(ReplicaId),
    /// The member was removed permanently, and its ID cannot be reused.
    #[error("replica {0} was removed for good: use a new ID")]
    Removed(ReplicaId),
    /// The group's protocol version is too old for the change.
    #[error("the group runs protocol version {0}, and this needs version 3: upgrade the protocol first")]
    OldVersion(u8),
}
