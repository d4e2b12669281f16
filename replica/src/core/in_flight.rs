//! The requests that the leader has accepted but not yet committed, by client session.
//!
//! They are not in the replicated client table because they may never commit. After a view change, such an
//! entry would suppress the client's retries for ever (C9). This map is discarded when the leader steps down.

use std::collections::hash_map::{Entry, HashMap};
use std::net::SocketAddr;

#[derive(Copy, Clone, Debug)]
struct PendingRequest {
    request: u64,
    reply_to: SocketAddr,
}

/// How a request relates to its session's request in flight.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum InFlightLookup {
    /// The session has no request in flight.
    Absent,
    /// An earlier request is in flight, which the client has abandoned.
    Newer,
    /// The same request is in flight. The reply goes to the address of the latest retry.
    Duplicate,
    /// A later request is in flight.
    Stale,
}

/// Accepted requests that wait for their commit.
#[derive(Clone, Debug, Default)]
pub struct InFlight {
    by_client: HashMap<u64, PendingRequest, ahash::RandomState>,
}

impl InFlight {
    /// Classifies a request. A duplicate updates the reply address.
    pub fn lookup(&mut self, client: u64, request: u64, from: SocketAddr) -> InFlightLookup {
        let Some(pending) = self.by_client.get_mut(&client) else { return InFlightLookup::Absent };
        match request.cmp(&pending.request) {
            std::cmp::Ordering::Greater => InFlightLookup::Newer,
            std::cmp::Ordering::Equal => {
                pending.reply_to = from;
                InFlightLookup::Duplicate
            }
            std::cmp::Ordering::Less => InFlightLookup::Stale,
        }
    }

    /// Records an accepted request. It replaces the session's earlier request, which still commits but gets no reply.
    pub fn insert(&mut self, client: u64, request: u64, reply_to: SocketAddr) {
        self.by_client.insert(client, PendingRequest { request, reply_to });
    }

    /// Whether this request, or a later one of its session, is in flight.
    pub(super) fn has_reached(&self, client: u64, request: u64) -> bool {
        self.by_client.get(&client).is_some_and(|pending| pending.request >= request)
    }

    /// Removes a committed request, and returns its reply address if the client is still waiting.
    pub fn complete(&mut self, client: u64, request: u64) -> Option<SocketAddr> {
        match self.by_client.entry(client) {
            Entry::Occupied(pending) if pending.get().request == request => Some(pending.remove().reply_to),
            _ => None,
        }
    }

    /// Number of sessions with a request in flight.
    pub fn len(&self) -> usize {
        self.by_client.len()
    }

    /// Whether nothing is in flight.
    pub fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }
}
