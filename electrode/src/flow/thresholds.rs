//! Decides when a packet that later ones have overtaken is lost (RFC 9002, section 6.1).

use super::Rtt;

/// A packet is lost once one that was sent this many packets later has arrived.
const PACKET_THRESHOLD: u64 = 3;
const WIDENED_LOSSES: u32 = 16;

/// The loss thresholds of one path. They widen once a loss has turned out to be reordering, as in RACK (RFC 8985).
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct Thresholds {
    /// After how many more real losses the thresholds narrow again, or 0 if they are narrow.
    widened_for: u32,
}

impl Thresholds {
    /// Returns when a packet is lost, if the latest one that has arrived was sent `distance` packets later.
    pub(crate) fn lost_at(self, sent_at: u64, distance: u64, rtt: &Rtt) -> u64 {
        match self.widened_for {
            0 if distance >= PACKET_THRESHOLD => 0,
            0 => sent_at.saturating_add(rtt.loss_delay_ns()),
            _ => sent_at.saturating_add(rtt.loss_delay_ns() / 3 * 4),
        }
    }

    /// Records the ack of a packet that counted as lost, and returns whether that loss was spurious. It was if the ack
    /// came before any retransmission, or too soon after the first one to be its response.
    pub(crate) fn on_lost_packet_acked(&mut self, since_retransmission: Option<u64>, min_rtt: u64) -> bool {
        let was_spurious = since_retransmission.is_none_or(|elapsed| elapsed < min_rtt / 2);
        self.widened_for = if was_spurious { WIDENED_LOSSES } else { self.widened_for.saturating_sub(1) };
        was_spurious
    }
}
