//! What a replica wants done: the outputs of the core, carried out by the driver in order.

use crate::core::arena::Arena;
use crate::core::log::{LogEntry, NotContiguous};
use crate::core::news::{About, News};
use crate::core::past::Past;
use crate::core::snapshot::Snapshot;
use crate::core::tally::Tally;
use crate::wire::message::{ClientReply, MessageError};
use crate::wire::peer::{PeerMessage, Refusal};
use bytes::{Bytes, BytesMut};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use std::collections::VecDeque;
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
        /// Stands for everything up to its op.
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
    #[error("replica {peer} has another configuration (hash {theirs:#018x}, here {ours:#018x}): turned away")]
    PeerConfigMismatch {
        /// The member.
        peer: ReplicaId,
        /// Its hash.
        theirs: u64,
        /// The hash here.
        ours: u64,
    },
    /// A member that came back as if it had never been there.
    #[error("replica {peer} came back without any memory (incarnation {now}, known as {known}): turned away")]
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
        "the data directory is an older copy: it knows nothing of life {life} of this replica, or not all that was \
         acknowledged since. What is missing is fetched from the others; until then this replica has no vote"
    )]
    Forgot {
        /// The incarnation in which it was met.
        life: u32,
    },
    /// It was found out only after it had taken part.
    #[error(
        "this replica took part before anybody was there who knew that its directory is an older copy: writes that were acknowledged \
         after the copy was made may be lost"
    )]
    ServedFromCopy,
    /// The group was founded more than once, and a directory of another founding is in use.
    #[error(
        "replica {member} and this one have data directories of two foundings of this group, and do not work together. The one whose \
         founding is not in use has to start with an empty directory and --bootstrap"
    )]
    OtherFounding {
        /// The member.
        member: ReplicaId,
    },
    /// A member turned this replica away, and this replica can do without it.
    #[error("turned away by replica {by}: {reason}")]
    TurnedAway {
        /// The member.
        by: ReplicaId,
        /// Why.
        reason: Refusal,
    },
    /// A member should have answered long ago.
    #[error(
        "replica {member} does not answer: is it running, and do firewalls let UDP pass both ways between its address and this one? IPsec without a key \
         stops it as well (`ip xfrm policy`)"
    )]
    Silent {
        /// The member.
        member: ReplicaId,
    },
    /// A new group waits for members that it never met.
    #[error(
        "a new group begins once all its members are there, and replicas {members:?} were not met yet: do they run with this \
         cluster.toml, and can they be reached?"
    )]
    Missing {
        /// Who.
        members: ReplicaSet,
    },
    /// A clock is not as the others are. Said once, and again when it was right for a while.
    #[error(
        "the clock of replica {member} is {} s {} the one that the group goes by: is it synchronised (NTP)?",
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
        "the state takes {} MiB, and replica {member} holds {} MiB: writes that could make it larger are refused. Delete \
         something, or raise state_bytes_max there",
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
    #[error(
        "replica {0} votes, and this one does not know yet where it is. If that stays so: `paxos-demo member save` on this host, and SIGHUP"
    )]
    UnknownVoter(ReplicaId),
    /// A question was refused: the state machine panicked at it.
    #[error("the application panicked at a question, which was refused; nothing changed")]
    QuestionPanicked,
    /// Two members applied the same ops and are no longer alike.
    #[error(
        "replica {me} and replica {leader}, its leader, differ since {}: what `apply` does or answers does not follow from \
         state and command alone, or their releases do not agree on it",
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
        "another process takes part as this replica: replica {by} has met its life {life}, this one is {mine}. Is a copy of the data \
         directory in use, maybe on another host? Only one of them may run; the later one has taken over"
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
    #[error("turned away by replica {by}: {reason}")]
    TurnedAway {
        /// The member.
        by: ReplicaId,
        /// Why.
        reason: Refusal,
    },
    /// The group was founded again without this replica's directory.
    #[error(
        "the data directory is of another founding of this group than those of replicas {members:?}. Nothing in it was changed. To \
         take part, start with an empty directory and --bootstrap. If this one has a log, `paxos-demo backup --data-dir` saves it"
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
        "the state is lost: {lost} of {members} replicas lost their memory at the same time, and the others \
         cannot tell what was committed. Delete nothing yet: `paxos-demo backup --from N` saves what replica N still has, in memory or with \
         --data-dir on its disk. Then start the group anew with empty data directories, and restore it; `paxos-demo adopt` does both"
    )]
    StateLost {
        /// Members without memory.
        lost: usize,
        /// All members.
        members: usize,
    },
    /// The state machine cannot read a command that the group has committed.
    #[error(
        "op {op} cannot be applied here: {reason}. Does this member run an older version of the application?"
    )]
    Halted {
        /// The op.
        op: OpNumber,
        /// What the machine said.
        reason: String,
    },
    /// A snapshot that no correct replica sends.
    #[error("a snapshot could not be used: {reason}; its donor is faulty or of another version")]
    Snapshot {
        /// What is wrong with it.
        reason: String,
    },
    /// The fast path handed over ops out of order.
    #[error("the fast path broke its promise of order: {0}")]
    OutOfOrder(#[from] NotContiguous),
}

/// What can be wrong with a batch.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BatchFlaw {
    /// An entry cannot be read.
    #[error(transparent)]
    Entry(#[from] MessageError),
    /// More or fewer entries than ops.
    #[error("number of entries is not number of ops")]
    Count,
}

/// Queue of outputs, and the memory of encoded replies.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    actions: VecDeque<Action>,
    replies: Arena,
    pub(super) tally: Tally,
}

impl Outbox {
    pub(super) fn push(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub(super) fn pop(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The next batch to be appended, if no other log is to be installed before it.
    pub(super) fn next_logged(&mut self) -> Option<LogEntry> {
        let is_of_log = |action: &Action| matches!(action, Action::LogAppend(_) | Action::InstallLog { .. });
        let at = self.actions.iter().position(is_of_log)?;
        if matches!(self.actions[at], Action::InstallLog { .. }) {
            return None;
        }
        match self.actions.remove(at) {
            Some(Action::LogAppend(entry)) => Some(entry),
            _ => None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.actions.is_empty()
    }

    pub(super) fn send(&mut self, to: ReplicaId, message: PeerMessage) {
        self.push(Action::Send { to, message });
    }

    pub(super) fn reply(&mut self, to: SocketAddr, reply: &ClientReply<'_>) {
        self.tally.note(reply);
        self.message(to, reply.encoded_bytes(), |out| reply.encode(out));
    }

    /// A datagram for a client, of at most `bytes_max`.
    pub(super) fn message(&mut self, to: SocketAddr, bytes_max: usize, write: impl FnOnce(&mut BytesMut)) {
        let bytes = self.replies.build(bytes_max, write);
        self.push(Action::Reply { to, bytes });
    }
}
