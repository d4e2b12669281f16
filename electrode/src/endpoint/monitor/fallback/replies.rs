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
    pub(crate) fn on_socket_request(&mut self, id: u64) {
        self.by_socket += u64::from(std::mem::replace(&mut self.latest, id) != id);
    }

    /// Ends the interval, unless it has too few requests to judge by. `total` counts the program's replies.
    pub(crate) fn on_check(&mut self, total: u64) {
        let (by_program, by_socket) = (total.saturating_sub(self.by_program), self.by_socket);
        self.checks_left = self.checks_left.saturating_sub(1);
        // Over a slow or broken link, the two take turns. The socket gets ahead only if its replies arrive.
        if by_socket >= REQUESTS_MIN && 4 * by_socket >= 5 * by_program {
            self.checks_left = IDLE_CHECKS_MAX;
        } else if by_program > 2 * by_socket.max(REQUESTS_MIN) {
            self.checks_left = 0;
        } else if by_program <= 2 * REQUESTS_MIN {
            return;
        }
        (self.by_socket, self.by_program) = (0, total);
    }

    pub(crate) fn have_failed(&self) -> bool {
        self.checks_left > 0
    }
}
