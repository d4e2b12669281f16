//! What replicas say to each other beside the fast path's Prepare, PrepareOk and Commit.
//!
//! | message | from, to | when |
//! |---|---|---|
//! | Challenge, Introduction | any, any | the handshake, until the other is admitted |
//! | Identity | any, any | before a vote, a StartView or a RecoveryResponse, and in response to a ping |
//! | Hello | any, any | a ping; also starts the handshake of older releases |
//! | Welcome | any, older release | answers every acceptable Hello |
//! | Refused | any, any | answers a Hello that cannot be accepted, and says why |
//! | NeedPrepares | follower, leader | ops are missing, and none arrive |
//! | Nack | follower, leader | ops are missing, and a later one has arrived |
//! | Backlog | any, any | twice per heartbeat while the state machine stays busy, and once afterwards |
//! | Stable | leader, followers | every member holds these ops: a log may forget them |
//! | Suspect | follower, any | the leader is silent; a quorum of these starts a view change |
//! | StartViewChange | any, any | "I left for this view" (VR section 4.2) |
//! | DoViewChange | any, new leader | the vote: what I hold |
//! | DoViewChangeAmong | any, new leader | the same where voters can change: also who votes by its log |
//! | Fetching | new leader, any | a quorum voted, and the log is on its way to the leader |
//! | StartView | leader, any | the view has begun with this log |
//! | AskStartView | any, leader | "your view is news to me" |
//! | Recovery, RecoveryResponse | restarted, any; back | VR section 4.3, D4 |
//! | NotNormal | any, recovering | "I cannot help: I lost my state too, or am between two views" |
//! | LogReport | any, recovering | where the log ends, and whether it is intact |
//! | GetState, NewState, StateGone | any, any | state transfer in chunks, pulled (VR section 5.2) |
//! | GetSnapshot, SnapshotChunk | any, any | likewise, for what the log no longer holds |
//! | Met, Remembers | any, any; back | is a directory as new as it was when its replica was met last? |
//! | Founding | any, any | are both of the same founding of the group? |
//! | Fingerprint, AskFingerprint | leader, followers; back | what one became after an op, for the others to compare |
//! | CheckState, StateReport | leader, followers; both ways | compares digests of the whole state |
//! | Info | any, any | with a Welcome or a vote, in response to a Fingerprint, and when it changes |
//! | Host, Reach, Vow, Trains, Voters | any, any | the parts of Info, to and from release 0.1.1 |
//! | Places, Place | any, any | each second, once a member came or moved by the log: how much is known of that, and the rest |
//!
//! The sender's index and incarnation travel in the fast path's header and are not repeated here.

mod plausible;
mod repeated;
mod voices;

use super::history::Position;
pub use super::identity::{Identity, Introduction};
pub use super::info::PeerInfo;
use super::log_report::LogReport;
use super::voters::Electorate;
use bytes::Bytes;
use electrode::types::{OpNumber, View};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A message between replicas. Members of other releases may not know the last kinds, and do not hear them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// "I exist, in this incarnation and with this configuration."
    Hello {
        /// Hash of what all members must agree on.
        config_hash: u64,
        /// Incarnation in which the sender's memory begins: if the receiver knows an earlier one, what was
        /// promised in that one is lost (D6).
        born: u32,
    },
    /// "You said Hello, and I am the incarnation that sends this." Proof to whoever it names that its sender has lived
    /// since; nothing else is.
    Welcome {
        /// Hash of what all members must agree on.
        config_hash: u64,
        /// The incarnation that is welcome: an answer to an earlier life is not for this one.
        incarnation: u32,
        /// As in Hello, of the sender.
        born: u32,
    },
    /// "I do not deal with you."
    Refused {
        /// The incarnation that is refused: an answer to an earlier life is not for this one.
        incarnation: u32,
        /// Why.
        reason: Refusal,
    },
    /// "I hold 1..=have in this view; send the batches that hold ops up to `upto`."
    NeedPrepares {
        /// View of the asking follower; another view's leader does not answer.
        view: View,
        /// Last op that the follower holds.
        have: OpNumber,
        /// Last op that it asks for now.
        upto: OpNumber,
    },
    /// "All members hold 1..=op in this view."
    Stable {
        /// View of the leader.
        view: View,
        /// A member that asks for this op or an earlier one has lost its log, and gets a snapshot.
        op: OpNumber,
    },
    /// "The leader of this view has been silent for too long." No promise is given with it.
    Suspect {
        /// View of the sender.
        view: View,
    },
    /// "I left for this view and acknowledge nothing below it any more."
    StartViewChange {
        /// The view.
        view: View,
    },
    /// The vote for a view: what its sender held when it left.
    DoViewChange {
        /// The view.
        view: View,
        /// What is held.
        vote: Vote,
    },
    /// "A quorum voted for this view, and its log is on its way here: wait."
    Fetching {
        /// The view, which the sender is to lead.
        view: View,
    },
    /// "The view has begun; this is its log."
    StartView {
        /// The view.
        view: View,
        /// Its log.
        start: ViewStart,
    },
    /// "I am not in your view: tell me how it began."
    AskStartView {
        /// The view.
        view: View,
    },
    /// "I lost my state; which view is it?"
    Recovery {
        /// Names this attempt; answers to another one do not count.
        nonce: u64,
        /// The last view that the sender remembers.
        view: View,
    },
    /// Answers a Recovery, in normal operation only.
    RecoveryResponse {
        /// The attempt.
        nonce: u64,
        /// View of the sender.
        view: View,
        /// From the view's leader: its log.
        start: Option<ViewStart>,
    },
    /// Answers a Recovery outside normal operation: no help to be had here, not now.
    NotNormal {
        /// The attempt.
        nonce: u64,
        /// The sender lost its state, too; otherwise it is between two views.
        recovering: bool,
    },
    /// "Send me the batches that hold ops `after + 1 ..= upto`."
    GetState {
        /// View of the sender; the answer is the log of that view, or the one that was left for it.
        view: View,
        /// Last op that is there.
        after: OpNumber,
        /// Last op wanted now.
        upto: OpNumber,
    },
    /// One batch of a log.
    NewState {
        /// View of the GetState.
        view: View,
        /// View whose leader ordered the batch.
        ordered_in: View,
        /// First op.
        first: OpNumber,
        /// Last op.
        last: OpNumber,
        /// The batch.
        payload: Bytes,
    },
    /// Answers a GetState or NeedPrepares: the log begins later. A snapshot is to be had.
    StateGone {
        /// View of the question.
        view: View,
        /// Oldest op that is still in the log.
        oldest: OpNumber,
    },
    /// "Send me the bytes of a snapshot from `offset` on."
    GetSnapshot {
        /// Which one: its last op. 0: the newest.
        op: OpNumber,
        /// First byte wanted.
        offset: u64,
    },
    /// Part of a snapshot: of committed ops alone, so it is good in any view.
    SnapshotChunk {
        /// View of the sender. Of a later one than the view that is entered, the snapshot may hold ops that
        /// the log of that view never had.
        view: View,
        /// Last op of the snapshot.
        op: OpNumber,
        /// Its length. 0: it is not encoded yet.
        total_bytes: u64,
        /// Where these bytes belong.
        offset: u64,
        /// The bytes.
        bytes: Bytes,
    },
    /// "After this op I was so." Who was not has [diverged](crate::core::Warning::Diverged).
    Fingerprint {
        /// The op.
        op: OpNumber,
        /// [`Service::fingerprint`](crate::core::service::Service::fingerprint) of it.
        fingerprint: u64,
        /// Oldest op that can be asked for.
        oldest: OpNumber,
    },
    /// "How were you after this op?"
    AskFingerprint {
        /// The op.
        op: OpNumber,
    },
    /// "Before this life I met you in that one, and you held this." Whoever does not remember has forgotten what it promised
    /// (D7).
    Met {
        /// The receiver's present incarnation: the question is not for another life.
        incarnation: u32,
        /// The earlier one.
        life: u32,
        /// View of the sender.
        in_view: View,
        /// Last op that the receiver is known to have held.
        held: OpNumber,
    },
    /// "I know of that life of mine."
    Remembers {
        /// The earlier incarnation.
        life: u32,
    },
    /// "My machine's clock says this, and there is room for a state that takes so much memory."
    Host {
        /// Unix milliseconds, 0 if it does not know.
        unix_ms: u64,
        /// As [`Stats::bytes`](crate::Stats::bytes) counts; the greatest number if nothing bounds it.
        state_bytes: u64,
    },
    /// "My directory is of this founding of the group" (D8).
    Founding {
        /// Its number, 0 if it has none yet.
        number: u64,
        /// The life of the receiver that asked, 0 if it did not.
        answers: u32,
        /// "And yours?"
        asks: bool,
    },
    /// "Payloads of up to so many bytes travel between me and the others in one piece."
    Reach {
        /// Bytes.
        payload_bytes: u32,
    },
    /// "For so long after I heard a leader I vote for nobody else" (L12), in this life.
    Vow {
        /// Nanoseconds.
        ns: u64,
    },
    /// "These vote, as far as I have applied the log; and I know that this can change."
    Voters {
        /// Who.
        who: Electorate,
        /// How many members the sender knows.
        members: u8,
    },
    /// The vote for a view in which voters can change (M4).
    DoViewChangeAmong {
        /// The view.
        view: View,
        /// What is held.
        vote: Vote,
        /// Who votes by that log.
        who: Electorate,
    },
    /// "So much I know of where members are" (M7).
    Places {
        /// [`Places::sum`](super::place::Places::sum).
        sum: u64,
    },
    /// The answer of one who knows otherwise, for each.
    Place(super::place::Place),
    /// "Prepares may come to me in trains" (F12), in this life.
    Trains,
    /// Answers a Recovery in any role, if the group keeps its log in files (D10).
    LogReport {
        /// The attempt.
        nonce: u64,
        /// The sender's log.
        log: LogReport,
    },
    /// The sender's protocol versions, limits and capabilities.
    Info(PeerInfo),
    /// Ops `after + 1 ..= upto` are missing, and a later one has arrived.
    Nack {
        /// The follower's view.
        view: View,
        /// The last op of its log.
        have: OpNumber,
        /// The last op before the gap.
        after: OpNumber,
        /// The last op of the gap.
        upto: OpNumber,
    },
    /// Committed ops wait for the sender's state machine.
    Backlog {
        /// The sender's view.
        view: View,
        /// A follower accepts no batch that starts after this op.
        limit: Option<OpNumber>,
        /// The estimated time to apply them.
        delay_ns: u64,
    },
    /// Starts a handshake (D18).
    Challenge {
        /// The response echoes it.
        nonce: u64,
    },
    /// Continues a handshake.
    Introduction(Box<Introduction>),
    /// Updates the sender's part of the handshake.
    Identity(Box<Identity>),
    /// Asks for a digest of the state.
    CheckState {
        /// The op after which to take it.
        op: OpNumber,
    },
    /// The sender's digest.
    StateReport(StateReport),
}

/// The digest of a member's whole state after one op.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateReport {
    pub(crate) op: OpNumber,
    /// Only digests of one version can be compared.
    pub(crate) version: u32,
    pub(crate) digest: u64,
    pub(crate) history: u64,
    /// The sender reports itself as diverged.
    pub(crate) has_alarm: bool,
}

/// What a replica held when it left its last normal view.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote {
    /// The view of its log (U4: stored, not derived from the log).
    pub last_normal_view: View,
    /// Last op held.
    pub last_op: OpNumber,
    /// Last op known to be committed.
    pub commit: OpNumber,
}

/// How a view began, and how far it has come.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ViewStart {
    /// The view whose log the new one began with. Logs of one view are prefixes of its leader's, so whoever
    /// was normal in that view need not fetch what it has.
    pub origin: View,
    /// Length of that log.
    pub length: OpNumber,
    /// Last op of the leader's log now.
    pub last_op: OpNumber,
    /// Last op committed.
    pub commit: OpNumber,
}

impl ViewStart {
    /// Where the log ended with which the view started.
    pub(crate) fn position(&self) -> Position {
        Position { view: self.origin, op: self.length }
    }
}

/// Why a replica is turned away.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Refusal {
    /// It is known in another incarnation, so what it had acknowledged is lost.
    Restarted {
        /// The incarnation that is known.
        known: u32,
    },
    /// Its configuration differs.
    ConfigMismatch {
        /// Hash at the replica that refuses.
        theirs: u64,
        /// Hash at the replica that is refused.
        yours: u64,
    },
}

impl Refusal {
    /// The operator fenced this member (D13). No process has this incarnation, and older versions stop on it too.
    pub const FENCED: Self = Self::Restarted { known: u32::MAX };
    /// The member was removed for good (M9).
    pub const REMOVED: Self = Self::Restarted { known: u32::MAX - 1 };
    /// The histories of the two members conflict (D17).
    pub const CONFLICT: Self = Self::Restarted { known: u32::MAX - 2 };
    /// The previous process of this member had the same incarnation.
    pub const REPEATED: Self = Self::Restarted { known: u32::MAX - 3 };
    /// An initial voter lacks the backup from which the group starts (D14). No configuration has the hash 0.
    pub(crate) const NOT_RESTORED: Self = Self::ConfigMismatch { theirs: 0, yours: 0 };
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            &Self::REMOVED => f.write_str("this replica was removed from the group for good. To use its host again, add it with a new ID and port"),
            &Self::NOT_RESTORED => f.write_str(
                "the group starts from a backup that this replica lacks: restore all initial voters from the same backup",
            ),
            &Self::CONFLICT => f.write_str(
                "its group and this replica have conflicting histories, because data directories were restored, recovered or \
                 bootstrapped separately. This replica may hold acknowledged writes that the group lacks, and has left its log unchanged. \
                 Back up both sides, and choose. \
                 To keep the group's history, move this directory aside and start as a replacement with an empty one. To keep this \
                 replica's history, stop all others, replace them in that way, and recover the group",
            ),
            &Self::REPEATED => f.write_str("this process has the same incarnation number as an earlier one: start it again"),
            &Self::FENCED => f.write_str(
                "the group was recovered without this replica, whose data directory may hold writes that the group gave up. Move the \
                 directory aside and start as a replacement with an empty one",
            ),
            Self::Restarted { known } => write!(
                f,
                "the group knows this replica as incarnation {known}, but its data directory has no \
                 record of that, so acknowledged writes may be missing. Start it with its original \
                 directory. If that is permanently lost, start it once as a replacement with an empty one \
                 (if you just did, start it again). If half or more of the directories are lost, also \
                 recover the group; with durability memory, build a new group \
                 from a survivor instead"
            ),
            Self::ConfigMismatch { theirs, yours } => write!(
                f,
                "configurations differ (remote hash {theirs:#018x}, local hash {yours:#018x}): give all \
                 replicas the same cluster.toml"
            ),
        }
    }
}
