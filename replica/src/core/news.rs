//! Changes of a replica's state that an operator may want to know of.

use std::net::SocketAddr;

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use thiserror::Error;

/// Something that changed.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Error)]
pub enum News {
    /// This replica leads.
    #[error("leads view {view}")]
    Leads {
        /// The view.
        view: View,
    },
    /// This replica follows.
    #[error("follows replica {leader} in view {view}")]
    Follows {
        /// The view.
        view: View,
        /// Its leader.
        leader: ReplicaId,
    },
    /// A view is over for this replica.
    #[error("leaves view {view}: {why}")]
    Leaves {
        /// The view.
        view: View,
        /// Why.
        why: Departure,
    },
    /// This replica fetches what it does not know.
    #[error("has no memory of what was committed, and asks the others (view {view})")]
    Recovers {
        /// The last view that it knows of.
        view: View,
    },
    /// This follower lacks more than its leader's log holds, and fetches the state.
    #[error("was away for too long, and fetches the state; it has what came up to op {have}")]
    CatchesUp {
        /// Last op that it holds.
        have: OpNumber,
    },
    /// The state is on its way.
    #[error("has {} of {} MiB of the state that it fetches", bytes >> 20, of_bytes >> 20)]
    Fetches {
        /// What has arrived.
        bytes: u64,
        /// All of it.
        of_bytes: u64,
    },
    /// The log of a new view lacks what this one's ended with.
    #[error(
        "gives up its ops from {first} on, which the new view lacks: no client was told of them, unless an older copy of a directory was put back"
    )]
    GivesUp {
        /// The first of them.
        first: OpNumber,
    },
    /// It has everything again.
    #[error("has everything again, up to op {op}")]
    Recovered {
        /// Last op.
        op: OpNumber,
    },
    /// A member that was silent is heard again.
    #[error("replica {member} answers again")]
    Back {
        /// The member.
        member: ReplicaId,
    },
    /// A member that was silent is its leader's concern from now on.
    #[error(
        "replica {member} is not waited for here any more: replica {leader} leads, and says whether it answers"
    )]
    LeftToLeader {
        /// The member.
        member: ReplicaId,
        /// Who leads.
        leader: ReplicaId,
    },
    /// Too few logs are intact to elect a leader, and this replica has the best of the others (D10).
    #[error("compared its log with those of the other voters, and resumes voting at op {op}")]
    ResumesVoting {
        /// The view that its log belongs to.
        view: View,
        /// Its last op.
        op: OpNumber,
    },
    /// Too few reachable voters have an intact log (D10).
    #[error(
        "this replica's log may be incomplete, so the group waits for replicas {members:?}, which may hold the missing writes. Start \
         them. If they are lost for good, `paxos-demo recover --without-missing` resumes without them"
    )]
    AwaitsLogs {
        /// The voters that have not reported.
        members: ReplicaSet,
    },
    /// Acknowledged writes may be missing from every log (D13).
    #[error(
        "the logs of replicas {members:?} may be incomplete, and the others are no quorum, so the group waits. `paxos-demo recover` \
         resumes from the best log and says which writes may be missing"
    )]
    AwaitsOperator {
        /// The voters without an intact log.
        members: ReplicaSet,
    },
    /// The operator recovers the group (D13).
    #[error("the operator accepted the loss of any writes after op {last_op}")]
    LossAccepted {
        /// The last op of the best log.
        last_op: OpNumber,
    },
}

/// What an event is about, apart from its words.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// A view.
    pub view: Option<View>,
    /// Another member, or its leader.
    pub member: Option<ReplicaId>,
    /// An op.
    pub op: Option<OpNumber>,
    /// Whose packets, or where packets are to go.
    pub address: Option<SocketAddr>,
}

impl About {
    /// A member.
    pub fn member(member: ReplicaId) -> Self {
        Self { member: Some(member), ..Self::default() }
    }

    /// Also its address.
    pub fn at(self, address: SocketAddr) -> Self {
        Self { address: Some(address), ..self }
    }
}

impl News {
    /// Whether service or data is affected, so that the event is logged as a warning.
    pub(crate) fn is_warning(&self) -> bool {
        matches!(
            self,
            Self::Leaves { why: Departure::Alone, .. }
                | Self::AwaitsLogs { .. }
                | Self::AwaitsOperator { .. }
                | Self::LossAccepted { .. }
        )
    }

    /// What it is about.
    pub fn about(&self) -> About {
        let (mut view, mut member, mut op) = (None, None, None);
        match *self {
            Self::Leads { view: new } | Self::Recovers { view: new } => view = Some(new),
            Self::Leaves { view: old, .. } => view = Some(old),
            Self::Follows { view: new, leader } => (view, member) = (Some(new), Some(leader)),
            Self::Recovered { op: last } | Self::CatchesUp { have: last } => op = Some(last),
            Self::ResumesVoting { view: of, op: last } => (view, op) = (Some(of), Some(last)),
            Self::GivesUp { first } => op = Some(first),
            Self::LossAccepted { last_op } => op = Some(last_op),
            Self::Fetches { .. } | Self::AwaitsLogs { .. } | Self::AwaitsOperator { .. } => {}
            Self::Back { member: other } | Self::LeftToLeader { member: other, .. } => member = Some(other),
        }
        About { view, member, op, address: None }
    }
}

/// Why a view is over.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Error)]
pub enum Departure {
    /// Nobody hears its leader.
    #[error("its leader is silent")]
    Silence,
    /// The leader hears no quorum, or none of those that it hears acknowledges anything.
    #[error("this replica led it, and no quorum answers")]
    Alone,
    /// The leader is about to be stopped.
    #[error("this replica led it, and gives it away")]
    Handover,
    /// Its leader, or a member that needs another view to get its memory back, was started again.
    #[error("a member was started again")]
    Restart,
    /// Others have left it.
    #[error("others have left it")]
    Others,
}
