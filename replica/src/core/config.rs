//! The configuration of the core, and its validation.

use crate::config::{Batching, WINDOW_OPS};
use crate::core::large;
use crate::core::meta::ReplicaMeta;
use crate::core::plant::PlantedBugs;
use crate::wire::message::{COMMAND_OVERHEAD, PEER_MESSAGE_OVERHEAD, fragment_bytes_max};
use electrode::internal::abi;
use electrode::types::{ReplicaId, ReplicaSet};
use thiserror::Error;

/// The default capacity of the client table, in sessions.
pub const CLIENT_SESSIONS_MAX: usize = 1 << 16;

/// The largest congestion window. It is the size of the endpoint's socket buffers.
pub(crate) const WINDOW_BYTES_MAX: u64 = 4 << 20;

const MS: u64 = 1_000_000;

/// Configuration of a [`super::Replica`]. Times are in nanoseconds.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// This replica's ID.
    pub me: ReplicaId,
    /// Number of initial voters.
    pub members: usize,
    /// Number of learners, whose IDs follow those of the voters.
    pub learners: usize,
    /// This process's incarnation. It must be non-zero and grow with each restart.
    pub incarnation: u32,
    /// The storage ID of the data directory (D6).
    pub storage_id: u32,
    /// The storage ID of each peer, by index (D6). 0 or a missing element means that the peer is unknown.
    pub peer_storage_ids: Vec<u32>,
    /// The stored metadata, which includes the incarnation history (D7).
    pub meta: ReplicaMeta,
    /// Hash of the settings that all members must agree on, including `client_sessions_max`.
    pub config_hash: u64,
    /// Largest payload of a datagram.
    pub payload_bytes_max: usize,
    /// A larger payload limit for Prepares, used while every member reports that its path MTU allows it.
    pub jumbo_bytes_max: usize,
    /// The maximum number of accepted but uncommitted ops. It must be below the endpoint's `quorum_window` (L1).
    pub window_ops: u64,
    /// How many requests share a Prepare.
    pub batching: Batching,
    /// The number of batches that may be in flight before requests queue. Applies to [`Batching::Auto`].
    pub pipeline_batches: usize,
    /// The capacity of the client table, in sessions.
    pub client_sessions_max: usize,
    /// Payload bytes of applied ops retained for lagging members. A member that is further behind gets a snapshot.
    pub log_bytes_max: usize,
    /// Idle time after which the leader broadcasts its commit number.
    pub commit_notice_delay_ns: u64,
    /// Heartbeat interval.
    pub heartbeat_ns: u64,
    /// Minimum retransmission timeout (L6). A longer round trip raises it.
    pub resend_ns: u64,
    /// Maximum retransmission timeout.
    pub resend_max_ns: u64,
    /// The number of batches that are resent on the first retransmission timeout.
    pub resend_batches: usize,
    /// Batches sent to probe an unresponsive member.
    pub probe_batches: usize,
    /// The number of missing ops that a follower requests at once. Also limits the number of batches in the response.
    pub repair_ops: u64,
    /// Time after which a follower requests missing ops again; doubles up to `resend_max_ns`.
    pub repair_retry_ns: u64,
    /// The longest delay before the leader checks whether a lagging member's congestion window has room again.
    pub repair_quiet_ns: u64,
    /// First interval between Hellos; doubles up to `hello_max_ns`.
    pub hello_ns: u64,
    /// Longest interval between Hellos.
    pub hello_max_ns: u64,
    /// Election timeout: a follower suspects a leader that it has not heard for this long. Spans several heartbeats.
    pub leader_timeout_ns: u64,
    /// The duration of the lease grant (L12): after a message from its leader, this replica votes for no
    /// other leader for this long. With 0, it grants no lease, and reads that would rely on its grant use
    /// ReadIndex instead. Must not change during an incarnation.
    pub lease_grant_ns: u64,
    /// The longest lease grant of any member.
    pub lease_grant_ns_max: u64,
    /// Whether the leader records repeated queries for the kernel read cache (L14).
    pub has_read_cache: bool,
    /// Whether this replica advertises that it accepts Prepares in GSO batches (F12).
    pub supports_gso: bool,
    /// Whether a follower serves quorum reads (L16).
    pub follower_reads: bool,
    /// Resolution of the coarse clock with which the kernel timestamps the leader's packets.
    pub clock_step_ns: u64,
    /// Check-quorum timeout: a leader without a quorum steps down after this long.
    pub step_down_ns: u64,
    /// How long a view change may take before the next view is tried; doubles with each attempt, up to eightfold.
    pub view_change_timeout_ns: u64,
    /// How long a new group waits for the leader of view 0.
    pub formation_timeout_ns: u64,
    /// The earliest time to start recovery. Until then, eBPF programs of the previous incarnation may still acknowledge ops (D4).
    pub recover_at_ns: u64,
    /// The state is declared lost once too few members have had a log for this long.
    pub lost_after_ns: u64,
    /// In `memory` mode, the retry interval for metadata writes that fail on a full disk.
    pub save_again_ns: u64,
    /// Whether ops are acknowledged only after they are synced to disk (`disk` mode).
    pub durable: bool,
    /// In `disk` mode, the payload bytes in the stored log that trigger a snapshot.
    pub snapshot_bytes: u64,
    /// A leader orders no further ops while this much of its log waits for its disk (L21). The default fits the space that
    /// the log has allocated in advance (D28).
    pub unsynced_bytes_max: usize,
    /// Bugs that tests enable on purpose, to check that they are detected. Empty in production.
    pub plants: PlantedBugs,
    /// How long the first leader, once it has a quorum, waits for the remaining members.
    pub formation_wait_ns: u64,
    /// Whether a new group needs all its voters to start (D6).
    pub waits_for_all: bool,
}

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReplicaConfigError {
    /// Too few or too many members.
    #[error("{0} members; a group has 1 to {max}", max = abi::MEMBERS_MAX)]
    Members(usize),
    /// This replica's ID is out of range.
    #[error("replica {me} is out of range for {members} members; indices start at 0")]
    Me {
        /// The index.
        me: ReplicaId,
        /// Number of members.
        members: usize,
    },
    /// A setting is below its minimum.
    #[error("{name} is {value}, but must be at least {min}")]
    TooSmall {
        /// The name of the setting.
        name: &'static str,
        /// Its value.
        value: u64,
        /// The minimum.
        min: u64,
    },
}

/// The headers plus a minimal useful command.
const PAYLOAD_BYTES_MIN: usize = COMMAND_OVERHEAD + 70;

impl ReplicaConfig {
    #[cfg(test)]
    pub(crate) fn with_storage_id(self, storage_id: u32) -> Self {
        Self { storage_id, ..self }
    }

    #[cfg(test)]
    pub(crate) fn with_peer_storage_ids(self, peer_storage_ids: Vec<u32>) -> Self {
        Self { peer_storage_ids, ..self }
    }

    #[cfg(test)]
    pub(crate) fn with_meta(self, meta: ReplicaMeta) -> Self {
        Self { meta, ..self }
    }
}

impl ReplicaConfig {
    /// Returns the unit of the node's slow timers, such as those of beacons and lookups. It is a second, except in a simulation.
    pub(crate) fn second_ns(&self) -> u64 {
        self.hello_max_ns.max(1)
    }

    /// Returns the defaults for a LAN.
    pub fn new(me: ReplicaId, members: usize, incarnation: u32, config_hash: u64) -> Self {
        Self {
            me,
            members,
            learners: 0,
            incarnation,
            storage_id: incarnation,
            peer_storage_ids: Vec::new(),
            meta: ReplicaMeta::default(),
            config_hash,
            // Leaves room for the longer IPv6 header, so that a group may mix address families.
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
            waits_for_all: true,
            leader_timeout_ns: 300 * MS,
            lease_grant_ns: 300 * MS,
            lease_grant_ns_max: 300 * MS,
            has_read_cache: false,
            supports_gso: false,
            follower_reads: false,
            clock_step_ns: electrode::internal::clock::COARSE_LAG_NS,
            step_down_ns: 600 * MS,
            view_change_timeout_ns: 300 * MS,
            formation_timeout_ns: 3000 * MS,
            recover_at_ns: 0,
            lost_after_ns: 1000 * MS,
            save_again_ns: 50 * MS,
            durable: false,
            snapshot_bytes: 64 << 20,
            unsynced_bytes_max: 16 << 20,
            plants: PlantedBugs::NONE,
        }
    }

    /// Returns the number of voters and learners.
    pub fn member_count(&self) -> usize {
        self.members + self.learners
    }

    /// Returns all members except this replica.
    pub fn others(&self) -> ReplicaSet {
        ReplicaSet::all(self.member_count()).without(self.me)
    }

    /// Returns whether `member` is an initial voter.
    pub fn votes(&self, member: ReplicaId) -> bool {
        member.index() < self.members
    }

    /// Returns the size of a majority of the initial voters.
    pub fn quorum(&self) -> usize {
        self.members / 2 + 1
    }

    /// Returns how many other voters must respond to a Recovery so that they intersect every quorum (D4: f + 1).
    pub fn recovery_quorum(&self) -> usize {
        self.members - self.quorum() + 1
    }

    /// Returns the interval between pre-votes. Each is valid for `leader_timeout_ns`, so those of different replicas overlap.
    pub fn suspect_ns(&self) -> u64 {
        self.resend_ns.min(self.leader_timeout_ns / 4).max(1)
    }

    /// Returns the duration of the lease grant that a leader may rely on. It is shorter than `lease_grant_ns`,
    /// because the kernel programs use a coarse clock.
    pub(super) fn announced_grant_ns(&self) -> u64 {
        self.lease_grant_ns.saturating_sub(self.clock_step_ns)
    }

    /// Returns how many bytes of a snapshot fit in one datagram.
    pub fn chunk_bytes(&self) -> usize {
        self.payload_bytes_max - PEER_MESSAGE_OVERHEAD
    }

    /// Returns the largest Prepare payload without jumbo frames. It leaves room for the headers of state transfer.
    pub fn batch_bytes_max(&self) -> usize {
        self.payload_bytes_max - PEER_MESSAGE_OVERHEAD
    }

    /// Returns the longest command or fragment in one op, which is also the longest result in one datagram.
    pub fn fragment_bytes_max(&self) -> usize {
        fragment_bytes_max(self.payload_bytes_max)
    }

    /// Returns the length of the longest command that is accepted.
    pub fn command_bytes_max(&self) -> usize {
        large::command_bytes_max(self.fragment_bytes_max(), self.window_ops)
    }

    /// Checks that all values are in range.
    pub fn validate(&self) -> Result<(), ReplicaConfigError> {
        let members = self.member_count();
        if self.members == 0 || members > abi::MEMBERS_MAX {
            return Err(ReplicaConfigError::Members(members));
        }
        if self.me.index() >= members {
            return Err(ReplicaConfigError::Me { me: self.me, members });
        }
        for (name, value, min) in [
            // The code that counts acks uses 0 for an unknown incarnation (L2).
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
    fn errors_name_invalid_field() {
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
    fn quorums_intersect() {
        for members in 1..=32 {
            let quorum = ReplicaConfig::new(ReplicaId(0), members, 1, 0).quorum();
            assert!(2 * quorum > members && quorum <= members);
        }
    }
}
