//! What answers do to the request under way.

use std::time::Instant;

use super::download::Download;
use super::flow::Path;
use super::{Group, RequestError, Session, Step};
use crate::core::large::RESULT_BYTES_MAX;
use crate::wire::message::{ClientReply, Have, Packet, ReplyStatus, Sack};

impl<C> Session<C> {
    /// Something arrived, possibly for somebody else or for an older request.
    pub fn on_packet(&mut self, group: &Group, packet: &Packet<'_>, now: Instant) -> Step {
        match packet {
            Packet::Reply(reply) => self.on_reply(group, reply, now),
            Packet::Have(have) if self.is_about(have.client, have.request) => {
                self.on_ack(group, None, &Sack { have: have.have, ..Sack::default() }, now)
            }
            Packet::Part(part) if self.is_about(part.client, part.request) => match Sack::parse(part) {
                Some((sender, sack)) => self.on_ack(group, Some(sender.index()), &sack, now),
                None => self.on_fragment(group, part, now),
            },
            _ => Step::Wait(self.resend_at()),
        }
    }

    fn is_about(&self, client: u64, request: u64) -> bool {
        self.busy && client == self.id && request == self.request
    }

    /// A reply arrived, possibly to somebody else or to an older request.
    pub fn on_reply(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        if (reply.client, reply.request) == (self.id, Have::LEADER_QUERY) {
            return self.on_hint(group, reply, now);
        }
        if !self.is_about(reply.client, reply.request) {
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
                    // A slow leader may respond after the session has turned elsewhere.
                    self.target = reply.leader.index();
                }
                self.end();
                Step::Done
            }
            ReplyStatus::Large => {
                let large = reply.large().filter(|(bytes, _)| (1..=RESULT_BYTES_MAX).contains(bytes));
                if let (Some((total_bytes, checksum)), None) = (large, &self.download) {
                    // It is where the answer came from, which may have taken so long that another one was asked since.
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
                self.turn_down(reply.attempt, "there is no leader");
                group.learn(reply.result);
                let leader = reply.leader.index();
                let is_news = reply.view > self.led;
                if is_news {
                    // This is news, and no circle.
                    (self.led, self.redirects) = (reply.view, 0);
                }
                if leader < group.members().len()
                    && self.download.is_none()
                    && (is_news || leader != self.asked || leader != self.target)
                {
                    self.turn_to(leader);
                    self.redirects += 1;
                    // At once, but a group that sends us in circles is asked at the pace of the timer.
                    if self.redirects <= group.members().len() as u32 {
                        self.pause = self.retry;
                        return self.send(group, now);
                    }
                }
                Step::Wait(self.resend_at())
            }
            ReplyStatus::TryAgain => {
                self.turn_down(
                    reply.attempt,
                    match reply.result {
                        ClientReply::BUSY => "too many requests are in flight",
                        ClientReply::ALONE => "the leader cannot reach a quorum",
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

    pub(super) fn turn_down(&mut self, attempt: u16, reason: &'static str) {
        self.heard = true;
        self.copies.turned_down(attempt & !Sack::FLAG);
        self.reason = reason;
    }
}
