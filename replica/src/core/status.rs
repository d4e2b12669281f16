//! A replica's status, which `StatusReply` carries as JSON.

use crate::digest::Digest;
use electrode::types::{OpNumber, ReplicaId, View};
use serde::{Deserialize, Serialize};

/// A replica's role.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleName {
    /// In the initial handshake with the other members.
    Forming,
    /// In a view change (leader election).
    #[serde(rename = "view-change")]
    ViewChange,
    /// Recovering a lost or incomplete log from the other members.
    Recovering,
    /// Leader of the view.
    Leader,
    /// Follower in the view.
    Follower,
    /// Stopped by a fatal error.
    Stopped,
}

/// A replica's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// This replica's ID.
    pub id: ReplicaId,
    /// Current view.
    pub view: View,
    /// Last view in which this replica was in normal operation (U4).
    pub last_normal_view: View,
    /// Current role.
    pub role: RoleName,
    /// Whether this replica is a learner.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "observes")]
    pub is_learner: bool,
    /// The voters known to this replica; `None` if they have never changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<Vec<ReplicaId>>,
    /// Leader of the view.
    pub leader: ReplicaId,
    /// Last op of the log.
    pub last_op: OpNumber,
    /// The last op that is both committed and in the local log.
    pub commit: OpNumber,
    /// Last op applied.
    pub applied: OpNumber,
    /// The digest of the state after `applied`.
    pub digest: Digest,
    /// Oldest op of the log.
    pub log_first_op: OpNumber,
    /// Payload bytes in the log.
    pub log_bytes: u64,
    /// Keys in the store.
    pub keys: u64,
    /// Approximate size of the state; 0 if it is unknown.
    #[serde(default)]
    pub state_bytes: u64,
    /// The limit on `state_bytes`. The leader reports the lowest limit among all voters, and any other replica its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_bytes_max: Option<u64>,
    /// Writes rejected because of that limit.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub refused_writes: u64,
    /// Client sessions known.
    pub client_sessions: u64,
    /// The first op after which this replica's responses or the hash of its state were found to differ from a leader's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diverged: Option<OpNumber>,
    /// Whether its state is known to differ, so that it neither leads nor serves reads (H1).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub state_differs: bool,
    /// Whether it has diverged, but its state is not known to differ. Release 0.2.0 cannot tell, and reports false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_only_alarm: bool,
    /// The progress of an incoming snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
    /// Event counters.
    pub counters: Counters,
}

/// The progress of a snapshot transfer.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// Bytes received.
    pub bytes: u64,
    /// Size of the snapshot.
    pub of_bytes: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Event counts since the replica started.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// Requests that arrived.
    pub requests: u64,
    /// Writes admitted to the log.
    pub requests_accepted: u64,
    /// Retries answered from the client table.
    pub requests_cached: u64,
    /// Retries of writes that were still in flight.
    pub requests_in_flight: u64,
    /// Requests older than their session's latest.
    pub requests_stale: u64,
    /// Requests of unknown or evicted sessions.
    pub requests_session_unknown: u64,
    /// Invalid requests.
    pub requests_bad: u64,
    /// Reads accepted. Reads are not logged.
    pub reads: u64,
    /// Reads served under the leader's lease.
    pub reads_by_lease: u64,
    /// Quorum reads served as a follower.
    #[serde(skip_serializing_if = "is_zero")]
    #[serde(rename = "reads_by_tails")]
    pub quorum_reads: u64,
    /// Queries sent to a quorum, for those quorum reads and for reads at the leader.
    #[serde(skip_serializing_if = "is_zero")]
    pub tail_questions: u64,
    /// No-ops appended, for example to expire values or to commit ops from earlier views.
    pub barriers: u64,
    /// Requests rejected with `TryAgain`.
    pub requests_try_again: u64,
    /// Requests redirected to the leader.
    pub requests_not_leader: u64,
    /// Prepares broadcast.
    pub prepares: u64,
    /// Batches retransmitted after a timeout.
    pub resends: u64,
    /// Batches sent from the log to a follower that lacked them.
    pub repairs: u64,
    /// Requests for missing ops sent to the leader.
    pub repairs_asked: u64,
    /// Commit notices broadcast.
    pub commit_notices: u64,
    /// Batches received from the leader.
    pub batches_logged: u64,
    /// Views that this replica left for a higher one.
    pub view_changes: u64,
    /// Times that this leader stepped down without being asked to.
    pub steps_down: u64,
    /// Completed recoveries.
    pub recoveries: u64,
    /// Snapshots installed because the leader had compacted the missing ops.
    pub catch_ups: u64,
    /// Snapshots that could not be used, and were fetched again.
    pub snapshots_refused: u64,
    /// Ops applied.
    pub ops_applied: u64,
    /// Inputs that were ignored because they belong to another view, role or incarnation.
    pub ignored: u64,
}

/// What a group without a quorum of intact logs waits for.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PendingRecovery {
    /// It waits for the operator to [recover](crate::Membership::recover) it.
    Needed,
    /// It waits for members that may hold missing writes. If they are lost, the operator must recover it without them.
    AwaitsMembers,
    /// It is about to recover by itself, because `auto_recover` is set.
    Automatic,
}
