//! Detects lost broadcast templates. A template is the one multicast datagram that the egress program copies to each peer.
//!
//! A multicast filter, an earlier TC program or a removed qdisc can silently keep a template from reaching
//! the program. The program runs inside the send call, so its counter must match ours right after each flush.

/// The number of consecutive lossy flushes before falling back to unicast. A single loss may just be a full socket buffer.
const LOSSY_FLUSHES_MAX: u32 = 3;
/// The number of broadcasts by unicast before a template is tried again.
const PAUSE_BROADCASTS: u32 = 1024;

/// Counts of the templates sent, and of those seen by the egress program.
#[derive(Debug, Default)]
pub(super) struct Templates {
    /// The number of templates queued since the endpoint was opened, excluding those known to be lost.
    sent: u64,
    seen: u64,
    lossy_flushes: u32,
    pause_remaining: u32,
    /// Broadcasts have fallen back to unicast, and no template has succeeded since.
    are_lost: bool,
}

impl Templates {
    /// Returns whether the next broadcast may use a template, and if so counts it as sent.
    pub(crate) fn may_send(&mut self) -> bool {
        if self.pause_remaining > 0 {
            self.pause_remaining -= 1;
            return false;
        }
        self.sent += 1;
        true
    }

    /// Counts additional templates as sent.
    pub(crate) fn add_sent(&mut self, count: usize) {
        self.sent += count as u64;
    }

    /// Ends the pause, so that the next broadcast tries a template.
    pub(crate) fn try_again(&mut self) {
        self.pause_remaining = 0;
    }

    /// Returns whether broadcasts have fallen back to unicast.
    pub(crate) fn are_lost(&self) -> bool {
        self.are_lost
    }

    /// Compares the egress program's count with ours, and returns the number of lost templates.
    pub(crate) fn on_flush(&mut self, seen: u64) -> u64 {
        let lost = self.sent.saturating_sub(seen);
        let arrived = seen > self.seen;
        self.seen = seen;
        if lost == 0 {
            if arrived {
                (self.lossy_flushes, self.are_lost) = (0, false);
            }
            return 0;
        }
        self.sent = seen;
        self.lossy_flushes += 1;
        if self.lossy_flushes >= LOSSY_FLUSHES_MAX {
            // A single loss after the pause starts the next pause.
            self.lossy_flushes = LOSSY_FLUSHES_MAX - 1;
            self.pause_remaining = PAUSE_BROADCASTS;
            self.are_lost = true;
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_loss_falls_back_to_unicast() {
        let mut templates = Templates::default();
        for seen in 1..=5 {
            assert!(templates.may_send());
            assert_eq!(templates.on_flush(seen), 0);
        }
        for _ in 0..LOSSY_FLUSHES_MAX {
            assert!(templates.may_send());
            assert_eq!(templates.on_flush(5), 1);
        }
        for _ in 0..PAUSE_BROADCASTS {
            assert!(!templates.may_send());
            assert_eq!(templates.on_flush(5), 0);
            assert!(templates.are_lost());
        }
        assert!(templates.may_send(), "the pause is over");
        assert_eq!(templates.on_flush(5), 1);
        assert!(!templates.may_send() && templates.are_lost(), "the retry was lost");
        templates.try_again();
        assert!(templates.may_send());
        assert_eq!(templates.on_flush(6), 0);
        assert!(!templates.are_lost(), "the retry succeeded");
    }

    #[test]
    fn occasional_loss_is_tolerated() {
        let mut templates = Templates::default();
        let mut seen = 0;
        for round in 0..20 {
            assert!(templates.may_send());
            seen += u64::from(round % 2 == 0);
            templates.on_flush(seen);
        }
    }
}
