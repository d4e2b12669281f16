//! Bounds the batches that wait for a member's disk (L21), and tells its peers when it waits for that disk (D33).
//!
//! A leader commits without its own sync, so nothing else keeps its log from outgrowing a disk that hangs. A follower is
//! normally bounded by the leader's window, because it acknowledges only what it has synced.

use std::collections::VecDeque;

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use crate::core::log::LogEntry;
use crate::core::plant::PlantedBug;
use crate::core::{Context, NEVER, Replica};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;

/// The approximate memory that a queued batch takes beside its payload.
const BATCH_OVERHEAD_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Unsynced {
    /// The last op, the arrival time and the size of each batch.
    batches: VecDeque<(OpNumber, u64, usize)>,
    bytes: usize,
    reported_at: u64,
}

impl Unsynced {
    pub(super) fn push(&mut self, now: u64, entry: &LogEntry) {
        let bytes = entry.payload.len() + BATCH_OVERHEAD_BYTES;
        self.batches.push_back((entry.last, now, bytes));
        self.bytes += bytes;
    }

    pub(super) fn on_synced(&mut self, op: OpNumber) {
        while let Some((.., bytes)) = self.batches.pop_front_if(|(last, ..)| *last <= op) {
            self.bytes -= bytes;
        }
    }

    pub(crate) fn is_full(&self, ctx: &Context) -> bool {
        self.bytes >= ctx.config.unsynced_bytes_max && !ctx.planted(PlantedBug::UnsyncedLogUnbounded)
    }

    /// Returns when a follower next tells its leader that it waits for its disk.
    pub(crate) fn report_at(&self, ctx: &Context) -> u64 {
        self.batches.front().map_or(NEVER, |(_, arrived_at, _)| {
            (arrived_at + ctx.config.leader_timeout_ns).max(self.reported_at + ctx.config.heartbeat_ns)
        })
    }
}

impl<M: StateMachine> Replica<M> {
    /// Returns the members to tell that this one waits for its disk.
    pub(crate) fn syncing_targets(&self) -> ReplicaSet {
        let is_silent = self.ctx.planted(PlantedBug::SyncingMemberIsSilent)
            || self.ctx.planted(PlantedBug::SlowDiskCountsAsUnreachable);
        if is_silent { ReplicaSet::EMPTY } else { self.ctx.admitted.intersection(self.peers()) }
    }

    pub(in crate::core) fn report_slow_sync(&mut self) {
        if self.ctx.now >= self.unsynced.report_at(&self.ctx) {
            self.unsynced.reported_at = self.ctx.now;
            if self.syncing_targets().contains(self.state.leader()) {
                self.ctx.send(self.state.leader(), PeerMessage::Syncing);
            }
        }
    }

    pub(in crate::core) fn on_peer_syncing(&mut self, from: ReplicaId) {
        let activity = &mut self.peers[from].activity;
        // Until its save ends, the peer could not follow to another view.
        (activity.syncing_at, activity.waiting_at) = (self.ctx.now, NEVER);
        if self.state.is_leader() && !self.leader.misses_voters {
            self.on_catching_up(from);
        }
    }
}
