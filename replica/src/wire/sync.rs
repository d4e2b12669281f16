//! The request with which a client waits for durability, and its response (D21).
//!
//! It travels as a read whose request number has the bit `SYNC`. An older leader passes it to the state
//! machine, so the response has a prefix that no query result is mistaken for.

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::history::{Position, Timeline};
use super::message::ClientReply;

/// Marks the request number of a read as that of a [`SyncRequest`].
pub(crate) const SYNC: u64 = 1 << 61;

/// No MessagePack value, JSON text or store command starts with the first byte.
const PREFIX: [u8; 8] = *b"\xc1elsync1";

/// Marks a timeline in the `attempt` field of a reply. No attempt number has this bit.
const TIMELINE_BIT: u16 = 1 << 15;

/// Identifies a timeline in responses. It changes with every recovery (D13).
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineTag(pub(crate) u16);

impl TimelineTag {
    pub(crate) fn new(timeline: &Timeline) -> Self {
        Self(if timeline.is_first() { 0 } else { TIMELINE_BIT | timeline.number as u16 })
    }

    /// Returns the timeline of an `Ok` or `Large` reply to a write.
    pub fn of_reply(reply: &ClientReply<'_>) -> Self {
        Self(if reply.attempt & TIMELINE_BIT == 0 { 0 } else { reply.attempt })
    }
}

/// Asks the leader to respond once a quorum has every write that was acknowledged before.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRequest {
    pub(crate) needs_sync: bool,
    /// The op that an earlier response was about.
    pub(crate) position: Option<Position>,
}

impl SyncRequest {
    /// Waits until the writes are synced.
    pub const SYNCED: Self = Self { needs_sync: true, position: None };
    /// Waits only until the writes are replicated.
    pub const REPLICATED: Self = Self { needs_sync: false, position: None };

    /// Like [`Self::SYNCED`], but the leader appends its cluster ID to the response. No view has this position, so an older
    /// leader ignores it.
    pub(crate) const SYNCED_WITH_CLUSTER_ID: Self =
        Self { needs_sync: true, position: Some(Position { view: View(u64::MAX), op: OpNumber(0) }) };

    /// Returns a request about the same writes as `response`, to learn of further members that have them.
    #[must_use]
    pub fn repeat(self, response: &SyncResponse) -> Self {
        Self { position: Some(response.position), ..self }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        parse(bytes)
    }
}

/// The leader's response to a [`SyncRequest`].
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncResponse {
    /// The leader's timeline.
    pub timeline: TimelineTag,
    /// The leader.
    pub leader: ReplicaId,
    pub(crate) members: u32,
    pub(crate) position: Position,
}

impl SyncResponse {
    /// Returns the members that have synced or replicated the writes, including the leader and learners.
    pub fn members(&self) -> ReplicaSet {
        ReplicaSet::from_mask(self.members)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn encode_with_cluster_id(self, cluster_id: u64) -> Vec<u8> {
        encode((self, cluster_id))
    }

    /// Like [`Self::parse`], but also returns the cluster ID if the leader has appended it.
    pub(crate) fn parse_with_cluster_id(result: &[u8]) -> Option<(Self, Option<u64>)> {
        let with_id = parse(result).map(|(response, cluster_id)| (response, Some(cluster_id)));
        with_id.or_else(|| Some((parse(result)?, None)))
    }

    /// Parses a result. Returns `None` if it comes from a leader that does not know sync requests.
    pub fn parse(result: &[u8]) -> Option<Self> {
        parse(result)
    }
}

fn encode(body: impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec((PREFIX, body), bincode::config::legacy()).expect("numbers serialise")
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let bytes = bytes.strip_prefix(&PREFIX)?;
    let (body, length) = bincode::serde::decode_from_slice(bytes, bincode::config::legacy()).ok()?;
    (length == bytes.len()).then_some(body)
}
