//! What a session sends to the member in its own process, instead of datagrams.

use bytes::Bytes;

use crate::wire::message::{Conditions, FragmentAck};

/// A message for the member in this process. It is never lost, duplicated or encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalMessage {
    /// A whole [request](crate::wire::message::ClientRequest) of any length. It shares the command with its session.
    Request {
        /// The session ID.
        client: u64,
        /// The request's number within the session.
        request: u64,
        /// The transmission's number.
        attempt: u16,
        /// The command or query.
        command: Bytes,
        /// The conditions of an ordered write.
        conditions: Option<Conditions>,
    },
    /// Asks for an announced result, or for the leader.
    Ask(FragmentAck),
}

impl LocalMessage {
    /// Returns how much memory the message keeps alive.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Request { command, .. } = self { command.len() } else { 0 }
    }
}
