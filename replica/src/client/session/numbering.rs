//! A session's ID and request numbers.

use crate::client::Ticket;
use crate::machine::RequestKind;
use crate::wire::message::{LOCAL, READ};
use crate::wire::stamp;

/// The number of a first write whose client does not know yet how to number it. It claims to be a second write, so a
/// leader of any release refuses it, and the refusal has the right number (W6).
const ASKING: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Numbering {
    session: u64,
    request: u64,
    /// The number of the latest write, or 0.
    last_write: u64,
    reads: u64,
    requests: u64,
    is_asking: bool,
    pub has_local_reads: bool,
    /// The caller holds the session ID in a ticket, so a write must not be retried under a new session ID.
    pub has_ticket: bool,
}

impl Numbering {
    pub(crate) fn new(session: u64) -> Self {
        Self { session, ..Self::default() }
    }

    pub(crate) fn from_ticket(ticket: Ticket) -> Self {
        Self {
            last_write: ticket.number - 1,
            requests: ticket.number - 1,
            has_ticket: true,
            ..Self::new(ticket.session)
        }
    }

    /// Returns the session ID and the number of the latest request.
    pub(crate) fn current(&self) -> (u64, u64) {
        (self.session, self.request)
    }

    pub(crate) fn is_read(&self) -> bool {
        self.request & READ != 0
    }

    pub(crate) fn is_first_request(&self) -> bool {
        self.requests == 1
    }

    /// Returns whether the latest request is a write that only asks for its number, and cannot be applied.
    pub(crate) fn is_asking(&self) -> bool {
        self.is_asking
    }

    /// Numbers the next request. `first` is the number for a session's first write, if the client knows it.
    pub(crate) fn advance(&mut self, kind: RequestKind, first: Option<u64>) {
        let opens = kind == RequestKind::Write && self.last_write == 0 && !self.has_ticket;
        (self.requests, self.is_asking) = (self.requests + 1, opens && first.is_none());
        self.request = match kind {
            RequestKind::Read => {
                self.reads += 1;
                READ | self.reads | if self.has_local_reads { LOCAL } else { 0 }
            }
            RequestKind::Write => {
                self.last_write = if opens { first.unwrap_or(ASKING) } else { stamp::next(self.last_write) };
                self.last_write
            }
        };
    }

    /// Numbers a sync request or a poll of watchers, which counts as a read and has these `marks`.
    pub(crate) fn advance_to(&mut self, marks: u64) {
        (self.reads, self.requests, self.is_asking) = (self.reads + 1, self.requests + 1, false);
        self.request = marks | self.reads;
    }

    pub(crate) fn restart(&mut self, session: u64) {
        *self = Self { session, request: 0, last_write: 0, reads: 0, requests: 0, is_asking: false, ..*self };
    }
}
