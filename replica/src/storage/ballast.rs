//! The ballast file, which reserves disk space for metadata, so that a full disk does not stop a replica in `memory` mode.

use super::StorageError;
use super::files::{Files, UNFINISHED, write_atomic};

pub(super) const FILE: &str = "spare";
const BYTES: usize = 64 << 10;

/// Creates the ballast file. Errors are ignored, because a later call tries again.
pub(super) fn reserve(files: &dyn Files) {
    if write_atomic(files, FILE, &[&[0x55; BYTES]]).is_err() {
        let _ = files.remove(&format!("{FILE}{UNFINISHED}"));
    }
}

/// Runs `write`. If that fails, frees the reserved space and retries once.
pub(super) fn write<T>(
    files: &dyn Files,
    mut write: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let error = match write() {
        Err(error) => error,
        written => return written,
    };
    files.remove(FILE).and_then(|()| files.sync_dir()).map_err(|_| error)?;
    let written = write();
    reserve(files);
    written
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::files::RealFiles;
    use std::cell::Cell;

    #[test]
    fn ballast_is_freed_and_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let files = RealFiles::open(dir.path()).unwrap();
        let full =
            || Err(StorageError::io("writing", dir.path().into())(std::io::ErrorKind::StorageFull.into()));
        let exists = || dir.path().join(FILE).exists();
        reserve(&files);
        assert!(exists());

        let tries = Cell::new(0);
        let needs_space = || {
            tries.set(tries.get() + 1);
            if exists() { full() } else { Ok(()) }
        };
        write(&files, needs_space).unwrap();
        assert!(exists() && tries.get() == 2);
        assert!(write(&files, full).is_err() && exists());
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        write(&files, || Ok(())).unwrap();
        assert!(write(&files, full).is_err());
    }
}
