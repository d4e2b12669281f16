//! Quorum reads (L16): a follower asks a quorum for the last op (tail) of their logs, and reads once it has
//! applied the highest of these ops.
//!
//! Quorum reads need no clocks, and avoid the leader if enough followers are up. All reads that arrive while
//! one query is in flight share the next query. A read is redirected to the leader if it takes too long,
//! depends on the time, or has a result larger than one datagram.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::flow::Rtt;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use crate::core::action::Action;
use crate::core::context::{Context, NEVER};
use crate::core::executor::{Read, ReadKind};
use crate::core::plant::PlantedBug;
use crate::core::sessions::Caller;
use crate::core::state::State;
use crate::machine::StateMachine;
use crate::wire::message::{LOCAL, READ};
use crate::wire::voters::Voters;

/// The timeout of a quorum read, in retry intervals.
const TIMEOUT_RETRIES: u64 = 4;
/// How long quorum reads pause after a timeout, and how long slow voters are avoided, in leader timeouts.
const BACKOFF_TIMEOUTS: u64 = 3;

/// One query, and the reads that arrived before it was sent.
#[derive(Debug)]
struct Query {
    number: u64,
    sent_at: u64,
    voters: Voters,
    responded: ReplicaSet,
    highest_op: OpNumber,
    targets: ReplicaSet,
    /// When the query was extended to all voters, because its first targets were too slow.
    widened_at: Option<u64>,
    reads: Vec<(Caller, Bytes)>,
}

#[derive(Debug, Default)]
pub struct QuorumReads {
    queued: Vec<(Caller, Bytes)>,
    in_flight: Option<Query>,
    /// Queries that a quorum has answered, and that wait until the highest reported op is applied.
    confirmed: VecDeque<Query>,
    /// The total number of reads in `queued`, `in_flight` and `confirmed`.
    count: u64,
    /// The voters that responded first when all were queried, and the time until which they are the preferred targets.
    fastest: (ReplicaSet, u64),
    paused_until: u64,
    /// The round trip to the voter that completes a quorum.
    rtt: Rtt,
    /// The most recent query that timed out. Late responses to it still provide round-trip samples.
    expired: Option<Query>,
}

impl QuorumReads {
    fn retry_ns(&self, ctx: &Context) -> u64 {
        // Add at least 25 % for jitter, because the variance estimate drops to zero after many equal samples.
        let measured = self.rtt.timeout_ns().max(self.rtt.smoothed_ns().map(|rtt| rtt + rtt / 4));
        measured.unwrap_or(0).min(ctx.config.leader_timeout_ns).max(ctx.config.repair_retry_ns)
    }

    fn timeout_at(&self, ctx: &Context) -> u64 {
        let timeout = TIMEOUT_RETRIES * self.retry_ns(ctx).max(2 * ctx.config.commit_notice_delay_ns);
        self.confirmed.front().or(self.in_flight.as_ref()).map_or(NEVER, |query| query.sent_at + timeout)
    }

    pub fn deadline(&self, ctx: &Context) -> u64 {
        let in_flight = self.in_flight.as_ref().filter(|in_flight| in_flight.widened_at.is_none());
        in_flight.map_or(NEVER, |in_flight| in_flight.sent_at + self.retry_ns(ctx)).min(self.timeout_at(ctx))
    }

    pub fn is_idle(&self) -> bool {
        self.count == 0
    }

    pub fn awaits_commit(&self) -> bool {
        !self.confirmed.is_empty()
    }

    /// Queues a request if it is a read that this follower can answer.
    pub fn push(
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
            && ctx.catch_panic(|| {
                super::is_query(machine, state, query) && machine.expires_at_ms(query).is_none()
            }) == Some(true);
        if accepts {
            let sent =
                self.in_flight.as_mut().filter(|_| ctx.planted(PlantedBug::READ_REUSES_EARLIER_QUORUM_READ));
            sent.map_or(&mut self.queued, |in_flight| &mut in_flight.reads)
                .push((caller, ctx.payloads.copy(query)));
            self.count += 1;
        }
        accepts
    }

    pub fn on_tail(&mut self, ctx: &Context, from: ReplicaId, number: u64, last: OpNumber) {
        let query = if self.in_flight.is_some() { &mut self.in_flight } else { &mut self.expired };
        let Some(in_flight) =
            query.as_mut().filter(|in_flight| in_flight.number == number && in_flight.voters.has(from))
        else {
            return;
        };
        (in_flight.responded, in_flight.highest_op) =
            (in_flight.responded.with(from), in_flight.highest_op.max(last));
        if in_flight.responded.len() + usize::from(ctx.planted(PlantedBug::QUORUM_READ_ASKS_TOO_FEW))
            >= in_flight.voters.quorum()
        {
            let queried_at = in_flight
                .widened_at
                .filter(|_| !in_flight.targets.contains(from))
                .unwrap_or(in_flight.sent_at);
            // Discard samples above the leader timeout, which measure a stall of the voter or of this replica.
            if ctx.now - queried_at <= ctx.config.leader_timeout_ns {
                self.rtt.record(ctx.now - queried_at);
            }
            if in_flight.widened_at.is_some() {
                self.fastest =
                    (in_flight.responded, ctx.now + BACKOFF_TIMEOUTS * ctx.config.leader_timeout_ns);
            }
            self.confirmed.extend(self.in_flight.take());
            self.expired = None;
        }
    }

    /// Moves the reads of each confirmed query to `ready` once its highest op is applied.
    pub fn release(&mut self, ctx: &mut Context, state: &State, ready: &mut VecDeque<Read>, time_ms: u64) {
        while self.confirmed.front().is_some_and(|query| query.highest_op <= state.applied())
            && let Some(Query { reads, voters, .. }) = self.confirmed.pop_front()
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

    /// Sends a query for the last ops (`AskTails`) on behalf of the new reads. The count of queries sent
    /// (`tail_questions`) serves as its sequence number.
    pub fn send_query(&mut self, ctx: &mut Context, state: &State) {
        let voters = state.voters();
        if self.in_flight.is_none() && !self.queued.is_empty() {
            ctx.counters.tail_questions += 1;
            let (number, reads) = (ctx.counters.tail_questions, std::mem::take(&mut self.queued));
            let (responded, highest_op) = (ReplicaSet::EMPTY, OpNumber(0));
            let targets =
                if ctx.now < self.fastest.1 { self.fastest.0 } else { default_targets(ctx.config.me, state) };
            self.in_flight = Some(Query {
                number,
                sent_at: ctx.now,
                voters,
                responded,
                highest_op,
                targets,
                widened_at: None,
                reads,
            });
            ctx.push(Action::AskTails { number, targets });
        }
    }

    /// Queries all voters if the first targets do not respond. On timeout, which also occurs if this replica
    /// lags, redirects all reads to the leader.
    pub fn tick(&mut self, ctx: &mut Context, state: &State) {
        if ctx.now >= self.timeout_at(ctx) {
            let Self { queued, in_flight, confirmed, count, rtt, .. } = std::mem::take(self);
            (self.rtt, self.expired) =
                (rtt, in_flight.as_ref().map(|in_flight| Query { reads: Vec::new(), ..*in_flight }));
            self.paused_until = ctx.now + BACKOFF_TIMEOUTS * ctx.config.leader_timeout_ns;
            ctx.counters.requests_not_leader += count;
            let reads = confirmed.into_iter().chain(in_flight).flat_map(|query| query.reads).chain(queued);
            reads.for_each(|(caller, _)| caller.redirect(ctx, state));
        } else if ctx.now >= self.deadline(ctx)
            && let Some(in_flight) = &mut self.in_flight
        {
            in_flight.widened_at = Some(ctx.now);
            ctx.push(Action::AskTails {
                number: in_flight.number,
                targets: in_flight.voters.voters().difference(in_flight.responded),
            });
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
