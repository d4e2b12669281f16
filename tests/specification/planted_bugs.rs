//! Planted bugs, each of which breaks one rule. Each name starts with the bug's ID in `paper-notes/rules.md`.
//!
//! The *gate* is the shared word through which user space enables (opens) and disables (freezes) the eBPF programs.

use crate::bounds::Bounds;
use crate::properties::{C1_KEPT, C2, C3, C4, C6, C8};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The kernel advances its log tail before it writes the slot, and the write then fails (F7).
    A1TailBeforeSlot,
    /// A duplicate is acked with an op number from a scratch variable that another path set (F8).
    A2StaleScratch,
    /// All CPUs share one scratch variable (F7).
    A3SharedScratch,
    /// A replica votes in a view change without first freezing the gate, so its kernel keeps acking (U1, U3).
    A4VoteWithoutFreeze,
    /// The slow path appends without freezing the gate (U8).
    A5AppendWithoutFreeze,
    /// Any single ack commits (L4).
    A6OneAckCommits,
    /// The source addresses of packets are not checked (F4, L2).
    A7SourceUnchecked,
    /// A slot is reused before it was drained (F6).
    A11EarlySlotReuse,
    /// A restarted replica resumes with an empty log instead of recovering (D4).
    A17SkipsRecovery,
    /// A vote takes the last normal view from the last log entry (U4).
    B1ViewFromLog,
    /// State transfer keeps an uncommitted tail (U6).
    B2KeepsStaleTail,
    /// A recovering replica votes (U5).
    B3VotesInRecovery,
    /// The drain leaves out the last op (U2).
    P1ShortDrain,
    /// The gate is reopened with the same epoch (U6).
    P2EpochReused,
    /// The view is not persisted before the vote (D3).
    P3ViewNotPersisted,
    /// A StartView of the current view is installed again (U6).
    P4RepeatsStartView,
    /// A short NewState of the current view truncates the log (U6).
    P5NewStateTruncates,
    /// `last_normal_view` becomes durable before its log (D3).
    P6ViewSyncedFirst,
    /// A replica that hears of a later view truncates first and fetches the log afterwards (U6).
    P7TruncatesEarly,
    /// The eBPF programs of a crashed process keep running while its next incarnation recovers (D4).
    P9OldProgramsRun,
    /// `disk` mode: the kernel acks duplicates that are not durable (F8).
    P10AcksUnsynced,
    /// A restarted leader resumes its view (L11).
    P11LeaderResumes,
    /// The gate is reopened while a stalled eBPF program is still writing a slot (U1).
    P12OpensWhileBusy,
    /// A rolled-back disk is not detected (D7).
    P15MissesRollback,
}

/// The expected counterexample for a planted bug.
pub struct Expected {
    pub bug: Bug,
    pub bounds: Bounds,
    /// The property that the bug violates, and the length of the shortest counterexample.
    pub violation: (&'static str, usize),
    /// The length of the shortest path that loses a committed op ([`C1_KEPT`]), if there is one within these bounds.
    pub steps_to_loss: Option<usize>,
}

/// All planted bugs of this model.
pub const EXPECTED: &[Expected] = &[
    expect(Bug::A1TailBeforeSlot, Bounds::SMALL, (C2, 3), Some(6)),
    expect(Bug::A2StaleScratch, Bounds::ALL_LOG_PATHS, (C2, 5), Some(8)),
    expect(Bug::A3SharedScratch, Bounds::PREEMPTION, (C2, 7), Some(10)),
    expect(Bug::A4VoteWithoutFreeze, Bounds::SMALL, (C3, 3), Some(5)),
    expect(Bug::A5AppendWithoutFreeze, Bounds::ALL_LOG_PATHS, (C6, 4), Some(8)),
    expect(Bug::A6OneAckCommits, Bounds::FIVE, (C4, 2), Some(6)),
    expect(Bug::A7SourceUnchecked, Bounds::SMALL, (C2, 1), Some(4)),
    expect(Bug::A11EarlySlotReuse, Bounds::ONE_SLOT, (C2, 4), Some(7)),
    expect(Bug::A17SkipsRecovery, Bounds::CRASHES, (C3, 4), Some(4)),
    expect(Bug::B1ViewFromLog, Bounds { views: 4, ops: 1, ..Bounds::SMALL }, (C3, 6), Some(12)),
    expect(Bug::B2KeepsStaleTail, Bounds::ALL_LOG_PATHS, (C2, 6), Some(6)),
    expect(Bug::B3VotesInRecovery, Bounds::CRASHES, (C3, 4), Some(6)),
    expect(Bug::P1ShortDrain, Bounds::SMALL, (C8, 3), Some(5)),
    expect(Bug::P2EpochReused, Bounds::PREEMPTION, (C3, 9), Some(9)),
    expect(Bug::P3ViewNotPersisted, Bounds::CRASHES, (C3, 6), Some(8)),
    expect(Bug::P4RepeatsStartView, Bounds::SMALL, (C2, 7), None),
    expect(Bug::P5NewStateTruncates, Bounds::ALL_LOG_PATHS, (C2, 4), Some(7)),
    expect(Bug::P6ViewSyncedFirst, Bounds { views: 3, ..Bounds::DISK }, (C1_KEPT, 10), Some(10)),
    expect(Bug::P7TruncatesEarly, Bounds::ALL_LOG_PATHS, (C3, 7), Some(9)),
    // This bug alone loses no op, because the leader also ignores acks from the old incarnation.
    expect(Bug::P9OldProgramsRun, Bounds::CRASHES, (C3, 7), None),
    expect(Bug::P10AcksUnsynced, Bounds::DISK, (C2, 3), Some(8)),
    expect(Bug::P11LeaderResumes, Bounds::CRASHES, (C2, 5), Some(4)),
    expect(Bug::P12OpensWhileBusy, Bounds::PREEMPTION, (C2, 13), None),
    expect(Bug::P15MissesRollback, Bounds::ROLLBACK, (C3, 5), Some(8)),
];

const fn expect(
    bug: Bug,
    bounds: Bounds,
    violation: (&'static str, usize),
    steps_to_loss: Option<usize>,
) -> Expected {
    Expected { bug, bounds: Bounds { bug: Some(bug), ..bounds }, violation, steps_to_loss }
}
