//! Reads at the leader (ReadIndex, L9): a read is served from the applied state once a quorum has confirmed the
//! view, and the leader has applied what it knew to be committed.
//!
//! The confirmation is a [query](super::query) that was first sent after the read arrived. All reads that arrive while
//! one query is in flight share the next. An op that was first sent after the read arrived proves as much once it is
//! applied. A read waits for such an op only if its result depends on a time that no op has reached yet.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::query::{self, Queries};
use crate::core::context::{Context, NEVER};
use crate::core::executor::{Read, ReadKind};
use crate::core::plant::PlantedBug;
use crate::core::sessions::Caller;
use crate::core::state::State;
use crate::machine::{StateMachine, expiry_ms};

/// The maximum total size of the waiting reads.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The backoff leaves room for this many retransmissions before the leader steps down.
const RETRIES_MIN: u64 = 8;

#[derive(Debug)]
struct WaitingRead {
    caller: Caller,
    query: Bytes,
    arrived_at: u64,
    /// The op that must be applied first.
    read_index: OpNumber,
    /// The first query and the first op that are sent after the read's arrival.
    next_query: u64,
    next_op: OpNumber,
}

#[derive(Debug, Default)]
pub(crate) struct LeaderReads {
    waiting: VecDeque<WaitingRead>,
    /// The reads that wait for their `next_op` to advance the state machine's clock. They hold up no others.
    expired: VecDeque<WaitingRead>,
    bytes: usize,
    queries: Queries,
    /// The number of the last query that a quorum has answered.
    confirmed: u64,
}

fn is_lone_voter(ctx: &Context, state: &State) -> bool {
    state.voters().is_quorum(ReplicaSet::EMPTY.with(ctx.config.me))
}

impl LeaderReads {
    pub(crate) fn has(&self, caller: Caller) -> bool {
        self.waiting.iter().chain(&self.expired).any(|read| read.caller.id() == caller.id())
    }

    pub(crate) fn has_only_watches(&self) -> bool {
        self.waiting.iter().chain(&self.expired).all(|read| read.caller.is_watch())
    }

    pub(crate) fn count(&self) -> usize {
        self.waiting.len() + self.expired.len()
    }

    /// Queues a read, unless the queue is full. The view's log started with the ops up to `inherited_op`.
    pub(crate) fn push(
        &mut self,
        ctx: &mut Context,
        state: &State,
        inherited_op: OpNumber,
        caller: Caller,
        query: &[u8],
    ) -> bool {
        if self.count() as u64 >= ctx.config.window_ops || self.bytes + query.len() > WAITING_BYTES_MAX {
            return false;
        }
        self.bytes += query.len();
        ctx.counters.reads += 1;
        let reused =
            self.queries.in_flight().filter(|_| ctx.planted(PlantedBug::ReadReusesEarlierConfirmation));
        self.waiting.push_back(WaitingRead {
            caller: Caller { attempt: 0, ..caller },
            query: ctx.payloads.copy(query),
            arrived_at: ctx.now,
            // Only an op of this view shows which inherited ops are committed (L10).
            read_index: match ctx.planted(PlantedBug::ReadBeforeInheritedOpsApply) {
                true => state.commit(),
                false => state.commit().max(inherited_op.next()),
            },
            next_query: reused.map_or(query::next_number(ctx), |query| query.number),
            next_op: state.last_op().next(),
        });
        true
    }

    /// Returns the oldest read that no query has confirmed.
    fn first_unconfirmed(&self) -> Option<&WaitingRead> {
        self.waiting.get(self.waiting.partition_point(|read| read.next_query <= self.confirmed))
    }

    /// Sends a query if reads need one. A change of voters replaces the query in flight.
    pub(crate) fn send_query(&mut self, ctx: &mut Context, state: &State) {
        let voters = state.voters();
        if self.first_unconfirmed().is_none() || is_lone_voter(ctx, state) {
            self.queries.abandon();
        } else if self.queries.in_flight().is_none_or(|query| query.voters != voters) {
            self.queries.send(ctx, voters, voters.voters());
        }
    }

    pub(crate) fn on_tail(
        &mut self,
        ctx: &Context,
        state: &State,
        from: ReplicaId,
        number: u64,
        last: OpNumber,
    ) {
        if self.queries.on_tail(ctx, from, number, last).is_some_and(|query| query.voters == state.voters()) {
            self.confirmed = number;
        }
    }

    /// Returns when the query in flight is retransmitted.
    pub(crate) fn deadline(&self, ctx: &Context) -> u64 {
        self.queries.in_flight().map_or(NEVER, |query| {
            let backoff_ns = self.queries.retry_ns(ctx).saturating_mul(2u64.saturating_pow(query.retries));
            query.last_sent_at
                + backoff_ns.min(ctx.config.step_down_ns / RETRIES_MIN).max(ctx.config.repair_retry_ns)
        })
    }

    pub(crate) fn tick(&mut self, ctx: &mut Context) {
        if ctx.now >= self.deadline(ctx) {
            self.queries.retransmit(ctx);
        }
    }

    /// Returns since when a read has been waiting for the query in flight.
    pub(crate) fn stalled_since(&self) -> u64 {
        let waiting = self.queries.in_flight().zip(self.first_unconfirmed());
        waiting.map_or(NEVER, |(query, read)| query.sent_at.max(read.arrived_at))
    }

    /// Whether a read waits for an op that does not exist yet.
    pub(crate) fn needs_op(&self, state: &State) -> bool {
        self.waiting.back().map(|read| read.read_index).max(self.expired.back().map(|read| read.next_op))
            > Some(state.last_op())
    }

    /// Moves the reads that may be served at the cluster time `now_ms` to `ready`. With `has_lease`, they need no confirmation.
    pub(crate) fn release(
        &mut self,
        ctx: &Context,
        state: &State,
        (ready, machine): (&mut VecDeque<Read>, &impl StateMachine),
        now_ms: u64,
        has_lease: bool,
    ) {
        let Self { waiting, expired, bytes, .. } = self;
        let mut serve = |WaitingRead { caller, query, .. }, time_ms| {
            *bytes -= query.len();
            ready.push_back(Read { kind: ReadKind::Leader, caller, query, time_ms });
        };
        // The op has set the state machine's clock, so these reads need no time.
        for queue in [&mut *expired, &mut *waiting] {
            let count = queue.partition_point(|read| read.next_op <= state.applied());
            queue.drain(..count).for_each(|read| serve(read, 0));
        }
        let confirmed = if is_lone_voter(ctx, state) { u64::MAX } else { self.confirmed };
        let count = waiting.partition_point(|read| {
            has_lease || read.next_query <= confirmed && read.read_index <= state.applied()
        });
        let is_timer_due =
            count > 0 && !has_lease && machine.next_timer_ms().is_some_and(|due_ms| due_ms <= now_ms);
        for read in waiting.drain(..count) {
            let expires_at_ms = if read.caller.is_watch() { None } else { expiry_ms(machine, &read.query) };
            if is_timer_due || expires_at_ms.is_some_and(|end_ms| end_ms <= now_ms) {
                expired.push_back(read);
            } else {
                serve(read, expires_at_ms.map_or(0, |_| now_ms));
            }
        }
    }
}
