//! `backup --from N --data-dir DIR`: what a replica that does not run has on its disk.

use std::io::Cursor;
use std::path::{Path, PathBuf};

use electrode::types::{OpNumber, ReplicaId};
use electrode_replica::StateMachine;
use electrode_replica::client::copy::Progress;
use electrode_replica::core::CLIENT_SESSIONS_MAX;
use electrode_replica::core::service::Service;
use electrode_replica::core::snapshot::SnapshotError;
use electrode_replica::node::config::{ClusterConfig, Durability};
use electrode_replica::storage::{self, STATE_FILE, StorageError};
use electrode_replica::wire::batch;

use super::backup_file::Contents;
use crate::store::KvStore;

/// Why nothing could be rescued.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    /// Nothing there to open.
    #[error("{} is not a data directory: it has no file {}", .0.display(), STATE_FILE)]
    NoDirectory(PathBuf),
    /// The directory.
    #[error("{0}{hint}", hint = super::hints::storage(.0))]
    Storage(#[from] StorageError),
    /// Its snapshot.
    #[error("the snapshot in the data directory cannot be used: {0}")]
    Snapshot(#[from] SnapshotError),
    /// A batch that no replica would have logged.
    #[error("op {0} of the log cannot be read")]
    Batch(OpNumber),
    /// Nothing in it.
    #[error("the data directory holds no op")]
    Empty,
    /// The backup cannot be written.
    #[error("cannot write the backup: {0}")]
    Write(#[from] std::io::Error),
}

/// Writes the store as it is once all is applied that the replica ever acknowledged. Whether the last ops count nobody knows any more:
/// a majority that could say so is gone.
pub(super) fn rescue(
    config: &ClusterConfig,
    id: usize,
    data_dir: &Path,
    kernel_logs: Option<&Path>,
    file: &Path,
) -> Result<Progress, RescueError> {
    if !data_dir.join(STATE_FILE).exists() {
        return Err(RescueError::NoDirectory(data_dir.to_owned()));
    }
    let id = ReplicaId(u8::try_from(id).unwrap_or(u8::MAX));
    // One without a log is refused by its mode.
    let durability =
        if config.durability == Durability::Memory { Durability::Disk } else { config.durability };
    let storage::Contents { snapshot, log, warnings, .. } =
        storage::read(data_dir, kernel_logs, durability, id, config.config_hash())?;
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let store = KvStore::default();
    storage::check_machine(data_dir, &store, &log)?;
    if let Some((_, bytes)) = &snapshot
        && matches!(Contents::of(Cursor::new(bytes)), Ok(Contents::Application))
    {
        let (path, evidence) = (data_dir.to_owned(), "its snapshot has an unsupported format".into());
        return Err(StorageError::WrongMachine { path, expected: store.machine_id(), evidence }.into());
    }
    let (mut service, mut op) = match &snapshot {
        Some((_, bytes)) => Service::<KvStore>::restore(bytes, CLIENT_SESSIONS_MAX)?,
        None => (Service::new(CLIENT_SESSIONS_MAX), OpNumber(0)),
    };
    for logged in &log {
        let (time_ms, entries) =
            batch::open(&logged.payload).map_err(|_| RescueError::Batch(logged.first))?;
        for (number, entry) in (logged.first.0..).map(OpNumber).zip(entries) {
            let entry = entry.map_err(|_| RescueError::Batch(number))?;
            if number > op {
                service.apply(number, time_ms, entry);
                op = number;
            }
        }
    }
    if op == OpNumber(0) {
        return Err(RescueError::Empty);
    }
    let bytes = service.snapshot(op).encode();
    std::fs::write(file, &bytes)?;
    Ok(Progress { op, bytes: bytes.len() as u64, total_bytes: bytes.len() as u64 })
}
