//! Planted bugs, with which the tests show that they detect each hazard. Other builds compile them out.

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Plant {
    /// X1: a follower joins as soon as it knows the leader.
    JoinOverStaleTail,
    /// X2: a follower votes, campaigns or requests a snapshot while its gate is open.
    NoFreeze,
    /// X3: raft-rs sees a heartbeat before the kernel log is drained.
    NoDrain,
    /// X4: entries are acknowledged before the `Ready` loop has persisted them.
    AckBeforeSync,
    /// X4: the kernel acknowledges into a log that ends with the process.
    LogNotPinned,
    /// X5: a member votes although it may have lost entries.
    VoteWhileRecovering,
    /// X6: a majority of all members commits.
    CommitByThreshold,
}

#[cfg(test)]
thread_local!(pub(super) static PLANT: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) });

#[cfg(test)]
pub(super) fn planted(bug: Plant) -> bool {
    PLANT.get() == Some(bug)
}

#[cfg(not(test))]
#[inline]
pub(super) fn planted(_: Plant) -> bool {
    false
}
