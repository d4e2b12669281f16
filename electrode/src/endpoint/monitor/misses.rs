//! Detects that user space handles most of the packets that the ingress program should handle, and finds the cause.
//!
//! The decision compares what the program has handled with what reached the socket, so it does not depend on the cause.

use super::cause::Cause;
use crate::abi::Verdict;

/// The number of missed datagrams that makes an interval count. It leaves a margin for datagrams that the kernel
/// counted before a sample, and user space only after it.
const MISSED_MIN: u64 = 20;
/// The score at which misses are reported. Each interval with mostly misses adds one, and each other interval
/// subtracts one. The report is cleared when the score reaches zero.
const SCORE_MAX: u32 = 3;

/// The verdicts of Prepares, acks and Commits that took the fast path.
const HANDLED: [Verdict; 10] = [
    Verdict::TxAck,
    Verdict::TxAckRepeated,
    Verdict::DropLogged,
    Verdict::DropNotDurable,
    Verdict::DropCommit,
    Verdict::DropVote,
    Verdict::DropVoteRepeated,
    Verdict::DropVoteStale,
    Verdict::DropQuorumQuiet,
    Verdict::PassQuorum,
];
/// The verdicts of packets that are meant to reach user space: to wake it, or while it changes views or recovers.
const PASSED_ON_PURPOSE: [Verdict; 3] = [Verdict::PassQuorum, Verdict::PassFrozen, Verdict::PassViewNew];
const CAUSES: [(&[Verdict], Cause); 9] = [
    (&[Verdict::PassFraming], Cause::Framing),
    (&[Verdict::PassHardwareAddress], Cause::HardwareAddress),
    (&[Verdict::PassGap, Verdict::PassOverlap], Cause::Gaps),
    (&[Verdict::PassLogFull], Cause::LogFull),
    (&[Verdict::PassTooLarge], Cause::TooLarge),
    (&[Verdict::PassLease], Cause::LeaseExpired),
    (&[Verdict::PassBusy, Verdict::PassRaced, Verdict::PassContended], Cause::Contention),
    (&[Verdict::PassConfig], Cause::OtherGroup),
    (&[Verdict::PassOffloadOff], Cause::AcksNeedStack),
];

/// Packet counts since the endpoint was opened.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    pub verdicts: Vec<(Verdict, u64)>,
    /// The datagrams from members that user space received.
    pub received: u64,
    /// The Prepares, acks and Commits among them whose offload is enabled, unless they asked for the socket (F13).
    pub offloadable: u64,
}

impl Counts {
    pub(crate) fn of(&self, verdicts: &[Verdict]) -> u64 {
        self.verdicts.iter().filter(|(verdict, _)| verdicts.contains(verdict)).map(|(_, count)| count).sum()
    }

    /// Returns the number of packets that the ingress program has recognised as this endpoint's.
    pub(crate) fn processed(&self) -> u64 {
        // The `Carrier*` and `Clone*` verdicts count broadcasts at egress, and `Rang` counts wake-ups.
        let others = [
            Verdict::PassForeign,
            Verdict::PassHardwareAddress,
            Verdict::PassFraming,
            Verdict::Carrier,
            Verdict::CarrierMalformed,
            Verdict::CloneSent,
            Verdict::CloneFailed,
            Verdict::CloneUnresolved,
            Verdict::Rang,
        ];
        self.of(Verdict::ALL) - self.of(&others)
    }
}

#[derive(Debug, Default)]
pub(super) struct MissMonitor {
    /// The counts at the start of the current interval.
    start: Counts,
    score: u32,
    report: Option<Cause>,
}

impl MissMonitor {
    /// Ends the current interval, unless it has too few datagrams to judge by.
    pub(crate) fn sample(&mut self, now: &Counts) {
        let start = &self.start;
        let count = |verdicts: &[Verdict]| now.of(verdicts).saturating_sub(start.of(verdicts));
        let offloadable = now.offloadable.saturating_sub(start.offloadable);
        // Virtual links deliver a GSO batch of messages unsegmented, which counts as `PassFraming`. That is
        // no miss, because messages always go to user space.
        let passed_only_messages = count(&[Verdict::PassFraming]) > 0 && offloadable == 0;
        // A program that sees nothing is reported at once, even if only messages arrive, as at an idle leader.
        let sees_nothing = now.processed() == start.processed() && !passed_only_messages;
        let missed = match sees_nothing {
            true => now.received - start.received,
            false => offloadable.saturating_sub(count(&PASSED_ON_PURPOSE)),
        };
        if !sees_nothing && missed <= count(&HANDLED) {
            self.score = self.score.saturating_sub(1);
            self.report = self.report.filter(|_| self.score > 0);
        } else if missed < MISSED_MIN {
            return;
        } else {
            self.score = if sees_nothing { self.score.max(1) } else { SCORE_MAX.min(self.score + 1) };
            if sees_nothing || self.score == SCORE_MAX {
                let counts = CAUSES.iter().map(|(verdicts, cause)| (count(verdicts), *cause));
                let top = counts.max_by_key(|(count, _)| *count).filter(|(count, _)| 4 * count >= missed);
                self.report = Some(top.map_or(Cause::Unseen, |(_, cause)| cause));
            }
        }
        self.start = now.clone();
    }

    /// Forgets the misses so far, because their cause has been removed.
    pub(crate) fn restart(&mut self, now: &Counts) {
        *self = Self { start: now.clone(), ..Self::default() };
    }

    pub(crate) fn report(&self) -> Option<Cause> {
        self.report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the report after each interval. An interval has the program's verdicts, and the number of Prepares that reached the socket.
    fn reports(intervals: &[(&[(Verdict, u64)], u64)]) -> Vec<Option<Cause>> {
        let (mut monitor, mut counts) = (MissMonitor::default(), Counts::default());
        let sample = |(verdicts, prepares): &(&[(Verdict, u64)], u64)| {
            counts.verdicts.extend(*verdicts);
            counts.received += prepares;
            counts.offloadable += prepares;
            monitor.sample(&counts);
            monitor.report()
        };
        intervals.iter().map(sample).collect()
    }

    #[test]
    fn mostly_missed_packets_are_reported_whatever_the_cause() {
        let unseen = (&[Verdict::PassForeign][..], Cause::Unseen);
        for (verdicts, cause) in CAUSES.into_iter().chain([unseen]) {
            let bad = (&[(Verdict::TxAck, 13), (verdicts[0], 1000)][..], 1000);
            let good = (&[(Verdict::TxAck, 1000)][..], 0);
            let expected = [None, None, Some(cause), Some(cause), Some(cause), None];
            assert_eq!(reports(&[bad, bad, bad, good, good, good]), expected);
        }
    }

    #[test]
    fn program_that_sees_nothing_is_reported_at_once() {
        let intervals = [(&[][..], 15), (&[], 15), (&[], 0), (&[(Verdict::DropCommit, 1)], 0)];
        assert_eq!(reports(&intervals), [None, Some(Cause::Unseen), Some(Cause::Unseen), None]);
    }

    #[test]
    fn minorities_wake_ups_and_view_changes_are_not_reported() {
        for verdicts in [
            [(Verdict::TxAck, 1001), (Verdict::PassGap, 1000)],
            [(Verdict::DropVote, 0), (Verdict::PassQuorum, 1000)],
            [(Verdict::PassViewNew, 100), (Verdict::PassFrozen, 900)],
        ] {
            assert_eq!(reports(&[(&verdicts[..], 1000); 5]), [None; 5], "{verdicts:?}");
        }
    }
}
