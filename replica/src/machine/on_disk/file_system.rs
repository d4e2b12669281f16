//! The operations on the directories of an on-disk state machine. The simulator has an implementation too.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use electrode::internal::sys::files;

/// The device and inode number of a file.
pub(super) type FileId = (u64, u64);

/// A volume with less free space counts as full. The replica may just have released a piece of its reserve.
const FULL_BYTES: u64 = 8 << 20;

pub(crate) trait FileSystem: Send + Sync {
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    fn is_dir(&self, path: &Path) -> bool;

    fn id(&self, path: &Path) -> io::Result<FileId>;

    /// Finds a file at or below `path`, without opening any.
    fn any_file(&self, path: &Path) -> io::Result<Option<(PathBuf, FileId)>>;

    /// Returns whether the volume reports almost no free space.
    fn is_full(&self, path: &Path) -> bool;

    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a directory with its contents.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Makes a directory's contents durable, and its entry in `parent`.
    fn sync_dir(&self, parent: &Path, path: &Path) -> io::Result<()>;

    /// Runs a deletion, in the background if possible.
    fn spawn(&self, deletion: Box<dyn FnOnce() + Send>) -> Option<JoinHandle<()>>;
}

pub(super) struct RealFileSystem;

impl FileSystem for RealFileSystem {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        files::create_dir_all(path)
    }

    fn is_dir(&self, path: &Path) -> bool {
        path.is_dir()
    }

    fn id(&self, path: &Path) -> io::Result<FileId> {
        fs::metadata(path).map(|found| (found.dev(), found.ino()))
    }

    fn any_file(&self, path: &Path) -> io::Result<Option<(PathBuf, FileId)>> {
        if !fs::symlink_metadata(path)?.is_dir() {
            return Ok(Some((path.into(), self.id(path)?)));
        }
        fs::read_dir(path)?
            .find_map(|entry| entry.and_then(|entry| self.any_file(&entry.path())).transpose())
            .transpose()
    }

    fn is_full(&self, path: &Path) -> bool {
        rustix::fs::statvfs(path)
            .is_ok_and(|stat| stat.f_blocks > 0 && stat.f_bavail.saturating_mul(stat.f_frsize) < FULL_BYTES)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, parent: &Path, path: &Path) -> io::Result<()> {
        sync_tree(path)?;
        File::open(parent)?.sync_all()
    }

    fn spawn(&self, deletion: Box<dyn FnOnce() + Send>) -> Option<JoinHandle<()>> {
        std::thread::Builder::new().name("delete-state".into()).spawn(deletion).ok()
    }
}

/// Syncs `path` recursively. No machine may have these files open, because closing a file releases the
/// process's POSIX locks on it.
fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    File::open(path)?.sync_all()
}

pub(super) fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    files::create_dir_all(to)?;
    fs::read_dir(from)?
        .try_for_each(|entry| entry.and_then(|entry| copy_tree(&entry.path(), &to.join(entry.file_name()))))
}
