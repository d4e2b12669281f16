//! What a replica must be told; checked once, here.

use crate::core::batcher::Batching;
use crate::core::large;
use crate::core::past::Past;
use crate::core::plant::Plants;
use crate::wire::message::{PEER_MESSAGE_ROOM, TRAVEL_BYTES, part_bytes_max};
use electrode::abi;
use electrode::types::{ReplicaId, ReplicaSet};
use thiserror::Error;

/// Ops that may be in flight by default.
pub const WINDOW_OPS: u64 = 4096;
/// Client sessions that are remembered by default.
pub const CLIENT_SESSIONS_MAX: usize = 1 << 16;

/// The largest congestion window. It is the size of the endpoint's socket buffers.
pub(crate) const WINDOW_BYTES_MAX: u64 = 4 << 20;

const MS: u64 = 1_000_000;

/// Configuration of a [`super::Replica`]. Times are in nanoseconds.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// Own index.
    pub me: ReplicaId,
    /// Number of members that vote.
    pub members: usize,
    /// Members behind these that only follow: they count for no quorum, and never lead.
    pub observers: usize,
    /// Number of this life of the replica, from 1; must grow with each restart.
    pub incarnation: u32,
    /// Incarnation in which the replica's memory begins: the first one that its data directory knows (D6).
    pub born: u32,
    /// Incarnation in which the memory of each member begins that was met (D6); 0, or too short: never met.
    pub met: Vec<u32>,
    /// What the data directory knows of its own lives and those of the others (D7).
    pub past: Past,
    /// Hash of what all members must agree on. `client_sessions_max` belongs to it.
    pub config_hash: u64,
    /// Largest payload of a datagram.
    pub payload_bytes_max: usize,
    /// If it is more: so long may Prepares be, while every member says that they reach it.
    pub jumbo_bytes_max: usize,
    /// Requests that may be accepted and not yet committed; must be below the endpoint's quorum window (L1).
    pub window_ops: u64,
    /// How many requests share a Prepare.
    pub batching: Batching,
    /// With [`Batching::Auto`]: batches in flight before requests begin to queue.
    pub pipeline_batches: usize,
    /// Client sessions that are remembered.
    pub client_sessions_max: usize,
    /// Payload bytes of applied ops that are kept for members that do not acknowledge. Beyond that the
    /// oldest are forgotten, and such a member gets a snapshot.
    pub log_bytes_max: usize,
    /// Silence after which an idle leader tells what it committed.
    pub commit_notice_delay_ns: u64,
    /// Longest silence of a leader.
    pub heartbeat_ns: u64,
    /// The shortest time without progress after which a member gets batches again (L6). A longer round trip raises it.
    pub resend_ns: u64,
    /// Longest time between two resends to a silent member.
    pub resend_max_ns: u64,
    /// Batches that the first timeout resends.
    pub resend_batches: usize,
    /// Batches that probe a silent member.
    pub probe_batches: usize,
    /// Ops that a follower asks for at once, and most batches of an answer.
    pub repair_ops: u64,
    /// Time after which a follower asks again for what is missing; doubles up to `resend_max_ns`.
    pub repair_retry_ns: u64,
    /// The longest pause before the leader checks whether the window of a lagging member has room again.
    pub repair_quiet_ns: u64,
    /// First interval between Hellos; doubles up to `hello_max_ns`.
    pub hello_ns: u64,
    /// Longest interval between Hellos.
    pub hello_max_ns: u64,
    /// Silence after which a follower suspects its leader; several heartbeats.
    pub leader_timeout_ns: u64,
    /// L12: for so long after it heard its leader this replica votes for nobody else, whatever happens. 0: it promises nothing, and reads
    /// at it and by its help take their round. The same for as long as it lives.
    pub vow_ns: u64,
    /// The longest that anybody promises.
    pub vow_ns_max: u64,
    /// Where this replica leads its kernel answers questions again (L14): what those are is noted.
    pub kernel_answers: bool,
    /// Its leader is told that Prepares may come in trains (F12).
    pub takes_trains: bool,
    /// As a follower it answers reads itself (L16).
    pub follower_reads: bool,
    /// By how much the time may be late at which the kernel says that it heard a leader: its clock moves in steps.
    pub clock_step_ns: u64,
    /// How long a leader goes on without a quorum for anything that it sent.
    pub step_down_ns: u64,
    /// How long a view change may take before the next view is tried; doubles with each attempt, up to eightfold.
    pub view_change_timeout_ns: u64,
    /// How long a group may take to form before it does without the leader of view 0.
    pub formation_timeout_ns: u64,
    /// D4: before this nothing is said of a recovery, for programs of the earlier life may still acknowledge.
    pub recover_at_ns: u64,
    /// How long too many members must be without memory before that counts as the end of the group.
    pub lost_after_ns: u64,
    /// Mode `memory`: between two tries to write what a full disk does not take.
    pub save_again_ns: u64,
    /// Acks wait for the disk (mode `disk`).
    pub durable: bool,
    /// `disk`: payload bytes in the stored log after which a snapshot takes their place.
    pub snapshot_bytes: u64,
    /// Rules broken on purpose; none but in tests.
    pub plants: Plants,
    /// How long a leader that knows a quorum waits for the other members before it opens without them.
    pub formation_wait_ns: u64,
    /// D6: a new group does not begin before all its members were there.
    pub begins_with_all: bool,
}

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReplicaConfigError {
    /// Too few or too many members.
    #[error("{0} members; a group has 1 to {max}", max = abi::MEMBERS_MAX)]
    Members(usize),
    /// The own index is no member's.
    #[error("replica {me} is out of range for {members} members; indices start at 0")]
    Me {
        /// The index.
        me: ReplicaId,
        /// Number of members.
        members: usize,
    },
    /// A number that has to be at least `min`.
    #[error("{name} is {value}, but must be at least {min}")]
    TooSmall {
        /// Field.
        name: &'static str,
        /// Its value.
        value: u64,
        /// Its least value.
        min: u64,
    },
}

/// Room for a command that can do something.
const PAYLOAD_BYTES_MIN: usize = TRAVEL_BYTES + 70;

impl ReplicaConfig {
    /// Defaults for a LAN.
    pub fn new(me: ReplicaId, members: usize, incarnation: u32, config_hash: u64) -> Self {
        Self {
            me,
            members,
            observers: 0,
            incarnation,
            born: incarnation,
            met: Vec::new(),
            past: Past::default(),
            config_hash,
            // What fits over IPv6 as well, so that a group may mix both.
            payload_bytes_max: abi::PAYLOAD_BYTES_MAX - 20,
            jumbo_bytes_max: 0,
            window_ops: WINDOW_OPS,
            batching: Batching::Auto,
            pipeline_batches: 4,
            client_sessions_max: CLIENT_SESSIONS_MAX,
            log_bytes_max: 64 << 20,
            commit_notice_delay_ns: MS,
            heartbeat_ns: 50 * MS,
            resend_ns: 20 * MS,
            resend_max_ns: 1000 * MS,
            resend_batches: 16,
            probe_batches: 2,
            repair_ops: 256,
            repair_retry_ns: 5 * MS,
            repair_quiet_ns: MS,
            hello_ns: 20 * MS,
            hello_max_ns: 1000 * MS,
            formation_wait_ns: 200 * MS,
            begins_with_all: true,
            leader_timeout_ns: 300 * MS,
            vow_ns: 300 * MS,
            vow_ns_max: 300 * MS,
            kernel_answers: false,
            takes_trains: false,
            follower_reads: false,
            clock_step_ns: electrode::clock::COARSE_LAG_NS,
            step_down_ns: 600 * MS,
            view_change_timeout_ns: 300 * MS,
            formation_timeout_ns: 3000 * MS,
            recover_at_ns: 0,
            lost_after_ns: 1000 * MS,
            save_again_ns: 50 * MS,
            durable: false,
            snapshot_bytes: 64 << 20,
            plants: Plants::NONE,
        }
    }

    /// Those that vote, and those that do not.
    pub fn everybody(&self) -> usize {
        self.members + self.observers
    }

    /// All but this replica.
    pub fn others(&self) -> ReplicaSet {
        ReplicaSet::all(self.everybody()).without(self.me)
    }

    /// Whether a member has a vote.
    pub fn votes(&self, member: ReplicaId) -> bool {
        member.index() < self.members
    }

    /// Members that make a quorum: any two share a member.
    pub fn quorum(&self) -> usize {
        self.members / 2 + 1
    }

    /// Answers to a Recovery that share a member with every quorum, the asker not counted (D4: f + 1).
    pub fn recovery_quorum(&self) -> usize {
        self.members - self.quorum() + 1
    }

    /// Time between two words of a replica that its leader is silent. A word counts for `leader_timeout_ns`, so
    /// those of several replicas meet.
    pub fn suspect_ns(&self) -> u64 {
        self.resend_ns.min(self.leader_timeout_ns / 4).max(1)
    }

    /// The lease grant that a leader may rely on. It is shorter than `vow_ns`, because the kernel programs use a coarse clock.
    pub(super) fn announced_grant_ns(&self) -> u64 {
        self.vow_ns.saturating_sub(self.clock_step_ns)
    }

    /// Bytes of a snapshot that fit a datagram.
    pub fn chunk_bytes(&self) -> usize {
        self.payload_bytes_max - PEER_MESSAGE_ROOM
    }

    /// Largest payload of a Prepare that is no jumbo frame: state transfer must be able to send it on.
    pub fn batch_bytes_max(&self) -> usize {
        self.payload_bytes_max - PEER_MESSAGE_ROOM
    }

    /// Longest command of one op, or part of a longer one; longest result in one datagram.
    pub fn part_bytes_max(&self) -> usize {
        part_bytes_max(self.payload_bytes_max)
    }

    /// Longest command that is accepted.
    pub fn command_bytes_max(&self) -> usize {
        large::command_bytes_max(self.part_bytes_max(), self.window_ops)
    }

    /// Refuses what cannot work.
    pub fn validate(&self) -> Result<(), ReplicaConfigError> {
        let members = self.everybody();
        if self.members == 0 || members > abi::MEMBERS_MAX {
            return Err(ReplicaConfigError::Members(members));
        }
        if self.me.index() >= members {
            return Err(ReplicaConfigError::Me { me: self.me, members });
        }
        for (name, value, min) in [
            // 0 means "unknown" where acks are counted (L2).
            ("incarnation", u64::from(self.incarnation), 1),
            ("payload_bytes_max", self.payload_bytes_max as u64, PAYLOAD_BYTES_MIN as u64),
            ("window_ops", self.window_ops, 1),
            ("pipeline_batches", self.pipeline_batches as u64, 1),
            ("client_sessions_max", self.client_sessions_max as u64, 1),
            ("heartbeat_ns", self.heartbeat_ns, 1),
            ("resend_ns", self.resend_ns, 1),
            ("resend_max_ns", self.resend_max_ns, self.resend_ns),
            ("resend_batches", self.resend_batches as u64, 1),
            ("probe_batches", self.probe_batches as u64, 1),
            ("repair_ops", self.repair_ops, 1),
            ("repair_retry_ns", self.repair_retry_ns, 1),
            ("hello_ns", self.hello_ns, 1),
            ("leader_timeout_ns", self.leader_timeout_ns, self.heartbeat_ns.max(self.resend_ns) + 1),
            ("view_change_timeout_ns", self.view_change_timeout_ns, 1),
            ("snapshot_bytes", self.snapshot_bytes, 1),
            ("hello_max_ns", self.hello_max_ns, self.hello_ns),
        ] {
            if value < min {
                return Err(ReplicaConfigError::TooSmall { name, value, min });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_values_are_named() {
        let good = ReplicaConfig::new(ReplicaId(0), 3, 1, 0);
        assert_eq!(good.validate(), Ok(()));
        let error = |change: fn(&mut ReplicaConfig)| {
            let mut config = good.clone();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        assert_eq!(error(|c| c.members = 33), "33 members; a group has 1 to 32");
        assert_eq!(
            error(|c| c.me = ReplicaId(3)),
            "replica 3 is out of range for 3 members; indices start at 0"
        );
        assert_eq!(error(|c| c.incarnation = 0), "incarnation is 0, but must be at least 1");
        assert_eq!(error(|c| c.payload_bytes_max = 98), "payload_bytes_max is 98, but must be at least 146");
    }

    #[test]
    fn two_quorums_share_a_member() {
        for members in 1..=32 {
            let quorum = ReplicaConfig::new(ReplicaId(0), members, 1, 0).quorum();
            assert!(2 * quorum > members && quorum <= members);
        }
    }
}
