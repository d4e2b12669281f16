//! Events that a replica reports to the operator.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use thiserror::Error;

/// A change of a replica's state.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Error)]
pub enum ReplicaEvent {
    /// This replica leads.
    #[error("leads view {view}")]
    Leads {
        /// The view.
        view: View,
    },
    /// This replica follows.
    #[error("follows replica {leader} in view {view}")]
    Follows {
        /// The view.
        view: View,
        /// Its leader.
        leader: ReplicaId,
    },
    /// This replica leaves a view.
    #[error("leaves view {view}: {why}")]
    Leaves {
        /// The view.
        view: View,
        /// The reason.
        why: ViewChangeReason,
    },
    /// This replica starts to recover its state from its peers.
    #[error("is recovering the committed state from the other replicas (view {view})")]
    Recovers {
        /// The last view that it knows of.
        view: View,
    },
    /// This follower needs ops that the leader has compacted, and fetches a snapshot.
    #[error("is too far behind and is fetching a snapshot; it has ops up to {have}")]
    CatchesUp {
        /// The last op in the follower's log.
        have: OpNumber,
    },
    /// Progress of a snapshot transfer.
    #[error("has fetched {} of {} MiB of the snapshot", bytes >> 20, of_bytes >> 20)]
    Fetches {
        /// Bytes received.
        bytes: u64,
        /// Size of the snapshot.
        of_bytes: u64,
    },
    /// This replica truncates ops that the log of a new view lacks.
    #[error(
        "truncates its log from op {first}, because the new view lacks those ops; none was acknowledged \
         to a client, unless a data directory was rolled back"
    )]
    GivesUp {
        /// The first truncated op.
        first: OpNumber,
    },
    /// This replica has caught up.
    #[error("has caught up to op {op}")]
    Recovered {
        /// Last op.
        op: OpNumber,
    },
    /// An unreachable member responds again.
    #[error("replica {member} is reachable again")]
    Back {
        /// The member.
        member: ReplicaId,
    },
    /// This replica stops monitoring an unreachable member, because the leader now does.
    #[error(
        "no longer monitors replica {member}: the leader, replica {leader}, now reports whether it is \
         reachable"
    )]
    LeftToLeader {
        /// The member.
        member: ReplicaId,
        /// The leader.
        leader: ReplicaId,
    },
    /// This replica resumes voting: too few logs are intact to elect a leader, and its log is the most up to
    /// date of those that may be incomplete (D10).
    #[error("compared its log with those of the other voters, and resumes voting at op {op}")]
    ResumesVoting {
        /// The view that its log belongs to.
        view: View,
        /// Its last op.
        op: OpNumber,
    },
    /// Too few reachable voters have an intact log (D10).
    #[error(
        "this replica's log may be incomplete, so the group waits for replicas {members:?}, which may hold the missing writes. Start \
         them. If they are running, check that they are reachable and have loaded a cluster.toml that lists this replica. \
         Only if they are lost for good, recover the group without them"
    )]
    AwaitsLogs {
        /// The voters that have not reported.
        members: ReplicaSet,
    },
    /// Acknowledged writes may be missing from every log (D13).
    #[error(
        "the logs of replicas {members:?} may be incomplete, and the others do not form a quorum, so the \
         group waits. Recovering the group resumes from the best log and reports which writes may be \
         missing"
    )]
    AwaitsOperator {
        /// The voters without an intact log.
        members: ReplicaSet,
    },
    /// An op that is known to be committed is missing from all logs in the view-change quorum (D17).
    #[error(
        "op {op} was committed, but the replicas that vote lack it, so the group waits. Start the replica with the newest data \
         directory. If it is running, or lost for good, recover the group"
    )]
    AwaitsCommitted {
        /// The op.
        op: OpNumber,
    },
    /// The commit histories of two members contradict each other (D17).
    #[error(
        "replica {member} and this replica have conflicting histories, so they ignore each other: data directories were restored, \
         recovered or bootstrapped separately. If neither has a leader, recover the group"
    )]
    Conflict {
        /// The other member.
        member: ReplicaId,
    },
    /// The operator or `auto_recover` has forced a recovery of the group, accepting possible data loss (D13).
    #[error("a recovery accepted the loss of any writes after op {last_op}")]
    LossAccepted {
        /// The last op of the best log.
        last_op: OpNumber,
    },
    /// The replica has stored a new protocol version (M8).
    #[error("the group runs protocol version {version}")]
    Upgraded {
        /// The version.
        version: u8,
    },
    /// A member runs a release that is too old for the group.
    #[error(
        "replica {member} cannot join, because it does not support protocol version {version}: upgrade it"
    )]
    Outdated {
        /// The member.
        member: ReplicaId,
        /// The group's version.
        version: u8,
    },
    /// A member runs a release before 0.1.3.
    #[error("ignoring replica {member}: its release is too old for this one. Upgrade it to 0.2.0 or later")]
    UsesOldHandshake {
        /// The member.
        member: ReplicaId,
    },
    /// A member was removed permanently, and is sent no more messages (M9).
    #[error("replica {member} was removed for good")]
    Removed {
        /// The member.
        member: ReplicaId,
    },
    /// The state machine has a lasting backlog of committed ops, for example while it replays the log.
    #[error(
        "the state machine is behind: it has applied op {applied} of {commit}, and needs about {delay_ms} ms for the rest"
    )]
    Applying {
        /// The last applied op.
        applied: OpNumber,
        /// The last committed op.
        commit: OpNumber,
        /// The estimated time to apply the backlog, based on the recent speed.
        delay_ms: u64,
    },
    /// A state transfer waits for the state machine.
    #[error("the state machine is restoring a snapshot, of which {} of {} MiB have arrived", bytes >> 20, of_bytes >> 20)]
    Restoring {
        /// Bytes received.
        bytes: u64,
        /// Size of the snapshot.
        of_bytes: u64,
    },
    /// A state machine call has been running for longer than a leader timeout.
    #[error(
        "the state machine is slow: one {call} call has been running for {ms} ms, and requests to this replica wait for it"
    )]
    SlowCall {
        /// The kind of call.
        call: MachineCall,
        /// How long the call has been running.
        ms: u64,
    },
    /// A state machine call has been running for so long that this replica, if it leads, steps down.
    #[error(
        "the state machine hangs: one {call} call has been running for {ms} ms. This replica leads only if no other can"
    )]
    HungCall {
        /// The kind of call.
        call: MachineCall,
        /// How long the call has been running.
        ms: u64,
    },
    /// This replica declines to lead a view.
    #[error(
        "leaves view {view} to replica {member}, because its own state machine is failing, far behind, differing or stopping"
    )]
    Declines {
        /// The view.
        view: View,
        /// The next leader.
        member: ReplicaId,
    },
    /// The digest of this replica's whole state differs from the leader's.
    #[error(
        "this replica diverged from its leader, replica {leader}: their states differ after op {op}. `apply` is not \
         deterministic, their application versions behave differently, or files were changed"
    )]
    StateDiffers {
        /// The leader.
        leader: ReplicaId,
        /// The op after which the states were compared.
        op: OpNumber,
    },
    /// This replica's state is known to differ from its leader's, or from that of a majority (H1).
    #[error(
        "this replica's state is known to differ from that of replica {member} after op {op}. It neither leads nor serves \
         reads until it has repaired its state from the leader's. Make `apply` deterministic, and equal in all releases"
    )]
    KnownToDiffer {
        /// The leader, or a member of that majority.
        member: ReplicaId,
        /// The op after which the states were compared.
        op: OpNumber,
    },
    /// The replay of the log is known to differ from the state before the restart (H2).
    #[error(
        "the replay of this replica's log has changed its state and its responses up to op {op}: this release of the application \
         behaves differently, or `apply` is not deterministic. The replica neither leads nor serves reads until it has \
         repaired its state from a leader's. Its log is unchanged, so the previous release can still replay it"
    )]
    ReplayDiffers {
        /// The op after which the states were compared.
        op: OpNumber,
    },
    /// The replay of the log has changed either the state's hash or the responses, which can have a harmless cause (H2).
    #[error(
        "the replay of this replica's log has changed either its state or its responses up to op {op}: this release of the \
         application behaves differently, or `apply` is not deterministic. The replica continues with the new state"
    )]
    ReplayMayDiffer {
        /// The op after which the states were compared.
        op: OpNumber,
    },
    /// This replica's state was known to differ before its restart.
    #[error(
        "this replica's state has been known to differ since op {op}. It neither leads nor serves reads until it has repaired \
         its state from a leader's"
    )]
    StillDiffers {
        /// The op after which the states were compared.
        op: OpNumber,
    },
    /// This replica starts to fetch the snapshot that replaces its differing state (H3).
    #[error("is repairing its state from a snapshot of replica {leader}")]
    Repairs {
        /// The leader.
        leader: ReplicaId,
    },
    /// The elections fail, and this replica may not lead.
    #[error(
        "no voter has become the leader, and this one may not, because its state is known to differ. Start the missing \
         voters, or go back to the previous release of the application. Otherwise choose one voter, such as replica {me}, and \
         accept its state, which then replaces that of the others"
    )]
    AwaitsAcceptance {
        /// This replica.
        me: ReplicaId,
    },
    /// The operator has let this replica lead although its state was known to differ.
    #[error("the operator has accepted this replica's state, so it may lead again")]
    StateAccepted,
    /// A reported divergence has ended.
    #[error("this replica agrees with its group again")]
    Converged,
    /// A state transfer has waited for the state machine for ten leader timeouts.
    #[error(
        "the state machine's restore has held up the state transfer for {ms} ms. This replica keeps waiting for it"
    )]
    SlowRestore {
        /// How long the transfer has waited.
        ms: u64,
    },
    /// A state transfer restarts from the beginning.
    #[error(
        "the state transfer starts again, because the donor has discarded its snapshot or the log after it"
    )]
    TransferRestarts,
    /// This replica runs the recovery that `auto_recover` allows (D20).
    #[error(
        "recovers the group automatically after a power loss. The best log ends with op {last_op}, written at {}: \
         writes that were acknowledged after it are lost, but none whose caller waited for durability",
        format_time(*unix_ms)
    )]
    RecoversGroup {
        /// The last op of the best log.
        last_op: OpNumber,
        /// The cluster time of that op.
        unix_ms: u64,
    },
}

fn format_time(unix_ms: u64) -> impl std::fmt::Display {
    // RFC 3339 ends with the year 9999.
    const UNIX_MS_MAX: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms.min(UNIX_MS_MAX)))
}

/// A kind of call into the application's state machine.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum MachineCall {
    /// A command.
    #[error("apply")]
    Apply,
    /// A query, or a closure that reads the state.
    #[error("read")]
    Read,
    /// Cloning the state, or freeing one that a snapshot replaced.
    #[error("snapshot")]
    Snapshot,
}

impl MachineCall {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 3] = [Self::Apply, Self::Read, Self::Snapshot];
}

/// The structured fields of a logged event.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct EventFields {
    /// A view.
    pub view: Option<View>,
    /// A peer, or the view's leader.
    pub member: Option<ReplicaId>,
    /// An op.
    pub op: Option<OpNumber>,
    /// The source or destination of the packets concerned.
    pub address: Option<SocketAddr>,
}

impl EventFields {
    /// Returns fields that name only `member`.
    pub fn member(member: ReplicaId) -> Self {
        Self { member: Some(member), ..Self::default() }
    }

    /// Adds an address.
    pub fn at(self, address: SocketAddr) -> Self {
        Self { address: Some(address), ..self }
    }
}

impl ReplicaEvent {
    /// Whether the event is a warning about a differing state, which must reach the operator even if nothing takes the log.
    pub(crate) fn is_alarm(&self) -> bool {
        matches!(
            self,
            Self::StateDiffers { .. }
                | Self::KnownToDiffer { .. }
                | Self::ReplayDiffers { .. }
                | Self::ReplayMayDiffer { .. }
                | Self::StillDiffers { .. }
                | Self::AwaitsAcceptance { .. }
                | Self::StateAccepted
        )
    }

    /// Whether service or data is affected, so that the event is logged as a warning.
    pub(crate) fn is_warning(&self) -> bool {
        matches!(
            self,
            Self::Leaves { why: ViewChangeReason::Alone, .. }
                | Self::AwaitsLogs { .. }
                | Self::AwaitsCommitted { .. }
                | Self::Conflict { .. }
                | Self::AwaitsOperator { .. }
                | Self::LossAccepted { .. }
                | Self::RecoversGroup { .. }
                | Self::Outdated { .. }
                | Self::UsesOldHandshake { .. }
                | Self::SlowRestore { .. }
                | Self::TransferRestarts
                | Self::SlowCall { .. }
                | Self::HungCall { .. }
        ) || self.is_alarm()
    }

    /// Returns the structured fields to log with this event.
    pub fn fields(&self) -> EventFields {
        let (mut view, mut member, mut op) = (None, None, None);
        match *self {
            Self::Leads { view: new } | Self::Recovers { view: new } => view = Some(new),
            Self::Leaves { view: old, .. } => view = Some(old),
            Self::Follows { view: new, leader } => (view, member) = (Some(new), Some(leader)),
            Self::Recovered { op: last } | Self::CatchesUp { have: last } => op = Some(last),
            Self::ResumesVoting { view: log_view, op: last } => (view, op) = (Some(log_view), Some(last)),
            Self::GivesUp { first } => op = Some(first),
            Self::LossAccepted { last_op }
            | Self::RecoversGroup { last_op, .. }
            | Self::AwaitsCommitted { op: last_op } => op = Some(last_op),
            Self::Applying { applied, .. } => op = Some(applied),
            Self::Declines { view: own, member: next } => (view, member) = (Some(own), Some(next)),
            Self::StateDiffers { leader: other, op: at } | Self::KnownToDiffer { member: other, op: at } => {
                (member, op) = (Some(other), Some(at))
            }
            Self::ReplayDiffers { op: at }
            | Self::ReplayMayDiffer { op: at }
            | Self::StillDiffers { op: at } => op = Some(at),
            Self::Repairs { leader } => member = Some(leader),
            Self::Fetches { .. }
            | Self::Converged
            | Self::AwaitsAcceptance { .. }
            | Self::StateAccepted
            | Self::SlowRestore { .. }
            | Self::TransferRestarts
            | Self::Restoring { .. }
            | Self::SlowCall { .. }
            | Self::HungCall { .. }
            | Self::Upgraded { .. }
            | Self::AwaitsLogs { .. }
            | Self::AwaitsOperator { .. } => {}
            Self::Outdated { member: other, .. }
            | Self::UsesOldHandshake { member: other }
            | Self::Removed { member: other }
            | Self::Conflict { member: other } => member = Some(other),
            Self::Back { member: other } | Self::LeftToLeader { member: other, .. } => member = Some(other),
        }
        EventFields { view, member, op, address: None }
    }
}

/// The reason for leaving a view.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Error)]
pub enum ViewChangeReason {
    /// A quorum cannot reach the leader.
    #[error("the leader is unreachable")]
    Silence,
    /// The leader cannot reach a quorum, or gets no acks from one.
    #[error("this leader cannot reach a quorum")]
    Alone,
    /// The leader is transferring leadership.
    #[error("this leader is transferring leadership")]
    Handover,
    /// The leader restarted, or a restarted member needs a new view to recover.
    #[error("a member restarted")]
    Restart,
    /// Other members have left the view.
    #[error("other members started a view change")]
    Others,
}
