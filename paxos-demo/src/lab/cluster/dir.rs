//! The directory that holds a local cluster's files.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::ClusterError;

/// A temporary directory, or a persistent one that the user named.
#[derive(Debug)]
pub(super) enum Dir {
    Temporary(TempDir),
    Persistent(LockedDir),
}

impl Dir {
    pub(crate) fn new(given: Option<&Path>) -> Result<Self, ClusterError> {
        match given {
            Some(path) => LockedDir::new(path).map(Self::Persistent),
            None => {
                let dir = tempfile::Builder::new().prefix("paxos-demo-").tempdir();
                dir.map(Self::Temporary).map_err(ClusterError::system("create a temporary directory"))
            }
        }
    }

    /// Creates a temporary directory on tmpfs.
    pub(crate) fn in_memory() -> Result<Self, ClusterError> {
        let dir = TempDir::with_prefix_in("paxos-demo-", "/dev/shm");
        dir.map(Self::Temporary).map_err(ClusterError::system("create a directory in /dev/shm"))
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Temporary(dir) => dir.path(),
            Self::Persistent(locked) => &locked.path,
        }
    }
}

/// A directory that is locked against other clusters, which would overwrite the cluster.toml that restarting replicas read.
#[derive(Debug)]
pub(super) struct LockedDir {
    path: PathBuf,
    handle: File,
}

impl LockedDir {
    fn new(path: &Path) -> Result<Self, ClusterError> {
        let failed = |action: &str| ClusterError::system(format!("{action} {}", path.display()));
        if path.exists() && !path.is_dir() {
            let reason = "it is a file; specify an existing or new directory with --data-dir";
            return Err(failed("use the data directory")(io::Error::new(
                io::ErrorKind::NotADirectory,
                reason,
            )));
        }
        std::fs::create_dir_all(path).map_err(failed("make"))?;
        let handle = File::open(path).map_err(failed("open"))?;
        match handle.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), handle }),
            Err(TryLockError::WouldBlock) => Err(ClusterError::InUse { dir: path.to_owned() }),
            Err(TryLockError::Error(error)) => Err(failed("lock")(error)),
        }
    }
}

impl Drop for LockedDir {
    fn drop(&mut self) {
        // Closing does not release the lock while a newly forked child shares the descriptor.
        let _ = self.handle.unlock();
    }
}
