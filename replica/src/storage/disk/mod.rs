//! Durability `disk`: log and snapshots on disk. Durability `process` writes the same files and syncs the log in the background.
//!
//! # Files
//!
//! | name | |
//! |---|---|
//! | `replica.json` | the state (D3) |
//! | `past.json`, `starts.json` | incarnations and start IDs (D7) |
//! | `history` | what is known to be committed (D17) |
//! | `watermark` | how much of the log may have been acknowledged (D10) |
//! | `wal-N` | segments of the log, in a row; only the last one grows, a new one is begun at 16 MiB |
//! | `snapshot-N` | the snapshot that the log refers to last |
//! | `*.damaged-N` | unusable files, set aside for the operator |
//! | `*.new` | not finished; removed at start |
//!
//! # The log is a list of changes
//!
//! Records are only appended, and never change. A record is a batch, a note that a snapshot of this log
//! is on disk, or an *installation*: how many ops to keep, the snapshot that goes with it, and the batches that
//! follow. An installation counts only with all its records, so there is no moment between the old log and the
//! new one (U6, P7), and its snapshot file, which was written before, has no effect without them. Segments are
//! deleted from the oldest on, once a snapshot covers what they hold.
//!
//! With durability `disk`, the last segment is preallocated: padding follows its records, and later records overwrite it. Versions
//! 0.1.0 and 0.1.1 cut the padding off as a torn tail.
//!
//! # What a crash may leave
//!
//! Records are gathered, written and synced as a group; the next group begins after the sync. Each record says
//! how much of its segment was synced when it was written. So after a crash the reader can tell two things
//! apart that look alike: the torn end of a group that was never acknowledged, which is cut off, and damage to
//! what had been acknowledged, with which a replica must not start. At the end of the log the watermark tells them apart. A
//! replica whose log is shorter than its watermark, or may be, recovers from the others before it votes (D10).
//!
//! # What fails, stays failed (D5)
//!
//! After a failed write or fsync nobody knows what is on disk, and a second fsync may succeed without having
//! written anything. The storage returns that error for ever; the replica stops. For the same reason the
//! last segment is written anew at the next start: what a read shows need not be on disk.

mod appender;
mod handle;
mod history;
mod journal;
mod ledger;
mod open;
mod queue;
mod record;
mod replay;
mod segment;
mod snapshot_file;
mod staging;
mod syncer;
mod watermark;
mod worker;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use electrode::types::{OpNumber, ReplicaId};

pub use handle::Stepper;
pub use history::HistoryRecord;
pub(super) use open::{Found, open};

use super::files::Files;
use super::{Durability, LOSS_WINDOW_DEFAULT, StorageError};
use crate::core::identity::Entropy;
use crate::core::log::LogEntry;

/// Whose files these are.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) id: ReplicaId,
    pub(super) config_hash: u64,
}

/// A batch, and the segment that holds it.
#[derive(Copy, Clone, Debug)]
struct Placed {
    first: OpNumber,
    last: OpNumber,
    segment: u64,
    /// Approximate memory that replaying the batch takes at a restart.
    replay_bytes: u64,
}

impl Placed {
    /// The record header and the index entries of a batch.
    const OVERHEAD_BYTES: u64 = 256;

    fn new(entry: &LogEntry, segment: u64) -> Self {
        let replay_bytes = entry.payload.len() as u64 + Self::OVERHEAD_BYTES;
        Self { first: entry.first, last: entry.last, segment, replay_bytes }
    }
}

/// Numbers for snapshot files, none given out twice.
#[derive(Clone, Debug)]
struct Numbers(Arc<AtomicU64>);

impl Numbers {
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
    /// Length from which the next group goes to a new segment.
    pub(super) segment_bytes_max: u64,
    /// How long a write may stay unsynced.
    pub(super) loss_window: Duration,
    /// `process`: the host restarted while the log had unsynced writes, so any of its later segments may be damaged.
    pub(super) lost_power: bool,
    /// The snapshot's bytes are left to [`super::Storage::open_snapshot`].
    pub(super) streams_snapshot: bool,
    pub(super) entropy: Entropy,
}

impl Options {
    pub(super) fn new(mode: Durability) -> Self {
        Self {
            mode,
            stepped: false,
            segment_bytes_max: 16 << 20,
            loss_window: LOSS_WINDOW_DEFAULT,
            lost_power: false,
            streams_snapshot: false,
            entropy: super::state_file::host_entropy(),
        }
    }
}

/// Whether there are files of a log.
pub(super) fn has_log(files: &dyn Files) -> Result<bool, StorageError> {
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    Ok(names.iter().any(|name| segment::number(name).is_some()))
}
