//! The log entry type.

use bytes::Bytes;
use omnipaxos::storage::{Entry, NoSnapshot};
use serde::{Deserialize, Serialize};

/// A log entry with one client request. Clones share the command, because the library clones it for each follower.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op {
    /// The client ID, or 0 for a no-op.
    pub client: u64,
    /// The request number within the session.
    pub request: u64,
    /// The encoded command.
    pub command: Bytes,
}

impl Op {
    /// Maximum encoded size of an entry without its command: two integers and a length.
    pub const OVERHEAD_BYTES: usize = 9 + 9 + 3;

    /// Returns a no-op entry.
    pub const fn no_op() -> Self {
        Self { client: 0, request: 0, command: Bytes::new() }
    }
}

impl Entry for Op {
    type Snapshot = NoSnapshot;
}
