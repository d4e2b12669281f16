//! The crate's errors.

/// An error of a [`Node`](crate::Node).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The list of members is invalid.
    #[error("invalid members: {0}")]
    Members(String),
    /// raft-rs has refused its configuration or storage.
    #[error(transparent)]
    Raft(#[from] raft::Error),
    /// The socket, the kernel programs or the directory have failed.
    #[error(transparent)]
    Transport(#[from] electrode::Error),
    /// The storage has lost entries that the `Ready` loop had persisted.
    #[error(
        "this member acknowledged entry {acknowledged}, but its storage has lost the persisted entries after {stored}: \
         remove the member, and add it with a new ID and an empty directory"
    )]
    StorageBehind {
        /// The index of an acknowledged entry.
        acknowledged: u64,
        /// The last index of the storage.
        stored: u64,
    },
    /// The leader's entries cannot be decoded.
    #[error("the entries up to index {0} are malformed: check that all members run compatible versions")]
    Malformed(u64),
    /// The closure of [`Node::configure`](crate::Node::configure) has changed more than settings.
    #[error("`configure` has changed the term, vote, role or log: use the node's own methods for that")]
    NotASetting,
    /// The node has stopped after an error that it has already returned.
    #[error("the node has stopped after an earlier error")]
    Stopped,
}

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;
