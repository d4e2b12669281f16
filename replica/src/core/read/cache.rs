//! Selects the entries of the kernel read cache (L14): responses to reads at the leader, and the redirect for
//! writes at a follower.

use std::net::SocketAddr;

use electrode::endpoint::Validity;

use crate::core::context::Context;
use crate::core::service::Service;
use crate::core::sessions::{Caller, empty_if_oversized};
use crate::core::state::State;
use crate::machine::StateMachine;
use crate::wire::message::{ClientRequest, Packet, READ, ReplyStatus};

/// The number of cache insertions (fills) per period that may fail for lack of a free slot before filling
/// stops. A fill costs as much as a read, which is wasted if there are far more keys than slots. Frequent
/// queries are still cached soon.
const COLLISIONS_MAX: u32 = 16;
const PERIOD_NS: u64 = 1_000_000;

/// Filling pauses for 1 s after 256 invalidations and 50 ms without a hit. If every key is written before it
/// is read again, useless fills cost the leader several per cent of its throughput. The 50 ms give a client
/// that batches its requests time to send an unbatched one, which can hit the cache.
const INVALIDATIONS_MAX: usize = 256;
const WITHOUT_HIT_NS: u64 = 50_000_000;
const PAUSE_NS: u64 = 1_000_000_000;

/// A request whose response the kernel may cache.
#[derive(Debug)]
pub struct CacheFill {
    /// The client's address.
    pub by: SocketAddr,
    /// The encoded request.
    pub message: Vec<u8>,
}

impl CacheFill {
    /// Encodes the request. Returns `None` for a client in this process, whose requests bypass the kernel.
    fn new(caller: Caller, command: &[u8]) -> Option<Self> {
        let (Caller { address, client, request, attempt }, mut message) = (caller, Vec::new());
        (address.port() != 0
            && ClientRequest { client, request, attempt, command }.encode(&mut message).is_ok())
        .then_some(Self { by: address, message })
    }
}

#[derive(Debug, Default)]
pub(crate) struct CacheFills {
    pending: Vec<CacheFill>,
    collisions_left: u32,
    period_end: u64,
    /// The time of the first invalidation since the last hit, and the number of invalidations since then.
    invalidations: Option<(u64, usize)>,
    /// The address of the last client whose write this follower redirected.
    redirected: Option<SocketAddr>,
}

impl CacheFills {
    pub(crate) fn on_answered(&mut self, ctx: &Context, caller: Caller, query: &[u8]) {
        if ctx.now >= self.period_end {
            (self.collisions_left, self.period_end) = (COLLISIONS_MAX, ctx.now + PERIOD_NS);
        }
        // `has_read_cache` enables the kernel read cache.
        if ctx.config.has_read_cache && self.collisions_left > 0 {
            self.pending.extend(CacheFill::new(caller, query));
        }
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(crate) fn take_pending(&mut self) -> Vec<CacheFill> {
        std::mem::take(&mut self.pending)
    }

    /// Records a fill that found no free slot. Returns whether to continue filling.
    pub(crate) fn on_collision(&mut self) -> bool {
        self.collisions_left = self.collisions_left.saturating_sub(1);
        self.collisions_left > 0
    }

    pub(crate) fn on_invalidated(&mut self, now: u64, entries: usize) {
        let (since, count) = self.invalidations.get_or_insert((now, 0));
        *count += entries;
        if *count >= INVALIDATIONS_MAX && now >= *since + WITHOUT_HIT_NS {
            *self = Self { period_end: now + PAUSE_NS, ..Self::default() };
        }
    }

    pub(crate) fn on_hit(&mut self) {
        self.invalidations = None;
    }

    pub(crate) fn on_redirected(&mut self, ctx: &Context, caller: Caller) {
        if ctx.config.has_read_cache && (caller.request & READ, caller.attempt) == (0, 1) {
            self.redirected = Some(caller.address);
        }
    }

    /// Returns a sample write from the last redirected client, and a redirect response that is valid for any write.
    pub(crate) fn take_redirect(&mut self, ctx: &Context, state: &State) -> Option<(CacheFill, Vec<u8>)> {
        let caller = Caller { address: self.redirected.take()?, client: 0, request: 0, attempt: 1 };
        let (write, addresses, mut response) =
            (CacheFill::new(caller, &[])?, ctx.encode_addresses(state.meta().addresses.iter()), Vec::new());
        caller
            .response(
                state,
                ReplyStatus::NotLeader,
                empty_if_oversized(&addresses, ctx.config.fragment_bytes_max()),
            )
            .encode(&mut response);
        Some((write, response))
    }
}

/// Executes the encoded read `request`, appends its reply to `response`, and returns the cache key. Returns
/// `None` if the read cannot be cached.
pub(crate) fn cache_entry(
    state: &State,
    service: &Service<impl StateMachine>,
    result_bytes_max: usize,
    request: &[u8],
    response: &mut Vec<u8>,
) -> Option<Validity> {
    let Ok(Packet::Request(request)) = Packet::parse(request) else { return None };
    let (key, mut result) = (service.try_cache_key(request.command)?.to_endpoint_key(), Vec::new());
    if !service.try_read(request.command, &mut result) || result.len() > result_bytes_max {
        return None;
    }
    let any_caller = Caller { attempt: 0, ..Caller::new(([0; 4], 0).into(), request) };
    any_caller.response(state, ReplyStatus::Ok, &result).encode(response);
    Some(key)
}
