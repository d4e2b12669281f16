//! Quorum reads (L16): a follower asks a quorum for the last op (tail) of their logs, and reads once it has
//! applied the highest of these ops.
//!
//! Quorum reads need no clocks, and avoid the leader if enough followers are up. All reads that arrive while
//! one query is in flight share the next query. A read is redirected to the leader if it takes too long,
//! depends on the time, or has a result larger than one datagram.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::query::{BACKOFF_TIMEOUTS, Queries, Query};
use crate::core::context::{Context, NEVER};
use crate::core::executor::{Read, ReadKind};
use crate::core::plant::PlantedBug;
use crate::core::sessions::Caller;
use crate::core::state::State;
use crate::machine::StateMachine;
use crate::wire::message::{LOCAL, READ};

/// The timeout of a quorum read, in retry intervals.
const TIMEOUT_RETRIES: u64 = 4;

type Requests = Vec<(Caller, Bytes)>;

#[derive(Debug, Default)]
pub(crate) struct QuorumReads {
    queries: Queries,
    /// The reads that wait for the next query.
    queued: Requests,
    /// The reads that arrived before the query in flight was sent.
    asked: Requests,
    /// Queries that a quorum has answered, and whose reads wait until the highest reported op is applied.
    confirmed: VecDeque<(Query, Requests)>,
    /// The total number of reads in `queued`, `asked` and `confirmed`.
    count: u64,
    paused_until: u64,
}

impl QuorumReads {
    fn timeout_at(&self, ctx: &Context) -> u64 {
        let timeout = TIMEOUT_RETRIES * self.queries.retry_ns(ctx).max(2 * ctx.config.commit_notice_delay_ns);
        let oldest = self.confirmed.front().map(|(query, _)| query).or(self.queries.in_flight());
        oldest.map_or(NEVER, |query| query.sent_at + timeout)
    }

    pub(crate) fn deadline(&self, ctx: &Context) -> u64 {
        let query = self.queries.in_flight().filter(|query| query.retries == 0);
        query.map_or(NEVER, |query| query.sent_at + self.queries.retry_ns(ctx)).min(self.timeout_at(ctx))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn awaits_commit(&self) -> bool {
        !self.confirmed.is_empty()
    }

    /// Queues a request if it is a read that this follower can answer.
    pub(crate) fn push(
        &mut self,
        ctx: &mut Context,
        state: &State,
        machine: &impl StateMachine,
        caller: Caller,
        query: &[u8],
    ) -> bool {
        let accepts = ctx.config.follower_reads
            && caller.request & (READ | LOCAL) == READ
            && ctx.now >= self.paused_until
            && self.count < ctx.config.window_ops
            // Only a local query can be longer. The leader has a limit for the memory of such queries.
            && query.len() <= ctx.config.payload_bytes_max
            && ctx.catch_panic(|| {
                caller.is_watch() || super::is_query(machine, state, query) && machine.expires_at_ms(query).is_none()
            }) == Some(true);
        if accepts {
            let reuses =
                self.queries.in_flight().is_some() && ctx.planted(PlantedBug::ReadReusesEarlierQuorumRead);
            let reads = if reuses { &mut self.asked } else { &mut self.queued };
            reads.push((caller, ctx.payloads.copy(query)));
            self.count += 1;
        }
        accepts
    }

    pub(crate) fn on_tail(&mut self, ctx: &Context, from: ReplicaId, number: u64, last: OpNumber) {
        if let Some(query) = self.queries.on_tail(ctx, from, number, last) {
            self.confirmed.push_back((query, std::mem::take(&mut self.asked)));
        }
    }

    /// Moves the reads of each confirmed query to `ready` once its highest op is applied.
    pub(crate) fn release(
        &mut self,
        ctx: &mut Context,
        state: &State,
        ready: &mut VecDeque<Read>,
        time_ms: u64,
    ) {
        while let Some((Query { voters, .. }, reads)) =
            self.confirmed.pop_front_if(|(query, _)| query.highest_op <= state.applied())
        {
            self.count -= reads.len() as u64;
            for (caller, query) in reads {
                // If the voters have changed, a new quorum need not overlap with the one that responded, so redirect the read.
                if voters == state.voters() {
                    ready.push_back(Read { kind: ReadKind::Quorum, caller, query, time_ms });
                } else {
                    ctx.counters.requests_not_leader += 1;
                    caller.redirect(ctx, state);
                }
            }
        }
    }

    /// Sends a query on behalf of the new reads, unless one is in flight.
    pub(crate) fn send_query(&mut self, ctx: &mut Context, state: &State) {
        if self.queries.in_flight().is_none() && !self.queued.is_empty() {
            self.asked = std::mem::take(&mut self.queued);
            self.queries.send(ctx, state.voters(), default_targets(ctx.config.me, state));
        }
    }

    /// Queries all voters if the first targets do not respond. On timeout, which also occurs if this replica
    /// lags, redirects all reads to the leader.
    pub(crate) fn tick(&mut self, ctx: &mut Context, state: &State) {
        if ctx.now >= self.timeout_at(ctx) {
            self.queries.abandon();
            self.paused_until = ctx.now + BACKOFF_TIMEOUTS * ctx.config.leader_timeout_ns;
            ctx.counters.requests_not_leader += std::mem::take(&mut self.count);
            let confirmed = self.confirmed.drain(..).flat_map(|(_, reads)| reads);
            let reads = confirmed.chain(self.asked.drain(..)).chain(self.queued.drain(..));
            reads.for_each(|(caller, _)| caller.redirect(ctx, state));
        } else if ctx.now >= self.deadline(ctx) {
            self.queries.retransmit(ctx);
        }
    }
}

/// Returns just enough voters to form a quorum with `me`. It takes those whose IDs follow `me`, which spreads
/// the load, and the leader only as a last resort.
fn default_targets(me: ReplicaId, state: &State) -> ReplicaSet {
    let voters = state.voters();
    let others = voters.voters().without(me).without(state.leader());
    let ring = others.iter().filter(|other| *other > me).chain(others.iter().filter(|other| *other < me));
    ring.chain([state.leader()]).take(voters.quorum() - usize::from(voters.has(me))).collect()
}
