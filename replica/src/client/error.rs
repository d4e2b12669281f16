//! Errors of reads and writes.

use super::session::RequestError;

/// A failed write. The variant tells whether the command was applied.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The command was not and will not be applied. It is safe to retry.
    #[error("not applied: {0}")]
    NotApplied(Reason),
    /// The command was applied, but its response is unavailable.
    #[error("applied, but {0}")]
    Applied(Reason),
    /// The command may have been applied, or may still be. Check before retrying, or write with a
    /// [`Ticket`](super::Ticket).
    #[error("outcome unknown: {0}")]
    Unknown(Reason),
}

impl WriteError {
    /// Returns the cause.
    pub fn reason(&self) -> &Reason {
        let (Self::NotApplied(reason) | Self::Applied(reason) | Self::Unknown(reason)) = self;
        reason
    }

    /// Adjusts the error for a write with a ticket. The caller may have sent it before a restart, so its outcome is unknown.
    pub(crate) fn for_ticket(self) -> Self {
        match self {
            Self::NotApplied(reason) if !matches!(reason, Reason::TooLong { .. } | Reason::Unwritable(_)) => {
                Self::Unknown(reason)
            }
            error => error,
        }
    }

    /// Returns only the cause, which is all that matters for a read.
    pub(crate) fn into_reason(self) -> Reason {
        let (Self::NotApplied(reason) | Self::Applied(reason) | Self::Unknown(reason)) = self;
        reason
    }
}

/// Why a request failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The request exceeds the group's size limit.
    #[error("the request of {bytes} bytes exceeds the group's limit of {max}")]
    TooLong {
        /// The request's size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The request cannot be serialised.
    #[error("the request cannot be encoded: {0}")]
    Unwritable(String),
    /// The leader runs a different release or application and cannot decode the request, or the
    /// application refused it or panicked.
    #[error(
        "the leader rejected the request: it cannot decode it (different application version?), or the \
         application refused it or panicked"
    )]
    Refused,
    /// The state has reached a member's size limit, or no quorum has room on its volumes, and the command could grow
    /// the state. [`Status::volumes_full`](crate::Status::volumes_full) tells the two causes apart.
    #[error(
        "the group's memory is full, or its volumes are: delete data, or raise state_bytes_max, the memory or \
         the disk space of the members"
    )]
    Full,
    /// No leader accepted the request in time.
    #[error(
        "no replica accepted the request in time: {0}; check that a majority is running with this \
         cluster.toml, that the client key is the group's current one, and that the leader is not overloaded or replaying its log"
    )]
    NotServed(&'static str),
    /// No response arrived in time.
    #[error(
        "no response within {waited_ms} ms; check that a majority is running, that the client key is the group's current one, that the leader is not overloaded, \
         and that its state machine keeps up"
    )]
    TimedOut {
        /// The time waited, in milliseconds.
        waited_ms: u64,
    },
    /// A write's response exceeds [`App::RESPONSE_BYTES_MAX`](crate::App::RESPONSE_BYTES_MAX), or a response cannot be serialised.
    #[error("the response is too large to return; for a write, raise the application's RESPONSE_BYTES_MAX")]
    AnswerTooLong,
    /// A read's response exceeds the size limit, which no setting raises.
    #[error(
        "the response of {bytes} bytes exceeds the limit of {max} for a read: return the result in pages"
    )]
    ReadTooLong {
        /// The size of the encoded response.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The response cannot be decoded: it is from a different release or application, or its encoding would have changed it.
    #[error("the response cannot be decoded: {0}")]
    AnswerUnreadable(String),
    /// The session was inactive and has been evicted from the client table.
    #[doc(alias = "SessionExpired")]
    #[error("the session was evicted from the client table")]
    Forgotten,
    /// The ticket is not the session's latest, so its response is no longer stored.
    #[error("a later write of the same session superseded it")]
    Superseded,
    /// This node or client has stopped.
    #[error("the node or client has stopped: {0}")]
    Stopped(String),
    /// A local read reached a member that restarted and has not caught up yet, or whose state is known to differ.
    #[error("this member has not loaded its state yet, or must repair it: retry once it is ready")]
    NotLoaded,
    /// The write was [fenced](crate::Writer::in_view) by a view that has ended.
    #[error("the view that the write was restricted to has ended")]
    Fenced,
    /// An earlier write of the same [`Writer`](crate::Writer) was not applied, or its outcome is unknown.
    #[error("an earlier write of this writer failed: create a new writer to continue")]
    EarlierWriteFailed,
    /// A state machine on disk returned an error for the query, and no other member could take over.
    #[error("the read failed: {0}")]
    ReadFailed(String),
    /// The group cannot [sync](crate::Client::sync) its writes.
    #[error("cannot wait for a sync: {0}")]
    SyncUnavailable(&'static str),
    /// The group was recovered or created again after earlier writes were acknowledged, and before a [sync](crate::Client::sync) covered them.
    #[error(
        "earlier writes may be lost, because the group was recovered or created again before they were known to be synced: check or repeat them"
    )]
    WritesLost,
    /// The client has left its cluster, because the members' host names now lead to another.
    #[error(
        "the host names now lead to a group that is not known to have the same cluster ID; check DNS, and whether \
         the group was created again"
    )]
    OtherCluster,
    /// The command needs a [feature level](crate::App::required_feature_level) that some members have not announced.
    #[error("the command needs upgraded members: upgrade or start replicas {members:?}, or remove them")]
    #[non_exhaustive]
    NotUpgraded {
        /// The IDs of those members.
        members: Vec<u8>,
    },
    /// The history that a [`Watcher`](crate::Watcher) has followed has ended, so its cursor means nothing any more.
    #[error(
        "the group was recovered, restored or created again: discard what this watcher has received, and start a new one"
    )]
    StartOver,
    /// The member already serves as many watchers as it can.
    #[error(
        "the member already serves its limit of {max} watchers: drop some, or spread them over the followers with follower_reads"
    )]
    #[non_exhaustive]
    TooManyWatchers {
        /// The limit.
        max: usize,
    },
    /// The application cannot watch the query.
    #[error(
        "the application cannot watch this query: it does not implement `watch`, cannot decode the query, has refused it or has panicked"
    )]
    WatchRefused,
    /// The leader runs a release without watches.
    #[error("the leader cannot serve watches: upgrade the members to release 0.3.0")]
    WatchUnsupported,
}

impl From<RequestError> for WriteError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::TryAgain { reason } => Self::NotApplied(Reason::NotServed(reason)),
            RequestError::Unknown { waited_ms, .. } => Self::Unknown(Reason::TimedOut { waited_ms }),
            RequestError::SessionLost => Self::Unknown(Reason::Forgotten),
            RequestError::Superseded => Self::Unknown(Reason::Superseded),
            RequestError::Full => Self::NotApplied(Reason::Full),
            RequestError::NotUpgraded => Self::NotApplied(Reason::NotUpgraded { members: Vec::new() }),
            RequestError::Refused => Self::NotApplied(Reason::Refused),
        }
    }
}
