//! How fast a member that is far behind gets what it lacks: as fast as it takes it while nothing commits, else in small portions
//! that grow with the load, so that it catches up under any load.

use electrode::types::OpNumber;

/// Between two portions.
pub(super) const PAUSE_NS: u64 = 200_000;
/// A replica is busy for so long after a commit.
const BUSY_NS: u64 = 2_000_000;

/// What a giver saw of its commits.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct Pace {
    commit: Option<OpNumber>,
    looked_at: u64,
    busy_until: u64,
}

/// The time between two portions of a busy giver.
pub(super) struct Meanwhile {
    /// The ops after this one were committed in it.
    pub after: OpNumber,
    pub ns: u64,
}

impl Pace {
    /// To be asked for each portion. `None`: nobody else wants anything.
    pub fn look(&mut self, now: u64, commit: OpNumber) -> Option<Meanwhile> {
        let after = self.commit.replace(commit).unwrap_or(commit);
        let ns = now - std::mem::replace(&mut self.looked_at, now);
        if commit > after {
            self.busy_until = now + BUSY_NS;
        }
        (now < self.busy_until).then_some(Meanwhile { after, ns })
    }
}
