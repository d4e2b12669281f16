//! Where a group's files are.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tempfile::TempDir;

use super::ClusterError;

/// A directory that goes with the cluster, or one that stays.
#[derive(Debug)]
pub(super) enum Dir {
    Temporary(TempDir),
    Given(Claim),
}

impl Dir {
    pub fn new(given: Option<&Path>) -> Result<Self, ClusterError> {
        match given {
            Some(path) => Claim::new(path).map(Self::Given),
            None => {
                let dir = tempfile::Builder::new().prefix("paxos-demo-").tempdir();
                dir.map(Self::Temporary).map_err(ClusterError::system("create a temporary directory"))
            }
        }
    }

    pub fn path(&self) -> &Path {
        match self {
            Self::Temporary(dir) => dir.path(),
            Self::Given(claim) => &claim.path,
        }
    }
}

/// A directory that no other cluster uses meanwhile: its cluster.toml is read whenever a replica starts again.
#[derive(Debug)]
pub(super) struct Claim {
    path: PathBuf,
    handle: File,
}

impl Claim {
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
        match flock(&handle, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { path: path.to_owned(), handle }),
            Err(Errno::WOULDBLOCK) => Err(ClusterError::InUse { dir: path.to_owned() }),
            Err(error) => Err(failed("lock")(error.into())),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Closing is not enough while a child that was just forked has the descriptor, too.
        let _ = flock(&self.handle, FlockOperation::Unlock);
    }
}
