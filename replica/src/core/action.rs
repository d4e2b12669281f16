//! What a replica wants done: the outputs of the core, carried out by the driver in order.

use crate::core::log::{LogEntry, NotContiguous};
use crate::core::news::{About, News};
use crate::core::past::Past;
use crate::core::snapshot::Snapshot;
use crate::wire::message::MessageError;
use crate::wire::peer::{PeerMessage, Refusal};
use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use std::net::SocketAddr;
use thiserror::Error;

/// How a gate is opened.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub enum GateRole {
    /// Count acknowledgements.
    Lead,
    /// Log and acknowledge the leader's Prepares.
    Follow,
}

/// One output.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Broadcast a Prepare to all other members, who vote on it together with this replica.
    Prepare {
        /// First op of the batch.
        first: OpNumber,
        /// Last op of the batch.
        last: OpNumber,
        /// Commit number that rides along.
        commit: OpNumber,
        /// The batch.
        payload: Bytes,
    },
    /// Look for the members where [`Replica::places`](super::Replica::places) has them, and add those that are new.
    FollowPlaces,
    /// Send a Prepare again (L6): identical but for the commit number, so the round tag must be a function
    /// of what is repeated here.
    Resend {
        /// First op of the batch.
        first: OpNumber,
        /// Last op of the batch.
        last: OpNumber,
        /// Commit number that rides along.
        commit: OpNumber,
        /// The batch.
        payload: Bytes,
        /// Who misses it.
        targets: ReplicaSet,
    },
    /// Broadcast the commit number to all other members.
    CommitNotice {
        /// Everything up to here is committed.
        commit: OpNumber,
    },
    /// Ask members where their logs end (L16). `Replica::on_tail` takes their answers, and the own one.
    AskTails {
        /// Of the question.
        number: u64,
        /// Whom.
        targets: ReplicaSet,
    },
    /// Send a message to one member.
    Send {
        /// The member.
        to: ReplicaId,
        /// The message.
        message: PeerMessage,
    },
    /// Send an encoded reply to a client.
    Reply {
        /// Where the request came from.
        to: SocketAddr,
        /// The datagram.
        bytes: Bytes,
    },
    /// Open the gate.
    OpenGate {
        /// As what.
        role: GateRole,
        /// In which view.
        view: View,
        /// Leader of the view.
        leader: ReplicaId,
        /// Last op of the log.
        last_op: OpNumber,
        /// Last committed op.
        commit: OpNumber,
    },
    /// Close the gate, hand over everything that it acknowledged, then call `Replica::on_frozen` (U1, U2).
    Freeze,
    /// Sync to disk before anything that follows is carried out: this member was met for the first time (D6).
    SaveMember {
        /// The member.
        peer: ReplicaId,
        /// Incarnation in which its memory begins.
        born: u32,
    },
    /// Sync to disk before anything that follows is carried out (D7).
    SavePast(Past),
    /// Sync this to disk before anything that follows is carried out (D3).
    SaveState {
        /// Current view.
        view: View,
        /// Last view in which the replica was in normal operation (U4).
        last_normal_view: View,
    },
    /// `disk`: queue a batch behind the stored log. `Replica::on_durable` tells when it is on disk.
    LogAppend(LogEntry),
    /// Another log took the place of what was behind `keep`. `disk`: replace what is stored; on disk before
    /// anything that follows is carried out.
    InstallLog {
        /// The view whose log it is.
        view: View,
        /// The stored log is kept up to here.
        keep: OpNumber,
        /// Stands for everything up to its op. The bytes are empty if the driver has streamed them to its storage.
        snapshot: Option<(OpNumber, Bytes)>,
        /// What follows.
        entries: Vec<LogEntry>,
    },
    /// `disk`: store a snapshot, at leisure; the stored log may forget what it stands for.
    StoreSnapshot {
        /// Its last op.
        op: OpNumber,
        /// The encoded snapshot.
        bytes: Bytes,
    },
    /// `disk`: everything up to here is on disk; acknowledge it.
    Acknowledge {
        /// Last op.
        op: OpNumber,
    },
    /// Encode a snapshot, best on another thread, and hand it to `Replica::on_snapshot`.
    EncodeSnapshot(Box<Snapshot>),
    /// From now on this incarnation of a member counts, and no other (L2).
    ExpectIncarnation {
        /// The member.
        peer: ReplicaId,
        /// Its incarnation.
        incarnation: u32,
    },
    /// Tell the operator; nothing else follows from it.
    Warn(Warning),
    /// The same, and nothing is wrong.
    Say(News),
    /// Stop: this replica can do no more. It ignores all further input.
    Fatal(Fatal),
}

/// Something that an operator should know.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Error)]
pub enum Warning {
    /// A member with another configuration.
    #[error(
        "rejected replica {peer}: it has a different configuration (hash {theirs:#018x}, local hash \
         {ours:#018x})"
    )]
    PeerConfigMismatch {
        /// The member.
        peer: ReplicaId,
        /// Its hash.
        theirs: u64,
        /// The hash here.
        ours: u64,
    },
    /// A member that came back as if it had never been there.
    #[error(
        "rejected replica {peer}: it restarted without its stored state (incarnation {now}, previously \
         {known})"
    )]
    PeerRestarted {
        /// The member.
        peer: ReplicaId,
        /// Its known incarnation.
        known: u32,
        /// The incarnation that it has now.
        now: u32,
    },
    /// This replica's memory is older than what others know of it.
    #[error(
        "rollback detected: the data directory is an older copy that lacks incarnation {life} of this \
         replica, or writes acknowledged since. This replica does not vote until it has fetched the \
         missing ops from the others"
    )]
    Forgot {
        /// The incarnation in which it was met.
        life: u32,
    },
    /// It was found out only after it had taken part.
    #[error(
        "this replica rejoined before any peer could detect that its data directory is an older copy: \
         writes acknowledged after the copy was made may be lost"
    )]
    ServedFromCopy,
    /// The group was founded more than once, and a directory of another founding is in use.
    #[error(
        "replica {member} has a different cluster ID from this replica, so they ignore each other. \
         Bootstrap the one whose data directory is obsolete with an empty directory, or replace it if its ID has \
         run in the other group. In a restored group, all must start \
         from the same backup"
    )]
    OtherFounding {
        /// The member.
        member: ReplicaId,
    },
    /// A member turned this replica away, and this replica can do without it.
    #[error("rejected by replica {by}: {reason}")]
    TurnedAway {
        /// The member.
        by: ReplicaId,
        /// Why.
        reason: Refusal,
    },
    /// A member should have answered long ago.
    #[error(
        "replica {member} does not respond: check that it is running, that firewalls allow UDP in both \
         directions, that both replicas have an up-to-date cluster.toml, and that no IPsec policy lacks a key \
         (`ip xfrm policy`). If it is lost for good, replace it"
    )]
    Silent {
        /// The member.
        member: ReplicaId,
    },
    /// A new group waits for members that it never met.
    #[error(
        "a new group needs all its voters to start, and is still waiting for replicas {members:?}: are \
         they reachable and running with this cluster.toml?"
    )]
    Missing {
        /// Who.
        members: ReplicaSet,
    },
    /// A clock is not as the others are. Said once, and again when it was right for a while.
    #[error(
        "the clock of replica {member} is {} s {} cluster time: check its synchronisation (NTP)",
        ahead_ms.unsigned_abs() / 1000, if *ahead_ms > 0 { "ahead of" } else { "behind" }
    )]
    WrongClock {
        /// Whose.
        member: ReplicaId,
        /// By how many milliseconds it is ahead.
        ahead_ms: i64,
    },
    /// The state is as large as a member can hold. Said once, and again when there was room for a while.
    #[error(
        "the state uses {} MiB, and the limit of replica {member} is {} MiB: writes that could grow it \
         are refused. Delete data, or raise state_bytes_max on that replica",
        state_bytes >> 20, max >> 20
    )]
    Full {
        /// What it takes.
        state_bytes: u64,
        /// What the member holds that holds the least.
        max: u64,
        /// That member.
        member: ReplicaId,
    },
    /// Members were added while this one was away.
    #[error("the address of voter {0} is not known yet. If this persists, update and reload cluster.toml")]
    UnknownVoter(ReplicaId),
    /// A question was refused: the state machine panicked at it.
    #[error("the application panicked in a query; the query was rejected and the state is unchanged")]
    QuestionPanicked,
    /// Two members applied the same ops and are no longer alike.
    #[error(
        "replica {me} diverged from its leader, replica {leader}, at {}: `apply` is not deterministic, or \
         behaves differently in their application versions",
        since(*agreed, *differ)
    )]
    Diverged {
        /// The member that noticed.
        me: ReplicaId,
        /// The member that it compared with.
        leader: ReplicaId,
        /// Last op after which they are known to have been alike.
        agreed: OpNumber,
        /// First op after which they are known to have differed: the next one, unless those between are forgotten.
        differ: OpNumber,
    },
}

impl Warning {
    /// What it is about.
    pub fn about(&self) -> About {
        match *self {
            Self::PeerConfigMismatch { peer: member, .. }
            | Self::PeerRestarted { peer: member, .. }
            | Self::OtherFounding { member }
            | Self::TurnedAway { by: member, .. }
            | Self::Silent { member }
            | Self::WrongClock { member, .. }
            | Self::Full { member, .. } => About::member(member),
            Self::UnknownVoter(member) => About::member(member),
            Self::Diverged { leader, differ, .. } => About { op: Some(differ), ..About::member(leader) },
            Self::Forgot { .. } | Self::ServedFromCopy | Self::Missing { .. } | Self::QuestionPanicked => {
                About::default()
            }
        }
    }
}

/// The op, or those among which it is.
fn since(agreed: OpNumber, differ: OpNumber) -> String {
    let first = agreed.next();
    if first == differ { format!("op {differ}") } else { format!("one of the ops {first} to {differ}") }
}

/// Why a replica stops.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Fatal {
    /// The others know a later life of it, which this process is not.
    #[error(
        "duplicate replica ID: replica {by} has seen incarnation {life}, but this process is incarnation \
         {mine}. Check whether a copy of the data directory is in use, possibly on another host. Only one \
         process may run; the newer one has taken over"
    )]
    Replaced {
        /// Who met it.
        by: ReplicaId,
        /// The other's incarnation.
        life: u32,
        /// The own one.
        mine: u32,
    },
    /// Turned away by a member without which it cannot work.
    #[error("rejected by replica {by}: {reason}")]
    TurnedAway {
        /// The member.
        by: ReplicaId,
        /// Why.
        reason: Refusal,
    },
    /// The group was founded again without this replica's directory.
    #[error(
        "the data directory has a different cluster ID from replicas {members:?}, and was left unchanged. \
         To join them, bootstrap with an empty directory (or start as a replacement, if this replica ID has \
         already run in their group). In a restored group, all must start from the same backup"
    )]
    OtherFounding {
        /// Who is of another one.
        members: ReplicaSet,
    },
    /// A batch that no correct leader sends; its ops were acknowledged, so they cannot be skipped.
    #[error("ops {first}..={last} of view {view} are malformed ({flaw}): the leader is faulty or forged")]
    MalformedBatch {
        /// View.
        view: View,
        /// First op.
        first: OpNumber,
        /// Last op.
        last: OpNumber,
        /// What is wrong with it.
        flaw: BatchFlaw,
    },
    /// Too many members lost their memory at once.
    #[error(
        "the state is lost: {lost} of {members} replicas lost their in-memory logs at the same time, so \
         the others cannot tell what was committed. Keep the surviving replicas running: with durability \
         memory they hold the only copy"
    )]
    StateLost {
        /// Members without memory.
        lost: usize,
        /// All members.
        members: usize,
    },
    /// The state machine cannot read a command that the group has committed.
    #[error(
        "op {op} cannot be applied here: {reason}. Does this member run an older version of the application, or has its disk failed?"
    )]
    Halted {
        /// The op.
        op: OpNumber,
        /// What the machine said.
        reason: String,
    },
    /// Several snapshots in a row could not be restored.
    #[error(
        "a snapshot could not be used: {reason}. Check this member's disk and application version, and then those of its donor"
    )]
    Snapshot {
        /// What is wrong with it.
        reason: String,
    },
    /// The fast path handed over ops out of order.
    #[error("the fast path delivered ops out of order: {0}")]
    OutOfOrder(#[from] NotContiguous),
}

/// What can be wrong with a batch.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BatchFlaw {
    /// An entry cannot be read.
    #[error(transparent)]
    Entry(#[from] MessageError),
    /// More or fewer entries than ops.
    #[error("the entry count does not match the op range")]
    Count,
}
