//! A request goes on in shorter datagrams.

use super::transfer::Upload;
use super::{Group, Session};
use crate::wire::message::Packet;
use electrode::abi::HEADER_BYTES;

/// Requests that stay short after a long one got no answer; then it is tried again.
pub(super) const SHORT_FOR: u32 = 1000;

impl<C> Session<C> {
    pub(super) fn send_in_parts(&mut self, upload: Upload) {
        self.stride = upload.stride();
        self.upload = Some(upload);
    }

    /// Nothing gets there. A network that does not hold a long datagram may drop it without a word, so the request goes on in
    /// short ones, and so do those that follow for a while.
    pub(super) fn send_short(&mut self, group: &Group) {
        if self.cut(group.payload_bytes(true)) {
            self.short_for = SHORT_FOR;
        }
    }

    /// The request goes on in payloads of so many bytes, if it had longer ones. Whether it had.
    pub(super) fn cut(&mut self, payload_bytes: usize) -> bool {
        if self.stride <= HEADER_BYTES + payload_bytes {
            return false;
        }
        let upload = match self.upload.take() {
            Some(upload) => upload.in_payloads_of(payload_bytes),
            None => match Packet::parse(&self.packet[HEADER_BYTES..]) {
                Ok(Packet::Request(request)) => Upload::new(request.command, payload_bytes),
                _ => return false,
            },
        };
        self.send_in_parts(upload);
        true
    }
}
