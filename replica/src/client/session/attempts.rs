//! Tracks which transmissions (attempts) of a request may still be applied.
//!
//! A refusal carries the attempt number. It proves that the attempt will never be applied only if the attempt
//! went to the member in this process, because a network may deliver a duplicate at any later time.

use crate::wire::cancellation::Cancellation;
use crate::wire::message::Sack;

/// The number of attempts that are tracked individually. Later ones never count as refused.
const TRACKED_MAX: u16 = 63;

pub(super) const OVERLOADED: &str = "the leader is overloaded: too many requests are in flight";
pub(super) const NO_LEADER: &str = "there is no leader, or it is overloaded";
const SLOW_TRANSFER: &str =
    "the transfer did not finish: the leader or the link is overloaded, or has failed";

/// The transmissions of a request. A fragmented command counts one attempt each time its last fragment is sent.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    sent: u32,
    /// A bitmap of the attempts that have not been refused.
    outstanding: u64,
    has_left_process: bool,
    last_refusal: Option<&'static str>,
    /// A member has responded since the last transmission.
    pub has_response: bool,
    /// A leader has reported that the session is not in its client table.
    pub is_evicted: bool,
}

impl Attempts {
    pub(crate) fn sent(&self) -> u32 {
        self.sent
    }

    /// Returns the number of the next attempt, starting at 1.
    pub(crate) fn next_attempt(&self) -> u16 {
        u16::try_from(self.sent + 1).unwrap_or(u16::MAX).min(Cancellation::ATTEMPT - 1)
    }

    pub(crate) fn on_sent(&mut self, is_local: bool) {
        self.outstanding |= 1 << (self.next_attempt() - 1).min(TRACKED_MAX);
        self.sent += 1;
        self.has_left_process |= !is_local;
    }

    /// Records that a replica refused an attempt. Zero identifies no attempt.
    pub(crate) fn on_refused(&mut self, attempt: u16, reason: &'static str) {
        (self.has_response, self.last_refusal) = (true, Some(reason));
        let attempt = attempt & !Sack::FLAG;
        if (1..=TRACKED_MAX).contains(&attempt) {
            self.outstanding &= !(1 << (attempt - 1));
        }
    }

    /// Records that a transfer has advanced, which outdates the reason of any refusal.
    pub(crate) fn on_progress(&mut self) {
        self.last_refusal = Some(SLOW_TRANSFER);
    }

    /// Returns whether a working leader has responded to the last transmission that it is overloaded.
    pub(crate) fn is_leader_busy(&self) -> bool {
        self.has_response && self.last_refusal == Some(OVERLOADED)
    }

    /// Returns why the request has not been served.
    pub(crate) fn reason(&self) -> &'static str {
        self.last_refusal.unwrap_or("no response")
    }

    /// Forgets the attempts of an evicted session, whose request is repeated in a new one.
    pub(crate) fn restart(&mut self) {
        *self = Self { last_refusal: self.last_refusal, has_response: self.has_response, ..Self::default() };
    }

    /// Returns whether any attempt has not been refused.
    pub(crate) fn has_outstanding(&self) -> bool {
        self.outstanding != 0
    }

    /// Returns whether no copy can be applied any more.
    pub(crate) fn cannot_be_applied(&self) -> bool {
        !self.has_outstanding() && !self.has_left_process
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_final_only_for_tracked_local_attempts() {
        for (count, is_local, cannot_be_applied) in
            [(0, false, true), (2, true, true), (1, false, false), (64, true, false)]
        {
            let mut attempts = Attempts::default();
            (0..count).for_each(|_| attempts.on_sent(is_local));
            for attempt in 1..=count {
                attempts.on_refused(attempt - 1, "busy");
                assert!(attempts.has_outstanding());
                attempts.on_refused(attempt, "busy");
            }
            assert_eq!(attempts.cannot_be_applied(), cannot_be_applied);
        }
    }
}
