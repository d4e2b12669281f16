//! What becomes of a request that failed.

use super::session::RequestError;

/// A write failed; the variant says what became of it.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// It was not applied, and will not be. Try again, or give up.
    #[error("not applied: {0}")]
    NotApplied(Reason),
    /// It was applied, and its answer is missing.
    #[error("applied, but {0}")]
    Applied(Reason),
    /// It may have been applied, or not. Look before you repeat it, or write with a [`Ticket`](super::Ticket).
    #[error("outcome unknown: {0}")]
    Unknown(Reason),
}

impl WriteError {
    /// Why.
    pub fn reason(&self) -> &Reason {
        let (Self::NotApplied(reason) | Self::Applied(reason) | Self::Unknown(reason)) = self;
        reason
    }

    /// The same, of a write that an earlier life of its caller may have sent as well: what became of that one is not known here.
    pub(crate) fn of_ticket(self) -> Self {
        match self {
            Self::NotApplied(reason) if !matches!(reason, Reason::TooLong { .. } | Reason::Unwritable(_)) => {
                Self::Unknown(reason)
            }
            error => error,
        }
    }

    /// The same, for a request that changes nothing.
    pub(crate) fn into_reason(self) -> Reason {
        let (Self::NotApplied(reason) | Self::Applied(reason) | Self::Unknown(reason)) = self;
        reason
    }
}

/// Why a request failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// It is longer than the group takes.
    #[error("the request of {bytes} bytes exceeds the group's limit of {max}")]
    TooLong {
        /// Its length.
        bytes: usize,
        /// The longest possible.
        max: usize,
    },
    /// Its value has no serde form.
    #[error("the request cannot be encoded: {0}")]
    Unwritable(String),
    /// The leader could not read it, for it runs another release or another application; or its application panicked at the question.
    #[error(
        "the leader rejected the request: it cannot decode it (different application version?), or the \
         query panicked"
    )]
    Refused,
    /// The state is as large as a member can hold, and the command could make it larger.
    #[error("the group's memory is full: delete data, or raise state_bytes_max on the members")]
    Full,
    /// No leader took it in time.
    #[error(
        "no replica accepted the request in time: {0}; check that a majority is running with this \
         cluster.toml"
    )]
    NotServed(&'static str),
    /// No answer came in time.
    #[error("no response within {waited_ms} ms; check that a majority is running")]
    TimedOut {
        /// How long it was waited for.
        waited_ms: u64,
    },
    /// The answer is longer than the group returns, or has no serde form.
    #[error("the response is too large to return")]
    AnswerTooLong,
    /// The answer is of another release, or of another application.
    #[error("the response cannot be decoded: {0}")]
    AnswerUnreadable(String),
    /// The group has not heard of this session for so long that it forgot it.
    #[error("the session was evicted from the client table")]
    Forgotten,
    /// Its ticket is not the session's latest: the answer is not kept any more.
    #[error("a later write of the same session superseded it")]
    Superseded,
    /// This node, or client, has ended.
    #[error("the node or client has stopped: {0}")]
    Stopped(String),
    /// A local read reached a member that restarted and has not caught up yet.
    #[error("this member has not loaded its state yet: retry once it has rejoined a quorum")]
    NotLoaded,
}

impl From<RequestError> for WriteError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::TryAgain { reason } => Self::NotApplied(Reason::NotServed(reason)),
            RequestError::Unknown { waited_ms, .. } => Self::Unknown(Reason::TimedOut { waited_ms }),
            RequestError::SessionLost => Self::Unknown(Reason::Forgotten),
            RequestError::Superseded => Self::Unknown(Reason::Superseded),
            RequestError::Full => Self::NotApplied(Reason::Full),
            RequestError::Refused => Self::NotApplied(Reason::Refused),
        }
    }
}
