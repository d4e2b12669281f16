//! The storage for durability `memory`, which persists only metadata. A restarted replica recovers its log from the others (D4).

use std::io::{Read, Take};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex};

use electrode::types::{ReplicaId, View};

use super::disk::{self, Owner};
use super::files::Files;
use super::saving::Saving;
use super::state_file::{StateFile, host_entropy};
use super::{
    Completion, IfEmpty, Opened, Persisted, Request, Save, Status, Storage, StorageError, ballast, meta_file,
};
use crate::core::ReplicaMeta;
use crate::core::identity::Entropy;
use crate::core::snapshot::Staging;
use crate::core::stored_batches::StoredBatches;
use crate::platform::EventFd;
use crate::storage::Durability;
use crate::util::lock;

struct Directory {
    files: Arc<dyn Files>,
    state: Mutex<StateFile>,
    saved: EventFd,
}

impl Directory {
    fn save(&self, save: &Save) -> Result<(), StorageError> {
        lock(&self.state).save_metadata(&*self.files, save)
    }
}

/// Stores the metadata files if there is a directory, and discards the log and snapshots. A failed write can
/// be retried, because each attempt writes a new file.
pub(crate) struct MemoryStorage {
    directory: Option<Arc<Directory>>,
    saving: Saving<()>,
    /// Whether a save that had nothing to write still has to be reported.
    has_skipped_save: bool,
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
        let saved = EventFd::new().map_err(StorageError::io("creating an eventfd for", files.path("")))?;
        let directory = Some(Arc::new(Directory { files, state: state.into(), saved }));
        let storage = Self { directory, saving: Saving::NONE, has_skipped_save: false };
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
        Opened::new(
            Box::new(Self { directory: None, saving: Saving::NONE, has_skipped_save: false }),
            true,
            persisted,
            meta,
        )
    }
}

impl Storage for MemoryStorage {
    fn submit(&mut self, request: Request) -> Result<(), StorageError> {
        match (request, self.directory.clone()) {
            (Request::Save(Save::Log { .. }), _) | (Request::Save(_), None) => self.has_skipped_save = true,
            (Request::Save(save), Some(directory)) => {
                let waker = Arc::clone(&directory);
                self.saving.start(move || directory.save(&save), move || _ = waker.saved.signal());
            }
            _ => {}
        }
        Ok(())
    }

    fn start_writing(&mut self) {}

    fn poll(&mut self) -> Result<Status, StorageError> {
        Ok(Status::default())
    }

    fn next_completion(&mut self) -> Option<Completion> {
        if std::mem::take(&mut self.has_skipped_save) {
            return Some(Completion::Saved(Ok(())));
        }
        let result = self.saving.take()?;
        _ = self.directory.as_ref()?.saved.take();
        Some(Completion::Saved(result))
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.directory.as_ref()?.saved.as_fd())
    }

    fn save(&mut self, save: Save) -> Result<(), StorageError> {
        self.directory.as_ref().map_or(Ok(()), |directory| directory.save(&save))
    }

    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError> {
        Ok(None)
    }

    fn stored_batches(&self) -> StoredBatches {
        StoredBatches::default()
    }

    fn log_space(&self) -> Option<disk::LogSpace> {
        None
    }

    fn snapshot_staging(&self) -> Staging {
        Staging::new(|| Box::new(std::io::sink()))
    }

    fn end(&mut self) {
        self.saving.join();
    }
}

impl Drop for MemoryStorage {
    fn drop(&mut self) {
        self.end();
    }
}
