//! Detects that the kernel programs steadily drop members' packets. Retransmission hides such drops, but
//! throughput falls sharply.

use super::cause::Cause;
use crate::abi::Verdict;

/// The drop verdicts that never occur on a healthy network.
const CAUSES: [(Verdict, Cause); 2] =
    [(Verdict::DropChecksum, Cause::Checksum), (Verdict::DropAckFailed, Cause::AckFailed)];

/// An interval is lossy if at least one packet in this many is dropped.
const LOSSY_ONE_IN: u64 = 100;
/// The score at which drops are reported. Each lossy interval adds one, and each other interval subtracts
/// one. The report is cleared when the score reaches zero.
const SCORE_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct DropMonitor {
    /// Counter values at the last sample.
    packets: u64,
    dropped: [u64; CAUSES.len()],
    score: u32,
    report: Option<Cause>,
}

impl DropMonitor {
    /// Ends an interval. `packets` is the ingress program's total so far, and `count` gives the total of one verdict.
    pub(crate) fn sample(&mut self, packets: u64, count: impl Fn(Verdict) -> u64) {
        let packets = packets.saturating_sub(std::mem::replace(&mut self.packets, packets));
        let mut cause = None;
        for ((verdict, report), before) in CAUSES.into_iter().zip(&mut self.dropped) {
            let total = count(verdict);
            let dropped = total.saturating_sub(std::mem::replace(before, total));
            if dropped > 0 && dropped * LOSSY_ONE_IN >= packets {
                cause.get_or_insert(report);
            }
        }
        self.score =
            if cause.is_some() { SCORE_MAX.min(self.score + 1) } else { self.score.saturating_sub(1) };
        if matches!(self.score, 0 | SCORE_MAX) {
            self.report = cause;
        }
    }

    /// Returns the cause of steady drops.
    pub(crate) fn report(&self) -> Option<Cause> {
        self.report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the indices of the intervals after which drops are reported. `drops[i]` of the 1,000 packets
    /// in interval `i` are dropped.
    fn reported(verdict: Verdict, drops: &[u64]) -> Vec<usize> {
        let mut monitor = DropMonitor::default();
        let has_report = |interval: &usize| {
            let total = drops[..=*interval].iter().sum();
            monitor
                .sample(1000 * (*interval as u64 + 1), |queried| if queried == verdict { total } else { 0 });
            monitor.report().is_some()
        };
        (0..drops.len()).filter(has_report).collect()
    }

    #[test]
    fn steady_drops_are_reported_without_flapping() {
        for (verdict, _) in CAUSES {
            assert_eq!(reported(verdict, &[10, 10, 10, 0, 10, 0, 0, 0]), [2, 3, 4, 5, 6]);
        }
    }

    #[test]
    fn bursts_and_rare_drops_are_not_reported() {
        assert!(reported(Verdict::DropChecksum, &[900, 900, 0, 0, 900, 0]).is_empty());
        assert!(reported(Verdict::DropChecksum, &[9; 10]).is_empty());
        assert!(reported(Verdict::DropLogged, &[900; 10]).is_empty());
    }
}
