//! Counts events, so that a test can verify that its seeds reach the cases that it is about.

use std::ops::{AddAssign, Index, IndexMut};

/// An event that is counted.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Case {
    ProcessStart,
    GroupWithoutKeys,
    AuthenticatingGroup,
    EncryptingGroup,
    /// The checker decrypts an op that only the kernel log holds.
    EncryptedKernelAck,
    /// A rotation of encrypting keys completes.
    EncryptingKeyRetired,
    /// A member sends the digest of its state to a peer.
    StateReport,
    /// A member waits for the thread that restores a snapshot.
    RestoreThread,
    /// A client's thread runs a step of a sleeping leader.
    InlineStep,
    /// A leader starts a view.
    View,
    /// A member replaces its log.
    LogInstall,
    /// That replacement includes a snapshot.
    SnapshotInstall,
    /// The network replays a frame of an earlier incarnation.
    Replay,
    /// A change to the set of voters commits.
    VoterChange,
    /// A leader splits a command that fits one op, in order to fill a batch.
    SplitCommand,
    /// A member that knows no live peer gets a new cluster.toml.
    ConfigUpdate,
    /// A member with a torn log resumes voting.
    ResumedVoting,
    /// A link drops a frame because its queue is full.
    FullQueue,
    /// The operator upgrades the application.
    ApplicationUpgrade,
    /// The operator skips that upgrade, because an earlier incident could block it.
    SkippedApplicationUpgrade,
    /// The coordinator of an automatic recovery dies in the same step, so the checker has to remember its voters.
    RecoveryByDeadCoordinator,
    /// A read misses a write that succeeded before the group gave up its ops or was created again.
    ReadOfGivenUpWrite,
    /// A restored cluster.toml still has an outdated address of a follower when the final checks start.
    OutdatedFollowerAddress,
    /// The operator adds a learner with the index of a voter.
    AddedTakenIndex,
    /// A member repairs a state that is known to differ.
    StateRepair,
    /// The operator accepts a state, because no voter may lead.
    AcceptedState,
    /// A member stores a snapshot that its application has requested.
    RequestedSnapshot,
    /// A typed client refuses a group that runs another application.
    RefusedApplication,
    /// The power fails while a leader has committed more than it has synced.
    PowerCutAheadOfLeaderSync,
    /// An election needs a follower whose saves outlast all timeouts.
    ElectionWithSlowFollower,
    /// A watcher receives a write.
    WatchedWrite,
    /// A watcher is told to start over.
    WatcherStartsOver,
    /// The members refuse a change that has no proof of their key.
    UnprovenChange,
    /// A state transfer replaces a state machine's lost files before the next probe.
    TransferOverLostFiles,
}

/// How often each [`Case`] has occurred.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Coverage([u64; Case::TransferOverLostFiles as usize + 1]);

impl Default for Coverage {
    fn default() -> Self {
        Self([0; _])
    }
}

impl Index<Case> for Coverage {
    type Output = u64;

    fn index(&self, case: Case) -> &u64 {
        &self.0[case as usize]
    }
}

impl IndexMut<Case> for Coverage {
    fn index_mut(&mut self, case: Case) -> &mut u64 {
        &mut self.0[case as usize]
    }
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }
}
