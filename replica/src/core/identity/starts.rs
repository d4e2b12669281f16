//! Assigns and records the incarnation and start ID of each run of a replica's process (D7).
//!
//! The random start ID identifies a run. Packet headers carry the shorter incarnation instead, which peers
//! compare only for equality.

use electrode::types::{ReplicaId, View};
use serde::{Deserialize, Serialize};

use crate::wire::compat;
use crate::wire::identity::KnownStart;

/// The number of start IDs that a data directory retains. Earlier starts are recognised by their incarnations.
const IDS_MAX: usize = 256;
/// The largest random step between incarnations. The randomness makes it unlikely that a restored copy of a
/// data directory reuses an incarnation. If that happens, peers reject the replica until it restarts.
const STEP_MAX: u64 = 1 << 12;

/// The time and randomness that a start needs from the host.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Entropy {
    pub unix_ms: u64,
    pub random: u64,
}

impl Entropy {
    /// Returns the incarnation and the storage ID for a new data directory.
    pub(crate) fn first_start(self, is_replacement: bool) -> (u32, u32) {
        let incarnation = compat::incarnation_by_clock(self.unix_ms, is_replacement);
        if is_replacement {
            (self.incarnation_after(incarnation), compat::REPLACEMENT_BIT | (self.random >> 32) as u32)
        } else {
            (incarnation, incarnation)
        }
    }

    pub(crate) fn incarnation_after(self, last: u32) -> u32 {
        let step = 1 + (self.random % STEP_MAX) as u32;
        let next = last.saturating_add(step).max(compat::incarnation_by_clock(self.unix_ms, false));
        if next <= compat::INCARNATION_MAX { next } else { step }
    }
}

/// The contents of `starts.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Starts {
    /// The IDs of this directory's starts, oldest first.
    own: Vec<u64>,
    /// For each peer, its last start in which it was allowed to vote or acknowledge ops.
    peers: Vec<KnownStart>,
    /// The view of the last recovery from a rollback. An unknown start in an earlier view does not indicate a new rollback.
    pub(in crate::core) recovered_view: View,
    /// Whether an incomplete log lacks only ops that were never synced (D20). Older releases would reject this field in `past.json`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lost_only_unsynced: bool,
}

impl Starts {
    pub(crate) fn record_start(&mut self, entropy: Entropy) {
        self.own.push(entropy.random.max(1));
        self.own.drain(..self.own.len().saturating_sub(IDS_MAX));
    }

    /// Returns the ID of this start, or 0 if none has been recorded.
    pub(crate) fn current(&self) -> u64 {
        self.own.last().copied().unwrap_or(0)
    }

    /// Returns whether `id` is a start of this directory, or `None` if that cannot be determined.
    pub(crate) fn contains(&self, id: u64) -> Option<bool> {
        let is_listed = self.own.contains(&id);
        (id != 0 && (is_listed || self.own.len() < IDS_MAX)).then_some(is_listed)
    }

    /// Returns the recorded start of `peer` with this incarnation. Its ID is 0 if none is stored, for example
    /// because an older release recorded the incarnation.
    pub(crate) fn of_peer(&self, peer: ReplicaId, incarnation: u32) -> KnownStart {
        let known = self.peers.get(peer.index()).filter(|known| known.incarnation == incarnation);
        known.copied().unwrap_or(KnownStart { incarnation, ..KnownStart::default() })
    }

    pub(crate) fn set_peer(&mut self, peer: ReplicaId, start: KnownStart) {
        self.peers.resize(self.peers.len().max(peer.index() + 1), KnownStart::default());
        self.peers[peer.index()] = start;
    }
}
