//! Why a request failed.

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Nothing was applied: it was a read, or no copy left this process and all were refused.
    #[error("the group did not accept the request: {reason}; nothing was applied, try again")]
    TryAgain {
        /// What the replicas said, if they said something.
        reason: &'static str,
    },
    /// No result arrived in time: whether it was applied is not known.
    #[error(
        "no response within {waited_ms} ms after {sends} attempts; the request may or may not have been \
         applied. Check that a majority is running and reachable, and that `request_timeout_ms` suits the link"
    )]
    Unknown {
        /// How long it was waited for.
        waited_ms: u64,
        /// Copies sent.
        sends: u32,
    },
    /// The group forgot the session: whether the request was applied is not known.
    #[error("the session was evicted from the client table; the request may or may not have been applied")]
    SessionLost,
    /// The session has asked for something later since: whether this was applied is not known any more.
    #[error(
        "a later request of the same session superseded this one, which may or may not have been applied"
    )]
    Superseded,
    /// The state is as large as a member can hold, and the write could make it larger.
    #[error(
        "the group's memory is full and nothing was applied: delete data, or raise state_bytes_max in the \
         members' cluster.toml"
    )]
    Full,
    /// The command makes no sense to the group.
    #[error("the group refused the request as malformed")]
    Refused,
}
