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
pub(crate) mod disk;
pub(crate) mod encoder;
mod error;
pub(crate) mod files;
pub(crate) mod first_start;
pub(crate) mod layout;
pub(crate) mod machine_file;
mod memory;
mod meta_file;
mod process;
mod reader;
pub(crate) mod replaced;
mod restoring;
mod state_file;
mod unused;
mod volume;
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
pub(crate) use disk::{HistoryRecord, ShortWrite};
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
pub(crate) use restoring::RestoringFiles;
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

/// How much of the log is durable. With durability `process`, a write to the page cache counts as durable
/// while the replica [acknowledges early](SyncStatus::acks_early). With `memory`, both fields are always zero.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last durable op. It decreases when a shorter log is installed.
    pub durable: OpNumber,
    /// Op of the newest snapshot on disk.
    pub snapshot: OpNumber,
}

/// The persistent state of one replica.
pub trait Storage: Send {
    /// Durably stores the views (D3). Earlier appends are flushed first, so that the last normal view is
    /// never ahead of its log (P6).
    fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError>;

    /// Durably stores a peer's storage ID (D6).
    fn save_member(&mut self, peer: ReplicaId, storage_id: u32) -> Result<(), StorageError>;

    /// Durably stores the state for rollback detection (D7).
    fn save_meta(&mut self, meta: &ReplicaMeta) -> Result<(), StorageError>;

    /// Queues a write of the replica's commit history, like [`Self::enqueue`] (D17). If `sync` is true, the
    /// record is on disk before any later write to the log.
    fn save_history(&mut self, _record: &HistoryRecord, _sync: bool) {}

    /// Queues a batch for appending, and blocks while the queue is full. [`Storage::poll`] reports when the batch is durable.
    /// Writing may wait for [`Self::start_writing`], so that a burst of batches shares one sync.
    fn enqueue(&mut self, entry: &LogEntry) -> Result<(), StorageError>;

    /// Starts writing the batches that [`Self::enqueue`] has queued.
    fn start_writing(&mut self) {}

    /// Returns the queued writes if they are so few, and the disk so fast, that waking a thread for them would
    /// take a noticeable share of their time. The caller must then run the result or call [`Self::start_writing`].
    fn short_write(&self) -> Option<ShortWrite> {
        None
    }

    /// Durably replaces the log after `keep` with `entries`, and the log up to the snapshot's op with the snapshot.
    ///
    /// A crash leaves either the old log or the new one (U6, P5, P6, P7). The new log comes with a last
    /// normal view of at least `view`, so that the replica cannot mistake it for the log of an older view.
    fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Bytes)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError>;

    /// Returns a reader of the snapshot with which the storage was opened, limited to its length. Call it once, before any write.
    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError> {
        Ok(None)
    }

    /// Returns the reader for the batches in [`Opened::log`] whose payloads were left on disk.
    fn stored_batches(&self) -> StoredBatches {
        StoredBatches::default()
    }

    /// Returns the space that the log allocates in advance.
    fn log_space(&self) -> Option<disk::LogSpace> {
        None
    }

    /// Tells the storage whether its volume is so full that it should keep no more files for reuse than it must.
    fn set_space_low(&mut self, _is_low: bool) {}

    /// Returns the staging area that stores incoming snapshots as they arrive.
    fn snapshot_staging(&self) -> Staging;

    /// Encodes and writes a snapshot in the background, and then deletes the log up to its op. It replaces a snapshot
    /// that is still queued.
    fn write_snapshot(&mut self, snapshot: Box<Snapshot>) -> Result<(), StorageError>;

    /// Takes the reason why a snapshot could not be encoded.
    fn snapshot_failure(&mut self) -> Option<String> {
        None
    }

    /// Returns whether a snapshot was discarded for lack of space since the last call (D28).
    fn take_snapshot_overflow(&mut self) -> bool {
        false
    }

    /// Whether files that a snapshot has replaced still wait for their deletion.
    fn has_obsolete_files(&self) -> bool {
        false
    }

    /// Whether the stored log is still smaller than the stored snapshot, so that a new snapshot would write more than it frees.
    fn is_snapshot_premature(&self) -> bool {
        false
    }

    /// Returns the size of the stored snapshot, or 0 if there is none.
    fn snapshot_bytes(&self) -> u64 {
        0
    }

    /// Returns the progress. After a background error, this and all other calls fail (D5).
    fn poll(&mut self) -> Result<Progress, StorageError>;

    /// With durability `process`, sets when the log is synced, and stores in the background how the replica
    /// acknowledges. Before it asks for acks after the sync, the caller must have stopped its early acks, and
    /// queued every op that they covered (D19).
    fn set_sync_policy(&mut self, _policy: SyncPolicy) -> Result<(), StorageError> {
        Ok(())
    }

    /// With durability `process`, returns the state of the background sync as of the last [`Self::poll`] or
    /// change of policy.
    fn sync_status(&self) -> Option<SyncStatus> {
        None
    }

    /// Returns how often the log has been synced since it was opened.
    fn log_syncs(&self) -> u64 {
        0
    }

    /// Flushes the queue, and stops writing.
    fn end(&mut self) {}

    /// Returns a descriptor that is readable when [`Storage::poll`] has something to report.
    fn fd(&self) -> Option<BorrowedFd<'_>>;
}

impl dyn Storage {
    /// Queues a batch, and starts to write it.
    pub fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        self.enqueue(entry).map(|()| self.start_writing())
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
        self.storage.save_meta(&self.meta)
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
