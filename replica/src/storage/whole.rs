//! For tests and the fuzzer: opens a storage as a node does, and then reads everything that it has left on disk.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use electrode::types::{OpNumber, ReplicaId, View};

use super::disk::{Options, Stepper};
use super::files::{Files, RealFiles};
use super::{
    Durability, IfEmpty, LOSS_WINDOW_DEFAULT, Opened, Request, Save, Settings, Storage, StorageError,
};
use crate::core::service::Service;
use crate::core::snapshot::Snapshot;
use crate::machine::{At, Halt, Image, RestoreError, StateMachine};

pub(super) fn settings(
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
    if_empty: impl Into<IfEmpty>,
) -> Settings {
    Settings {
        mode,
        id,
        config_hash,
        if_empty: if_empty.into(),
        loss_window: LOSS_WINDOW_DEFAULT,
        acks_after_sync: false,
    }
}

/// Opens the data directory `dir` for the next incarnation of replica `id`. For `if_empty`, `true` means `IfEmpty::New`.
pub fn open(
    dir: &Path,
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
    if_empty: impl Into<IfEmpty>,
) -> Result<Opened, StorageError> {
    open_files(Arc::new(RealFiles::open(dir)?), mode, id, config_hash, if_empty)
}

pub(super) fn open_files(
    files: Arc<dyn Files>,
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
    if_empty: impl Into<IfEmpty>,
) -> Result<Opened, StorageError> {
    load(settings(mode, id, config_hash, if_empty).open(files, electrode::pinned_log::DIR.as_ref())?)
}

/// Opens a `disk` storage whose background work only the [`Stepper`] runs. A small `segment_bytes_max` exercises segment rotation.
pub fn open_stepped(
    files: Arc<dyn Files>,
    id: ReplicaId,
    config_hash: u64,
    if_empty: impl Into<IfEmpty>,
    segment_bytes_max: u64,
) -> Result<(Opened, Stepper), StorageError> {
    let options = Options { stepped: true, segment_bytes_max, ..Options::new(Durability::Disk) };
    let (opened, stepper) = open_with(files, id, config_hash, if_empty, options)?;
    Ok((opened, stepper.expect("the storage is stepped")))
}

/// Opens a storage that has no pinned log.
pub(super) fn open_with(
    files: Arc<dyn Files>,
    id: ReplicaId,
    config_hash: u64,
    if_empty: impl Into<IfEmpty>,
    options: Options,
) -> Result<(Opened, Option<Stepper>), StorageError> {
    let settings = settings(options.mode, id, config_hash, if_empty);
    let (opened, stepper) = settings.open_with(files, &PathBuf::from("/dev/null/log"), options)?;
    Ok((load(opened)?, stepper))
}

pub(super) fn load(mut opened: Opened) -> Result<Opened, StorageError> {
    if let Some(((_, bytes), mut reader)) = opened.snapshot.as_mut().zip(opened.storage.open_snapshot()?) {
        let mut read = Vec::new();
        reader.read_to_end(&mut read).map_err(StorageError::io("reading", "the snapshot".into()))?;
        *bytes = read.into();
    }
    let mut batches = opened.storage.stored_batches();
    for entry in &mut opened.log {
        let unreadable = |fatal| StorageError::io("reading", "the log".into())(io::Error::other(fatal));
        *entry = batches.load(entry).map_err(unreadable)?.into_owned();
    }
    Ok(opened)
}

impl dyn Storage {
    /// Saves the views on the calling thread.
    pub fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError> {
        self.save(Save::Views { view, last_normal_view })
    }

    /// Queues a snapshot.
    pub fn write_snapshot(&mut self, snapshot: Box<Snapshot>) -> Result<(), StorageError> {
        self.submit(Request::Snapshot(snapshot))
    }
}

/// Returns a snapshot at `op` whose state is `bytes`.
pub fn snapshot(op: OpNumber, bytes: Vec<u8>) -> Box<Snapshot> {
    Box::new(Service::of(Blob(bytes), 1).snapshot(op))
}

struct Blob(Vec<u8>);

impl StateMachine for Blob {
    fn apply(&mut self, _: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
        Ok(())
    }

    fn read(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn image(&self) -> Image {
        let bytes = self.0.clone();
        Image::new(1, move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        self.0.clear();
        image.read_to_end(&mut self.0)?;
        Ok(())
    }
}
