//! Queries to a quorum of the voters, for reads at the leader (L9) and at followers (L16).
//!
//! A response shows that its sender's gate was open in this view after the query was first sent, and carries the
//! last op (tail) of its log. One query is in flight at a time.

use electrode::flow::Rtt;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use crate::core::action::Action;
use crate::core::context::Context;
use crate::core::plant::PlantedBug;
use crate::wire::voters::Voters;

/// How long slow voters are avoided, and how long a follower's quorum reads pause after a timeout, in leader timeouts.
pub(super) const BACKOFF_TIMEOUTS: u64 = 3;

#[derive(Copy, Clone, Debug)]
pub(super) struct Query {
    pub number: u64,
    pub sent_at: u64,
    pub voters: Voters,
    pub highest_op: OpNumber,
    /// How often the query was retransmitted, and when it was last sent.
    pub retries: u32,
    pub last_sent_at: u64,
    responded: ReplicaSet,
    first_targets: ReplicaSet,
    /// When all voters were first asked.
    widened_at: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Queries {
    in_flight: Option<Query>,
    /// The last query that was given up. Late responses to it still provide round-trip samples.
    abandoned: Option<Query>,
    /// The voters that responded first when all were asked, and the time until which they are the only targets.
    fastest: (ReplicaSet, u64),
    /// The round trip to the voter that completes a quorum.
    rtt: Rtt,
}

/// Returns the number of the next query. The count of queries (`tail_questions`) outlasts roles and views, so a
/// number is unique within the incarnation.
pub(super) fn next_number(ctx: &Context) -> u64 {
    ctx.counters.tail_questions + 1
}

impl Queries {
    pub(crate) fn in_flight(&self) -> Option<&Query> {
        self.in_flight.as_ref()
    }

    /// Returns how long to wait for the responses to a first transmission.
    pub(crate) fn retry_ns(&self, ctx: &Context) -> u64 {
        // Add at least 25 % for jitter, because the variance estimate drops to zero after many equal samples.
        let measured = self.rtt.timeout_ns().max(self.rtt.smoothed_ns().map(|rtt| rtt + rtt / 4));
        measured.unwrap_or(0).min(ctx.config.leader_timeout_ns).max(ctx.config.repair_retry_ns)
    }

    /// Starts a query, which replaces the one in flight. It goes to the fastest voters, or to `default_targets` if
    /// those are unknown.
    pub(crate) fn send(&mut self, ctx: &mut Context, voters: Voters, default_targets: ReplicaSet) {
        let (number, (fastest, until)) = (next_number(ctx), self.fastest);
        ctx.counters.tail_questions = number;
        let targets = if ctx.now < until && voters.is_quorum(fastest) { fastest } else { default_targets };
        self.in_flight = Some(Query {
            number,
            sent_at: ctx.now,
            voters,
            highest_op: OpNumber(0),
            retries: 0,
            last_sent_at: ctx.now,
            responded: ReplicaSet::EMPTY,
            first_targets: targets,
            widened_at: (targets == voters.voters()).then_some(ctx.now),
        });
        ctx.push(Action::AskTails { number, targets });
    }

    /// Sends the query in flight to all voters that have not responded.
    pub(crate) fn retransmit(&mut self, ctx: &mut Context) {
        let Some(query) = &mut self.in_flight else { return };
        query.widened_at.get_or_insert(ctx.now);
        (query.retries, query.last_sent_at) = (query.retries.saturating_add(1), ctx.now);
        let targets = query.voters.voters().difference(query.responded);
        ctx.push(Action::AskTails { number: query.number, targets });
    }

    pub(crate) fn abandon(&mut self) {
        self.abandoned = self.in_flight.take().or(self.abandoned);
    }

    /// Counts a response, which may be this replica's own. Returns the query in flight once a quorum has responded.
    pub(crate) fn on_tail(
        &mut self,
        ctx: &Context,
        from: ReplicaId,
        number: u64,
        last: OpNumber,
    ) -> Option<Query> {
        let query = self.in_flight.as_mut().or(self.abandoned.as_mut());
        let query = query.filter(|query| query.number == number)?;
        if !query.voters.has(from) && !ctx.planted(PlantedBug::LearnerConfirmsReads) {
            return None;
        }
        (query.responded, query.highest_op) = (query.responded.with(from), query.highest_op.max(last));
        if query.responded.len() + usize::from(ctx.planted(PlantedBug::QuorumReadAsksTooFew))
            < query.voters.quorum()
        {
            return None;
        }
        let asked_at =
            query.widened_at.filter(|_| !query.first_targets.contains(from)).unwrap_or(query.sent_at);
        // Discard samples above the leader timeout, which measure a stall of the voter or of this replica.
        if ctx.now - asked_at <= ctx.config.leader_timeout_ns {
            self.rtt.record(ctx.now - asked_at);
        }
        if query.widened_at.is_some() {
            self.fastest = (query.responded, ctx.now + BACKOFF_TIMEOUTS * ctx.config.leader_timeout_ns);
        }
        self.abandoned = None;
        self.in_flight.take()
    }
}
