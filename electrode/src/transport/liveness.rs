//! Detects a peer that does not acknowledge, as TCP's retransmissions and keepalives do.
//!
//! Only an ack that reaches this process counts. The kernel's acks of Prepares do not, because they bypass the
//! firewall and continue while the peer's process hangs.

use std::time::Duration;

/// A peer is silent after this many unanswered pings.
const SILENT_PINGS: u32 = 4;
/// A peer is unreachable after this many.
const UNREACHABLE_PINGS: u32 = 10 * SILENT_PINGS;

/// Counts pings instead of time, so that a pause of this process is not blamed on the peer.
#[derive(Copy, Clone)]
pub(super) struct Liveness {
    interval_ns: u64,
    ping_at: Option<u64>,
    pings: u32,
}

impl Liveness {
    /// Starts with a ping, which introduces this member.
    pub(crate) fn new(peer_timeout: Duration) -> Self {
        let interval_ns = u64::try_from((peer_timeout / SILENT_PINGS).as_nanos()).unwrap_or(u64::MAX);
        Self { interval_ns, ping_at: Some(0), pings: 0 }
    }

    pub(crate) fn expect_ack(&mut self, now: u64) {
        self.ping_at.get_or_insert(now.saturating_add(self.interval_ns));
    }

    pub(crate) fn reset(&mut self) {
        (self.ping_at, self.pings) = (None, 0);
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        self.ping_at
    }

    /// Returns whether to send a ping now.
    pub(crate) fn take_ping(&mut self, now: u64) -> bool {
        let is_due = self.ping_at.take_if(|at| *at <= now).is_some();
        if is_due {
            self.pings = self.pings.saturating_add(1);
            self.expect_ack(now);
        }
        is_due
    }

    /// The latest ping does not count, because its ack may be on its way.
    pub(crate) fn is_silent(&self) -> bool {
        self.pings > SILENT_PINGS
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.pings > UNREACHABLE_PINGS
    }
}
