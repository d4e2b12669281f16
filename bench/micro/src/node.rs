//! What the nodes that run other consensus libraries have in common.

use std::error::Error;
use std::net::SocketAddr;

use bytes::Bytes;
use electrode::Endpoint;
use electrode::transport::Transport;
use electrode::types::ReplicaId;

/// The result of a node's operations.
pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The consensus library's current view, leader and log indexes.
#[derive(Copy, Clone, Default)]
pub struct Progress {
    /// The term or ballot.
    pub view: u64,
    /// The leader, if it is known.
    pub leader: Option<ReplicaId>,
    /// The first index in the log.
    pub first: u64,
    /// The last index in the log.
    pub last: u64,
    /// The last committed index.
    pub commit: u64,
}

/// A client's write. Client 0 marks an empty entry.
#[derive(Copy, Clone)]
pub struct Write<'a> {
    /// The client's ID.
    pub client: u64,
    /// The client's request number.
    pub request: u64,
    /// The command for the state machine.
    pub command: &'a [u8],
}

/// The state machine of a node, and the code that serves its clients. By default, a front end has no clients.
pub trait Frontend {
    /// Creates the front end of member `me`, with an empty state.
    fn new(me: ReplicaId, datagram_bytes_max: usize) -> Self;

    /// Applies the next entry.
    fn apply(&mut self, write: Write<'_>);

    /// Returns the index of the last applied entry.
    fn applied(&self) -> u64;

    /// Encodes the state.
    fn snapshot(&self) -> Bytes;

    /// Replaces the state with a snapshot.
    fn restore(&mut self, snapshot: &[u8]) -> Result<()>;

    /// Records the library's state. Call this before applying entries and after proposing them.
    fn set_progress(&mut self, _progress: Progress) {}

    /// Handles a client's datagram. Calls `propose` if it completes a new write.
    fn on_datagram(&mut self, _from: SocketAddr, _payload: &[u8], _propose: impl FnOnce(Write<'_>)) {}

    /// Returns the number of a new query, if reads have arrived since the last one.
    fn take_read_query(&mut self) -> Option<u64> {
        None
    }

    /// Serves the reads up to those of this query, once `index` is applied.
    fn on_read_index(&mut self, _query: u64, _index: u64) {}

    /// Queues the replies to status requests.
    fn answer_status_requests(&mut self, _endpoint: &Endpoint) -> Result<()> {
        Ok(())
    }

    /// Passes each queued reply to `send`.
    fn send_replies(&mut self, _send: impl FnMut(SocketAddr, &[u8]) -> Result<()>) -> Result<()> {
        Ok(())
    }
}

/// Converts a node ID of OmniPaxos or raft-rs, which start at 1, to a replica ID, which starts at 0.
pub fn member_of(id: u64) -> Option<ReplicaId> {
    id.checked_sub(1).and_then(|index| u8::try_from(index).ok()).map(ReplicaId)
}

/// Sends a consensus library's message without reordering it.
///
/// Messages normally travel as unacknowledged datagrams. Large ones use the reliable stream, and so do later
/// messages until that stream has drained.
pub fn send_in_order(transport: &mut Transport, to: ReplicaId, message: &[u8]) {
    match transport.queued_bytes(to) {
        0 => transport.send_unreliable(to, message),
        _ => transport.send(to, message),
    };
}
