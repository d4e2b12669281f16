//! Detects broadcast templates that do not reach the broadcast program.
//!
//! A multicast filter, an earlier TC program or a removed qdisc loses them silently. The program runs inside the
//! send call, so its counter must match ours right after each flush.

/// Flushes in a row that lost a template before single copies take over: a full socket buffer loses one too.
const LOSSES_MAX: u32 = 3;
/// Broadcasts that leave as single copies before a template is tried again.
const PAUSE: u32 = 1024;

/// Templates sent and met.
#[derive(Debug, Default)]
pub(super) struct Templates {
    /// Queued since the endpoint was opened, less those known to be lost.
    sent: u64,
    met: u64,
    losses: u32,
    pause: u32,
    /// Single copies have taken over, and no template has got through since.
    are_lost: bool,
}

impl Templates {
    /// Whether the next broadcast may use a template; if so it is counted as sent.
    pub fn may_send(&mut self) -> bool {
        if self.pause > 0 {
            self.pause -= 1;
            return false;
        }
        self.sent += 1;
        true
    }

    /// So many more leave with the last one.
    pub fn send_along(&mut self, count: usize) {
        self.sent += count as u64;
    }

    /// The way is open again, as far as anybody knows: the next broadcast tries it.
    pub fn try_again(&mut self) {
        self.pause = 0;
    }

    /// Whether single copies take their place.
    pub fn are_lost(&self) -> bool {
        self.are_lost
    }

    /// After a flush: `met` is the program's own count. Returns how many were lost.
    pub fn settle(&mut self, met: u64) -> u64 {
        let lost = self.sent.saturating_sub(met);
        let arrived = met > self.met;
        self.met = met;
        if lost == 0 {
            if arrived {
                (self.losses, self.are_lost) = (0, false);
            }
            return 0;
        }
        self.sent = met;
        self.losses += 1;
        if self.losses >= LOSSES_MAX {
            // One more loss after the pause is enough for the next.
            self.losses = LOSSES_MAX - 1;
            self.pause = PAUSE;
            self.are_lost = true;
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_copies_take_over_when_carriers_keep_getting_lost() {
        let mut c = Templates::default();
        for met in 1..=5 {
            assert!(c.may_send());
            assert_eq!(c.settle(met), 0);
        }
        for _ in 0..LOSSES_MAX {
            assert!(c.may_send());
            assert_eq!(c.settle(5), 1);
        }
        for _ in 0..PAUSE {
            assert!(!c.may_send());
            assert_eq!(c.settle(5), 0);
            assert!(c.are_lost());
        }
        assert!(c.may_send(), "it may have been mended");
        assert_eq!(c.settle(5), 1);
        assert!(!c.may_send() && c.are_lost(), "it was not");
        c.try_again();
        assert!(c.may_send());
        assert_eq!(c.settle(6), 0);
        assert!(!c.are_lost(), "now it was");
    }

    #[test]
    fn a_loss_now_and_then_changes_nothing() {
        let mut c = Templates::default();
        let mut met = 0;
        for round in 0..20 {
            assert!(c.may_send());
            met += u64::from(round % 2 == 0);
            c.settle(met);
        }
    }
}
