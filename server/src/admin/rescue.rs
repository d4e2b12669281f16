//! `backup --from N --data-dir DIR`: backs up the data directory of a stopped replica.

use std::path::{Path, PathBuf};

use electrode::types::OpNumber;
use electrode_replica::internal::core::SnapshotError;
use electrode_replica::internal::storage::STATE_FILE;
use electrode_replica::{BackupError as LibraryError, BackupSource, Group, StorageError};

use super::backup::{BackupError, translate};
use crate::store::KvStore;

/// An error while backing up a data directory.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    /// The path is not a data directory.
    #[error("{} is not a data directory: it has no file {}", .0.display(), STATE_FILE)]
    NoDirectory(PathBuf),
    #[error("{0}{hint}", hint = crate::server::hints::storage(.0))]
    Storage(#[from] StorageError),
    /// The snapshot cannot be decoded.
    #[error(
        "the snapshot in the data directory cannot be used, and may belong to a state machine other than the store: {0}"
    )]
    Snapshot(#[from] SnapshotError),
    /// The log contains a malformed batch.
    #[error("op {0} of the log cannot be read")]
    Batch(OpNumber),
    /// The log is empty.
    #[error("the data directory holds no op")]
    Empty,
    /// The backup cannot be written.
    #[error("cannot write the backup: {0}")]
    Write(#[from] std::io::Error),
}

/// Replays everything that the replica ever acknowledged.
pub(super) fn rescue(
    config: &Group,
    id: u8,
    data_dir: &Path,
    kernel_logs: Option<&Path>,
) -> Result<BackupSource, BackupError> {
    if !data_dir.join(STATE_FILE).exists() {
        return Err(RescueError::NoDirectory(data_dir.to_owned()).into());
    }
    BackupSource::data_dir(config, id, data_dir, kernel_logs, KvStore::default()).map_err(|error| match error
    {
        LibraryError::Storage(error) => RescueError::Storage(error).into(),
        LibraryError::Undecodable(error) => RescueError::Snapshot(error).into(),
        LibraryError::Empty => RescueError::Empty.into(),
        error => translate(error),
    })
}
