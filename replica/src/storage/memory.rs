//! Durability `memory`: nothing but the state file outlives the process. A replica that comes back has lost
//! its log and asks the others for it (D4).

use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};

use super::disk;
use super::files::Files;
use super::state_file::{StateFile, host_entropy};
use super::{Empty, Opened, Persisted, Progress, Storage, StorageError, past_file, spare};
use crate::core::Past;
use crate::core::log::LogEntry;
use crate::core::snapshot::Staging;
use crate::storage::Durability;

/// Keeps the state file, if there is a directory for it; log and snapshots stay in the replica's memory. What failed can be tried
/// again: each time another file is written.
pub struct MemoryStorage {
    kept: Option<(Arc<dyn Files>, StateFile)>,
}

impl MemoryStorage {
    pub(super) fn open(
        files: Arc<dyn Files>,
        id: ReplicaId,
        config_hash: u64,
        empty: Empty,
    ) -> Result<Opened, StorageError> {
        let mode = Durability::Memory;
        let found = StateFile::find(&*files, mode, id, config_hash, empty)?;
        let past = past_file::read(&*files)?;
        if disk::has_log(&*files)? {
            return Err(StorageError::OrphanLog { path: files.path("") });
        }
        let before = found.as_ref().map_or(0, |found| found.persisted().incarnation);
        let entropy = host_entropy();
        let begin =
            || StateFile::begin_life(&*files, mode, id, config_hash, found.clone(), empty, (&past, entropy));
        let (state, first_life) = spare::write(&*files, begin)?;
        let persisted = state.persisted().clone();
        let past = spare::write(&*files, || {
            past_file::begin_life(&*files, past.clone(), before, &persisted, entropy)
        })?;
        spare::set_aside(&*files);
        let storage = Self { kept: Some((files, state)) };
        Ok(Opened::new(Box::new(storage), first_life, persisted, past))
    }

    /// A storage that keeps nothing at all, for a replica without a data directory. Such a replica has one
    /// life: started again it does not know what it promised (D3).
    pub fn without_directory(id: ReplicaId, config_hash: u64) -> Opened {
        let entropy = host_entropy();
        let (incarnation, born) = entropy.first_start(false);
        let persisted = Persisted {
            id,
            incarnation,
            born,
            view: View(0),
            last_normal_view: View(0),
            config_hash,
            met: Vec::new(),
        };
        let mut past = Past::default();
        past.begin_life(0, incarnation);
        past.starts.begin(entropy);
        Opened::new(Box::new(Self { kept: None }), true, persisted, past)
    }
}

impl Storage for MemoryStorage {
    fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError> {
        let Some((files, state)) = &mut self.kept else { return Ok(()) };
        spare::write(&**files, || state.save(&**files, view, last_normal_view))
    }

    fn save_member(&mut self, peer: ReplicaId, born: u32) -> Result<(), StorageError> {
        let Some((files, state)) = &mut self.kept else { return Ok(()) };
        spare::write(&**files, || state.meet(&**files, peer, born))
    }

    fn save_past(&mut self, past: &Past) -> Result<(), StorageError> {
        let Some((files, _)) = &self.kept else { return Ok(()) };
        spare::write(&**files, || past_file::write(&**files, past))
    }

    fn append(&mut self, _entry: &LogEntry) -> Result<(), StorageError> {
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

    fn snapshot(&mut self, _op: OpNumber, _bytes: Bytes) -> Result<(), StorageError> {
        Ok(())
    }

    fn poll(&mut self) -> Result<Progress, StorageError> {
        Ok(Progress::default())
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
