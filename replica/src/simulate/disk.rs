//! The model of a host's disk.
//!
//! A crash keeps all synced data and a random prefix of the rest. The storage module's own tests check that
//! the real implementation does the same.

use bytes::Bytes;
use electrode::types::{OpNumber, View};
use fastrand::Rng;

use crate::core::log::LogEntry;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::snapshot::Snapshot;
use crate::core::{LogState, ReplicaMeta, SyncPolicy};
use crate::wire::batch::{self, BatchEntry};

/// The contents of one disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// The disk's identity: normally the first incarnation that used it. `None` for an unused disk.
    pub storage_id: Option<u32>,
    /// The storage ID of each member, or 0 if unknown.
    pub peer_storage_ids: Vec<u32>,
    /// The latest incarnation.
    pub incarnation: u32,
    pub identity: ReplicaMeta,
    /// The current and the last normal view, once persisted (D3).
    pub state: Option<(View, View)>,
    pub snapshot: Option<(OpNumber, Bytes)>,
    pub log: Vec<LogEntry>,
    /// The last synced op.
    pub durable: OpNumber,
    /// Whether the host has lost power since the last start. Used only in `disk` mode.
    pub lost_power: bool,
    /// The disk has dropped a synced batch at some time.
    pub has_lost_synced_data: bool,
    /// The last op that the running sync covers.
    pub syncing: Option<OpNumber>,
    pub pending_snapshot: Option<PendingSnapshot>,
    /// `None` unless the replica runs `process` mode with adaptive sync.
    pub background: Option<BackgroundSync>,
}

/// The background sync of `process` mode (D19). `Disk::durable` is then the last op in the page cache.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct BackgroundSync {
    pub policy: SyncPolicy,
    pub synced: OpNumber,
    /// Whether the disk records that acks follow the sync, now and once the running sync ends.
    pub flag: bool,
    pub next_flag: bool,
}

impl BackgroundSync {
    pub(super) fn has_settled(self, acks_after_sync: bool) -> bool {
        [self.flag, self.next_flag, self.policy.acks_after_sync] == [acks_after_sync; 3]
    }
}

/// A snapshot that is being written.
#[derive(Clone, Debug)]
pub(super) enum PendingSnapshot {
    Encoded(OpNumber, Bytes),
    /// Encoded when the write completes, to verify that later commits do not leak into it.
    State(Box<Snapshot>),
}

impl PendingSnapshot {
    pub(super) fn op(&self) -> OpNumber {
        match self {
            Self::Encoded(op, _) => *op,
            Self::State(snapshot) => snapshot.op(),
        }
    }
}

impl Disk {
    /// Returns a disk from an earlier bootstrap of the same group, with a different cluster ID, log and storage IDs.
    pub(super) fn from_old_cluster(node: usize, members: usize) -> Self {
        const STORAGE_ID: u32 = 1_000_000;
        const CLUSTER_ID: u64 = 1;
        let mut payload = Vec::new();
        batch::encode_header(CLUSTER_ID, &mut payload);
        BatchEntry::NO_OP.encode(&mut payload);
        let (view, op) = (View(members as u64), OpNumber(1));
        let entry = LogEntry { view, first: op, last: op, payload: payload.into() };
        let peer_storage_ids =
            (0..members).map(|member| if member == node { 0 } else { STORAGE_ID }).collect();
        let mut identity = ReplicaMeta::default();
        identity.set_cluster_id(CLUSTER_ID);
        Self {
            peer_storage_ids,
            identity,
            state: Some((view, view)),
            log: vec![entry],
            durable: op,
            ..Self::default()
        }
    }

    /// Returns the disk of a member that replaces a lost one (D9).
    pub(super) fn replacement(number: u32) -> Self {
        let mut identity = ReplicaMeta::default();
        identity.mark_log_incomplete();
        Self { storage_id: Some(1 << 31 | number), identity, ..Self::default() }
    }

    pub(super) fn begin_incarnation(&mut self, incarnation: u32) {
        self.storage_id.get_or_insert(incarnation);
        self.identity.record_incarnation(self.incarnation, incarnation);
        self.incarnation = incarnation;
    }

    /// Returns the last op, whether synced or not.
    pub(super) fn end(&self) -> OpNumber {
        let snapshot = self.snapshot.as_ref().map_or(OpNumber(0), |(op, _)| *op);
        self.log.last().map_or(snapshot, |entry| entry.last.max(snapshot))
    }

    /// Returns the last synced op, if the disk records that no later one is acknowledged.
    pub(super) fn ack_limit(&self) -> Option<OpNumber> {
        self.background.filter(|sync| sync.flag).map(|sync| sync.synced)
    }

    pub(super) fn sync_all(&mut self) {
        self.durable = self.end();
        self.background.iter_mut().for_each(|sync| sync.synced = self.durable);
    }

    /// Drops a random suffix of the unsynced log.
    pub(super) fn crash(&mut self, rng: &mut Rng) {
        let synced = self.log.iter().take_while(|entry| entry.last <= self.durable).count();
        let kept = rng.usize(synced..=self.log.len());
        self.log.truncate(kept);
        self.durable = self.end();
        self.syncing = None;
        self.pending_snapshot = None;
    }

    /// Corrupts the last batch. Storage has recorded it as synced (the sync watermark), so it can distinguish
    /// this from a torn write.
    pub(super) fn damage(&mut self, bugs: PlantedBugs) {
        self.log.pop();
        self.durable = self.end();
        // Planted bug S3 ignores the damage, so the replica votes with an incomplete log.
        if !bugs.has(PlantedBug::S3) {
            self.identity.mark_log_incomplete();
        }
    }

    /// Corrupts the last batch after a power loss that set the watermark back, so storage cannot tell whether
    /// it was acknowledged.
    pub(super) fn tear(&mut self) {
        self.log.pop();
        self.has_lost_synced_data = true;
        self.durable = self.end();
        self.identity.degrade_log(LogState::Uncertain);
    }

    pub(super) fn put_snapshot(&mut self, op: OpNumber, bytes: Bytes) {
        if self.snapshot.as_ref().is_none_or(|(old, _)| op > *old) {
            self.log.retain(|entry| entry.last > op);
            self.snapshot = Some((op, bytes));
            self.durable = self.durable.max(op);
        }
    }
}
