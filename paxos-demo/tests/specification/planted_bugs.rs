//! Planted bugs, each of which breaks one rule. They have the same names as in `paper-notes/rules.md`.

use crate::bounds::Bounds;
use crate::properties::{C1_KEPT, C2, C3, C4, C6, C8};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The kernel advances its log tail before it writes the slot, and the write then fails (F7).
    A1,
    /// A duplicate is acked with an op number from a scratch variable that another path set (F8).
    A2,
    /// All CPUs share one scratch variable (F7).
    A3,
    /// A replica votes in a view change without first freezing the gate, so its kernel keeps acking (U1, U3).
    A4,
    /// The slow path appends without freezing the gate (U8).
    A5,
    /// Any single ack commits (L4).
    A6,
    /// The source addresses of packets are not checked (F4, L2).
    A7,
    /// A slot is reused before it was drained (F6).
    A11,
    /// A restarted replica resumes with an empty log instead of recovering (D4).
    A17,
    /// A vote takes the last normal view from the last log entry (U4).
    B1,
    /// State transfer keeps an uncommitted tail (U6).
    B2,
    /// A recovering replica votes (U5).
    B3,
    /// The drain leaves out the last op (U2).
    P1,
    /// The gate is reopened with the same epoch (U6).
    P2,
    /// The view is not persisted before the vote (D3).
    P3,
    /// A StartView of the current view is installed again (U6).
    P4,
    /// A short NewState of the current view truncates the log (U6).
    P5,
    /// `last_normal_view` becomes durable before its log (D3).
    P6,
    /// A replica that hears of a later view truncates first and fetches the log afterwards (U6).
    P7,
    /// The eBPF programs of a crashed process keep running while its next incarnation recovers (D4).
    P9,
    /// `disk` mode: the kernel acks duplicates that are not durable (F8).
    P10,
    /// A restarted leader resumes its view (L11).
    P11,
    /// The gate is reopened while a stalled eBPF program is still writing a slot (U1).
    P12,
    /// A rolled-back disk is not detected (D7).
    P15,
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
    expect(Bug::A1, Bounds::SMALL, (C2, 3), Some(6)),
    expect(Bug::A2, Bounds::ALL_LOG_PATHS, (C2, 5), Some(8)),
    expect(Bug::A3, Bounds::PREEMPTION, (C2, 7), Some(10)),
    expect(Bug::A4, Bounds::SMALL, (C3, 3), Some(5)),
    expect(Bug::A5, Bounds::ALL_LOG_PATHS, (C6, 4), Some(8)),
    expect(Bug::A6, Bounds::FIVE, (C4, 2), Some(6)),
    expect(Bug::A7, Bounds::SMALL, (C2, 1), Some(4)),
    expect(Bug::A11, Bounds::ONE_SLOT, (C2, 4), Some(7)),
    expect(Bug::A17, Bounds::CRASHES, (C3, 4), Some(4)),
    expect(Bug::B1, Bounds { views: 4, ops: 1, ..Bounds::SMALL }, (C3, 6), Some(12)),
    expect(Bug::B2, Bounds::ALL_LOG_PATHS, (C2, 6), Some(6)),
    expect(Bug::B3, Bounds::CRASHES, (C3, 4), Some(6)),
    expect(Bug::P1, Bounds::SMALL, (C8, 3), Some(5)),
    expect(Bug::P2, Bounds::PREEMPTION, (C3, 9), Some(9)),
    expect(Bug::P3, Bounds::CRASHES, (C3, 6), Some(8)),
    expect(Bug::P4, Bounds::SMALL, (C2, 7), None),
    expect(Bug::P5, Bounds::ALL_LOG_PATHS, (C2, 4), Some(7)),
    expect(Bug::P6, Bounds { views: 3, ..Bounds::DISK }, (C1_KEPT, 10), Some(10)),
    expect(Bug::P7, Bounds::ALL_LOG_PATHS, (C3, 7), Some(9)),
    // This bug alone loses nothing, because the leader also fences the old incarnation.
    expect(Bug::P9, Bounds::CRASHES, (C3, 7), None),
    expect(Bug::P10, Bounds::DISK, (C2, 3), Some(8)),
    expect(Bug::P11, Bounds::CRASHES, (C2, 5), Some(4)),
    expect(Bug::P12, Bounds::PREEMPTION, (C2, 13), None),
    expect(Bug::P15, Bounds::ROLLBACK, (C3, 5), Some(8)),
];

const fn expect(
    bug: Bug,
    bounds: Bounds,
    violation: (&'static str, usize),
    steps_to_loss: Option<usize>,
) -> Expected {
    Expected { bug, bounds: Bounds { bug: Some(bug), ..bounds }, violation, steps_to_loss }
}
