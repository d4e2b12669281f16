//! Makes the refusal of a write final (W3).
//!
//! A leader refuses one transmission, but the network may deliver a duplicate later. The session therefore
//! asks the leader to commit a cancellation of the write, and only then reports the refusal. If the write was
//! applied first, the leader responds to the cancellation with the write's result.

use std::time::Instant;

use super::{Group, RequestError, Session, Step};
use crate::wire::cancellation::Cancellation;
use crate::wire::message::{ClientReply, ReplyStatus};

impl<C> Session<C> {
    /// Handles a `BadRequest` or a `SessionUnknown`.
    pub(super) fn on_refusal(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        let is_evicted = reply.status == ReplyStatus::SessionUnknown;
        let (refusal, reason) = match reply.is_full() {
            true => (RequestError::Full, "its memory or its volumes are full"),
            false if is_evicted => (RequestError::SessionLost, "the session is unknown"),
            false if reply.result.starts_with(ClientReply::NOT_UPGRADED) => {
                (RequestError::NotUpgraded, "not all members are upgraded")
            }
            false => (RequestError::Refused, "it cannot decode the request"),
        };
        self.attempts.on_refused(reply.attempt, reason);
        self.attempts.is_evicted |= is_evicted && !self.numbering.is_read();

        let is_confirmed = reply.result == Cancellation::CONFIRMED;
        if is_evicted && !is_confirmed {
            group.first_request.on_session_unknown(reply.result);
        }
        // No leader admits a write that asks for its number, so there is nothing to cancel.
        if self.is_asking() {
            if is_evicted {
                return self.stop_asking(group, now);
            }
            self.renew();
            return Step::Failed(refusal);
        }
        if (is_confirmed || reply.attempt == Cancellation::ATTEMPT)
            && let Some(first_refusal) = self.transfer.stop_cancelling()
        {
            return match self.attempts.has_outstanding() {
                // The leader runs a release without cancellations, so the session retries the write.
                true if !is_confirmed => self.wait(),
                true if is_evicted => {
                    self.renew();
                    Step::Failed(RequestError::SessionLost)
                }
                _ => self.finalize_refusal(group, first_refusal, now),
            };
        }
        if self.numbering.is_read() || self.numbering.has_ticket {
            // No cancellation is needed: a read has no effect, and a ticket's holder treats the outcome as
            // unknown and may retry. After an eviction, keep retrying, because another leader may know the
            // session.
            let should_retry = is_evicted || !self.numbering.is_read() && self.attempts.has_outstanding();
            return if should_retry { self.wait() } else { self.finalize_refusal(group, refusal, now) };
        }
        if self.attempts.cannot_be_applied() {
            return self.finalize_refusal(group, refusal, now);
        }
        if self.transfer.is_cancelling() {
            return self.wait();
        }
        self.transfer.start_cancelling(refusal);
        self.timer.reset_tries();
        self.resend(group, now)
    }

    fn finalize_refusal(&mut self, group: &Group, refusal: RequestError, now: Instant) -> Step {
        self.transfer.stop_cancelling();
        if refusal == RequestError::SessionLost {
            return self.resend_in_new_session(group, now);
        }
        self.end();
        Step::Failed(refusal)
    }
}
