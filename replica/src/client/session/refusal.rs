//! Makes the refusal of a write final (W3).
//!
//! A leader refuses one copy, but the network may deliver a duplicate later. So the session has the write cancelled in the log before
//! it reports the refusal. If a copy was applied first, the leader responds to the cancellation with the write's result.

use std::time::Instant;

use super::{Group, RequestError, Session, Step};
use crate::wire::cancellation::Cancellation;
use crate::wire::message::{ClientReply, ReplyStatus};

/// A refused write whose cancellation is not confirmed yet.
#[derive(Debug)]
pub(super) struct Cancelling {
    refusal: RequestError,
    pub datagram: Vec<u8>,
}

impl<C> Session<C> {
    /// Handles a `BadRequest` or a `SessionUnknown`.
    pub(super) fn on_refusal(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        let is_evicted = reply.status == ReplyStatus::SessionUnknown;
        let (refusal, reason) = match reply.is_full() {
            true => (RequestError::Full, "its memory is full"),
            false if is_evicted => (RequestError::SessionLost, "the session is unknown"),
            false => (RequestError::Refused, "it cannot decode the request"),
        };
        self.record_refusal(reply.attempt, reason);
        self.is_forgotten |= is_evicted && !self.is_read();

        let is_confirmed = reply.result == Cancellation::CONFIRMED;
        if let Some(cancelling) =
            self.cancelling.take_if(|_| is_confirmed || reply.attempt == Cancellation::ATTEMPT)
        {
            return match self.copies.has_outstanding() {
                // The leader's release cannot cancel, so the session retries the write.
                true if !is_confirmed => Step::Wait(self.resend_at()),
                true if is_evicted => {
                    self.renew();
                    Step::Failed(RequestError::SessionLost)
                }
                _ => self.conclude(group, cancelling.refusal, now),
            };
        }
        if self.is_read() || self.is_kept {
            // A ticket stays valid for a retry, and its caller treats the outcome as unknown. Another leader may know the session.
            let waits = is_evicted || !self.is_read() && self.copies.has_outstanding();
            return if waits { Step::Wait(self.resend_at()) } else { self.conclude(group, refusal, now) };
        }
        if self.copies.is_settled() {
            return self.conclude(group, refusal, now);
        }
        if self.cancelling.is_some() {
            return Step::Wait(self.resend_at());
        }
        (self.cancelling, self.pause) =
            (Some(Box::new(Cancelling { refusal, datagram: Vec::new() })), self.retry);
        self.tries = 0;
        self.send(group, now)
    }

    fn conclude(&mut self, group: &Group, refusal: RequestError, now: Instant) -> Step {
        self.cancelling = None;
        if refusal == RequestError::SessionLost {
            return self.resend_in_new_session(group, now);
        }
        self.end();
        Step::Failed(refusal)
    }
}
