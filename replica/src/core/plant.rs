//! Planted bugs: deliberate violations of the safety rules, each of which a test must catch.
//!
//! The rules are listed in `paper-notes/rules.md`. Bugs in the kernel programs are implemented in
//! [`electrode::model::PlantedBugs`], endpoint bugs by flags of the endpoint, and protocol bugs in
//! [`crate::core`]. The simulator implements host bugs, such as programs that outlive their process.

use std::fmt;
use std::str::FromStr;

#[doc(hidden)]
pub use crate::compat::core_plant::*;

macro_rules! plants {
    ($($name:ident, $constant:ident, $rule:literal, $text:literal;)*) => {
        /// A planted bug.
        #[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum PlantedBug { $(#[doc = $text] $name,)* }

        // The code that plants a bug uses these names. The command line, the scenarios and the rules use the IDs.
        #[allow(dead_code, reason = "some bugs are planted only in the simulator, or only in the model")]
        impl PlantedBug { $(#[doc = $text] pub(crate) const $constant: Self = Self::$name;)* }

        impl PlantedBug {
            /// All planted bugs.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name used on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// Returns the ID of the rule that the bug violates.
            pub fn rule(self) -> &'static str {
                match self { $(Self::$name => $rule,)* }
            }

            /// Returns a description of the bug.
            pub fn describe(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

// The ID, the name, the violated rule and the description of each bug.
plants! {
    A1, TAIL_BEFORE_SLOT, "F7", "the tail advances before the slot is filled";
    A2, ACK_FROM_STALE_SCRATCH, "F8", "a duplicate is acknowledged from a stale scratch value";
    A3, SCRATCH_SHARED_BY_CPUS, "F7", "all CPUs share one unlocked scratch value for the op to acknowledge";
    A4, GATE_OPEN_AFTER_VOTE, "U3", "the kernel keeps acknowledging in the old view after a vote for a new one";
    A5, APPEND_WHILE_GATE_OPEN, "U8", "user space appends while the gate is open";
    A6, COMMIT_ON_SINGLE_ACK, "L4", "a single ack that reaches user space commits the op";
    A7, SOURCE_UNCHECKED, "F4", "the source addresses of leaders and voters are not checked";
    A8, ACK_BITS_IGNORE_ROUND, "L2", "ack bits are set by a plain OR, regardless of the slot's round";
    A9, QUORUM_WITHOUT_RECOUNT, "L5", "only the packet that completes a quorum reports it";
    A11, SLOT_REUSED_BEFORE_RELEASE, "F6", "a log slot is reused before it is released";
    A17, RESTART_AS_NEW_MEMBER, "D4", "programs outlive their process, and a restarted process starts at op 0";
    B1, VIEW_FROM_LAST_ENTRY, "U4", "the last normal view is taken from the last log entry";
    B2, TRANSFER_KEEPS_UNCOMMITTED_TAIL, "U6", "state transfer keeps an uncommitted tail and acknowledges it in a later view";
    B3, RECOVERING_REPLICA_VOTES, "U5", "a recovering replica takes part in view changes";
    B4, REMEMBERS_UNCOMMITTED_REQUESTS, "C9", "the client table remembers requests that never commit";
    P1, DRAIN_OMITS_LAST_BATCH, "U2", "the drain leaves out the last batch below the tail";
    P2, GATE_REOPENS_WITH_OLD_EPOCH, "U6", "the gate reopens with the previous epoch";
    P3, VOTE_BEFORE_VIEW_IS_PERSISTED, "D3", "the view is not persisted before it is voted for";
    P4, DUPLICATE_START_VIEW_REINSTALLS_LOG, "U6", "a duplicate StartView installs the log again";
    P5, SHORT_NEW_STATE_TRUNCATES_LOG, "U6", "a short NewState truncates the log";
    P6, NORMAL_VIEW_DURABLE_BEFORE_LOG, "D3", "the last normal view is durable before its log";
    P7, TRUNCATE_BEFORE_FETCH, "U6", "the log is truncated before its replacement is fetched";
    P8, DUPLICATE_ACK_SKIPS_GATE, "F0", "a duplicate is acknowledged without rechecking the gate";
    P9, OLD_PROGRAMS_ACK_DURING_RECOVERY, "D4", "old programs acknowledge while the new incarnation recovers";
    P10, DUPLICATE_ACKED_BEFORE_DURABLE, "F8", "with durability disk, duplicates are acknowledged before they are durable";
    P11, RESTARTED_LEADER_RESUMES_VIEW, "L11", "a restarted leader resumes its view";
    P12, GATE_OPENS_WHILE_BUSY, "U1", "the gate is opened while a stale writer is busy";
    P13, UNTAGGED_MAXIMA, "L2", "ack bits are set by a plain OR and maxima are untagged";
    P14, PINNED_LOG_IGNORED, "U2", "with durability process, a new incarnation ignores the pinned log";
    P15, ROLLBACK_ACCEPTED, "D7", "a rolled-back data directory is accepted as current";
    P16, FOREIGN_CLUSTER_ID_ACCEPTED, "D8", "a data directory with a different cluster ID is accepted";
    P17, REPLACEMENT_TREATED_AS_NEW, "D9", "a replacement for a lost directory is treated as a new member";
    P18, LEASE_STARTS_AT_ACK, "L12", "a lease starts when its acks are seen, not when the op was sent";
    P19, VOTE_BEFORE_GRANT_EXPIRES, "L12", "a member votes before its lease grant has expired";
    P20, LEARNER_ACKS_COUNT, "L13", "acks from learners count toward the quorum";
    P21, VOTES_COUNTED_AMONG_INITIAL_VOTERS, "M4", "view-change votes are counted against the initial voters, not those of the best log";
    P22, READ_CACHE_IGNORES_EXPIRY, "L14", "the kernel read cache ignores expiry times";
    P23, REPLY_BEFORE_CACHE_INVALIDATION, "L14", "a write is acknowledged before the kernel read cache is invalidated";
    P24, RESTART_USES_CONFIGURED_ADDRESSES, "M7", "a restarted member uses the addresses in its configuration file, not the replicated ones";
    P25, BATCHES_STAMPED_WITH_LOCAL_CLOCK, "L15", "a leader stamps batches with its own clock, not cluster time";
    P26, LEASE_WITHOUT_DRIFT_MARGIN, "L12", "a lease lasts as long as its grants, with no margin for clock drift";
    P27, QUORUM_READ_ASKS_TOO_FEW, "L16", "a quorum read asks one member too few";
    P28, READ_REUSES_EARLIER_QUORUM_READ, "L16", "a read reuses a quorum read that started before it arrived";
    K1, ANY_TAG_ACCEPTED, "F4", "the kernel accepts any authentication tag";
    K2, REPLAYED_HELLO_COUNTS_AS_ALIVE, "U9", "a replayed Hello counts as a heartbeat";
    S1, PEER_AWAITS_VIEW_FOREVER, "C10", "scenario only: a member that once waited for a view counts as waiting forever";
    S2, SLOW_DISK_COUNTS_AS_UNREACHABLE, "C10", "scenario only: a leader times out slow disks as quickly as unreachable members";
    S3, DAMAGED_TAIL_TREATED_AS_TORN, "D7", "scenario only: a damaged log tail is treated as a torn write";
    S4, VIEW_TIMER_RUNS_DURING_SYNC, "C10", "scenario only: the view-change timer runs while the view is being persisted";
    S5, UNCERTAIN_TAIL_VOTES_EARLY, "D10", "scenario only: a replica with an uncertain log tail votes before all voters have reported";
    V1, CHANGE_COUNTS_STALLED_VOTERS, "M3", "scenario only: a membership change counts voters that respond but acknowledge nothing";
    V2, TRANSFER_TRUSTS_OLD_ACKS, "M3", "scenario only: a leadership transfer picks its target by old acknowledgements";
    T1, NEW_LEADER_KEEPS_OLD_TIME, "L15", "a new leader stamps writes with the time of the last batch, however old";
    T2, ONLY_TRAFFIC_RECLAIMS_EXPIRED_KEYS, "L17", "only client traffic reclaims expired keys";
    V3, VOTER_REMOVED_WITHOUT_DEMOTION, "M9", "scenario only: a voter is removed for good without being demoted first";
    J1, UNAPPLIED_COMMITS_ANNOUNCED, "L18", "unit test only: the leader announces commits that it has not applied";
    J2, LEASE_BEFORE_INHERITED_OPS_APPLY, "L18", "unit test only: a lease starts before the inherited ops are applied";
    W1, ORDERED_WRITE_OVERTAKES, "W1", "with --operator: an ordered write is admitted before its predecessor";
    W2, FENCED_WRITE_ADMITTED_IN_ANY_VIEW, "W2", "with --operator: a fenced write is admitted in any view";
    W3, FENCE_REPORTED_EARLY, "W2", "unit test only: a write is reported as fenced before the new view has applied an op";
    W4, CANCELLED_WRITE_ADMITTED, "W3", "a leader admits a duplicate of a cancelled write";
    W5, UNAPPLIED_CANCELLATIONS_OVERLOOKED, "W3", "unit test only: a new leader overlooks the cancellations that it has not applied";
    R1, ADMITS_VOTER_WITHOUT_BACKUP, "D14", "unit test only: a restored member admits an initial voter that lacks the backup";
    R2, BOOTSTRAP_ON_EMPTY_MAJORITY, "D16", "unit test only: an empty member bootstraps once a majority reports no state";
    J3, APPLY_BEFORE_STORED, "D15", "unit test only: a state machine on disk applies ops that its member has not stored";
    O1, VIEW_STARTS_WITHOUT_COMMITTED_OP, "D17", "with --operator: a view starts from a log that lacks an op which a voter knows to be committed";
    O2, HISTORIES_NOT_COMPARED, "D17", "with --operator: members do not compare their histories";
    O3, TIMELINES_MIX, "D13", "with --operator: members of different timelines work together";
    O4, VOTE_BEFORE_MEETING_PEERS, "D7", "with --operator: a restarted member votes before it has met its peers";
    O5, BOOTSTRAP_DESPITE_CONTACT, "D16", "with --operator: an empty member bootstraps although a running group contacts it";
    R3, REPLACEMENT_SUPERSEDES_BEFORE_RECOVERY, "D9", "unit test only: a replacement supersedes the old directory before it has recovered";
    V4, OLD_MEMBERSHIP_REQUEST_COUNTS, "M10", "unit test only: a membership request counts however old it is";
    O6, EARLY_ACKS_NEVER_STOP, "D19", "with --operator: a follower keeps acknowledging early after it has stored that it does not";
    O7, EARLY_ACKS_BEFORE_FLAG_IS_CLEARED, "D19", "with --operator: a member acknowledges early before it has cleared its flag";
    O8, RESUME_WITHOUT_COMPLETE_LOG, "D20", "with --operator: members that lost unsynced ops resume although no log is known to hold every commit";
    O9, REPLACED_LOG_COUNTS_AS_POWER_LOSS, "D20", "with --operator: a replaced or rolled-back log counts as one that only lost power";
    W6, SYNC_COMPLETES_AT_COMMIT, "D21", "unit test only: a sync request completes when its op commits";
    W7, RETRY_LOGGED_AFTER_EVICTION, "W4", "unit test only: a new leader logs a retry so late that its session is evicted in between";
    O10, SYNC_HIDES_RECOVERY, "D21", "with --operator: the response to a sync request hides a recovery";
    R4, RESUME_WITH_OWN_LOG, "D20", "unit test only: a member that lost unsynced ops resumes with its own log";
    V5, CHANGE_COMMITS_BEFORE_SYNC, "D22", "unit test only: a membership change commits before it is synced";
    S6, RECYCLED_SEGMENT_KEEPS_SALT, "D23", "unit test only: a recycled log segment keeps its salt";
    S7, RECYCLED_SEGMENT_UNPADDED, "D23", "unit test only: no padding separates a recycled log segment's records from its old contents";
    O11, PEER_MOVED_TO_SENDER_ADDRESS, "M11", "with --operator: a member moves a peer to the address from which a key holder sends in its name";
    O12, FORWARD_BEFORE_ADMISSION, "M12", "with --operator: a member forwards requests to members that have not admitted it";
    O13, SUPERSEDED_TIMELINE_MARKS_LOG_INCOMPLETE, "D24", "unit test only: a peer on a superseded timeline makes a log incomplete";
    O14, AUTO_RECOVERY_NOT_REPEATED, "D24", "with --operator: an interrupted automatic recovery is not repeated";
    O15, REREAD_BATCH_UNVERIFIED, "D25", "with --operator: a batch that is read from disk again is not verified";
    O16, REWRITES_ONLY_LAST_SEGMENT, "D5", "with --operator: after a failed sync, a start rewrites only the last log segment";
    O17, VIEW_CHANGE_RESETS_SNAPSHOT_COUNT, "D26", "with --operator: a view change restarts the count of log bytes since the last snapshot";
    O18, UNWRITABLE_VOTER_COUNTS_FOR_STOP, "D27", "with --operator: a voter that cannot write counts for safe-to-stop";
    O19, DELETED_FILES_NOT_RESTORED, "D27", "with --operator: deleted files are not stored again";
    O20, WRITES_WITHOUT_ROOM, "D28", "with --operator: the leader logs new data although no quorum has room";
    O21, HANDOVER_TO_SLOW_VOTER, "D29", "with --operator: a slow leader hands over to a voter that is no faster";
    O22, STOPPED_MEMBER_SERVES_AFTER_RESTART, "D17", "with --operator: a member that another group has stopped serves again after its restart";
    P29, PROGRAM_REPLIES_INSTEAD_OF_SOCKET, "F13", "a program replies although the request asks for the socket";
    P30, ENTERS_UNCHECKED_TIMELINE, "D13", "unit test only: a member enters the timeline of a peer that cannot check its commits";
    O23, ALL_STORED_ADDRESSES_ADVERTISED, "M12", "with --operator: a member tells clients every address in its data directory";
    O24, PLANNED_STOP_IGNORES_SILENT_VOTER, "M13", "with --operator: a member stops waiting for its planned stop when a needed voter falls silent";
    O25, UNFITTING_SNAPSHOT_IS_FATAL, "D28", "with --operator: a snapshot that does not fit stops the replica";
    O26, FILES_CHECKED_BY_NAME_ONLY, "D27", "with --operator: any file with the right name counts as being in place";
    O27, APPEND_BEYOND_ALLOCATED_LOG, "D28", "with --operator: a member goes on appending although its allocated log is used up";
    O28, ACK_DESPITE_MISSING_STATE_FILES, "D27", "with --operator: a member acknowledges although its state machine's files are missing";
    O29, UNFITTING_SNAPSHOT_COUNTS_AS_DAMAGED, "D28", "with --operator: a received snapshot that does not fit counts as damaged";
    O30, ONE_SOCKET_FOR_ALL_MEMBERS, "M14", "with --operator: a client sends to all members through one socket";
    O31, NEW_ADDRESS_OF_ANY_CLUSTER, "M15", "with --operator: a client uses a new address whatever its cluster ID is";
    O32, SINGLE_CLAIM_STOPS_GROUP, "D17", "with --operator: a single claim of a conflicting member stops a group";
    O33, PARENT_HISTORY_DISCARDED, "D17", "with --operator: a start discards the history that a crash has left on the parent timeline";
    O34, COMMIT_DESPITE_MISSING_FILES, "D27", "unit test only: a leader whose files are missing commits the log that it has installed";
    O35, CANCELLATIONS_USE_UP_LOG, "D28", "with --operator: cancellations use up the allocated log";
    O36, UNKNOWN_COMMAND_LOGGED, "M16", "with --operator: the leader logs a command that a member does not know";
    O37, EMPTY_LOG_ALLOWS_RESET, "D30", "with --operator: a bootstrap resets a mismatching directory because its log is empty";
    O38, SYNC_OMITS_CLUSTER_ID, "M15", "with --operator: the response to a sync request does not name its cluster";
    O39, BOOTSTRAP_FLAG_IGNORED_AT_RESTART, "D31", "with --operator: a leftover bootstrap flag does not stop a restart";
    O40, JOIN_BOOTSTRAPS_WITHOUT_MARK, "D31", "with --operator: members that join with empty directories form a group without a mark";
    P31, READ_REUSES_EARLIER_CONFIRMATION, "L9", "unit test only: the leader confirms a read with a query that was sent before it arrived";
    P32, READ_BEFORE_INHERITED_OPS_APPLY, "L9", "a new leader serves reads before it has applied an op of its own view";
    P33, LEARNER_CONFIRMS_READS, "L9", "unit test only: a learner's response to a query counts toward the quorum";
    P34, LEASE_WITHOUT_OPT_IN, "L12", "a leader uses a lease although `read_leases` is off";
    P35, OTHER_APPLICATION_ADMITTED, "M18", "unit test only: a member admits a peer that runs another application";
    P36, FETCHES_LOG_THAT_DOES_NOT_FIT, "D28", "unit test only: a member fetches the missed log although only a snapshot would fit";
    S8, RECOVERY_PROVES_START, "D6", "scenario only: a replacement's request for recovery ends a new group's wait for its voters";
}

impl PlantedBug {
    /// Returns whether the bug needs a scripted scenario, because random runs do not generate its faults, or too rarely.
    pub fn needs_scenario(self) -> bool {
        matches!(
            self,
            Self::P19
                | Self::S1
                | Self::S2
                | Self::S3
                | Self::S4
                | Self::S5
                | Self::S8
                | Self::V1
                | Self::V2
                | Self::V3
        )
    }

    /// Returns whether only a unit test can expose the bug. Random runs do not reach it, or too rarely for a recorded seed.
    pub fn needs_unit_test(self) -> bool {
        matches!(
            self,
            Self::J1
                | Self::J2
                | Self::O13
                | Self::O34
                | Self::W3
                | Self::W5
                | Self::W6
                | Self::W7
                | Self::R1
                | Self::R2
                | Self::J3
                | Self::V4
                | Self::V5
                | Self::R4
                | Self::R3
                | Self::S6
                | Self::S7
                | Self::P30
                | Self::P31
                | Self::P33
                | Self::P35
                | Self::P36
        )
    }

    /// Returns whether the bug is exposed only by simulated operator actions (`--operator`).
    pub fn needs_operator(self) -> bool {
        self.name().starts_with('O') && !self.needs_unit_test() || matches!(self, Self::W1 | Self::W2)
    }

    /// Returns whether the bug exists only in the model of the kernel programs and their lifetime, and not in the real bytecode.
    pub fn is_modelled(self) -> bool {
        use PlantedBug::{A1, A2, A3, A7, A8, A11, A17, P1, P8, P9, P10, P12, P13, P14, P22, P29};
        matches!(self, A1 | A2 | A3 | A7 | A8 | A11 | A17 | P1 | P8 | P9 | P10 | P12 | P13 | P14 | P22 | P29)
    }
}

impl fmt::Display for PlantedBug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The error for an unknown bug name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown planted bug `{0}`")]
pub struct UnknownPlantedBug(pub String);

impl FromStr for PlantedBug {
    type Err = UnknownPlantedBug;

    fn from_str(name: &str) -> Result<Self, UnknownPlantedBug> {
        let found = Self::ALL.iter().find(|bug| bug.name().eq_ignore_ascii_case(name));
        found.copied().ok_or_else(|| UnknownPlantedBug(name.to_owned()))
    }
}

/// A set of planted bugs. Empty except in tests and `simulate --plant`.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PlantedBugs(u128);

const _: () = assert!(PlantedBug::ALL.len() <= 128);

impl PlantedBugs {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Returns the set with one bug added.
    #[must_use]
    pub const fn with(self, bug: PlantedBug) -> Self {
        Self(self.0 | 1 << bug as u8)
    }

    /// Whether this bug is planted. Always `false` outside tests, unless feature `simulation` is enabled.
    /// `paxos-demo` enables it, but plants bugs only in its simulator.
    pub const fn has(self, bug: PlantedBug) -> bool {
        cfg!(any(test, feature = "simulation")) && self.0 >> (bug as u8) & 1 == 1
    }
}

impl From<PlantedBug> for PlantedBugs {
    fn from(bug: PlantedBug) -> Self {
        Self::NONE.with(bug)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_sets_round_trip() {
        for bug in PlantedBug::ALL {
            assert_eq!(bug.name().to_lowercase().parse(), Ok(*bug));
            let set = PlantedBugs::from(*bug);
            assert_eq!(PlantedBug::ALL.iter().filter(|p| set.has(**p)).collect::<Vec<_>>(), [bug]);
        }
        assert_eq!(PlantedBug::ALL.len(), 122);
        assert!("A10".parse::<PlantedBug>().is_err());
    }
}
