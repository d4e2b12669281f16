//! Handles the responses to a session's request.

use std::time::Instant;

use super::attempts::{NO_LEADER, OVERLOADED};
use super::discovery::record_hint;
use super::upload::Progress;
use super::{Group, RequestError, Session, Step};
use crate::core::large::RESULT_BYTES_MAX;
use crate::wire::message::{AppliedAt, ClientReply, Fragment, FragmentAck, Packet, ReplyStatus, Sack};
use crate::wire::sync::TimelineTag;

impl<C> Session<C> {
    /// Handles a packet. Packets for other sessions or older requests are ignored.
    pub fn on_packet(&mut self, group: &Group, packet: &Packet<'_>, now: Instant) -> Step {
        match packet {
            Packet::Reply(reply) => self.on_reply(group, reply, now),
            // A fragment of a large result, or a selective ack in the same format.
            Packet::Fragment(fragment) if self.is_current(fragment.client, fragment.request) => {
                match Sack::parse(fragment) {
                    Some((sender, sack)) => self.on_ack(group, sender.index(), &sack, now),
                    None => self.on_fragment(group, fragment, now),
                }
            }
            _ => self.wait(),
        }
    }

    fn is_current(&self, client: u64, request: u64) -> bool {
        self.is_busy && (client, request) == self.numbering.current()
    }

    /// Handles a reply. Replies to other sessions or older requests are ignored.
    pub fn on_reply(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        if (reply.client, reply.request) == (self.id(), FragmentAck::LEADER_QUERY) {
            let is_redirected = record_hint(group, reply, now) && self.follow_hint(group, now);
            return if is_redirected { Step::Send } else { self.wait() };
        }
        if !self.is_current(reply.client, reply.request) {
            return self.wait();
        }
        let leader = reply.leader.index();
        // A redirect to the current target is a late response to an earlier attempt, so it must not interrupt the transfer.
        if reply.status != ReplyStatus::NotLeader || leader != self.route.target() {
            self.transfer.pause_upload();
            if reply.status != ReplyStatus::Large {
                self.transfer.abort_download();
            }
        }
        if matches!(reply.status, ReplyStatus::Ok | ReplyStatus::Large) && !self.numbering.is_read() {
            self.applied_in = Some(TimelineTag::of_reply(reply));
            if let AppliedAt::FirstRequest(first) = reply.applied_at(false) {
                group.first_request.advance(first);
            }
        }
        match reply.status {
            ReplyStatus::Ok => {
                self.timer.on_response(&self.route, leader, now);
                if self.timer.tries() > 1 && !self.numbering.is_read() && leader < group.members().len() {
                    // A slow leader may respond after the session has moved to another member.
                    self.route.set_target(leader);
                }
                self.end();
                Step::Done
            }
            ReplyStatus::Large => self.on_large_result(group, reply, now),
            ReplyStatus::NotLeader => self.on_redirect(group, reply, now),
            ReplyStatus::TryAgain if reply.result == ClientReply::UNCHANGED => {
                self.timer.on_response(&self.route, leader, now);
                self.timer.on_unchanged(group, now);
                (self.attempts, self.discovery) = Default::default();
                self.attempts.has_response = true;
                self.route.on_progress();
                self.wait()
            }
            ReplyStatus::TryAgain => {
                let reason = match reply.result {
                    ClientReply::BUSY => OVERLOADED,
                    ClientReply::NO_QUORUM => "the leader cannot reach a quorum",
                    _ => NO_LEADER,
                };
                self.attempts.on_refused(reply.attempt, reason);
                if let Some(upload) = self.transfer.active_upload() {
                    upload.on_refused();
                }
                if reason == OVERLOADED && (self.numbering.is_read() || self.transfer.upload().is_some()) {
                    // The wait for a turn is not part of the round-trip time, which governs the transfer's retries.
                    self.timer.on_response(&self.route, leader, now);
                }
                self.wait()
            }
            ReplyStatus::BadRequest | ReplyStatus::SessionUnknown => self.on_refusal(group, reply, now),
            ReplyStatus::Stale => {
                self.renew();
                Step::Failed(RequestError::Superseded)
            }
        }
    }

    fn on_large_result(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        let (Some((bytes @ 1..=RESULT_BYTES_MAX, checksum)), None) =
            (reply.large(), self.transfer.download())
        else {
            return self.wait();
        };
        // The responder holds the result, even if the session has moved to another member since.
        if reply.leader.index() < group.members().len() {
            self.route.set_leader(reply.leader.index());
        }
        self.transfer.start_download(group, &self.route, bytes, checksum, now);
        self.on_progress(group, now);
        self.flush(group, now)
    }

    fn on_redirect(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        self.attempts.on_refused(reply.attempt, NO_LEADER);
        group.merge_addresses(reply.result);
        let leader = reply.leader.index();
        let is_new = self.route.on_redirect(leader, reply.view);
        if is_new && leader < group.members().len() && self.transfer.download().is_none() {
            self.transfer.pause_upload();
            if self.route.follow_redirect(group, leader) {
                self.timer.reset_backoff();
                return self.resend(group, now);
            }
        }
        self.wait()
    }

    /// Handles an ack for uploaded fragments.
    pub(super) fn on_ack(&mut self, group: &Group, member: usize, sack: &Sack, now: Instant) -> Step {
        let target = self.route.target();
        if self.route.is_local() && member == target && self.attempts.has_response {
            // The leader had no room for the command, and now admits it.
            self.timer.reset_backoff();
            return self.resend(group, now);
        }
        let Some(upload) = self.transfer.active_upload().filter(|upload| upload.expects(member, target))
        else {
            return self.wait();
        };
        if self.attempts.is_leader_busy() {
            self.timer.reset_backoff();
        }
        self.attempts.has_response = true;
        self.route.set_target(member);
        match upload.on_ack(group, member, sack, now) {
            Progress::Cumulative => self.on_progress(group, now),
            // Do not reset the retry count: the short last fragment also gets through a path MTU black hole,
            // which the count must detect.
            Progress::Selective => self.timer.postpone(group, now),
            Progress::None if upload.has_output() => self.timer.postpone(group, now),
            Progress::None => {}
        }
        self.flush(group, now)
    }

    fn on_fragment(&mut self, group: &Group, fragment: &Fragment<'_>, now: Instant) -> Step {
        if self.transfer.on_fragment(group, fragment, now) {
            self.on_progress(group, now);
        }
        // After a checksum mismatch, the next retry repeats the request.
        if self.transfer.finish_download() {
            self.end();
            return Step::Done;
        }
        self.flush(group, now)
    }

    fn on_progress(&mut self, group: &Group, now: Instant) {
        self.timer.on_progress(group, &self.route, self.transfer.retransmit_at(), now);
        self.route.on_progress();
        self.attempts.on_progress();
        self.restart_discovery(group, now);
    }
}
