//! The leader's state of client sessions: writes in flight, and commands and results that travel in fragments.
//!
//! This state is discarded when the leader steps down, and clients then retry. The replicated part of a
//! session is in the [client table](super::client_table).

mod caller;
mod cancellations;
mod reorder;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use electrode::types::View;

use super::client_table::Lookup;
use super::context::Context;
use super::in_flight::{InFlight, InFlightLookup};
use super::large::{Added, Allowance, RESULT_BYTES_MAX, ReassemblyBuffers, Results, Validator};
use super::peers::Peers;
use super::plant::PlantedBug;
use super::service::Service;
use super::state::State;
use crate::machine::{RESPONSE_BYTES_MAX, StateMachine};
use crate::wire::message::{
    ClientReply, FRAGMENT_HEADER_BYTES, Fragment, FragmentAck, ReplyStatus, Sack, window, window_end,
};
use crate::wire::sync::TimelineTag;
pub use caller::{Caller, empty_if_oversized};
use cancellations::Cancellations;
pub use reorder::EarlyWrite;
use reorder::ReorderBuffer;

/// The result of deduplicating a write.
pub enum Dedup {
    New,
    /// The client has its reply, or will get it when the write commits.
    Duplicate,
    UnknownSession,
}

#[derive(Debug, Default)]
pub struct Sessions {
    in_flight: InFlight,
    /// The client IDs and request numbers of the conditional writes in flight.
    conditional: BTreeSet<(u64, u64)>,
    pub reorder_buffer: ReorderBuffer,
    pub cancellations: Cancellations,
    reassembly: ReassemblyBuffers,
    results: Results,
    validator: Validator,
    /// The last accepted request of each session. Only for [`PlantedBug::B4`], which treats retries of uncommitted
    /// requests as duplicates.
    accepted: BTreeMap<u64, u64>,
}

impl Sessions {
    /// Discards the session state after a role change.
    pub fn reset(&mut self, ctx: &mut Context, state: &State) {
        self.cancellations = Cancellations::inherited(ctx, state);
        (self.in_flight, self.conditional, self.reorder_buffer, self.reassembly, self.results) =
            Default::default();
    }

    #[cfg(any(test, feature = "simulation"))]
    pub fn seed_address_validation(&mut self, seed: u64) {
        self.validator = Validator::with_secret(seed);
    }

    pub fn expire(&mut self, now: u64) {
        self.reassembly.expire(now);
        self.results.expire(now);
        self.reorder_buffer.expire(now);
    }

    /// Looks a write up, and answers it if it is stale, cancelled or already applied.
    pub fn deduplicate(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &Peers,
        service: &Service<impl StateMachine>,
        caller: Caller,
        is_conditional: bool,
    ) -> Dedup {
        let Caller { address, client, request, .. } = caller;
        if ctx.planted(PlantedBug::B4) && self.accepted.get(&client) >= Some(&request) {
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
        // Planted bug W4: a leader admits a duplicate of a cancelled write.
        let lookup =
            match service.cancellation(client).filter(|_| is_unapplied && !ctx.planted(PlantedBug::W4)) {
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
            Lookup::Unknown if request != 1 || service.was_evicted(client) => return Dedup::UnknownSession,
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
    pub fn is_ordered(&self, service: &Service<impl StateMachine>, (client, request): (u64, u64)) -> bool {
        self.in_flight.has_reached(client, request)
            || matches!(service.lookup(client, request), Lookup::Cached(_) | Lookup::Stale)
    }

    pub fn accept(&mut self, ctx: &mut Context, caller: Caller, is_conditional: bool) {
        if is_conditional {
            self.conditional.insert((caller.client, caller.request));
        }
        ctx.counters.requests_accepted += 1;
        self.in_flight.insert(caller.client, caller.request, caller.address);
        if ctx.planted(PlantedBug::B4) {
            self.accepted.insert(caller.client, caller.request);
        }
    }

    /// Replies to the client after the last op of its write was applied, unless the op was a duplicate and has no result.
    pub fn complete(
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
        let mut reply = if result.len() <= RESPONSE_BYTES_MAX || result.len() <= peers.client_result_bytes() {
            caller.response(
                state,
                ReplyStatus::Ok,
                empty_if_oversized(result, ctx.config.fragment_bytes_max()),
            )
        } else {
            description = self.buffer_result(ctx.now, caller, result);
            caller.response(state, ReplyStatus::Large, &description)
        };
        reply.attempt = TimelineTag::new(&state.meta().timeline).0;
        // The reply to a conditional write carries the applied op number in its view field.
        if is_conditional {
            reply.view = View(state.applied().0);
        }
        caller.send(ctx, &reply);
    }

    /// Adds a fragment, and returns the command once it is complete. A fragment is acknowledged only if its `asks` flag is set.
    pub fn add_fragment(
        &mut self,
        ctx: &mut Context,
        from: SocketAddr,
        fragment: &Fragment<'_>,
    ) -> Option<Vec<u8>> {
        let (received, command) = match self.reassembly.add(ctx.now, fragment) {
            Added::Whole(command) => (fragment.total_bytes, Some(command)),
            Added::Have(received) => (received, None),
        };
        // A command that fits the initial window needs no final ack, because its reply serves as one. A
        // longer command is acknowledged now, so that it does not occupy the client's window until it
        // commits.
        let is_long =
            |command: &Vec<u8>| window_end(command.len(), 0, ctx.config.payload_bytes_max) < command.len();
        if fragment.asks && fragment.attempt & Sack::FLAG != 0 && command.as_ref().is_none_or(is_long) {
            let (sack, me) = (self.reassembly.sack(ctx.now, fragment, received), ctx.config.me);
            ctx.send_datagram(from, FRAGMENT_HEADER_BYTES + Sack::BYTES, |out| {
                sack.encode(me, fragment, out)
            });
        } else if fragment.asks && command.is_none() {
            let received = FragmentAck { client: fragment.client, request: fragment.request, have: received };
            ctx.send_datagram(from, size_of::<FragmentAck>(), |out| received.encode(out));
        }
        command
    }

    /// Keeps a reassembled command, so that a retry need not send it again.
    pub fn keep_command(&mut self, now: u64, caller: Caller, command: Vec<u8>) {
        self.reassembly.put_back(now, caller.client, caller.request, command);
    }

    pub fn discard_fragments(&mut self, caller: Caller) {
        self.reassembly.forget(caller.client, caller.request);
    }

    pub fn fragment_bytes(&self) -> usize {
        self.reassembly.bytes()
    }

    /// Keeps a result that does not fit a datagram, and tells the client to pull it.
    pub fn offer_result(&mut self, ctx: &mut Context, state: &State, caller: Caller, result: &[u8]) {
        let description = self.buffer_result(ctx.now, caller, result);
        caller.reply(ctx, state, ReplyStatus::Large, &description);
    }

    /// Buffers a large result, and returns its descriptor for a `Large` reply.
    fn buffer_result(&mut self, now: u64, caller: Caller, result: &[u8]) -> [u8; 12] {
        debug_assert!(result.len() <= RESULT_BYTES_MAX);
        self.results.keep(now, caller.address, caller.client, caller.request, Bytes::copy_from_slice(result));
        ClientReply::describe_large(result)
    }

    /// Sends the fragments of a result that a client has requested. `block` encodes their offset and count.
    /// Returns false if the result is gone or belongs to another address.
    pub fn send_result(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        block: usize,
        payload_bytes: usize,
    ) -> bool {
        let Caller { address, client, request, .. } = caller;
        let Some(result) = self.results.get(ctx.now, address, client, request) else { return false };
        let (block, fragments) = FragmentAck::block(block);
        let (count, payload_bytes) = match self.results.allowance(ctx.now, client, block, &mut self.validator)
        {
            Allowance::Nothing => return true,
            Allowance::Fragment(bytes) => (1, payload_bytes.min(FRAGMENT_HEADER_BYTES + bytes)),
            Allowance::Window => (fragments, payload_bytes),
        };
        for mut fragment in
            window(client, request, FragmentAck::SHORT_BLOCKS, &result, block, payload_bytes).take(count)
        {
            fragment.asks |= count == 1;
            ctx.send_datagram(address, FRAGMENT_HEADER_BYTES + fragment.bytes.len(), |out| {
                fragment.encode(out)
            });
        }
        true
    }
}
