//! The ballast file, which holds space for the metadata, so that a member on a full volume can still vote (D28).
//!
//! Freed blocks may go to another program, or to root. The new contents therefore overwrite the ballast, which then
//! swaps names with the old file. That file has enough blocks to be the next ballast. Only if a file system cannot
//! do this, or needs free space to change a directory, is the ballast removed.

use std::io;

use super::StorageError;
use super::files::{Access, Files, UNFINISHED, UnfinishedFile, read_if_exists};
use crate::storage::layout::BALLAST_FILE;
use crate::util::lock;

/// Each metadata file holds this fraction of a [unit](Files::space_unit_bytes), 32 KiB, which exceeds its contents.
const FILES_PER_UNIT: u64 = 128;
const FILE_BYTES_MIN: u64 = 2048;
/// A new ballast holds this fraction, 1 MiB. To create or rename a file, XFS wants a few hundred KiB to be free.
const BALLASTS_PER_UNIT: u64 = 4;

fn file_bytes(files: &dyn Files) -> u64 {
    (files.space_unit_bytes() / FILES_PER_UNIT).max(FILE_BYTES_MIN)
}

fn held_bytes(files: &dyn Files) -> u64 {
    let wanted_bytes = files.space_unit_bytes() / BALLASTS_PER_UNIT;
    wanted_bytes.min(files.free_bytes().unwrap_or(u64::MAX) / 2).max(file_bytes(files))
}

/// Gives the ballast its full size again after it was a metadata file. Returns whether it exists.
pub(super) fn enlarge(files: &dyn Files) -> bool {
    let exists = files.id(BALLAST_FILE).is_ok();
    if exists {
        let _ = files
            .reopen(BALLAST_FILE, Access::Buffered)
            .and_then(|mut file| file.allocate(0..held_bytes(files)));
    }
    exists
}

/// Creates the ballast file if it is missing. Errors are ignored, because a later call tries again. Like [`release`], this
/// needs the [lock](Files::ballast_lock).
pub(super) fn create(files: &dyn Files) {
    if files.check_path().is_err() || files.id(BALLAST_FILE).is_ok() {
        return;
    }
    // The contents take the space where it cannot be allocated.
    if write_new(files, BALLAST_FILE, &vec![b' '; file_bytes(files) as usize], held_bytes(files)).is_err() {
        let _ = files.remove(&format!("{BALLAST_FILE}{UNFINISHED}"));
    }
}

/// Frees the ballast, and returns whether there was one.
pub(super) fn release(files: &dyn Files) -> bool {
    // After a mere removal, XFS would free the blocks in the background.
    let _ = files.reopen(BALLAST_FILE, Access::Buffered).and_then(|mut file| file.truncate(0));
    files.remove(BALLAST_FILE).and_then(|()| files.sync_dir()).is_ok()
}

/// Replaces a JSON file atomically and durably, if necessary in the space of the ballast.
pub(super) fn write_json(files: &dyn Files, name: &str, json: &[u8]) -> Result<(), StorageError> {
    let error = match write_new(files, name, json, file_bytes(files)) {
        Err(error) if error.is_out_of_space() => error,
        written => return written,
    };
    let _ = files.remove(&format!("{name}{UNFINISHED}"));
    let sync_dir = || files.sync_dir().map_err(StorageError::io("syncing", files.path("")));
    let _guard = files.ballast_lock().map(lock);
    // Until the last exchange is durable, a crash can give the ballast its old name again.
    sync_dir()?;
    let Some(old) = read_if_exists(files, BALLAST_FILE)? else { return Err(error) };
    if overwrite(files, json, old.len()).and_then(|()| files.exchange(BALLAST_FILE, name)).is_ok() {
        return sync_dir();
    }
    release(files);
    write_new(files, name, json, 0).inspect(|()| create(files))
}

fn write_new(files: &dyn Files, name: &str, bytes: &[u8], held_bytes: u64) -> Result<(), StorageError> {
    let mut file = UnfinishedFile::create(files, name)?;
    file.allocate(held_bytes.max(bytes.len() as u64))?;
    file.write(bytes)?;
    file.finish().map(drop)
}

/// A truncation would free the blocks after the contents, so these are padded to the old length instead.
fn overwrite(files: &dyn Files, json: &[u8], old_bytes: usize) -> io::Result<()> {
    let mut padded = json.to_vec();
    padded.resize(old_bytes.max(json.len()), b' ');
    let mut file = files.reopen(BALLAST_FILE, Access::Buffered)?;
    file.write_at(0, &padded)?;
    file.sync()
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::storage::checked;
    use crate::storage::files::{Fault, SimFiles};

    fn full_volume(files: SimFiles) -> SimFiles {
        ["short", "long"].iter().for_each(|name| checked::write(&files, name, 1, &"0").unwrap());
        create(&files);
        files.set_free_bytes(Some(0));
        files
    }

    #[test]
    fn metadata_is_written_for_ever_although_freed_space_is_lost() {
        let files = full_volume(SimFiles::new());
        files.overfill();
        for (name, repeats) in [("short", 1), ("long", 200), ("short", 2)].into_iter().cycle().take(30) {
            checked::write(&files, name, 1, &name.repeat(repeats)).unwrap();
            assert_eq!(checked::read(&files, name, 1).unwrap(), Some(name.repeat(repeats)));
        }
    }

    #[test]
    fn crash_at_any_step_leaves_the_old_or_the_new_contents() {
        for (operations, seed) in (0..20).flat_map(|operations| (0..20).map(move |seed| (operations, seed))) {
            let files = full_volume(SimFiles::new());
            files.fault_at(files.operations() + operations, Fault::Stops);
            let write = |version: &u8| checked::write(&files, "short", 1, &version.to_string());
            let confirmed = (1..).take_while(|version| write(version).is_ok()).count() as u8;
            // The next process writes another file before the power fails.
            files.kill();
            files.fault_at(files.operations() + seed % 7, Fault::Stops);
            let _ = checked::write(&files, "long", 1, &"99");
            files.lose_power(&mut Rng::with_seed(seed));
            let found: String = checked::read(&files, "short", 1).unwrap().unwrap();
            assert!([confirmed, confirmed + 1].contains(&found.parse().unwrap()), "{operations}, {seed}");
        }
    }

    #[test]
    fn ballast_is_freed_where_files_cannot_be_overwritten() {
        let files = full_volume(SimFiles::append_only());
        checked::write(&files, "short", 1, &"1").unwrap();
        files.overfill();
        assert!(checked::write(&files, "short", 1, &"2").unwrap_err().is_out_of_space());
        assert_eq!(checked::read(&files, "short", 1).unwrap(), Some("1".to_owned()));
    }
}
