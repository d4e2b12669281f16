//! The error type of a session.

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Nothing was applied. The request was a read, or it went only to the member in this process, which refused every attempt.
    #[error("the group did not accept the request: {reason}; nothing was applied, try again")]
    TryAgain {
        /// The reason for the last refusal, or "no response".
        reason: &'static str,
    },
    /// No result arrived in time: whether it was applied is not known.
    #[error(
        "no response within {waited_ms} ms after {sends} attempts; the request may or may not have been \
         applied. Check that a majority is running and reachable, that the client key is the group's current one, that the leader is not overloaded, and that \
         `request_timeout_ms` suits the link"
    )]
    Unknown {
        /// The time waited, in milliseconds.
        waited_ms: u64,
        /// The number of attempts.
        sends: u32,
    },
    /// The session was evicted from the client table, so the outcome is unknown.
    #[error("the session was evicted from the client table; the request may or may not have been applied")]
    SessionLost,
    /// The session has sent a later request, so the outcome of this one is no longer stored.
    #[error(
        "a later request of the same session superseded this one, which may or may not have been applied"
    )]
    Superseded,
    /// The state is as large as a member can hold, or no quorum has room on its volumes, and the write could make it larger.
    #[error(
        "the group's memory is full, or its volumes are, and nothing was applied: delete data, or raise \
         state_bytes_max, the memory or the disk space of the members"
    )]
    Full,
    /// The command needs a feature level that some members have not announced.
    #[error("the command needs upgraded members, and nothing was applied")]
    NotUpgraded,
    /// The leader rejected the command as malformed.
    #[error("the group refused the request as malformed")]
    Refused,
}
