//! Why a replica cannot start from its data directory, or cannot go on with it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::storage::Durability;
use electrode::types::{OpNumber, ReplicaId};

/// What is wrong with the storage. With durability `disk` all but [`StorageError::NotContiguous`] are final (D5): nothing is
/// tried again, and a storage that has returned one returns it for ever.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A file operation failed. After a failed fsync nobody knows what is on disk, so it is never repeated.
    #[error(
        "{what} {}: {source}; the replica stops because it cannot guarantee durability: is the directory \
         writable, is the disk full or failing?", path.display()
    )]
    Io {
        /// The operation.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        source: Arc<io::Error>,
    },
    /// A file stands where the directory should be.
    #[error(
        "{} cannot be a data directory, because {} is a file: specify a directory or a path that does not \
         exist yet",
        path.display(), file.display()
    )]
    NoDirectory {
        /// What was named.
        path: PathBuf,
        /// What is in its way.
        file: PathBuf,
    },
    /// Another process has the directory.
    #[error(
        "{} is in use by another process: two replicas must not share a data directory, and only \
         the directory of a stopped replica can be read", path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// Nothing says who this replica was (D6).
    #[error(
        "{} does not exist. If replica {id} has never run, bootstrap it. Otherwise \
         restore its data directory; if that is permanently lost, start it once as a replacement to fetch \
         the state from the others", path.display()
    )]
    NoState {
        /// Index of the replica.
        id: ReplicaId,
        /// The missing file.
        path: PathBuf,
    },
    /// A log without the state file that belongs to it.
    #[error(
        "{} holds a log, but its replica.json is missing, and bootstrapping cannot repair that; restore the \
         file, or use an empty directory if the log is not needed", path.display()
    )]
    OrphanLog {
        /// The directory.
        path: PathBuf,
    },
    /// A state file without its log.
    #[error(
        "{} was created with durability disk or process but holds no log: files with acknowledged writes \
         are missing; restore the directory, or start once as a replacement with an empty one", path.display()
    )]
    NoLog {
        /// The directory.
        path: PathBuf,
    },
    /// The directory of another replica.
    #[error("{} belongs to replica {found}, but this is replica {expected}: check the ID and the data directory", path.display())]
    WrongReplica {
        /// The file that says so.
        path: PathBuf,
        /// Whose it is.
        found: ReplicaId,
        /// Who asked.
        expected: ReplicaId,
    },
    /// The directory of another group, or of this one with another configuration.
    #[error(
        "{} was written under a different configuration (hash {found:016x}, now {expected:016x}): start \
         with the original configuration file. If only a replica's address changed, keep the old one as \
         `first_address`. If the group was re-created, keep the new file: move this obsolete \
         directory aside, and bootstrap with an empty one", path.display()
    )]
    WrongConfig {
        /// The file that says so.
        path: PathBuf,
        /// Hash in the file.
        found: u64,
        /// Hash of the configuration now.
        expected: u64,
    },
    /// A directory of another durability mode.
    #[error(
        "{} was created with durability {found}, not {expected}: a group's durability cannot change; use \
         the original mode or another directory", path.display()
    )]
    WrongDurability {
        /// The file that says so.
        path: PathBuf,
        /// Mode of the directory.
        found: Durability,
        /// Mode that was asked for.
        expected: Durability,
    },
    /// A mode that this kind of directory cannot have.
    #[error("durability {0} needs a directory on this host's file system")]
    Unsupported(Durability),
    /// Bytes that were on disk are no longer what they were.
    #[error(
        "{} is damaged at byte {offset} ({reason}). This replica may have lost acknowledged writes: move \
         its directory aside, and start it once as a replacement with an empty one", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// The caller's mistake; nothing was written, and the storage is as before.
    #[error("batch {first}..={last} does not continue a stored log that ends at op {end}")]
    NotContiguous {
        /// First op of the batch.
        first: OpNumber,
        /// Last op of the batch.
        last: OpNumber,
        /// Last op of the log.
        end: OpNumber,
    },
    /// The directory of another state machine.
    #[error(
        "{} belongs to a state machine other than `{expected}` ({evidence}). Open it with the program \
         that wrote it. If its group has lost a majority, recover the group in place", path.display()
    )]
    WrongMachine {
        /// The directory.
        path: PathBuf,
        /// The machine that tried to use it.
        expected: String,
        /// What shows that it belongs to another.
        evidence: String,
    },
}

impl StorageError {
    /// For `map_err`: `what` was tried on `path`.
    pub(crate) fn io(what: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, path, source: Arc::new(source) }
    }
}
