//! The sender of a client request, and helpers for replying to it.

use std::net::SocketAddr;

use crate::core::context::Context;
use crate::core::state::State;
use crate::wire::message::{ClientReply, ClientRequest, ReplyStatus};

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

    pub(crate) fn response<'a>(
        self,
        state: &State,
        status: ReplyStatus,
        result: &'a [u8],
    ) -> ClientReply<'a> {
        let Self { client, request, attempt, .. } = self;
        ClientReply { status, leader: state.leader(), view: state.view(), client, request, attempt, result }
    }

    /// Sends a reply. A result that does not fit one datagram is replaced with an empty one.
    pub(crate) fn reply(self, ctx: &mut Context, state: &State, status: ReplyStatus, result: &[u8]) {
        let reply = self.response(state, status, empty_if_oversized(result, ctx.config.fragment_bytes_max()));
        self.send(ctx, &reply);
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
