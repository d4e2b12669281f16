//! A session's ID and request numbers.

use crate::client::Ticket;
use crate::machine::RequestKind;
use crate::wire::message::{LOCAL, READ};
use crate::wire::sync::SYNC;

#[derive(Debug, Default)]
pub(super) struct Numbering {
    session: u64,
    request: u64,
    writes: u64,
    reads: u64,
    pub has_local_reads: bool,
    /// The caller holds the session ID in a ticket, so a write must not be retried under a new session ID.
    pub has_ticket: bool,
}

impl Numbering {
    pub(crate) fn new(session: u64) -> Self {
        Self { session, ..Self::default() }
    }

    pub(crate) fn from_ticket(ticket: Ticket) -> Self {
        Self { writes: ticket.number - 1, has_ticket: true, ..Self::new(ticket.session) }
    }

    /// Returns the session ID and the number of the latest request.
    pub(crate) fn current(&self) -> (u64, u64) {
        (self.session, self.request)
    }

    pub(crate) fn is_read(&self) -> bool {
        self.request & READ != 0
    }

    pub(crate) fn is_first_request(&self) -> bool {
        self.writes + self.reads == 1
    }

    pub(crate) fn advance(&mut self, kind: RequestKind) {
        self.request = match kind {
            RequestKind::Read => {
                self.reads += 1;
                READ | self.reads | if self.has_local_reads { LOCAL } else { 0 }
            }
            RequestKind::Write => {
                self.writes += 1;
                self.writes
            }
        };
    }

    /// Numbers a sync request. It counts as a read that only the leader can serve.
    pub(crate) fn advance_to_sync(&mut self) {
        self.reads += 1;
        self.request = READ | SYNC | self.reads;
    }

    pub(crate) fn restart(&mut self, session: u64) {
        *self = Self { session, request: 0, writes: 0, reads: 0, ..*self };
    }
}
