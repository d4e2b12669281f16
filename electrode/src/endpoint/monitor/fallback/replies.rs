//! Notices that other members keep asking for acks or Tails from this member's socket. They take the decision, because
//! only they know what arrives. This member reports it, because its host is where the operator must look.

use super::IDLE_CHECKS_MAX;

/// The number of requests that makes an interval count.
const REQUESTS_MIN: u64 = 4;

#[derive(Debug, Default)]
pub(in crate::endpoint) struct Replies {
    /// Identifies the latest request, so that the retransmissions over a broken link count once.
    latest: u64,
    /// The requests for a reply from the socket in this interval.
    by_socket: u64,
    /// The number of replies that the program had sent at the start of this interval.
    by_program: u64,
    /// For how many more checks the fault is reported.
    checks_left: u16,
}

impl Replies {
    pub fn on_socket_request(&mut self, id: u64) {
        self.by_socket += u64::from(std::mem::replace(&mut self.latest, id) != id);
    }

    /// Ends the interval, unless it has too few requests to judge by. `total` counts the program's replies.
    pub fn on_check(&mut self, total: u64) {
        self.checks_left = if total.saturating_sub(self.by_program) > 2 * self.by_socket.max(REQUESTS_MIN) {
            0
        } else if self.by_socket >= REQUESTS_MIN {
            IDLE_CHECKS_MAX
        } else {
            self.checks_left = self.checks_left.saturating_sub(1);
            return;
        };
        (self.by_socket, self.by_program) = (0, total);
    }

    pub fn have_failed(&self) -> bool {
        self.checks_left > 0
    }
}
