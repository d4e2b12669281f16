//! Replaces a backup file atomically.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use electrode::sys::files::FILE_MODE;
use rustix::fs::{FlockOperation, flock};

/// A temporary file in the target's directory. It is removed on drop, unless it was committed.
pub(super) struct PendingFile<'a> {
    target: &'a Path,
    pub path: PathBuf,
    /// Locked, because a second backup would truncate the file that this one is about to rename.
    pub file: File,
}

impl<'a> PendingFile<'a> {
    pub fn create(target: &'a Path) -> io::Result<Self> {
        if target.exists() && !target.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let mut path = target.to_owned();
        path.as_mut_os_string().push(".part");
        // A replacement must not be more accessible than the old backup. The umask applies too.
        let mode = target.metadata().map_or(FILE_MODE, |old| old.mode() & FILE_MODE | 0o600);
        let file =
            File::options().mode(mode).read(true).write(true).create(true).truncate(false).open(&path)?;
        // Other errors mean that the file system has no locks.
        let is_locked_by_other =
            flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK);
        if is_locked_by_other || !is_at_path(&file, &path) {
            return Err(io::Error::other("another backup is writing this file"));
        }
        file.set_len(0)?;
        Ok(Self { target, path, file })
    }

    /// Replaces the target. The replacement is durable when this returns.
    pub fn commit(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, self.target)?;
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
        match File::open(parent.unwrap_or(Path::new("."))) {
            Ok(directory) => directory.sync_all(),
            // A write-only directory cannot be opened for fsync, so sync the whole file system.
            Err(_) => crate::platform::sync_file_system(&self.file),
        }
    }
}

impl Drop for PendingFile<'_> {
    fn drop(&mut self) {
        if is_at_path(&self.file, &self.path) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn is_at_path(file: &File, path: &Path) -> bool {
    file.metadata().is_ok_and(|open| path.metadata().is_ok_and(|named| named.ino() == open.ino()))
}
