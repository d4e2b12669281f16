//! The write-ahead log (WAL) and snapshots of durability `disk`. Durability `process` writes the same files,
//! and syncs the log in the background.
//!
//! # Files
//!
//! | name | |
//! |---|---|
//! | `replica.json` | views and incarnation (D3) |
//! | `past.json`, `starts.json` | incarnations and start IDs (D7) |
//! | `history` | what is known to be committed (D17) |
//! | `replay-check` | the state that a replay has to reach (H2) |
//! | `watermark` | how much of the log may have been acknowledged (D10) |
//! | `sync-mark` | with `process`, how much of the log is synced, and whether acks wait for that (D19) |
//! | `wal-N` | consecutive log segments; only the last one grows, up to about 16 MiB |
//! | `snapshot-N` | the snapshot that the log last referred to |
//! | `*.damaged-N` | unusable files, set aside for the operator |
//! | `*.displaced-N` | files that somebody had put in the place of those in use (D27) |
//! | `*.replaced` | copies of the files that the first repair of the state replaced (H3) |
//! | `*.new` | not finished, or a free segment; removed at start |
//!
//! # Records
//!
//! The log is append-only. A record is a batch, a reference to a stored snapshot, or an *installation*, which
//! replaces the log's suffix: the last op to keep, an optional snapshot, and the batches that follow. An
//! installation and its snapshot file take effect only if all its records are present, so it is atomic (U6,
//! P7). Segments are retired oldest first, once a snapshot covers them, and later segments recycle their files (D23).
//!
//! With durability `disk`, the last segment is preallocated: padding follows its records, and later records overwrite it. In a
//! recycled file, the padding ends at a block boundary, and the old contents follow.
//!
//! # Crash recovery
//!
//! Records are written and synced in *commit groups*, one at a time. Each record stores how much of its segment
//! was synced when it was written. Replay can thus distinguish the torn tail of an unacknowledged commit group,
//! which it truncates, from damage to acknowledged records, which prevents a start. No later record covers
//! the last commit group, so the watermark shows whether that group may have been acknowledged. A replica whose log
//! is or may be shorter than its watermark recovers from the others before it votes (D10).
//!
//! # I/O errors are permanent (D5)
//!
//! After a failed write or fsync, the contents of the disk are unknown, and a second fsync may succeed
//! without writing anything. The storage therefore keeps returning the error, and the replica stops. For the
//! same reason, the next start rewrites every segment that is not known to be synced, because reads may return data that is not on disk.
//! A snapshot or a metadata file that does not fit is no such error, because nothing refers to its new file yet (D28).

mod appender;
mod handle;
mod history;
mod journal;
mod open;
mod own_write;
mod queue;
mod record;
mod replay;
mod saver;
mod segment;
mod snapshot_file;
mod space;
mod staging;
mod state_record;
mod stored_batches;
mod sync_mark;
mod syncer;
mod wal_index;
mod watermark;
mod worker;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use electrode::types::{OpNumber, ReplicaId};

pub use handle::Stepper;
pub(crate) use history::HistoryRecord;
pub(super) use open::{FoundLog, open};
pub(crate) use own_write::OwnWrite;
#[doc(hidden)]
pub(crate) use space::LogSpace;
pub(crate) use space::{POOL_UNITS, SEGMENT_UNITS};
pub(crate) use state_record::read_state_record;
pub(super) use sync_mark::SyncMark;

use super::files::{Files, UNIT_BYTES};
use super::{Durability, LOSS_WINDOW_DEFAULT, StorageError};
use crate::core::identity::Entropy;
use crate::core::log::LogEntry;
use crate::core::plant::PlantedBugs;
use crate::storage::layout;

/// The replica and configuration that the files belong to.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) id: ReplicaId,
    pub(super) config_hash: u64,
}

/// A batch, and the segment that holds it.
#[derive(Copy, Clone, Debug)]
struct BatchLocation {
    first: OpNumber,
    last: OpNumber,
    segment: u64,
    /// Approximate memory that replaying the batch takes at a restart.
    replay_bytes: u64,
}

impl BatchLocation {
    /// The approximate size of a batch's record header and index entries.
    const OVERHEAD_BYTES: u64 = 256;

    fn new(entry: &LogEntry, segment: u64) -> Self {
        let replay_bytes = entry.payload.len() as u64 + Self::OVERHEAD_BYTES;
        Self { first: entry.first, last: entry.last, segment, replay_bytes }
    }
}

/// Allocates unique numbers for snapshot files.
#[derive(Clone, Debug)]
struct FileNumbers(Arc<AtomicU64>);

impl FileNumbers {
    fn after(last: u64) -> Self {
        Self(Arc::new(AtomicU64::new(last)))
    }

    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// How a log is opened and written.
#[derive(Copy, Clone, Debug)]
pub(super) struct Options {
    /// `disk` or `process`.
    pub(super) mode: Durability,
    /// A [`Stepper`] does the background work instead of threads.
    pub(super) stepped: bool,
    /// The segment size at which the writer starts a new segment.
    pub(super) segment_bytes_max: u64,
    /// How long a write may stay unsynced.
    pub(super) loss_window: Duration,
    /// Whether, in `process` mode, the host restarted while the log had unsynced writes. Any recent segment may then be damaged.
    pub(super) lost_power: bool,
    /// Whether, in `process` mode, the replica starts by acknowledging after its sync (D19).
    pub(super) acks_after_sync: bool,
    pub(super) entropy: Entropy,
    pub(super) plants: PlantedBugs,
}

impl Options {
    pub(super) fn new(mode: Durability) -> Self {
        Self {
            mode,
            stepped: false,
            segment_bytes_max: SEGMENT_UNITS * UNIT_BYTES,
            loss_window: LOSS_WINDOW_DEFAULT,
            lost_power: false,
            acks_after_sync: false,
            entropy: super::state_file::host_entropy(),
            plants: PlantedBugs::NONE,
        }
    }
}

/// Returns whether the directory has a WAL segment.
pub(super) fn has_log(files: &dyn Files) -> Result<bool, StorageError> {
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    Ok(names.iter().any(|name| layout::is_segment(name)))
}
