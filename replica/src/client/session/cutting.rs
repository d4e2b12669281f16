//! Falls back to shorter datagrams when a path MTU black hole is suspected.

use super::upload::Upload;
use super::{Group, Session};
use crate::wire::message::Packet;
use electrode::abi::HEADER_BYTES;

/// Requests that stay short after a long one got no answer; then it is tried again.
pub(super) const MIN_MTU_REQUESTS: u32 = 1000;

impl<C> Session<C> {
    /// Nothing gets there. A network that does not hold a long datagram may drop it without a word, so the request goes on in
    /// short ones, and so do those that follow for a while.
    pub(super) fn send_short(&mut self, group: &Group) {
        if !self.upload.as_ref().is_some_and(|upload| upload.is_delivered())
            && self.cut(group.payload_bytes(true) - self.headroom)
        {
            self.short_for = MIN_MTU_REQUESTS;
        }
    }

    /// The request goes on in payloads of so many bytes, if it had longer ones. Whether it had.
    pub(super) fn cut(&mut self, payload_bytes: usize) -> bool {
        if let Some(upload) = &mut self.upload {
            return upload.limit_payload(payload_bytes);
        }
        if self.packet.len() > HEADER_BYTES + payload_bytes
            && let Ok(Packet::Request(request)) = Packet::parse(&self.packet[HEADER_BYTES..])
        {
            self.upload = Some(Box::new(Upload::new(request.command, payload_bytes, self.target)));
        }
        self.upload.is_some()
    }
}
