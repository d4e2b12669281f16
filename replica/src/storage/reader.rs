//! Reads the data directory of a stopped replica without changing it.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use electrode::pinned_log;
use electrode::types::{OpNumber, ReplicaId, View};

use super::disk::{FoundLog, HistoryRecord, Owner, read_state_record};
use super::files::{Files, RealFiles};
use super::state_file::StateFile;
use super::{Durability, IfEmpty, StorageError, meta_file, process};
use crate::core::log::LogEntry;
use crate::core::{LogState, ReplicaMeta};

/// What a data directory holds.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub(crate) struct Contents {
    /// The snapshot and its last op.
    pub snapshot: Option<(OpNumber, Bytes)>,
    /// The entries after the snapshot. The last ones may be uncommitted.
    pub log: Vec<LogEntry>,
    /// Why acknowledged entries may be missing, one line each.
    pub warnings: Vec<String>,
    /// The metadata with the commit history, or the default if it is damaged.
    pub meta: ReplicaMeta,
    /// The last view in which the replica was a leader or follower, or 0 if that is unknown.
    pub last_normal_view: View,
}

/// Reads everything up to the first damage. With durability `process` that includes the pinned log in `kernel_logs`, by default
/// [`pinned_log::DIR`]. The directory may be on a read-only file system.
///
/// # Errors
/// The directory is in use, cannot be read, or belongs to another replica, configuration or durability mode.
pub(crate) fn read(
    dir: &Path,
    kernel_logs: Option<&Path>,
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
) -> Result<Contents, StorageError> {
    let pinned_log = process::pin_path(dir, kernel_logs.unwrap_or(Path::new(pinned_log::DIR)));
    read_files(&RealFiles::open_read_only(dir)?, &pinned_log, mode, id, config_hash)
}

pub(crate) fn read_files(
    files: &dyn Files,
    pinned_log: &dyn process::PinnedLog,
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
) -> Result<Contents, StorageError> {
    let dir: PathBuf = files.path("").components().collect();
    let mut warnings = Vec::new();
    // `IfEmpty::Wrong` makes a missing state file an error.
    let state =
        warn_if_damaged(StateFile::find(files, mode, id, config_hash, IfEmpty::Wrong), &mut warnings)?
            .flatten();
    let state = state.as_ref().map(StateFile::persisted);
    let mut found = FoundLog::read(
        files,
        Owner { id, config_hash },
        state.map_or(0, |state| state.incarnation),
        true,
        false,
    )?;
    warnings.append(&mut found.warnings);
    let is_intact = found.state == LogState::Intact;
    let (snapshot, mut log) = found.into_log(files, Owner { id, config_hash })?;
    if let Some(state) = state.filter(|_| mode == Durability::Process && is_intact) {
        let tail = process::read_tail(
            files,
            pinned_log,
            process::last_op(snapshot.as_ref(), &log),
            state.last_normal_view,
        );
        match warn_if_damaged(tail, &mut warnings)?.flatten() {
            Some(tail) => log.extend(tail),
            None => warnings.push(process::lost_tail_warning(&dir)),
        }
    }
    let mut meta = warn_if_damaged(meta_file::read(files), &mut warnings)?.unwrap_or_default();
    *meta.history = HistoryRecord::read(files, &meta.timeline).unwrap_or_default();
    *meta.state_record = read_state_record(files, meta.timeline.id).unwrap_or_default();
    if meta.needs_recovery() {
        warnings.push(format!(
            "{}: the replica was recovering, so acknowledged writes may be missing",
            dir.display()
        ));
    }
    let last_normal_view = state.map_or(View(0), |state| state.last_normal_view);
    Ok(Contents { snapshot, log, warnings, meta, last_normal_view })
}

/// Returns whether the next start in this directory would count as a first start, and the stored metadata.
pub(crate) fn read_start_state(files: &dyn Files) -> Result<(bool, ReplicaMeta), StorageError> {
    Ok((StateFile::read(files)?.is_none_or(|state| !state.has_saved_view()), meta_file::read(files)?))
}

/// Turns damage to a metadata file into a warning: the log can be read without it.
fn warn_if_damaged<T>(
    read: Result<T, StorageError>,
    warnings: &mut Vec<String>,
) -> Result<Option<T>, StorageError> {
    match read {
        Err(StorageError::Damaged { path, reason, .. }) => {
            warnings.push(format!("{} is damaged: {reason}", path.display()));
            Ok(None)
        }
        read => read.map(Some),
    }
}
