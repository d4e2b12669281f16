//! Handles the responses to a session's request.

use std::time::Instant;

use super::download::Download;
use super::flow::Path;
use super::{Group, RequestError, Session, Step};
use crate::core::large::RESULT_BYTES_MAX;
use crate::wire::message::{ClientReply, FragmentAck, Packet, ReplyStatus, Sack};

impl<C> Session<C> {
    /// Handles a packet. Packets for other sessions or older requests are ignored.
    pub fn on_packet(&mut self, group: &Group, packet: &Packet<'_>, now: Instant) -> Step {
        match packet {
            Packet::Reply(reply) => self.on_reply(group, reply, now),
            Packet::Have(have) if self.is_current(have.client, have.request) => {
                self.on_ack(group, None, &Sack { received: have.have, ..Sack::default() }, now)
            }
            Packet::Part(part) if self.is_current(part.client, part.request) => match Sack::parse(part) {
                Some((sender, sack)) => self.on_ack(group, Some(sender.index()), &sack, now),
                None => self.on_fragment(group, part, now),
            },
            _ => Step::Wait(self.resend_at()),
        }
    }

    fn is_current(&self, client: u64, request: u64) -> bool {
        self.busy && client == self.id && request == self.request
    }

    /// Handles a reply. Replies to other sessions or older requests are ignored.
    pub fn on_reply(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        if (reply.client, reply.request) == (self.id, FragmentAck::LEADER_QUERY) {
            return self.on_hint(group, reply, now);
        }
        if !self.is_current(reply.client, reply.request) {
            return Step::Wait(self.resend_at());
        }
        // A redirect to the current target answers an earlier copy, and does not concern the transfer.
        if reply.status != ReplyStatus::NotLeader || reply.leader.index() != self.target {
            self.pause_upload();
            self.download.take_if(|_| reply.status != ReplyStatus::Large);
        }
        match reply.status {
            ReplyStatus::Ok => {
                self.measure(reply.leader.index(), now);
                if self.tries > 1 && !self.is_read() && reply.leader.index() < group.members().len() {
                    // A slow leader may respond after the session has moved to another member.
                    self.target = reply.leader.index();
                }
                self.end();
                Step::Done
            }
            ReplyStatus::Large => {
                let large = reply.large().filter(|(bytes, _)| (1..=RESULT_BYTES_MAX).contains(bytes));
                if let (Some((total_bytes, checksum)), None) = (large, &self.download) {
                    // The responder holds the result, even if the session has moved to another member since.
                    if reply.leader.index() < group.members().len() {
                        self.turn_to(reply.leader.index());
                    }
                    let path = (!self.is_near()).then_some(Path::From(self.target));
                    let prefix = self.prefix.take().map(|prefix| *prefix).unwrap_or_default();
                    self.download =
                        Some(Box::new(Download::new(group, total_bytes, checksum, path, prefix, now)));
                    self.progress(group, now);
                    return self.flush(group, now);
                }
                Step::Wait(self.resend_at())
            }
            ReplyStatus::NotLeader => {
                self.record_refusal(reply.attempt, "there is no leader");
                group.merge_addresses(reply.result);
                let leader = reply.leader.index();
                let is_newer_view = reply.view > self.led;
                if is_newer_view {
                    // A newer view is not part of a redirect loop.
                    (self.led, self.redirects) = (reply.view, 0);
                }
                if leader < group.members().len()
                    && self.download.is_none()
                    && (is_newer_view || leader != self.asked || leader != self.target)
                {
                    self.turn_to(leader);
                    self.redirects += 1;
                    // Follow the redirect at once, but leave a redirect loop to the retry timer.
                    if self.redirects <= group.members().len() as u32 {
                        self.pause = self.retry;
                        return self.send(group, now);
                    }
                }
                Step::Wait(self.resend_at())
            }
            ReplyStatus::TryAgain => {
                self.record_refusal(
                    reply.attempt,
                    match reply.result {
                        ClientReply::BUSY => "too many requests are in flight",
                        ClientReply::NO_QUORUM => "the leader cannot reach a quorum",
                        _ => "there is no leader, or it is overloaded",
                    },
                );
                Step::Wait(self.resend_at())
            }
            ReplyStatus::BadRequest | ReplyStatus::SessionUnknown => self.on_refusal(group, reply, now),
            ReplyStatus::Stale => {
                self.renew();
                Step::Failed(RequestError::Superseded)
            }
        }
    }

    pub(super) fn record_refusal(&mut self, attempt: u16, reason: &'static str) {
        self.heard = true;
        self.copies.on_refused(attempt & !Sack::FLAG);
        self.reason = reason;
    }
}
