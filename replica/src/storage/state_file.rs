//! `replica.json`: what is on disk before a replica answers for a view (D3).

use std::time::{SystemTime, UNIX_EPOCH};

use electrode::types::{ReplicaId, View};
use serde::{Deserialize, Serialize};

use super::files::Files;
use super::{Empty, Persisted, StorageError, checked};
use crate::client::session::random_id;
use crate::core::Past;
use crate::core::identity::Entropy;
use crate::storage::Durability;
use crate::wire::compat;

/// Its name.
pub const FILE: &str = "replica.json";

/// 3: with the incarnation in which the directory's memory begins, and those of the members that were met.
const SCHEMA: u32 = 3;
/// The same, in a view in which voters can change: a release that does not know of that would count wrongly, and cannot read it.
const SCHEMA_CHANGEABLE: u32 = 4;

/// The file's contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct State {
    id: ReplicaId,
    durability: Durability,
    /// Anything was promised under this name: a start that came to nothing was no life.
    lived: bool,
    incarnation: u32,
    /// Incarnation of the first life in this directory.
    born: u32,
    view: View,
    last_normal_view: View,
    config_hash: u64,
    /// Incarnation in which the memory of each member begins that was met, 0: never met.
    met: Vec<u32>,
}

/// The state of a replica, and where it is kept.
#[derive(Clone, Debug)]
pub(super) struct StateFile {
    durability: Durability,
    lived: bool,
    persisted: Persisted,
}

impl StateFile {
    /// The state of the last life, if it is this replica's. Without a file the caller must know why there is none (D6).
    pub(super) fn find(
        files: &dyn Files,
        durability: Durability,
        id: ReplicaId,
        config_hash: u64,
        empty: Empty,
    ) -> Result<Option<Self>, StorageError> {
        // A start that came to nothing is no reason against a replacement.
        let found = Self::read(files)?.filter(|found| found.lived || empty != Empty::Lost);
        match &found {
            Some(state) => state.check(files, durability, id, config_hash)?,
            None if empty == Empty::Wrong => {
                return Err(StorageError::NoState { id, path: files.path(FILE) });
            }
            None => {}
        }
        Ok(found)
    }

    /// Begins the life after the one that was [found](StateFile::find): on disk when it returns. Also says
    /// whether it is the first.
    pub(super) fn begin_life(
        files: &dyn Files,
        durability: Durability,
        id: ReplicaId,
        config_hash: u64,
        found: Option<Self>,
        empty: Empty,
        (past, entropy): (&Past, Entropy),
    ) -> Result<(Self, bool), StorageError> {
        let lived = found.as_ref().is_some_and(|state| state.lived);

        let persisted = match found {
            None => {
                let (view, last_normal_view) = (View(0), View(0));
                let (incarnation, born) = entropy.first_start(empty == Empty::Lost);
                let met = Vec::new();
                Persisted { id, incarnation, born, view, last_normal_view, config_hash, met }
            }
            Some(Self { persisted: last, .. }) => Persisted {
                incarnation: entropy.incarnation_after(last.incarnation.max(past.last_incarnation())),
                ..last
            },
        };
        let state = Self { durability, lived, persisted };
        state.write(files)?;
        Ok((state, !lived))
    }

    /// The state in `files`, if there is one.
    pub(super) fn read(files: &dyn Files) -> Result<Option<Self>, StorageError> {
        let Some(state) = checked::read_one_of::<State>(files, FILE, SCHEMA..=SCHEMA_CHANGEABLE)? else {
            return Ok(None);
        };
        let State { id, durability, lived, incarnation, born, view, last_normal_view, config_hash, met } =
            state;
        let persisted = Persisted { id, incarnation, born, view, last_normal_view, config_hash, met };
        Ok(Some(Self { durability, lived, persisted }))
    }

    /// Whether the file is this replica's.
    fn check(
        &self,
        files: &dyn Files,
        durability: Durability,
        id: ReplicaId,
        config_hash: u64,
    ) -> Result<(), StorageError> {
        let path = files.path(FILE);
        let found = &self.persisted;
        if found.id != id {
            return Err(StorageError::WrongReplica { path, found: found.id, expected: id });
        }
        // Before the hash, which the mode is part of: this message says more.
        if self.durability != durability {
            return Err(StorageError::WrongDurability { path, found: self.durability, expected: durability });
        }
        if found.config_hash != config_hash {
            return Err(StorageError::WrongConfig { path, found: found.config_hash, expected: config_hash });
        }
        Ok(())
    }

    /// Whether the replica ever promised anything.
    pub(super) fn has_lived(&self) -> bool {
        self.lived
    }

    /// What is on disk.
    pub(super) fn persisted(&self) -> &Persisted {
        &self.persisted
    }

    /// Replaces view and last normal view: on disk when it returns.
    pub(super) fn save(
        &mut self,
        files: &dyn Files,
        view: View,
        last_normal_view: View,
    ) -> Result<(), StorageError> {
        self.lived = true;
        self.persisted.view = view;
        self.persisted.last_normal_view = last_normal_view;
        self.write(files)
    }

    /// Notes where the memory of a member begins: on disk when it returns. Nothing is promised with it.
    pub(super) fn meet(&mut self, files: &dyn Files, peer: ReplicaId, born: u32) -> Result<(), StorageError> {
        let met = &mut self.persisted.met;
        if met.len() <= peer.index() {
            met.resize(peer.index() + 1, 0);
        }
        met[peer.index()] = born;
        self.write(files)
    }

    fn write(&self, files: &dyn Files) -> Result<(), StorageError> {
        let Persisted { id, incarnation, born, view, last_normal_view, config_hash, met } =
            self.persisted.clone();
        let Self { durability, lived, .. } = *self;
        let state =
            State { id, durability, lived, incarnation, born, view, last_normal_view, config_hash, met };
        let schema =
            if compat::version_of(state.view).has_dynamic_voters() { SCHEMA_CHANGEABLE } else { SCHEMA };
        checked::write(files, FILE, schema, &state)
    }
}

pub(super) fn host_entropy() -> Entropy {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Entropy { unix_ms: since.as_millis() as u64, random: random_id() }
}
