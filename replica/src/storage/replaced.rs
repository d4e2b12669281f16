//! Keeps a copy of the files that the first repair of a member's state replaces (H3), as `NAME.replaced`.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};

use super::StorageError;
use super::files::{Files, UnfinishedFile};
use super::layout::{self, STATE_FILE};
use crate::util::{CHUNK_BYTES, REPLACED};

/// Copies the log, the snapshot and the metadata, if `spare_bytes` stay free afterwards. Returns false if the copy of an
/// earlier repair is still there. The member must store no snapshot meanwhile.
pub(crate) fn keep(
    files: &dyn Files,
    spare_bytes: u64,
    is_cancelled: &AtomicBool,
) -> Result<bool, StorageError> {
    let list = || files.list().map_err(StorageError::io("listing", files.path("")));
    if list()?.contains(&format!("{STATE_FILE}{REPLACED}")) {
        return Ok(false);
    }
    let remove_copies = || {
        let mut copies = list()?.into_iter().filter(|name| is_copy(name));
        copies
            .try_for_each(|name| files.remove(&name).map_err(StorageError::io("removing", files.path(&name))))
    };
    // These are left of an attempt that a crash has interrupted.
    remove_copies()?;
    let mut names: Vec<_> = list()?.into_iter().filter(|name| layout::is_protected(name)).collect();
    // The log keeps growing, so it follows the files that tell its length. The state file marks the copy as complete.
    names.sort_by_key(|name| (name == STATE_FILE, layout::segment_number(name)));
    let lengths = names.iter().map(|name| files.open_reader(name)?.length());
    let bytes = lengths.sum::<io::Result<u64>>().map_err(StorageError::io("reading", files.path("")))?;
    if files.free_bytes().is_some_and(|free| free < bytes.saturating_add(spare_bytes)) {
        return Err(StorageError::io("copying", files.path(""))(io::ErrorKind::StorageFull.into()));
    }
    let copied = names.iter().try_for_each(|name| copy(files, name, is_cancelled));
    copied.map(|()| true).inspect_err(|_| _ = remove_copies())
}

fn is_copy(name: &str) -> bool {
    name.trim_end_matches(layout::UNFINISHED).strip_suffix(REPLACED).is_some_and(layout::is_protected)
}

fn copy(files: &dyn Files, name: &str, is_cancelled: &AtomicBool) -> Result<(), StorageError> {
    let failed = |error| StorageError::io("copying", files.path(name))(error);
    let (mut original, mut chunk) = (files.reader(name).map_err(failed)?, vec![0; CHUNK_BYTES]);
    let mut copy = UnfinishedFile::create(files, &format!("{name}{REPLACED}"))?;
    while !is_cancelled.load(Ordering::Relaxed) {
        match original.read(&mut chunk).map_err(failed)? {
            0 => return copy.finish().map(drop),
            length => copy.write(&chunk[..length])?,
        }
    }
    Err(failed(io::ErrorKind::Interrupted.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::files::{Fault, SimFiles};

    const NAMES: [&str; 3] = [STATE_FILE, "snapshot-000000000001", "wal-000000000002"];

    fn directory() -> SimFiles {
        let files = SimFiles::new();
        NAMES.iter().for_each(|name| files.put(name, name.as_bytes().to_vec()));
        files
    }

    fn copies(files: &SimFiles) -> Vec<Vec<u8>> {
        NAMES.iter().filter_map(|name| files.read(&format!("{name}{REPLACED}")).ok()).collect()
    }

    #[test]
    fn first_complete_copy_stays_whenever_a_crash_strikes() {
        for operation in 0.. {
            let files = directory();
            files.fault_at(files.operations() + operation, Fault::Stops);
            let is_done = keep(&files, 0, &false.into()).is_ok();
            let files = files.after_crash();
            keep(&files, 0, &false.into()).unwrap();
            files.put(NAMES[2], b"later".to_vec());
            assert!(!keep(&files, 0, &false.into()).unwrap());
            assert_eq!(copies(&files), NAMES.map(str::as_bytes));
            assert_eq!(files.list().unwrap().len(), 2 * NAMES.len());
            if is_done {
                break;
            }
        }
    }

    #[test]
    fn nothing_is_left_without_space_or_after_a_cancellation() {
        for (free_bytes, is_cancelled) in [(1 << 20, false), (1 << 30, true)] {
            let files = directory();
            files.set_free_bytes(Some(free_bytes));
            keep(&files, 1 << 20, &is_cancelled.into()).unwrap_err();
            assert_eq!(files.list().unwrap().len(), NAMES.len());
        }
    }
}
