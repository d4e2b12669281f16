//! Numbers and records the starts of a replica (D7).
//!
//! A start is identified by its random ID. The incarnation stands for it in packet headers, and peers compare it only for equality.
//! Older releases also need it to grow across restores and replacements, which is the only reason why it follows the clock.

use electrode::types::{ReplicaId, View};
use serde::{Deserialize, Serialize};

use crate::wire::compat;
use crate::wire::identity::KnownStart;

/// The start IDs that a directory keeps. It recognises earlier starts by their incarnations.
const IDS_MAX: usize = 256;
/// Incarnations grow by a random step, so that a restored copy seldom repeats one. If it does, peers reject it until it restarts.
const STEP_MAX: u64 = 1 << 12;

/// The time and randomness that a start needs from the host.
#[derive(Copy, Clone, Debug)]
pub struct Entropy {
    pub unix_ms: u64,
    pub random: u64,
}

impl Entropy {
    /// The incarnation and the storage ID of a new directory.
    pub fn first_start(self, is_replacement: bool) -> (u32, u32) {
        let incarnation = compat::incarnation_by_clock(self.unix_ms, is_replacement);
        if is_replacement {
            (self.incarnation_after(incarnation), compat::REPLACEMENT_BIT | (self.random >> 32) as u32)
        } else {
            (incarnation, incarnation)
        }
    }

    pub fn incarnation_after(self, last: u32) -> u32 {
        let step = 1 + (self.random % STEP_MAX) as u32;
        let next = last.saturating_add(step).max(compat::incarnation_by_clock(self.unix_ms, false));
        if next <= compat::INCARNATION_MAX { next } else { step }
    }
}

/// The contents of `starts.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Starts {
    /// The IDs of this directory's starts, oldest first.
    own: Vec<u64>,
    /// The last start of each peer in which it could make promises.
    peers: Vec<KnownStart>,
    /// A completed recovery covers all starts in views before this one.
    pub(in crate::core) recovered_view: View,
}

impl Starts {
    pub fn record_start(&mut self, entropy: Entropy) {
        self.own.push(entropy.random.max(1));
        self.own.drain(..self.own.len().saturating_sub(IDS_MAX));
    }

    /// The ID of this start. It is 0 if the caller's storage assigns none, and the replica then uses the legacy handshake.
    pub fn current(&self) -> u64 {
        self.own.last().copied().unwrap_or(0)
    }

    /// Returns whether `id` is a start of this directory, or `None` if that cannot be determined.
    pub fn contains(&self, id: u64) -> Option<bool> {
        let is_listed = self.own.contains(&id);
        (id != 0 && (is_listed || self.own.len() < IDS_MAX)).then_some(is_listed)
    }

    /// The start of a peer with this incarnation. An older release may have met it, and stored no ID.
    pub fn of_peer(&self, peer: ReplicaId, incarnation: u32) -> KnownStart {
        let known = self.peers.get(peer.index()).filter(|known| known.incarnation == incarnation);
        known.copied().unwrap_or(KnownStart { incarnation, ..KnownStart::default() })
    }

    pub fn set_peer(&mut self, peer: ReplicaId, start: KnownStart) {
        self.peers.resize(self.peers.len().max(peer.index() + 1), KnownStart::default());
        self.peers[peer.index()] = start;
    }
}
