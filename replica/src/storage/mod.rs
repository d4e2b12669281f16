//! Persistent state: the write-ahead log, snapshots and metadata.
//!
//! In every durability mode, `replica.json` holds the view, last normal view, incarnation and configuration
//! hash. It is durable before the replica acts in a view (D3). Durability `disk` and `process` also store the
//! log and a snapshot.
//!
//! A data directory belongs to one replica, configuration and durability mode, and to one process at a time.
//! A first start must be explicit (`bootstrap`), because a replica cannot distinguish it from a lost disk
//! (D6). With a state file, `bootstrap` is an ordinary restart. A supervisor should still not repeat the
//! flag, because it hides a lost disk: only peers that knew the old directory reject the new one, so the
//! group could lose acknowledged writes. After a disk loss, start a replacement ([`IfEmpty::Lost`]).

mod ballast;
mod checked;
mod deleted_files;
pub(crate) mod disk;
pub(crate) mod encoder;
mod error;
pub(crate) mod files;
pub(crate) mod first_start;
pub(crate) mod layout;
pub(crate) mod machine_file;
mod memory;
pub(crate) mod meta_file;
mod process;
mod reader;
pub(crate) mod replaced;
mod saving;
mod state_file;
mod unused;
mod volume;
#[cfg(any(test, feature = "simulation"))]
pub(crate) mod whole;

use std::io::{Read, Take};
use std::mem::take;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};

pub(crate) use crate::config::Durability;
pub(crate) use crate::core::{SyncPolicy, SyncStatus};
pub(crate) use deleted_files::RestoringFiles;
pub(crate) use disk::HistoryRecord;
pub use error::StorageError;
pub use layout::STATE_FILE;
pub(crate) use machine_file::check_machine;
pub(crate) use memory::MemoryStorage;
pub use process::KernelLog;
#[cfg(feature = "simulation")]
pub(crate) use process::PinnedLog;
#[cfg(feature = "simulation")]
pub(crate) use reader::read_files;
pub(crate) use reader::read_start_state;
pub(crate) use reader::{Contents, read};
pub(crate) use volume::GAIN_DIVISOR;
pub use volume::VolumeReport;

use crate::core::log::LogEntry;
use crate::core::snapshot::{Snapshot, Staging};
use crate::core::stored_batches::StoredBatches;
use crate::core::{ReplicaConfig, ReplicaMeta, StoredState};
use disk::{Options, Owner};
use files::Files;
pub(crate) use unused::reset_if_unused;

/// Default of `loss_window_ms`.
pub(crate) const LOSS_WINDOW_DEFAULT: Duration = Duration::from_secs(1);

/// The state that is durable before a replica acts in a view (D3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persisted {
    /// Index of the replica.
    pub id: ReplicaId,
    /// The current incarnation.
    pub incarnation: u32,
    /// The storage ID: the incarnation that created this directory.
    pub storage_id: u32,
    /// Current view.
    pub view: View,
    /// Last view in which the replica was in normal operation (U4).
    pub last_normal_view: View,
    /// Hash of the configuration.
    pub config_hash: u64,
    /// Each peer's storage ID, by index. It is 0 or absent before the first handshake (D6).
    pub peer_storage_ids: Vec<u32>,
}

/// The part of the [`Status`] that the log's writer advances.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub durable: OpNumber,
    pub snapshot: OpNumber,
}

/// What a storage holds, and what it is doing.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last durable op. It decreases when a shorter log is installed. With durability `process`, a write to the page
    /// cache counts as durable while the replica [acknowledges early](SyncStatus::acks_early). With `memory`, it is always zero.
    pub durable: OpNumber,
    /// The op of the newest snapshot on disk.
    pub snapshot: OpNumber,
    /// Its size, or 0 if there is none.
    pub snapshot_bytes: u64,
    /// Whether the stored log is still smaller than that snapshot, so that a new one would write more than it frees.
    pub is_snapshot_premature: bool,
    /// Whether files that a snapshot has replaced still wait for their deletion.
    pub has_obsolete_files: bool,
    /// How often the log has been synced since it was opened.
    pub log_syncs: u64,
    /// With durability `process`, the state of the background sync.
    pub sync: Option<SyncStatus>,
}

/// A write on whose durability something depends. It first syncs the queued batches, so that a power loss cannot leave
/// metadata that is ahead of its log (P6).
#[derive(Clone, Debug)]
pub enum Save {
    /// The views (D3).
    Views {
        /// The current view.
        view: View,
        /// The last view with normal operation.
        last_normal_view: View,
    },
    /// A peer's storage ID (D6).
    Member(ReplicaId, u32),
    /// The state for rollback detection (D7).
    Meta(Box<ReplicaMeta>),
    /// A replacement of the log's suffix. No batch may be appended until it is complete.
    ///
    /// A crash leaves either the old log or the new one (U6, P5, P6, P7). The new log comes with a last
    /// normal view of at least `view`, so that the replica cannot mistake it for the log of an older view.
    Log {
        /// The view of the new log.
        view: View,
        /// The last op to keep.
        keep: OpNumber,
        /// A snapshot, which replaces the log up to its op.
        snapshot: Option<(OpNumber, Bytes)>,
        /// The batches that follow.
        entries: Vec<LogEntry>,
    },
}

/// Work for a storage.
pub enum Request {
    /// Appends a batch. Writing may wait for [`Storage::start_writing`], so that a burst of batches shares one sync.
    Append(LogEntry),
    /// Writes the commit history (D17). With `true`, it is on disk before any later write to the log.
    History(HistoryRecord, bool),
    /// Starts a save, which ends with [`Completion::Saved`]. Only one may run at a time.
    Save(Save),
    /// Encodes and writes a snapshot, and then deletes the log up to its op. It replaces a snapshot that is still queued.
    Snapshot(Box<Snapshot>),
    /// With durability `process`, sets when the log is synced, and stores how the replica acknowledges. Before it asks for
    /// acks after the sync, the caller must have stopped its early acks, and queued every op that they covered (D19).
    SyncPolicy(SyncPolicy),
    /// Says whether the volume is so full that the storage should keep no more files for reuse than it must.
    SpaceLow(bool),
}

/// An outcome that the [`Status`] does not show.
#[derive(Debug)]
pub enum Completion {
    /// The save has ended. If it has failed, but the storage has not, it may be repeated (D5).
    Saved(Result<(), StorageError>),
    /// A snapshot could not be encoded, for this reason.
    SnapshotFailed(String),
    /// A snapshot was discarded for lack of space (D28).
    SnapshotDiscarded,
}

/// The persistent state of one replica. Only [`Self::save`] and [`Self::end`] wait for a sync.
pub trait Storage: Send {
    /// Queues a request.
    fn submit(&mut self, request: Request) -> Result<(), StorageError>;

    /// Starts writing the batches that are queued.
    fn start_writing(&mut self);

    /// Like [`Self::start_writing`], but returns the write for the caller to perform, if no other one is running.
    fn take_write(&mut self) -> Option<disk::OwnWrite> {
        self.start_writing();
        None
    }

    /// Returns the status. After a background error, this and all other calls fail (D5).
    fn poll(&mut self) -> Result<Status, StorageError>;

    /// Takes the next completion. Call it after [`Self::poll`], and poll again if there is one.
    fn next_completion(&mut self) -> Option<Completion>;

    /// Returns a descriptor that is readable when there is a new status or a completion.
    fn fd(&self) -> Option<BorrowedFd<'_>>;

    /// Performs a save on the calling thread, for a member that has no driver yet.
    fn save(&mut self, save: Save) -> Result<(), StorageError>;

    /// Returns a reader of the snapshot with which the storage was opened, limited to its length. Call it once, before any write.
    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError>;

    /// Returns the reader for the batches in [`Opened::log`] whose payloads were left on disk.
    fn stored_batches(&self) -> StoredBatches;

    /// Returns the space that the log allocates in advance.
    fn log_space(&self) -> Option<disk::LogSpace>;

    /// Returns the staging area that stores incoming snapshots as they arrive.
    fn snapshot_staging(&self) -> Staging;

    /// Waits for the running save, flushes the queue, and stops writing.
    fn end(&mut self);
}

impl dyn Storage {
    /// Queues a batch, and starts to write it.
    pub fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        self.submit(Request::Append(entry.clone())).map(|()| self.start_writing())
    }

    /// Performs a [`Save::Log`] on the calling thread.
    pub fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Bytes)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        self.save(Save::Log { view, keep, snapshot, entries: entries.to_vec() })
    }
}

/// How to treat a directory without `replica.json`.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum IfEmpty {
    /// Fail, because the replica should have state (D6).
    #[default]
    Wrong,
    /// The replica has never run.
    New,
    /// The replica has lost its state, and recovers it from the others (D9).
    Lost,
}

impl From<bool> for IfEmpty {
    fn from(is_new: bool) -> Self {
        if is_new { Self::New } else { Self::Wrong }
    }
}

/// An open storage, and the state that was read from it.
pub struct Opened {
    /// The storage.
    pub storage: Box<dyn Storage>,
    /// Whether this is a first start: no earlier incarnation has saved a view.
    pub is_first_start: bool,
    /// The stored state, with the new incarnation.
    pub persisted: Persisted,
    /// The stored state for rollback detection, including the new incarnation (D7).
    pub meta: ReplicaMeta,
    /// The log after the snapshot. The first batch may begin at or before the snapshot's op.
    pub log: Vec<LogEntry>,
    /// The snapshot, if there is one. Its bytes are empty while they are only on disk.
    pub snapshot: Option<(OpNumber, Bytes)>,
    /// A line for each repair, for the operator.
    pub warnings: Vec<String>,
    /// The pinned log, with durability `process`.
    pub kernel_log: Option<KernelLog>,
}

impl Opened {
    /// Makes the metadata durable.
    pub(crate) fn save_meta(&mut self) -> Result<(), StorageError> {
        self.storage.save(Save::Meta(self.meta.clone().into()))
    }

    /// Moves the storage IDs and the rollback-detection metadata into `config`, and returns the stored views and log.
    pub(crate) fn load_into(&mut self, config: &mut ReplicaConfig) -> StoredState {
        let Persisted { storage_id, view, last_normal_view, .. } = self.persisted;
        (config.storage_id, config.peer_storage_ids, config.meta) =
            (storage_id, take(&mut self.persisted.peer_storage_ids), take(&mut self.meta));
        match config.durable {
            _ if self.is_first_start => StoredState::Nothing,
            true => StoredState::Log {
                view,
                last_normal_view,
                snapshot: self.snapshot.take(),
                log: take(&mut self.log),
            },
            false => StoredState::View { view, last_normal_view },
        }
    }

    fn new(storage: Box<dyn Storage>, is_first_start: bool, persisted: Persisted, meta: ReplicaMeta) -> Self {
        Self {
            storage,
            is_first_start,
            persisted,
            meta,
            log: Vec::new(),
            snapshot: None,
            warnings: Vec::new(),
            kernel_log: None,
        }
    }
}

/// How a node opens its data directory. The storage only verifies the snapshot and the full segments. Their bytes come
/// from [`Storage::open_snapshot`] and [`Storage::stored_batches`].
#[derive(Copy, Clone, Debug)]
pub(crate) struct Settings {
    pub mode: Durability,
    pub id: ReplicaId,
    pub config_hash: u64,
    pub if_empty: IfEmpty,
    pub loss_window: Duration,
    pub acks_after_sync: bool,
}

impl Settings {
    fn options(self) -> Options {
        let options = Options::new(self.mode);
        match self.mode {
            Durability::Process => {
                Options { loss_window: self.loss_window, acks_after_sync: self.acks_after_sync, ..options }
            }
            _ => options,
        }
    }

    fn open_with(
        self,
        files: Arc<dyn Files>,
        pinned_log: &dyn process::PinnedLog,
        options: Options,
    ) -> Result<(Opened, Option<disk::Stepper>), StorageError> {
        let Self { mode, id, config_hash, if_empty, .. } = self;
        let owner = Owner { id, config_hash };
        match mode {
            Durability::Memory => Ok((MemoryStorage::open(files, owner, if_empty, options.entropy)?, None)),
            Durability::Disk => disk::open(files, owner, if_empty, options),
            Durability::Process => process::open(files, pinned_log, owner, if_empty, options),
        }
    }

    /// Opens the storage, whose pinned log is in the directory `kernel_logs`.
    pub(crate) fn open(self, files: Arc<dyn Files>, kernel_logs: &Path) -> Result<Opened, StorageError> {
        let pinned_log = process::pin_path(&files.path(""), kernel_logs);
        Ok(self.open_with(files, &pinned_log, self.options())?.0)
    }

    /// Like [`Self::open`], but with small segments, and with a stepper instead of background threads.
    #[cfg(feature = "simulation")]
    pub(crate) fn open_simulated(
        self,
        files: Arc<dyn Files>,
        pinned_log: &dyn PinnedLog,
        entropy: crate::core::identity::Entropy,
        plants: crate::core::plant::PlantedBugs,
        segment_bytes_max: u64,
    ) -> Result<(Opened, Option<disk::Stepper>), StorageError> {
        let options = Options { stepped: true, segment_bytes_max, entropy, plants, ..self.options() };
        self.open_with(files, pinned_log, options)
    }
}

/// A salvaged snapshot, and the batches after it.
pub(crate) type Salvaged = (Option<(OpNumber, Bytes)>, Vec<LogEntry>);

#[cfg(test)]
mod tests;
