//! Bounds the batches that wait for a member's sync in `disk` mode (L21), and tells its peers when it waits for that disk (D33).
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
/// A follower tolerates this many times as much as a leader, because it has to leave the view at its limit.
const FOLLOWER_FACTOR: usize = 4;
/// A save takes up to this many syncs.
const SAVE_SYNCS: u64 = 4;
/// A follower waits for its leader's save for at most this many leader timeouts.
const SAVE_TIMEOUTS_MAX: u64 = 40;

#[derive(Debug, Default)]
pub(crate) struct Unsynced {
    /// The last op, the arrival time and the size of each batch.
    batches: VecDeque<(OpNumber, u64, usize)>,
    bytes: usize,
    reported_at: u64,
    /// How long this member last waited for its disk, for a batch or a save.
    pub last_wait_ns: u64,
    /// When this follower's leader began to report that it waits for its disk.
    leader_syncing_since: u64,
}

impl Unsynced {
    pub(super) fn push(&mut self, now: u64, entry: &LogEntry) {
        let bytes = entry.payload.len() + BATCH_OVERHEAD_BYTES;
        self.batches.push_back((entry.last, now, bytes));
        self.bytes += bytes;
    }

    pub(super) fn on_synced(&mut self, now: u64, op: OpNumber) {
        while let Some((_, arrived_at, bytes)) = self.batches.pop_front_if(|(last, ..)| *last <= op) {
            (self.bytes, self.last_wait_ns) = (self.bytes - bytes, now - arrived_at);
        }
    }

    /// Records a report from the leader. Returns whether its save would have taken as long on this disk, so that an election cannot help.
    fn excuses_leader(&mut self, ctx: &Context, is_first: bool) -> bool {
        if is_first {
            self.leader_syncing_since = ctx.now;
        }
        let patience_ns =
            (SAVE_SYNCS * self.last_wait_ns).min(SAVE_TIMEOUTS_MAX * ctx.config.leader_timeout_ns);
        ctx.now < self.leader_syncing_since + patience_ns
    }

    pub(crate) fn is_full(&self, ctx: &Context) -> bool {
        self.bytes >= ctx.config.unsynced_bytes_max && !ctx.planted(PlantedBug::UnsyncedLogUnbounded)
    }

    pub(super) fn overwhelms_follower(&self, ctx: &Context) -> bool {
        self.bytes >= FOLLOWER_FACTOR * ctx.config.unsynced_bytes_max
    }

    /// Returns how long the oldest batch has waited.
    pub(super) fn waited_ns(&self, now: u64) -> u64 {
        self.batches.front().map_or(0, |(_, arrived_at, _)| now - arrived_at)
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

    /// Returns this leader, and the members that respond to it without waiting for their disks.
    pub(super) fn healthy_members(&self) -> ReplicaSet {
        self.peers.matching(|peer| !peer.is_syncing(&self.ctx)).intersection(self.peers.responsive(&self.ctx))
    }

    pub(in crate::core) fn on_peer_syncing(&mut self, from: ReplicaId) {
        self.peers.mark_reachable(&mut self.ctx, from);
        let is_first = !self.peers[from].is_syncing(&self.ctx);
        if self.state.is_follower()
            && self.state.syncs_each_write()
            && from == self.state.leader()
            && self.unsynced.excuses_leader(&self.ctx, is_first)
        {
            self.on_leader_heard(self.ctx.now);
        }
        let activity = &mut self.peers[from].activity;
        // Until its save ends, the peer could not follow to another view.
        (activity.syncing_at, activity.waiting_at) = (self.ctx.now, NEVER);
        if self.state.is_leader()
            && !self.leader.misses_voters
            && !self.state.voters().is_quorum(self.healthy_members())
        {
            self.on_catching_up(from);
        }
    }
}
