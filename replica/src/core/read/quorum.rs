//! Quorum reads (L16): a follower asks a quorum where their logs end, and reads once it has applied the longest.
//!
//! They need no clocks, and avoid the leader if enough followers are up. Reads share the next query. A read is redirected to the leader
//! if it takes too long, depends on the time or has a result that needs fragments.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::flow::Rtt;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use crate::core::action::Action;
use crate::core::context::{Context, NEVER};
use crate::core::executor::{Read, ReadKind};
use crate::core::plant::Plant;
use crate::core::sessions::Caller;
use crate::core::state::State;
use crate::machine::StateMachine;
use crate::wire::message::{LOCAL, READ};
use crate::wire::voters::Voters;

/// In retry intervals.
const TIMEOUT: u64 = 4;
/// For how many leader timeouts a failure is remembered.
const BACKOFF: u64 = 3;

/// One query, and the reads that arrived before it was sent.
#[derive(Debug)]
struct Query {
    number: u64,
    sent_at: u64,
    voters: Voters,
    responded: ReplicaSet,
    longest: OpNumber,
    targets: ReplicaSet,
    /// When all voters were asked, because the first targets were too slow.
    widened_at: Option<u64>,
    reads: Vec<(Caller, Bytes)>,
}

#[derive(Debug, Default)]
pub struct QuorumReads {
    queued: Vec<(Caller, Bytes)>,
    open: Option<Query>,
    /// These wait for ops to be applied.
    confirmed: VecDeque<Query>,
    /// The reads in all three stages.
    count: u64,
    /// The voters that responded when all were asked, and until when they are asked first.
    fastest: (ReplicaSet, u64),
    paused_until: u64,
    /// The round trip to the voter that completes a quorum.
    rtt: Rtt,
    /// The query that timed out last. Its responses still measure the round trip.
    expired: Option<Query>,
}

impl QuorumReads {
    fn retry_ns(&self, ctx: &Context) -> u64 {
        // The margin covers jitter after a run of equal samples.
        let measured = self.rtt.timeout_ns().max(self.rtt.smoothed_ns().map(|rtt| rtt + rtt / 4));
        measured.unwrap_or(0).min(ctx.config.leader_timeout_ns).max(ctx.config.repair_retry_ns)
    }

    fn timeout_at(&self, ctx: &Context) -> u64 {
        let timeout = TIMEOUT * self.retry_ns(ctx).max(2 * ctx.config.commit_notice_delay_ns);
        self.confirmed.front().or(self.open.as_ref()).map_or(NEVER, |query| query.sent_at + timeout)
    }

    pub fn deadline(&self, ctx: &Context) -> u64 {
        let open = self.open.as_ref().filter(|open| open.widened_at.is_none());
        open.map_or(NEVER, |open| open.sent_at + self.retry_ns(ctx)).min(self.timeout_at(ctx))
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
            let sent = self.open.as_mut().filter(|_| ctx.planted(Plant::P28));
            sent.map_or(&mut self.queued, |open| &mut open.reads).push((caller, ctx.payloads.copy(query)));
            self.count += 1;
        }
        accepts
    }

    pub fn on_tail(&mut self, ctx: &Context, from: ReplicaId, number: u64, last: OpNumber) {
        let query = if self.open.is_some() { &mut self.open } else { &mut self.expired };
        let Some(open) = query.as_mut().filter(|open| open.number == number && open.voters.has(from)) else {
            return;
        };
        (open.responded, open.longest) = (open.responded.with(from), open.longest.max(last));
        if open.responded.len() + usize::from(ctx.planted(Plant::P27)) >= open.voters.quorum() {
            let queried_at = open.widened_at.filter(|_| !open.targets.contains(from)).unwrap_or(open.sent_at);
            // A longer time is a stall of the voter or of this replica.
            if ctx.now - queried_at <= ctx.config.leader_timeout_ns {
                self.rtt.record(ctx.now - queried_at);
            }
            if open.widened_at.is_some() {
                self.fastest = (open.responded, ctx.now + BACKOFF * ctx.config.leader_timeout_ns);
            }
            self.confirmed.extend(self.open.take());
            self.expired = None;
        }
    }

    /// Passes on the reads whose ops are applied.
    pub fn release(&mut self, ctx: &mut Context, state: &State, ready: &mut VecDeque<Read>, time_ms: u64) {
        while self.confirmed.front().is_some_and(|query| query.longest <= state.applied())
            && let Some(Query { reads, voters, .. }) = self.confirmed.pop_front()
        {
            self.count -= reads.len() as u64;
            for (caller, query) in reads {
                // Quorums of other voters need not overlap with the one that responded.
                if voters == state.voters() {
                    ready.push_back(Read { kind: ReadKind::Quorum, caller, query, time_ms });
                } else {
                    ctx.counters.requests_not_leader += 1;
                    caller.redirect(ctx, state);
                }
            }
        }
    }

    /// Sends a query for the new reads.
    pub fn send_query(&mut self, ctx: &mut Context, state: &State) {
        let voters = state.voters();
        if self.open.is_none() && !self.queued.is_empty() {
            ctx.counters.tail_questions += 1;
            let (number, reads) = (ctx.counters.tail_questions, std::mem::take(&mut self.queued));
            let (responded, longest) = (ReplicaSet::EMPTY, OpNumber(0));
            let targets =
                if ctx.now < self.fastest.1 { self.fastest.0 } else { neighbours(ctx.config.me, state) };
            self.open = Some(Query {
                number,
                sent_at: ctx.now,
                voters,
                responded,
                longest,
                targets,
                widened_at: None,
                reads,
            });
            ctx.push(Action::AskTails { number, targets });
        }
    }

    /// Asks all voters if the first ones are silent. Gives up if that does not help or this replica lags.
    pub fn tick(&mut self, ctx: &mut Context, state: &State) {
        if ctx.now >= self.timeout_at(ctx) {
            let Self { queued, open, confirmed, count, rtt, .. } = std::mem::take(self);
            (self.rtt, self.expired) = (rtt, open.as_ref().map(|open| Query { reads: Vec::new(), ..*open }));
            self.paused_until = ctx.now + BACKOFF * ctx.config.leader_timeout_ns;
            ctx.counters.requests_not_leader += count;
            let reads = confirmed.into_iter().chain(open).flat_map(|query| query.reads).chain(queued);
            reads.for_each(|(caller, _)| caller.redirect(ctx, state));
        } else if ctx.now >= self.deadline(ctx)
            && let Some(open) = &mut self.open
        {
            open.widened_at = Some(ctx.now);
            ctx.push(Action::AskTails {
                number: open.number,
                targets: open.voters.voters().difference(open.responded),
            });
        }
    }
}

/// Completes a quorum with the voters whose IDs follow `me`, which spreads the load. The leader comes last.
fn neighbours(me: ReplicaId, state: &State) -> ReplicaSet {
    let voters = state.voters();
    let others = voters.voters().without(me).without(state.leader());
    let ring = others.iter().filter(|other| *other > me).chain(others.iter().filter(|other| *other < me));
    ring.chain([state.leader()]).take(voters.quorum() - usize::from(voters.has(me))).collect()
}
