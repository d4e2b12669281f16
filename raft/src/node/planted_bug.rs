//! Deliberate bugs that tests can enable, to prove that they would detect each safety violation. They are
//! compiled out of non-test builds.

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum PlantedBug {
    /// X1: a follower starts to accept broadcasts without checking that its log matches the leader's.
    JoinOverStaleTail,
    /// X2: a follower votes, campaigns or requests a snapshot while the kernel can still acknowledge entries.
    NoFreeze,
    /// X3: raft-rs sees a heartbeat before the kernel log is drained.
    NoDrain,
    /// X4: entries are acknowledged before the `Ready` loop has persisted them.
    AckBeforeSync,
    /// X4: the kernel log is not pinned, so acknowledged entries are lost when the process exits.
    LogNotPinned,
    /// X5: a member votes although it may have lost entries.
    VoteWhileRecovering,
    /// X6: the leader commits once a majority of all members has acknowledged, ignoring which of them are voters.
    CommitByThreshold,
    /// X7: acks from the kernel of a stalled follower renew the leader's lease.
    AckCountsAsActivity,
}

#[cfg(test)]
thread_local!(pub(super) static ENABLED_BUG: std::cell::Cell<Option<PlantedBug>> = const { std::cell::Cell::new(None) });

#[cfg(test)]
pub(super) fn planted(bug: PlantedBug) -> bool {
    ENABLED_BUG.get() == Some(bug)
}

#[cfg(not(test))]
#[inline]
pub(super) fn planted(_: PlantedBug) -> bool {
    false
}
