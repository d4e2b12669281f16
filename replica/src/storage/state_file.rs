//! `replica.json`, the state that is durable before a replica acts in a view (D3).

use std::time::{SystemTime, UNIX_EPOCH};

use electrode::types::{ReplicaId, View};
use serde::{Deserialize, Serialize};

use super::files::Files;
use super::{IfEmpty, Persisted, Save, StorageError, checked, first_start, meta_file};
use crate::core::identity::Entropy;
use crate::core::{ReplicaMeta, is_replacement};
use crate::storage::Durability;
use crate::storage::layout::STATE_FILE;
use crate::util::random_id;
use crate::wire::compat;

/// Schema 3 added the storage IDs.
const SCHEMA: u32 = 3;
/// The schema for views in which voters can change. The layout is unchanged, but the new number locks out
/// older releases, which would miscount quorums.
const SCHEMA_DYNAMIC_VOTERS: u32 = 4;

/// The file's contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct State {
    id: ReplicaId,
    durability: Durability,
    /// Whether a view was ever saved. Until then, every start counts as the first, except a replacement's.
    #[serde(rename = "lived")]
    has_saved_view: bool,
    incarnation: u32,
    /// The incarnation that created this directory.
    #[serde(rename = "born")]
    storage_id: u32,
    view: View,
    last_normal_view: View,
    config_hash: u64,
    /// Each peer's storage ID by member index, or 0 before the first handshake with that peer.
    #[serde(rename = "met")]
    peer_storage_ids: Vec<u32>,
}

/// An in-memory copy of the state file.
#[derive(Clone, Debug)]
pub(super) struct StateFile {
    durability: Durability,
    has_saved_view: bool,
    persisted: Persisted,
}

impl StateFile {
    /// Reads the file, and checks that it belongs to this replica. `if_empty` decides whether it may be missing (D6).
    pub(super) fn find(
        files: &dyn Files,
        durability: Durability,
        id: ReplicaId,
        config_hash: u64,
        if_empty: IfEmpty,
    ) -> Result<Option<Self>, StorageError> {
        let found = Self::read(files)?;
        // When starting as a replacement (`Lost`), ignore a state file left by an interrupted first start,
        // unless that start was the same replacement.
        if let Some(state) = found.as_ref().filter(|state| !state.has_saved_view && if_empty == IfEmpty::Lost)
        {
            let resumes = state.is_recovering_replacement(&meta_file::read(files)?)
                && state.check(files, durability, id, config_hash).is_ok();
            return Ok(found.filter(|_| resumes));
        }
        // With `Wrong`, a missing file is an error.
        match &found {
            Some(state) => state.check(files, durability, id, config_hash)?,
            None if if_empty == IfEmpty::Wrong => {
                return Err(StorageError::NoState { id, path: files.path(STATE_FILE) });
            }
            None => {}
        }
        Ok(found)
    }

    /// Durably records a new incarnation on top of the state that was [found](StateFile::find). Also returns
    /// whether this is a first start.
    pub(super) fn begin_incarnation(
        files: &dyn Files,
        durability: Durability,
        id: ReplicaId,
        config_hash: u64,
        found: Option<Self>,
        if_empty: IfEmpty,
        (meta, entropy): (&ReplicaMeta, Entropy),
    ) -> Result<(Self, bool), StorageError> {
        let has_saved_view = found.as_ref().is_some_and(|state| state.has_saved_view);
        let is_restart = found.as_ref().is_some_and(|state| state.has_formed(meta));

        let persisted = match found {
            None => {
                let (view, last_normal_view) = (View(0), View(0));
                let (incarnation, storage_id) = entropy.first_start(if_empty == IfEmpty::Lost);
                let peer_storage_ids = Vec::new();
                Persisted {
                    id,
                    incarnation,
                    storage_id,
                    view,
                    last_normal_view,
                    config_hash,
                    peer_storage_ids,
                }
            }
            Some(last) => Persisted { incarnation: last.next_incarnation(meta, entropy), ..last.persisted },
        };
        let state = Self { durability, has_saved_view, persisted };
        state.write(files)?;
        Ok((state, !is_restart))
    }

    /// Returns whether the member's group has formed, so that every further start is a restart.
    pub(super) fn has_formed(&self, meta: &ReplicaMeta) -> bool {
        self.has_saved_view || self.is_recovering_replacement(meta)
    }

    /// Returns whether the directory is a replacement that has recorded its need to recover (D9). It may hold a
    /// log without a saved view, because the log is installed first (D3).
    fn is_recovering_replacement(&self, meta: &ReplicaMeta) -> bool {
        is_replacement(self.persisted.storage_id) && meta.needs_recovery()
    }

    pub(super) fn next_incarnation(&self, meta: &ReplicaMeta, entropy: Entropy) -> u32 {
        entropy.incarnation_after(self.persisted.incarnation.max(meta.last_incarnation()))
    }

    pub(super) fn read(files: &dyn Files) -> Result<Option<Self>, StorageError> {
        let Some(state) = checked::read_one_of::<State>(files, STATE_FILE, SCHEMA..=SCHEMA_DYNAMIC_VOTERS)?
        else {
            return Ok(None);
        };
        let State {
            id,
            durability,
            has_saved_view,
            incarnation,
            storage_id,
            view,
            last_normal_view,
            config_hash,
            peer_storage_ids,
        } = state;
        let persisted =
            Persisted { id, incarnation, storage_id, view, last_normal_view, config_hash, peer_storage_ids };
        Ok(Some(Self { durability, has_saved_view, persisted }))
    }

    /// Checks that the file belongs to this replica and configuration.
    pub(super) fn check(
        &self,
        files: &dyn Files,
        durability: Durability,
        id: ReplicaId,
        config_hash: u64,
    ) -> Result<(), StorageError> {
        let path = files.path(STATE_FILE);
        let found = &self.persisted;
        if found.id != id {
            return Err(StorageError::WrongReplica { path, found: found.id, expected: id });
        }
        // The hash covers the mode too, but this error is more specific.
        if self.durability != durability {
            return Err(StorageError::WrongDurability { path, found: self.durability, expected: durability });
        }
        if found.config_hash != config_hash {
            return Err(StorageError::WrongConfig { path, found: found.config_hash, expected: config_hash });
        }
        Ok(())
    }

    pub(super) fn durability(&self) -> Durability {
        self.durability
    }

    pub(super) fn has_saved_view(&self) -> bool {
        self.has_saved_view
    }

    pub(super) fn persisted(&self) -> &Persisted {
        &self.persisted
    }

    /// Performs a save, unless it is that of a log.
    pub(super) fn save_metadata(&mut self, files: &dyn Files, save: &Save) -> Result<(), StorageError> {
        match *save {
            Save::Views { view, last_normal_view } => self.save(files, view, last_normal_view),
            Save::Member(peer, storage_id) => self.save_peer(files, peer, storage_id),
            Save::Meta(ref meta) => meta_file::write(files, meta),
            Save::Log { .. } => Ok(()),
        }
    }

    /// Durably stores the view and the last normal view.
    pub(super) fn save(
        &mut self,
        files: &dyn Files,
        view: View,
        last_normal_view: View,
    ) -> Result<(), StorageError> {
        let is_first = !std::mem::replace(&mut self.has_saved_view, true);
        self.persisted.view = view;
        self.persisted.last_normal_view = last_normal_view;
        self.write(files)?;
        if is_first {
            // No start uses the file from now on, and the next one removes it if this fails.
            let _ = first_start::remove_backup(files);
        }
        Ok(())
    }

    /// Durably stores a peer's storage ID. This saves no view, so the next start may still count as a first start.
    pub(super) fn save_peer(
        &mut self,
        files: &dyn Files,
        peer: ReplicaId,
        storage_id: u32,
    ) -> Result<(), StorageError> {
        let peer_storage_ids = &mut self.persisted.peer_storage_ids;
        if peer_storage_ids.len() <= peer.index() {
            peer_storage_ids.resize(peer.index() + 1, 0);
        }
        peer_storage_ids[peer.index()] = storage_id;
        self.write(files)
    }

    fn write(&self, files: &dyn Files) -> Result<(), StorageError> {
        let Persisted { id, incarnation, storage_id, view, last_normal_view, config_hash, peer_storage_ids } =
            self.persisted.clone();
        let Self { durability, has_saved_view, .. } = *self;
        let state = State {
            id,
            durability,
            has_saved_view,
            incarnation,
            storage_id,
            view,
            last_normal_view,
            config_hash,
            peer_storage_ids,
        };
        let schema =
            if compat::version_of(state.view).has_dynamic_voters() { SCHEMA_DYNAMIC_VOTERS } else { SCHEMA };
        checked::write(files, STATE_FILE, schema, &state)
    }
}

pub(super) fn host_entropy() -> Entropy {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Entropy { unix_ms: since.as_millis() as u64, random: random_id() }
}

#[cfg(test)]
mod tests {
    use electrode::types::OpNumber;

    use super::*;
    use crate::storage::LogEntry;
    use crate::storage::whole::open;

    #[test]
    fn replacement_resumes_with_a_log_but_no_saved_view() {
        for view in [View(0), View(9)] {
            for if_empty in [IfEmpty::Lost, IfEmpty::New, IfEmpty::Wrong] {
                let dir = tempfile::tempdir().unwrap();
                let start = |if_empty| open(dir.path(), Durability::Disk, ReplicaId(1), 7, if_empty).unwrap();
                let log = [LogEntry { view, first: OpNumber(1), last: OpNumber(1), payload: "batch".into() }];
                let mut first = start(IfEmpty::Lost);
                first.storage.install(view, OpNumber(0), None, &log).unwrap();
                let storage_id = first.persisted.storage_id;
                drop(first);

                let second = start(if_empty);
                assert!(second.meta.needs_recovery() && !second.is_first_start);
                assert_eq!(
                    (second.persisted.storage_id, second.persisted.last_normal_view),
                    (storage_id, view)
                );
                assert_eq!(second.log, log);
            }
        }
    }

    #[test]
    fn replacement_discards_any_other_interrupted_start() {
        for (config_hash, if_empty) in [(7, IfEmpty::New), (8, IfEmpty::Lost)] {
            let dir = tempfile::tempdir().unwrap();
            let start =
                |hash, if_empty| open(dir.path(), Durability::Memory, ReplicaId(1), hash, if_empty).unwrap();
            drop(start(config_hash, if_empty));
            let second = start(7, IfEmpty::Lost);
            assert!(
                second.is_first_start
                    && second.meta.needs_recovery()
                    && is_replacement(second.persisted.storage_id)
            );
        }
    }
}
