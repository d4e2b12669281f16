//! Lets a corrected bootstrap take over the directory of a mistyped one (D30).

use electrode::types::{ReplicaId, View};

use super::disk::{FoundLog, Owner};
use super::files::{Files, UNFINISHED, remove_in_order};
use super::state_file::StateFile;
use super::{Durability, StorageError, meta_file};
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::{LogState, is_replacement};
use crate::storage::layout;

/// Empties a directory of another member or configuration, if its member has provably never taken part in a group.
/// Returns the durability that it had in that case. Any other directory stays unchanged.
pub(crate) fn reset_if_unused(
    files: &dyn Files,
    durability: Durability,
    id: ReplicaId,
    config_hash: u64,
    plants: PlantedBugs,
) -> Result<Option<Durability>, StorageError> {
    let mismatches = |state: &StateFile| state.check(files, durability, id, config_hash).is_err();
    let Some(state) = StateFile::read(files)?.filter(mismatches) else { return Ok(None) };
    let mut names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    // A directory that cannot be read is not an unused one.
    if !is_unused(files, &state, &names, plants).unwrap_or(false) {
        return Ok(None);
    }
    names.retain(|name| {
        layout::is_state_file(name.trim_end_matches(UNFINISHED))
            || [layout::PROCESS_FILE, layout::MOUNT_FILE].contains(&&**name)
    });
    // Without the state file, what a crash leaves would count as an empty directory.
    names.sort_by_key(|name| (name == layout::STATE_FILE, layout::is_segment(name)));
    remove_in_order(files, &names)?;
    Ok(Some(state.durability()))
}

fn is_unused(
    files: &dyn Files,
    state: &StateFile,
    names: &[String],
    plants: PlantedBugs,
) -> Result<bool, StorageError> {
    let (stored, meta) = (state.persisted(), meta_file::read(files)?);
    let has_taken_part = (state.has_saved_view()
        || stored.peer_storage_ids.iter().any(|storage_id| *storage_id != 0))
        && !plants.has(PlantedBug::EmptyLogAllowsReset);
    let has_other_data =
        |name: &String| layout::snapshot_number(name).is_some() || name.contains(layout::DAMAGED);
    if has_taken_part
        || is_replacement(stored.storage_id)
        || meta.is_restored()
        || meta.needs_recovery()
        || names.iter().any(has_other_data)
    {
        return Ok(false);
    }
    if state.durability() == Durability::Memory {
        return Ok(!names.iter().any(|name| layout::is_segment(name)));
    }
    // A log can be stored before its view (D3).
    let owner = Owner { id: stored.id, config_hash: stored.config_hash };
    let log = FoundLog::read(files, owner, stored.incarnation, false, true)?;
    Ok(log.state == LogState::Intact && log.installed_view_if_empty() == Some(View(0)))
}
