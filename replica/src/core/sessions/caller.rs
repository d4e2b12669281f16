//! The sender of a client request, and helpers for replying to it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::core::context::Context;
use crate::core::state::State;
use crate::wire::message::{ClientReply, ClientRequest, ReplyStatus};

/// The pseudo-address of the calls of this member's own [`Node`](crate::Node). Other clients in this process also have port 0.
pub(crate) const NODE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Identifies a request and the address for its reply.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Caller {
    pub address: SocketAddr,
    pub client: u64,
    pub request: u64,
    pub attempt: u16,
}

impl Caller {
    pub(crate) fn new(address: SocketAddr, request: ClientRequest<'_>) -> Self {
        Self { address, client: request.client, request: request.request, attempt: request.attempt }
    }

    /// Returns the client ID and request number, which all retries share.
    pub(crate) fn id(self) -> (u64, u64) {
        (self.client, self.request)
    }

    /// Whether the request is the poll of a client's watchers.
    #[inline]
    pub(crate) fn is_watch(self) -> bool {
        crate::wire::watch::is_watch(self.request)
    }

    /// Returns the longest result that a reply can carry, given that a datagram holds `datagram_bytes`.
    /// The node's own calls take any result at once. Other clients must ask for a long one, so that they can make room first.
    pub(crate) fn result_bytes_max(self, datagram_bytes: usize) -> usize {
        if self.address == NODE { usize::MAX } else { datagram_bytes }
    }

    /// Encodes the body of a `Large` reply. A client in this process gets the result in one piece, and needs no checksum.
    pub(crate) fn describe_large(self, result: &[u8]) -> [u8; 12] {
        match self.address.port() {
            0 => ClientReply::describe_large_with(result.len(), 0),
            _ => ClientReply::describe_large(result),
        }
    }

    pub(crate) fn response<'a>(
        self,
        state: &State,
        status: ReplyStatus,
        result: &'a [u8],
    ) -> ClientReply<'a> {
        let Self { client, request, attempt, .. } = self;
        ClientReply { status, leader: state.leader(), view: state.view(), client, request, attempt, result }
    }

    /// Sends a reply. A result that does not fit is replaced with an empty one.
    pub(crate) fn reply(self, ctx: &mut Context, state: &State, status: ReplyStatus, result: &[u8]) {
        let reply = self.response(state, status, self.empty_if_oversized(ctx, result));
        self.send(ctx, &reply);
    }

    pub(super) fn empty_if_oversized<'a>(self, ctx: &Context, result: &'a [u8]) -> &'a [u8] {
        empty_if_oversized(result, self.result_bytes_max(ctx.config.fragment_bytes_max()))
    }

    pub(super) fn send(self, ctx: &mut Context, reply: &ClientReply<'_>) {
        ctx.responses.record(reply);
        ctx.send_datagram(self.address, reply.encoded_bytes(), |out| reply.encode(out));
    }

    /// Redirects the client to the leader. The reply includes member addresses that the client's configuration may lack.
    pub(crate) fn redirect(self, ctx: &mut Context, state: &State) {
        let addresses = ctx.encode_addresses(state.meta().addresses.iter());
        self.reply(ctx, state, ReplyStatus::NotLeader, &addresses);
    }
}

pub(crate) fn empty_if_oversized(result: &[u8], bytes_max: usize) -> &[u8] {
    if result.len() <= bytes_max { result } else { &[] }
}
