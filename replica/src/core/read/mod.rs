//! Linearizable reads, which take no log entry.
//!
//! At the leader, a read waits for the first op that is sent after it arrives (ReadIndex, L9). A quorum for that op shows that the
//! replica still led at that time. All waiting reads share one op, which is a barrier if nobody writes. Under a [`lease`] they need none.

mod cache;
mod lease;
mod quorum;

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::OpNumber;

use super::action::Warning;
use super::context::{Context, NEVER};
use super::large::RESULT_BYTES_MAX;
use super::peers::Peers;
use super::service::Service;
use super::sessions::{Caller, Sessions, fitting};
use super::state::State;
use crate::machine::StateMachine;
use crate::wire::message::{ReplyStatus, part_bytes_max};
pub use cache::Asked;
pub use lease::LeaseGrant;

/// Result bytes per step. The remaining reads run after the inputs that arrived meanwhile.
const BYTES_AT_ONCE: usize = 4 << 20;
/// Query bytes that may wait at the leader.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// What a read borrows.
pub struct Source<'a, M> {
    pub state: &'a State,
    pub peers: &'a Peers,
    pub service: &'a Service<M>,
}

impl<M: StateMachine> Source<'_, M> {
    fn fits_datagram(&self, result: &[u8]) -> bool {
        result.len() <= part_bytes_max(self.peers.client_payload_bytes())
    }

    /// Answers from the applied state, unless the query panics or its `result` needs fragments.
    fn answer(
        &self,
        ctx: &mut Context,
        caller: Caller,
        query: &[u8],
        time_ms: u64,
        result: &mut Vec<u8>,
    ) -> bool {
        result.clear();
        let is_answered = self.service.try_read_at(query, time_ms, result) && self.fits_datagram(result);
        if is_answered {
            caller.reply(ctx, self.state, ReplyStatus::Ok, result);
        }
        is_answered
    }
}

/// All read state. It ends with the replica's role.
#[derive(Debug, Default)]
pub struct Reads {
    pub lease: lease::Lease,
    pub cache: cache::CacheFills,
    pub quorum: quorum::QuorumReads,
    /// Each read with the op that it waits for.
    waiting: VecDeque<(OpNumber, Caller, Bytes)>,
    waiting_bytes: usize,
    /// When to continue with reads that did not fit one step.
    resume_at: Option<u64>,
    result: Vec<u8>,
}

impl Reads {
    pub fn deadline(&self) -> u64 {
        self.resume_at.unwrap_or(NEVER)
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
        self.waiting.iter().any(|(_, _, query)| machine.ends_ms(query).is_some())
    }

    /// Answers a read that accepts stale state. Returns false if the leader has to do it.
    pub fn answer_stale(
        &mut self,
        ctx: &mut Context,
        source: &Source<'_, impl StateMachine>,
        caller: Caller,
        query: &[u8],
        time_ms: u64,
    ) -> bool {
        source.answer(ctx, caller, query, time_ms, &mut self.result)
    }

    /// Answers the reads that wait for an op up to `confirmed`. Stops at one whose result has expired by `time_ms`, because only an op
    /// moves the state machine's clock.
    pub fn answer(
        &mut self,
        ctx: &mut Context,
        source: &Source<'_, impl StateMachine>,
        sessions: &mut Sessions,
        confirmed: OpNumber,
        time_ms: Option<u64>,
    ) {
        let Source { state, service, .. } = *source;
        let has_expired = |query: &[u8]| {
            time_ms.is_some_and(|now| service.machine().ends_ms(query).is_some_and(|end| end <= now))
        };
        let mut bytes = 0;
        self.resume_at = None;
        while self.waiting.front().is_some_and(|(op, _, query)| *op <= confirmed && !has_expired(query)) {
            if bytes >= BYTES_AT_ONCE {
                self.resume_at = Some(ctx.now);
                return;
            }
            let Some((_, caller, query)) = self.waiting.pop_front() else { return };
            self.waiting_bytes -= query.len();
            self.result.clear();
            if !service.try_read_at(&query, time_ms.unwrap_or(0), &mut self.result) {
                ctx.warn(Warning::QuestionPanicked);
                caller.reply(ctx, state, ReplyStatus::BadRequest, &[]);
                continue;
            }
            bytes += self.result.len();
            let result = fitting(&self.result, RESULT_BYTES_MAX);
            if source.fits_datagram(result) {
                self.cache.on_answered(ctx, caller, &query);
                caller.reply(ctx, state, ReplyStatus::Ok, result);
            } else {
                sessions.offer_result(ctx, state, caller, result);
            }
        }
    }
}
