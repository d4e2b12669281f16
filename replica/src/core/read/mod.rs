//! Linearizable reads, which take no log entry.
//!
//! At the leader, a read waits for the first op that is sent after the read arrives (ReadIndex, L9). A quorum
//! of acks for that op shows that the replica was still the leader. All waiting reads share one op, which is
//! a no-op (barrier) if there are no writes. While the leader holds a [`lease`], reads do not wait for an op.

mod cache;
mod lease;
mod quorum;

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::OpNumber;

use super::context::Context;
use super::executor::{Read, ReadKind};
use super::sessions::Caller;
use super::state::State;
use crate::machine::{RequestKind, StateMachine, expiry_ms};
pub use cache::{CacheFill, cache_entry};
pub use lease::LeaseGrant;

/// The maximum total size of the queries waiting at the leader.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Whether a request is a query that the group's protocol version allows.
pub fn is_query(machine: &impl StateMachine, state: &State, request: &[u8]) -> bool {
    machine.check(request, RequestKind::Read) == Some(RequestKind::Read)
        && machine.required_protocol_version(request) <= state.version().0
}

/// The state of all read paths. It is reset when the replica's role changes.
#[derive(Debug, Default)]
pub struct Reads {
    pub lease: lease::Lease,
    pub cache: cache::CacheFills,
    pub quorum: quorum::QuorumReads,
    /// Each read with the op that it waits for.
    waiting: VecDeque<(OpNumber, Caller, Bytes)>,
    waiting_bytes: usize,
}

impl Reads {
    pub fn has(&self, caller: Caller) -> bool {
        self.waiting.iter().any(|(_, waiting, _)| waiting.id() == caller.id())
    }

    /// How many reads wait at the leader.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Queues a read at the leader. Returns false if the queue is full.
    pub fn push(&mut self, ctx: &mut Context, state: &State, caller: Caller, query: &[u8]) -> bool {
        if self.waiting.len() as u64 >= ctx.config.window_ops
            || self.waiting_bytes + query.len() > WAITING_BYTES_MAX
        {
            return false;
        }
        self.waiting_bytes += query.len();
        ctx.counters.reads += 1;
        self.waiting.push_back((
            state.last_op().next(),
            Caller { attempt: 0, ..caller },
            ctx.payloads.copy(query),
        ));
        true
    }

    /// Whether a read or the lease waits for an op that does not exist yet.
    pub fn needs_op(&self, now: u64, state: &State) -> bool {
        self.waiting.back().is_some_and(|(op, ..)| *op > state.last_op()) || self.lease.is_due(now)
    }

    pub fn depend_on_time(&self, machine: &impl StateMachine) -> bool {
        self.waiting.iter().any(|(_, _, query)| expiry_ms(machine, query).is_some())
    }

    /// Moves the reads that wait for an op up to `confirmed` to `ready`. Stops at a read whose data has
    /// expired by `time_ms`: it must wait for another op, because only ops advance the state machine's clock.
    pub fn release(
        &mut self,
        ready: &mut VecDeque<Read>,
        machine: &impl StateMachine,
        confirmed: OpNumber,
        time_ms: Option<u64>,
    ) {
        let has_expired =
            |query: &[u8]| time_ms.is_some_and(|now| expiry_ms(machine, query).is_some_and(|end| end <= now));
        while self.waiting.front().is_some_and(|(op, _, query)| *op <= confirmed && !has_expired(query))
            && let Some((_, caller, query)) = self.waiting.pop_front()
        {
            self.waiting_bytes -= query.len();
            ready.push_back(Read { kind: ReadKind::Leader, caller, query, time_ms: time_ms.unwrap_or(0) });
        }
    }
}
