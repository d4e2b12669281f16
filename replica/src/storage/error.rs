//! The errors of a data directory.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::storage::Durability;
use electrode::types::{OpNumber, ReplicaId};

const NEVER_SERVED: &str = "If the group has never served, stop all its members, empty their data directories, and bootstrap them again";

/// A storage failure. With durability `disk`, every error except [`StorageError::NotContiguous`] is
/// permanent: all later calls return it too (D5).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A file operation failed. It is never retried, because the contents of the disk are unknown after a failed fsync.
    #[error(
        "{what} {}: {source}; the replica stops because it cannot guarantee durability: is the directory \
         writable, is the disk full or failing?", path.display()
    )]
    Io {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: Arc<io::Error>,
    },
    /// The path, or one of its ancestors, is a file.
    #[error(
        "{} cannot be a data directory, because {} is a file: specify a directory or a path that does not \
         exist yet",
        path.display(), file.display()
    )]
    NoDirectory {
        /// The configured directory.
        path: PathBuf,
        /// The conflicting file.
        file: PathBuf,
    },
    /// Another process has locked the directory.
    #[error(
        "{} is in use by another process: two replicas must not share a data directory, and only \
         the directory of a stopped replica can be read", path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The state file is missing, and this is neither a bootstrap nor a replacement (D6).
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
    /// A bootstrap was requested for the directory of a member that has been part of a group (D31).
    #[error(
        "{} belongs to a group that has already formed, so it cannot be bootstrapped. Start the replica without the bootstrap \
         option: in a command that is repeated, it would form an empty group if the data directories were ever missing",
        path.display()
    )]
    AlreadyFormed {
        /// The directory.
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
    #[error(
        "{} belongs to replica {found}, but this is replica {expected}: check the ID and the data directory. \
         {NEVER_SERVED}", path.display()
    )]
    WrongReplica {
        /// The file with the mismatch.
        path: PathBuf,
        /// The replica that the file belongs to.
        found: ReplicaId,
        /// The replica that tried to open it.
        expected: ReplicaId,
    },
    /// The directory belongs to another group, or was written under a different configuration of this group.
    #[error(
        "{} was written under a different configuration (hash {found:016x}, now {expected:016x}): `group`, \
         `durability`, `log_slots`, `payload_bytes_max` or a first voter's address differs. Start with the original configuration file. If only a replica's address changed, keep the old one as \
         `first_address`. If the group was re-created, keep the new file: move this obsolete \
         directory aside, and bootstrap with an empty one. {NEVER_SERVED}", path.display()
    )]
    WrongConfig {
        /// The file with the mismatch.
        path: PathBuf,
        /// Hash in the file.
        found: u64,
        /// Hash of the configuration now.
        expected: u64,
    },
    /// A directory of another durability mode.
    #[error(
        "{} was created with durability {found}, not {expected}: a group's durability cannot change; use \
         the original mode or another directory. {NEVER_SERVED}", path.display()
    )]
    WrongDurability {
        /// The file with the mismatch.
        path: PathBuf,
        /// Mode of the directory.
        found: Durability,
        /// The configured mode.
        expected: Durability,
    },
    /// The mode requires a directory on a real file system.
    #[error("durability {0} needs a directory on this host's file system")]
    Unsupported(Durability),
    /// A file is corrupt.
    #[error(
        "{} is damaged at byte {offset} ({reason}). This replica may have lost acknowledged writes: move \
         its directory aside, and start it once as a replacement with an empty one", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// A batch does not continue the log. Nothing was written, and the storage remains usable.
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
        /// How the mismatch was detected.
        evidence: String,
    },
}

impl StorageError {
    /// Returns whether one file could not be written for lack of space. A failed sync of the directory does not
    /// count, because it affects other files too.
    pub(crate) fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Io { what: "writing", source, .. } if crate::platform::is_out_of_space(source))
    }

    /// Returns a `map_err` adapter for the operation `what` on `path`.
    pub(crate) fn io(what: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, path, source: Arc::new(source) }
    }
}
