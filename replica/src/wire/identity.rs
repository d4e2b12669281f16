//! The messages of the handshake in which two members verify each other's identity and data after a start (D18).

use electrode::types::{OpNumber, ReplicaId, View};
use serde::{Deserialize, Serialize};

use super::history::{History, Position, Timeline};
use super::info::PeerInfo;
use super::log_report::{LogReport, LogState};

/// What a member reports about its process and its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub(crate) member: ReplicaId,
    /// A random ID of this process start.
    pub(crate) start_id: u64,
    pub(crate) storage_id: u32,
    /// The directory took the place of a lost one.
    pub(crate) is_replacement: bool,
    /// The directory started from a backup.
    pub(crate) is_from_backup: bool,
    /// The cluster ID, or 0 if the member has none yet.
    pub(crate) cluster_id: u64,
    pub(crate) timeline: Timeline,
    pub(crate) history: History,
    pub(crate) view: View,
    pub(crate) log: LogReport,
    pub(crate) phase: Phase,
}

/// A member's stage of participation in its group.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The member has never been in a view.
    New,
    /// The member is recovering or in a view change.
    Waiting,
    /// The member is a leader or follower.
    Normal,
    /// Like `Normal`, and the member's view has committed an op and still has a quorum.
    Serving,
}

impl Identity {
    /// Returns whether the directory holds no op and cannot vote in an existing group.
    pub(crate) fn is_blank(&self) -> bool {
        self.log.last_op == OpNumber(0)
            && (self.phase == Phase::New || self.log.state == LogState::Incomplete)
    }

    /// Returns the last timeline in which the member knows of a commit.
    pub(crate) fn committed_timeline(&self) -> u64 {
        if self.history.committed.view >= self.timeline.view {
            self.timeline.id
        } else {
            self.timeline.parent
        }
    }

    /// Returns whether `timeline` is the member's current timeline, or the last one in which it knows of a commit.
    pub(crate) fn is_on(&self, timeline: u64) -> bool {
        [self.timeline.id, self.committed_timeline()].contains(&timeline)
    }

    pub(crate) fn is_foreign_to(&self, cluster_id: u64) -> bool {
        self.cluster_id != cluster_id && self.cluster_id.min(cluster_id) != 0
    }
}

/// A peer's stored record of one process start of a member.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KnownStart {
    /// The member's incarnation, or 0 if it has never completed a handshake with the peer.
    pub incarnation: u32,
    /// The start ID, or 0 if either side ran a release without start IDs.
    pub id: u64,
    /// The member's view at that time.
    pub view: View,
}

/// What a peer expects a member's directory to hold (D7).
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Expectation {
    /// The member's storage ID, or 0 if it has never completed a handshake with the peer.
    pub storage_id: u32,
    pub start: KnownStart,
    /// An op that the member has acknowledged in `view` or an earlier view.
    pub held: OpNumber,
    /// The position up to which the member has reported its log as synced.
    pub synced: Position,
    pub view: View,
}

/// A handshake message. After the initial Challenge, the two members exchange three of these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    pub(crate) step: Step,
    /// The receiver's challenge nonce, echoed back. `challenge` is the sender's own nonce.
    pub(crate) echo: u64,
    pub(crate) challenge: u64,
    /// The sender has checked the previous Introduction, has acted on it, and has no objection.
    pub(crate) accepts: bool,
    pub(crate) identity: Identity,
    pub(crate) info: PeerInfo,
    /// What the sender expects the receiver's directory to hold. `None` if the receiver is already admitted,
    /// or cannot have voted or acknowledged.
    pub(crate) expects: Option<Expectation>,
    /// The name of the sender's application (M18). The codec appends it, so it is sent only to a peer that is known to read it.
    #[serde(skip)]
    pub application: Option<String>,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    First,
    Second,
    Last,
}

impl Step {
    pub(crate) fn next(self) -> Option<Self> {
        match self {
            Self::First => Some(Self::Second),
            Self::Second => Some(Self::Last),
            Self::Last => None,
        }
    }
}
