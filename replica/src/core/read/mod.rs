//! Linearizable reads, which take no log entry.
//!
//! The [`leader`] and, with [`quorum`] reads, a follower first send a [`query`] to a quorum of the voters. A leader
//! that holds a [`lease`] skips the query, and its kernel can then serve reads from a [`cache`].

mod cache;
mod leader;
mod lease;
mod query;
mod quorum;

use super::state::State;
use crate::machine::{RequestKind, StateMachine};
pub(crate) use cache::{CacheFill, cache_entry};
pub(crate) use lease::LeaseGrant;

/// Whether a request is a query that the group's protocol version allows.
pub(crate) fn is_query(machine: &impl StateMachine, state: &State, request: &[u8]) -> bool {
    machine.check(request, RequestKind::Read) == Some(RequestKind::Read)
        && machine.required_protocol_version(request) <= state.version().0
}

/// The state of all read paths. It is reset when the replica's role changes.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    pub lease: lease::Lease,
    pub cache: cache::CacheFills,
    pub quorum: quorum::QuorumReads,
    pub leader: leader::LeaderReads,
}
