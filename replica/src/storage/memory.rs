//! The storage for durability `memory`, which persists only metadata. A restarted replica recovers its log from the others (D4).

use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};

use super::disk::{self, Owner};
use super::files::Files;
use super::state_file::{StateFile, host_entropy};
use super::{IfEmpty, Opened, Persisted, Progress, Storage, StorageError, ballast, meta_file};
use crate::core::ReplicaMeta;
use crate::core::identity::Entropy;
use crate::core::log::LogEntry;
use crate::core::snapshot::{Snapshot, Staging};
use crate::storage::Durability;

/// Stores the metadata files if there is a directory, and discards the log and snapshots. A failed write can
/// be retried, because each attempt writes a new file.
pub(crate) struct MemoryStorage {
    directory: Option<(Arc<dyn Files>, StateFile)>,
}

impl MemoryStorage {
    pub(super) fn open(
        files: Arc<dyn Files>,
        Owner { id, config_hash }: Owner,
        if_empty: IfEmpty,
        entropy: Entropy,
    ) -> Result<Opened, StorageError> {
        let mode = Durability::Memory;
        let found = StateFile::find(&*files, mode, id, config_hash, if_empty)?;
        let meta = meta_file::read(&*files)?;
        if disk::has_log(&*files)? {
            return Err(StorageError::OrphanLog { path: files.path("") });
        }
        let last_incarnation = found.as_ref().map_or(0, |found| found.persisted().incarnation);
        let (state, is_first_start) =
            StateFile::begin_incarnation(&*files, mode, id, config_hash, found, if_empty, (&meta, entropy))?;
        let persisted = state.persisted().clone();
        let meta = meta_file::begin_incarnation(&*files, meta, last_incarnation, &persisted, entropy)?;
        ballast::create(&*files);
        let storage = Self { directory: Some((files, state)) };
        Ok(Opened::new(Box::new(storage), is_first_start, persisted, meta))
    }

    /// Creates a storage for a replica without a data directory. Such a replica must not restart, because it
    /// would forget its votes (D3).
    pub(crate) fn without_directory(id: ReplicaId, config_hash: u64) -> Opened {
        let entropy = host_entropy();
        let (incarnation, storage_id) = entropy.first_start(false);
        let persisted = Persisted {
            id,
            incarnation,
            storage_id,
            view: View(0),
            last_normal_view: View(0),
            config_hash,
            peer_storage_ids: Vec::new(),
        };
        let mut meta = ReplicaMeta::default();
        meta.record_incarnation(0, incarnation);
        meta.starts.record_start(entropy);
        Opened::new(Box::new(Self { directory: None }), true, persisted, meta)
    }
}

impl Storage for MemoryStorage {
    fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError> {
        let Some((files, state)) = &mut self.directory else { return Ok(()) };
        state.save(&**files, view, last_normal_view)
    }

    fn save_member(&mut self, peer: ReplicaId, storage_id: u32) -> Result<(), StorageError> {
        let Some((files, state)) = &mut self.directory else { return Ok(()) };
        state.save_peer(&**files, peer, storage_id)
    }

    fn save_meta(&mut self, meta: &ReplicaMeta) -> Result<(), StorageError> {
        let Some((files, _)) = &self.directory else { return Ok(()) };
        meta_file::write(&**files, meta)
    }

    fn enqueue(&mut self, _entry: &LogEntry) -> Result<(), StorageError> {
        Ok(())
    }

    fn install(
        &mut self,
        _view: View,
        _keep: OpNumber,
        _snapshot: Option<(OpNumber, Bytes)>,
        _entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        Ok(())
    }

    fn snapshot_staging(&self) -> Staging {
        Staging::new(|| Box::new(std::io::sink()))
    }

    fn write_snapshot(&mut self, _: Box<Snapshot>) -> Result<(), StorageError> {
        Ok(())
    }

    fn poll(&mut self) -> Result<Progress, StorageError> {
        Ok(Progress::default())
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
