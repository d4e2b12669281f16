//! Creates and locks the files that hold a member's data. Other users get no access to them, whatever the umask.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// The permissions of a new file, before the umask.
pub const FILE_MODE: u32 = 0o660;
const DIRECTORY_MODE: u32 = 0o770;
const LOCK_FILE: &str = "lock";

fn options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).mode(FILE_MODE);
    options
}

/// Like [`File::create`].
pub fn create(path: impl AsRef<Path>) -> io::Result<File> {
    options().truncate(true).open(path)
}

/// Like [`std::fs::create_dir_all`]. Missing parents get the default permissions.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

/// An open directory with a lock, which the kernel releases when the process exits.
#[derive(Debug)]
pub struct LockedDirectory {
    /// The directory.
    pub handle: File,
    /// NFS keeps the lock of a directory on the client, and sends only that of a file to the server.
    file: Option<File>,
}

impl LockedDirectory {
    /// Takes an exclusive lock, or a shared one that changes nothing. Fails with `WouldBlock` if the lock is taken.
    pub fn open(path: &Path, is_shared: bool) -> io::Result<Self> {
        let handle = File::open(path)?;
        let needs_file = is_on_nfs(&handle);
        Self::lock(handle, needs_file.then_some(path), is_shared)
    }

    fn lock(handle: File, file_in: Option<&Path>, is_shared: bool) -> io::Result<Self> {
        let file = match file_in.map(|dir| dir.join(LOCK_FILE)) {
            Some(path) if !is_shared => Some(options().open(path)?),
            Some(path) if path.try_exists()? => Some(File::open(path)?),
            _ => None,
        };
        let directory = Self { handle, file };
        directory.files().try_for_each(if is_shared { File::try_lock_shared } else { File::try_lock })?;
        Ok(directory)
    }

    fn files(&self) -> impl Iterator<Item = &File> {
        [&self.handle].into_iter().chain(&self.file)
    }
}

impl Drop for LockedDirectory {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread has forked shares the descriptor until it execs.
        self.files().for_each(|file| _ = file.unlock());
    }
}

#[cfg(target_os = "linux")]
fn is_on_nfs(file: &File) -> bool {
    use std::os::fd::AsRawFd;
    const NFS_SUPER_MAGIC: i128 = 0x6969;
    // SAFETY: all-zero is a valid `statfs`.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open, and the pointer is valid.
    let result = unsafe { libc::fstatfs(file.as_raw_fd(), &raw mut stat) };
    result == 0 && i128::from(stat.f_type) == NFS_SUPER_MAGIC
}

#[cfg(not(target_os = "linux"))]
fn is_on_nfs(_: &File) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_file_excludes_another_host() {
        // Each host has a directory lock of its own, and they share the file.
        let [first, second, shared] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let lock = |host: &tempfile::TempDir, is_shared| {
            LockedDirectory::lock(File::open(host.path()).unwrap(), Some(shared.path()), is_shared)
        };
        drop(lock(&second, true).unwrap());
        assert!(!shared.path().join(LOCK_FILE).exists(), "a reader changes nothing");
        let held = lock(&first, false).unwrap();
        for is_shared in [false, true] {
            assert_eq!(lock(&second, is_shared).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
        drop(held);
        lock(&second, false).unwrap();
    }
}
