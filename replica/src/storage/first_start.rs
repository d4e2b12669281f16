//! Keeps a restart from creating a group: a bootstrap needs a directory whose group has not formed, and its mark serves once (D31).
//!
//! A mark can come with a backup. That file outlasts the mark, because an interrupted first start needs it again, but it allows no bootstrap by itself.

use super::files::{Files, remove_in_order};
use super::layout::{BOOTSTRAP_BACKUP_FILE, BOOTSTRAP_FILE, RESTORE_MARK_FILE};
use super::state_file::StateFile;
use super::{IfEmpty, Settings, StorageError, meta_file};
use crate::core::plant::{PlantedBug, PlantedBugs};

/// Fails if the directory's member has been part of a group.
pub(crate) fn check_unformed(files: &dyn Files) -> Result<(), StorageError> {
    match StateFile::read(files)? {
        Some(state) if state.has_formed(&meta_file::read(files)?) => {
            Err(StorageError::AlreadyFormed { path: files.path("") })
        }
        _ => Ok(()),
    }
}

/// Returns how this start treats an empty directory, given what its caller has asked for in `settings`. It changes nothing.
pub(crate) fn decide(
    files: &dyn Files,
    settings: Settings,
    plants: PlantedBugs,
) -> Result<IfEmpty, StorageError> {
    match settings.if_empty {
        // A mark can outlast the first start if that is interrupted, so it must not make a restart fail.
        IfEmpty::Wrong if has_mark(files)? && check_unformed(files).is_ok() => Ok(IfEmpty::New),
        IfEmpty::New if !plants.has(PlantedBug::BootstrapFlagIgnoredAtRestart) => {
            // The directory of another member or group gets the error that says so, when it is opened.
            let is_own = |state: StateFile| {
                state.check(files, settings.mode, settings.id, settings.config_hash).is_ok()
            };
            if StateFile::read(files)?.is_some_and(is_own) {
                check_unformed(files)?;
            }
            Ok(IfEmpty::New)
        }
        if_empty => Ok(if_empty),
    }
}

/// Returns whether a backup came with the mark, and this start is a first start or resumes one. `if_empty` is the result of [`decide`].
pub(crate) fn needs_backup(files: &dyn Files, if_empty: IfEmpty) -> Result<bool, StorageError> {
    if if_empty == IfEmpty::Lost || !has(files, BOOTSTRAP_BACKUP_FILE)? {
        return Ok(false);
    }
    Ok(match StateFile::read(files)? {
        Some(state) => !state.has_formed(&meta_file::read(files)?),
        None => if_empty == IfEmpty::New,
    })
}

/// Removes the mark. Call this once the state file exists, which then lets an interrupted first start resume.
pub(crate) fn remove_mark(files: &dyn Files) -> Result<(), StorageError> {
    remove(files, BOOTSTRAP_FILE)?;
    remove(files, RESTORE_MARK_FILE)
}

fn has_mark(files: &dyn Files) -> Result<bool, StorageError> {
    Ok(has(files, BOOTSTRAP_FILE)? || has(files, RESTORE_MARK_FILE)?)
}

/// Removes the backup that came with the mark, and what an interrupted copy has left. Call this once no start can need it.
pub(crate) fn remove_backup(files: &dyn Files) -> Result<(), StorageError> {
    remove(files, &format!("{BOOTSTRAP_BACKUP_FILE}.part"))?;
    remove(files, BOOTSTRAP_BACKUP_FILE)
}

fn remove(files: &dyn Files, name: &str) -> Result<(), StorageError> {
    if has(files, name)? { remove_in_order(files, &[name.into()]) } else { Ok(()) }
}

/// The file is not read, because another user may have created it.
fn has(files: &dyn Files, name: &str) -> Result<bool, StorageError> {
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    Ok(names.iter().any(|other| other == name))
}
