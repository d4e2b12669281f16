//! A member's data directory, and what the checks know about its contents.

use std::sync::Arc;

use electrode::types::{OpNumber, ReplicaId, View};

use crate::core::ReplicaMeta;
use crate::core::identity::Entropy;
use crate::core::log::LogEntry;
use crate::core::plant::PlantedBugs;
use crate::storage::files::{Files, SimFiles};
use crate::storage::{self, IfEmpty, Opened, PinnedLog, STATE_FILE, StorageError};
use crate::wire::batch::{self, BatchEntry};
use crate::wire::history::Position;

/// The size of a segment. The operator's volumes can fill up, so there a segment must hold the block that a recycled one starts with.
pub(super) const SEGMENT_BYTES: u64 = 2048;
pub(super) const OPERATOR_SEGMENT_BYTES: u64 = 4096;

/// What the storage has confirmed to its process. A crash can leave more than this, but never less.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmed {
    pub incarnation: u32,
    /// The current and the last normal view, once persisted (D3).
    pub views: Option<(View, View)>,
    pub meta: ReplicaMeta,
    /// The storage ID of each member, or 0 if unknown.
    pub peer_storage_ids: Vec<u32>,
    /// The last durable op.
    pub durable: OpNumber,
    /// In `process` mode, the last synced op, if the disk records that no later one is acknowledged (D19).
    pub ack_limit: Option<OpNumber>,
}

impl Confirmed {
    pub(super) fn at_start(opened: &Opened) -> Self {
        let persisted = &opened.persisted;
        let snapshot = opened.snapshot.as_ref().map(|(op, _)| *op);
        Self {
            incarnation: persisted.incarnation,
            views: (!opened.is_first_start).then_some((persisted.view, persisted.last_normal_view)),
            meta: opened.meta.clone(),
            peer_storage_ids: persisted.peer_storage_ids.to_vec(),
            durable: opened.log.last().map(|entry| entry.last).max(snapshot).unwrap_or_default(),
            ack_limit: None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Volume {
    pub files: SimFiles,
    pub confirmed: Confirmed,
    /// The disk has dropped a synced batch at some time.
    pub has_lost_synced_data: bool,
    /// A write has failed since the last start, so a power loss may leave a torn record.
    pub has_failed_write: bool,
    /// Its replica has voted or acknowledged. Only the operator's checks use this and the following fields.
    pub has_voted: bool,
    /// As `has_voted`, or a recovery has counted on its replica, which may not have learned that yet.
    pub has_promised: bool,
    /// The operator has marked the directory as new, and no replica has opened it since.
    pub is_marked: bool,
    /// The number of file operations when a mistyped bootstrap was last tried on a copy.
    pub reset_tried_at: u64,
    /// The view and op of its last ack, unless its log is known to be incomplete.
    pub acked: Position,
    /// The writes that its replica had applied some time before the last background sync.
    pub known_committed: Vec<u64>,
    /// The ID of the timeline in which its replica was the only voter and served, as of that replica's last step.
    pub serves_alone_in: Option<u64>,
    /// The ID of the timeline in which a conflicting group has stopped that service.
    pub outranked_in: Option<u64>,
}

/// Returns the log of a storage that has just been opened, with all its payloads.
pub(super) fn loaded_log(opened: &Opened) -> Vec<LogEntry> {
    let mut batches = opened.storage.stored_batches();
    opened.log.iter().map(|entry| batches.load(entry).expect("it was just verified").into_owned()).collect()
}

/// The pinned log of a host that has none.
pub(super) struct NoPinnedLog;

impl PinnedLog for NoPinnedLog {
    fn path(&self) -> &std::path::Path {
        "/dev/null/log".as_ref()
    }

    fn entries_after(&self, _: OpNumber, _: View) -> Result<Option<Vec<LogEntry>>, StorageError> {
        Ok(None)
    }
}

impl Volume {
    /// Returns a copy, as if its process had been killed now.
    pub(super) fn snapshot(&self) -> Self {
        Self {
            files: self.files.fork().after_crash(),
            confirmed: self.confirmed.clone(),
            known_committed: self.known_committed.clone(),
            ..*self
        }
    }

    pub(super) fn has_state(&self) -> bool {
        self.files.read(STATE_FILE).is_ok()
    }

    /// Opens the directory for the simulator's own use.
    pub(super) fn open(files: &SimFiles, settings: storage::Settings) -> Result<Opened, StorageError> {
        let entropy = Entropy { unix_ms: 10, random: 0 };
        let (opened, _) = settings.open_simulated(
            Arc::new(files.clone()),
            &NoPinnedLog,
            entropy,
            PlantedBugs::NONE,
            SEGMENT_BYTES,
        )?;
        Ok(Opened { log: loaded_log(&opened), ..opened })
    }

    /// Returns a volume from an earlier bootstrap of the same group, with a different cluster ID, log and storage IDs.
    pub(super) fn of_old_cluster(settings: storage::Settings, members: usize) -> Result<Self, StorageError> {
        const STORAGE_ID: u32 = 1_000_000;
        const CLUSTER_ID: u64 = 1;
        let mut payload = Vec::new();
        batch::encode_header(CLUSTER_ID, &mut payload);
        BatchEntry::NO_OP.encode(&mut payload);
        let (view, op, volume) = (View(members as u64), OpNumber(1), Self::default());
        let Opened { mut storage, mut meta, .. } =
            Self::open(&volume.files, storage::Settings { if_empty: IfEmpty::New, ..settings })?;
        storage.append(&LogEntry { view, first: op, last: op, payload: payload.into() })?;
        for peer in (0..members as u8).map(ReplicaId).filter(|peer| *peer != settings.id) {
            storage.save(storage::Save::Member(peer, STORAGE_ID))?;
        }
        meta.set_cluster_id(CLUSTER_ID);
        storage.save(storage::Save::Meta(meta.into()))?;
        storage.save_state(view, view)?;
        Ok(volume)
    }
}
