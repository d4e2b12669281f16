//! Paces the catch-up of a member that is far behind.
//!
//! While nothing commits, the sender goes at full speed. Otherwise it sends small bursts that grow with the
//! load, so that the member catches up under any load.

use electrode::types::OpNumber;

/// The pause between two bursts.
pub(super) const PAUSE_NS: u64 = 200_000;
/// How long a replica counts as busy after a commit.
const BUSY_NS: u64 = 2_000_000;

/// Samples the sender's commit rate.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct Pacer {
    commit: Option<OpNumber>,
    sampled_at: u64,
    busy_until: u64,
}

/// The load since the previous burst.
pub(super) struct LoadSample {
    /// The commit number at the start of the interval.
    pub start_commit: OpNumber,
    pub elapsed_ns: u64,
}

impl Pacer {
    /// Returns the load since the previous call, or `None` if the replica is idle. Call this once per burst.
    pub(crate) fn sample(&mut self, now: u64, commit: OpNumber) -> Option<LoadSample> {
        let start_commit = self.commit.replace(commit).unwrap_or(commit);
        let elapsed_ns = now - std::mem::replace(&mut self.sampled_at, now);
        if commit > start_commit {
            self.busy_until = now + BUSY_NS;
        }
        (now < self.busy_until).then_some(LoadSample { start_commit, elapsed_ns })
    }
}
