//! The leader's state of client sessions: writes in flight, and commands and results that travel in fragments.
//!
//! This state is discarded when the leader steps down, and clients then retry. The replicated part of a
//! session is in the [client table](super::client_table).

mod caller;
mod cancellations;
mod reorder;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};

use super::client_table::{ClientTable, Lookup};
use super::context::Context;
use super::in_flight::{InFlight, InFlightLookup};
use super::large::Resume;
use super::peers::Peers;
use super::plant::PlantedBug;
use super::service::Service;
use super::state::State;
use crate::machine::{RESPONSE_BYTES_MAX, StateMachine};
use crate::wire::info::Version;
use crate::wire::message::{AppliedAt, ReplyStatus};
use crate::wire::stamp;
use crate::wire::sync::TimelineTag;
pub(crate) use caller::{Caller, NODE, empty_if_oversized};
use cancellations::Cancellations;
pub(crate) use reorder::EarlyWrite;
use reorder::ReorderBuffer;
use transfers::Transfers;

/// The result of deduplicating a write.
pub(crate) enum Dedup {
    New,
    /// The client has its reply, or will get it when the write commits.
    Duplicate,
    UnknownSession,
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    in_flight: InFlight,
    /// The client IDs and request numbers of the conditional writes in flight.
    conditional: BTreeSet<(u64, u64)>,
    pub reorder_buffer: ReorderBuffer,
    pub cancellations: Cancellations,
    pub transfers: Transfers,
    /// The last accepted request of each session. Only for [`PlantedBug::RemembersUncommittedRequests`], which treats retries of uncommitted
    /// requests as duplicates.
    accepted: BTreeMap<u64, u64>,
}

impl Sessions {
    /// Discards the session state after a role change.
    pub(crate) fn reset(&mut self, ctx: &mut Context, state: &State) {
        self.cancellations = Cancellations::inherited(ctx, state);
        (self.in_flight, self.conditional, self.reorder_buffer) = Default::default();
        self.transfers.clear();
    }

    pub(crate) fn expire(&mut self, now: u64) {
        self.transfers.expire(now);
        self.reorder_buffer.expire(now);
    }

    /// Looks a write up, and answers it if it is stale, cancelled or already applied.
    pub(crate) fn deduplicate(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &Peers,
        service: &Service<impl StateMachine>,
        caller: Caller,
        is_conditional: bool,
    ) -> Dedup {
        let Caller { address, client, request, .. } = caller;
        if ctx.planted(PlantedBug::RemembersUncommittedRequests)
            && self.accepted.get(&client) >= Some(&request)
        {
            return Dedup::Duplicate;
        }
        // Writes in flight are newer than the client table.
        let lookup = match self.in_flight.lookup(client, request, address) {
            InFlightLookup::Newer => Lookup::New,
            InFlightLookup::Stale => Lookup::Stale,
            InFlightLookup::Absent => service.lookup(client, request),
            InFlightLookup::Duplicate => {
                ctx.counters.requests_in_flight += 1;
                return Dedup::Duplicate;
            }
        };
        let is_unapplied = matches!(lookup, Lookup::New | Lookup::Unknown);
        let lookup = match service
            .cancellation(client)
            .filter(|_| is_unapplied && !ctx.planted(PlantedBug::CancelledWriteAdmitted))
        {
            Some(last) if request == last.request => {
                cancellations::confirm(ctx, state, caller, last);
                return Dedup::Duplicate;
            }
            Some(last) if request < last.request => Lookup::Stale,
            _ if is_unapplied && self.cancellations.register_waiter(caller) => return Dedup::Duplicate,
            // The cancellation is still in the table, so any later write of the session would be too, as
            // eviction is oldest first. The write is therefore new.
            Some(last) if !last.is_evicted => Lookup::New,
            _ => lookup,
        };
        match lookup {
            Lookup::Unknown if !opens_session(ctx, state, service.client_table(), caller) => {
                return Dedup::UnknownSession;
            }
            Lookup::New | Lookup::Unknown => return Dedup::New,
            Lookup::Stale => {
                ctx.counters.requests_stale += 1;
                caller.reply(ctx, state, ReplyStatus::Stale, &[]);
            }
            Lookup::Cached(result) => {
                ctx.counters.requests_cached += 1;
                self.reply_applied(ctx, state, peers, caller, is_conditional, result);
            }
        }
        Dedup::Duplicate
    }

    /// Returns whether a write is applied or in flight, so that any write accepted from now on is ordered after it.
    pub(crate) fn is_ordered(
        &self,
        service: &Service<impl StateMachine>,
        (client, request): (u64, u64),
    ) -> bool {
        self.in_flight.has_reached(client, request)
            || matches!(service.lookup(client, request), Lookup::Cached(_) | Lookup::Stale)
    }

    pub(crate) fn is_in_flight(&self, caller: Caller) -> bool {
        self.in_flight.has_reached(caller.client, caller.request)
    }

    pub(crate) fn accept(&mut self, ctx: &mut Context, caller: Caller, is_conditional: bool) {
        if is_conditional {
            self.conditional.insert((caller.client, caller.request));
        }
        ctx.counters.requests_accepted += 1;
        self.in_flight.insert(caller.client, caller.request, caller.address);
        if ctx.planted(PlantedBug::RemembersUncommittedRequests) {
            self.accepted.insert(caller.client, caller.request);
        }
    }

    /// Replies to the client after the last op of its write was applied, unless the op was a duplicate and has no result.
    pub(crate) fn complete(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &Peers,
        (client, request): (u64, u64),
        result: Option<&[u8]>,
    ) {
        let is_conditional = !self.conditional.is_empty() && self.conditional.remove(&(client, request));
        if let Some((address, result)) = self.in_flight.complete(client, request).zip(result) {
            let caller = Caller { address, client, request, attempt: 0 };
            self.reply_applied(ctx, state, peers, caller, is_conditional, result);
        }
    }

    fn reply_applied(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &Peers,
        caller: Caller,
        is_conditional: bool,
        result: &[u8],
    ) {
        let description;
        let is_short = result.len() <= RESPONSE_BYTES_MAX;
        let mut reply = if is_short || result.len() <= caller.result_bytes_max(peers.client_result_bytes()) {
            caller.response(state, ReplyStatus::Ok, caller.empty_if_oversized(ctx, result))
        } else {
            // The client learns that its write was applied, even if it has to wait for the result.
            self.transfers.buffer_result(ctx.now, caller, result.to_vec().into(), Resume::AppliedWrite);
            description = caller.describe_large(result);
            caller.response(state, ReplyStatus::Large, &description)
        };
        reply.attempt = TimelineTag::new(&state.meta().timeline).0;
        if is_conditional {
            reply.set_applied_at(AppliedAt::Op(state.applied()));
        } else if state.version() >= Version::FIFTH
            && let Some(first) = stamp::first_after(state.applied().0)
        {
            reply.set_applied_at(AppliedAt::FirstRequest(first));
        }
        caller.send(ctx, &reply);
    }
}

/// Returns whether a write whose session is not in `table` starts a new one (W6).
fn opens_session(ctx: &Context, state: &State, table: &ClientTable, caller: Caller) -> bool {
    if caller.request == stamp::UNSTAMPED {
        return !table.was_evicted(caller.client);
    }
    stamp::is_first(caller.request)
        && state.version() >= Version::FIFTH
        && (!table.is_behind_horizon(caller.request) || ctx.planted(PlantedBug::LateFirstWriteAdmitted))
}
