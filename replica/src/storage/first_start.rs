//! Keeps a restart from creating a group: a bootstrap needs a directory whose group has not formed, and its mark serves once (D31).

use super::files::{Files, remove_in_order};
use super::layout::BOOTSTRAP_FILE;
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
        IfEmpty::Wrong if is_marked(files)? && check_unformed(files).is_ok() => Ok(IfEmpty::New),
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

/// Removes the mark. Call this once the state file exists, which then lets an interrupted first start resume.
pub(crate) fn remove_mark(files: &dyn Files) -> Result<(), StorageError> {
    if is_marked(files)? { remove_in_order(files, &[BOOTSTRAP_FILE.into()]) } else { Ok(()) }
}

/// The file is not read, because another user may have created it.
fn is_marked(files: &dyn Files) -> Result<bool, StorageError> {
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    Ok(names.iter().any(|name| name == BOOTSTRAP_FILE))
}
