//! What a replica keeps across its lives.
//!
//! In every durability mode: view, last normal view, incarnation and configuration, in `replica.json`, on disk
//! before the replica answers for a view (D3). With durability `disk` and `process` also the log and a snapshot.
//!
//! A data directory belongs to one replica, one configuration and one durability mode, and to one process at a
//! time. Its first life has to be asked for (`bootstrap`): without a state file a replica cannot tell a first
//! start from a lost disk (D6). `bootstrap` with a state file is a restart like any other, so that a supervisor
//! may repeat its command line; but then it does not notice either when the disk is lost. The other members turn
//! such a replica away if they have met it before; whoever has not cannot tell, and so a replica that begins anew
//! under an old name can cost the group what it acknowledged. Leave `--bootstrap` out of what is repeated. Who knows that the disk
//! is lost says so, and has a replacement ([`Empty::Lost`]).

mod checked;
pub mod disk;
mod durability;
pub mod encoder;
mod error;
pub mod files;
pub(crate) mod machine_file;
mod memory;
mod past_file;
mod process;
mod reader;
mod spare;
mod state_file;

use std::io::{Read, Take};
use std::mem::take;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use electrode::kept;
use electrode::types::{OpNumber, ReplicaId, View};

pub use disk::HistoryRecord;
pub use durability::Durability;
pub use error::StorageError;
pub use machine_file::check_machine;
pub use memory::MemoryStorage;
pub use process::{KernelLog, open as open_beside};
pub(crate) use reader::read_history;
pub use reader::{Contents, read};
pub use state_file::FILE as STATE_FILE;

use crate::core::log::LogEntry;
use crate::core::snapshot::{Snapshot, Staging};
use crate::core::{LogState, Memory, Past, ReplicaConfig};
use disk::{Found, Options, Owner};
use files::{Files, RealFiles};

/// Default of `loss_window_ms`.
pub(crate) const LOSS_WINDOW_DEFAULT: Duration = Duration::from_secs(1);

/// What is on disk before a replica answers for a view (D3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persisted {
    /// Index of the replica.
    pub id: ReplicaId,
    /// Number of this life.
    pub incarnation: u32,
    /// Incarnation of the first life that this directory knows of.
    pub born: u32,
    /// Current view.
    pub view: View,
    /// Last view in which the replica was in normal operation (U4).
    pub last_normal_view: View,
    /// Hash of the configuration.
    pub config_hash: u64,
    /// Incarnation in which the memory of each member begins that was met; 0, or too short: never met (D6).
    pub met: Vec<u32>,
}

/// What is on disk of the log, or with durability `process` in files. Durability `memory` has no such thing: all zero.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Last op of the log that is on disk. It falls when an installed log is shorter.
    pub durable: OpNumber,
    /// Op of the newest snapshot on disk.
    pub snapshot: OpNumber,
}

/// Keeps what one replica must not forget.
pub trait Storage: Send {
    /// D3: on disk when it returns, and with it all that was appended before (P6: the last normal view never
    /// overtakes its log).
    fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError>;

    /// D6: that a member was met whose memory begins in this incarnation is on disk when it returns.
    fn save_member(&mut self, peer: ReplicaId, born: u32) -> Result<(), StorageError>;

    /// D7: on disk when it returns. One that keeps nothing passes for a member of the first release.
    fn save_past(&mut self, _past: &Past) -> Result<(), StorageError> {
        Ok(())
    }

    /// Queues what the replica knows to be committed, like [`Self::enqueue`] (D17). With `sync`, it is on disk before any later write to the log.
    fn save_history(&mut self, _record: &HistoryRecord, _sync: bool) {}

    /// Queues a batch behind the log; [`Storage::poll`] tells when it is on disk. Blocks while too much is
    /// queued.
    fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError>;

    /// Like [`Self::append`], but writing may wait for [`Self::start_writing`], so that a burst of batches shares one sync.
    fn enqueue(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        self.append(entry)
    }

    /// Ends a burst of [`Self::enqueue`].
    fn start_writing(&mut self) {}

    /// Replaces all after `keep` by `entries`, and all up to its op by the snapshot, if there is one; on disk
    /// when it returns. After a crash either the old log is found or the new one, never a mixture (U6; P5,
    /// P6, P7). The new log is that of `view`: if it is found, so is a last normal view of at least this, or the
    /// replica would take it for the log of an older view.
    fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Bytes)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError>;

    /// Returns a reader of the snapshot with which the storage was opened, limited to its length. Call it once, before any write.
    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError> {
        Ok(None)
    }

    /// Takes the bytes of incoming snapshots as they arrive. By default they are collected in memory for [`Storage::install`].
    fn snapshot_staging(&self) -> Staging {
        Staging::default()
    }

    /// Writes a snapshot in the background; the log up to its op is deleted once it is on disk. A newer one
    /// takes the place of one that has not begun.
    fn snapshot(&mut self, op: OpNumber, bytes: Bytes) -> Result<(), StorageError>;

    /// The same with a state that is written down on the way to the disk, so that there is no copy of it in memory. One that cannot
    /// do so gives it back, and gets the bytes by [`Storage::snapshot`].
    fn write_snapshot(&mut self, snapshot: Box<Snapshot>) -> Result<Option<Box<Snapshot>>, StorageError> {
        Ok(Some(snapshot))
    }

    /// Why a state could not be written down, once: that snapshot will never be there.
    fn snapshot_failure(&mut self) -> Option<String> {
        None
    }

    /// Whether the stored log is still smaller than the stored snapshot, so that a new snapshot would write more than it frees.
    fn is_snapshot_premature(&self) -> bool {
        false
    }

    /// What is on disk by now. An error in the background comes out here, and everywhere else from then on
    /// (D5: nothing is tried again).
    fn poll(&mut self) -> Result<Progress, StorageError>;

    /// Writes what is queued, and nothing after that.
    fn end(&mut self) {}

    /// Readable when [`Storage::poll`] has news.
    fn fd(&self) -> Option<BorrowedFd<'_>>;
}

/// What it means that there is no `replica.json`.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum Empty {
    /// An error: there should be one (D6).
    #[default]
    Wrong,
    /// The replica has never run.
    New,
    /// It has, and what it kept is lost: it asks the others for everything (D9).
    Lost,
}

impl From<bool> for Empty {
    fn from(is_new: bool) -> Self {
        if is_new { Self::New } else { Self::Wrong }
    }
}

/// A storage, and what it found.
pub struct Opened {
    /// For this life.
    pub storage: Box<dyn Storage>,
    /// Whether this is the replica's first life: whatever life came before, it came to nothing.
    pub first_life: bool,
    /// The state, with this life's incarnation, on disk.
    pub persisted: Persisted,
    /// What it knows of lives, this one among them, on disk (D7).
    pub past: Past,
    /// The log behind the snapshot, on disk. The first batch may begin at or before the snapshot's op.
    pub log: Vec<LogEntry>,
    /// The snapshot, if there is one.
    pub snapshot: Option<(OpNumber, Bytes)>,
    /// What was repaired, one line each, for the operator.
    pub warnings: Vec<String>,
    /// Durability `process`: the part of the log that the kernel has.
    pub kernel_log: Option<KernelLog>,
}

impl Opened {
    /// Moves the directory's identity into `config`, and returns its views and log.
    pub(crate) fn load_into(&mut self, config: &mut ReplicaConfig) -> Memory {
        let Persisted { born, view, last_normal_view, .. } = self.persisted;
        (config.born, config.met, config.past) = (born, take(&mut self.persisted.met), take(&mut self.past));
        match config.durable {
            _ if self.first_life => Memory::Nothing,
            true => Memory::Log {
                view,
                last_normal_view,
                snapshot: self.snapshot.take(),
                log: take(&mut self.log),
            },
            false => Memory::View { view, last_normal_view },
        }
    }

    fn new(storage: Box<dyn Storage>, first_life: bool, persisted: Persisted, past: Past) -> Self {
        Self {
            storage,
            first_life,
            persisted,
            past,
            log: Vec::new(),
            snapshot: None,
            warnings: Vec::new(),
            kernel_log: None,
        }
    }
}

/// Opens the data directory `dir` for the next life of replica `id`; `true` for `empty` is [`Empty::New`].
pub fn open(
    dir: &Path,
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
    empty: impl Into<Empty>,
) -> Result<Opened, StorageError> {
    if mode == Durability::Process {
        return process::open(dir, Path::new(kept::DIR), id, config_hash, empty);
    }
    open_files(Arc::new(RealFiles::open(dir)?), mode, id, config_hash, empty)
}

/// Like [`open`], but only verifies the snapshot. Its bytes come from [`Storage::open_snapshot`], not from [`Opened::snapshot`].
pub(crate) fn open_streaming(
    dir: &Path,
    kernel_logs: &Path,
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
    empty: Empty,
    loss_window: Duration,
) -> Result<Opened, StorageError> {
    let (files, owner) = (Arc::new(RealFiles::open(dir)?), Owner { id, config_hash });
    let options = Options { streams_snapshot: true, ..Options::new(mode) };
    match mode {
        Durability::Memory => MemoryStorage::open(files, id, config_hash, empty),
        Durability::Disk => Ok(disk::open(files, owner, empty, options)?.0),
        Durability::Process => {
            let options = Options { loss_window, ..options };
            Ok(process::open_files(files, process::place(dir, kernel_logs), owner, empty, options)?.0)
        }
    }
}

/// What is left of a log: the snapshot, and the batches behind it.
pub type Salvaged = (Option<(OpNumber, Bytes)>, Vec<LogEntry>);

/// What can be read of the log in a directory that [`open`] refuses as damaged, up to the damage. Changes nothing. More may have been acknowledged.
pub fn salvage(dir: &Path, id: ReplicaId, config_hash: u64) -> Result<Salvaged, StorageError> {
    let (files, owner) = (RealFiles::open_read_only(dir)?, Owner { id, config_hash });
    let found = Found::read(&files, owner, 0, true)?;
    let is_damaged = found.state == LogState::Incomplete;
    match found.into_log(&files, owner)? {
        (None, log) if log.is_empty() && is_damaged => Err(StorageError::NoLog { path: dir.to_owned() }),
        salvaged => Ok(salvaged),
    }
}

/// [`open`] on a directory of another kind, which durability `process` cannot do with: there is no kernel's log beside it.
pub fn open_files(
    files: Arc<dyn Files>,
    mode: Durability,
    id: ReplicaId,
    config_hash: u64,
    empty: impl Into<Empty>,
) -> Result<Opened, StorageError> {
    match mode {
        Durability::Memory => MemoryStorage::open(files, id, config_hash, empty.into()),
        Durability::Disk => disk::open(files, Owner { id, config_hash }, empty.into(), Options::new(mode))
            .map(|(opened, _)| opened),
        Durability::Process => Err(StorageError::Unsupported(mode)),
    }
}

/// Opens a storage of durability `disk` whose background work is done only by the [`disk::Stepper`]: for the
/// simulation, where everything must happen in a known order. Segments of `segment_bytes_max` bytes let it see
/// the end of one.
pub fn open_stepped(
    files: Arc<dyn Files>,
    id: ReplicaId,
    config_hash: u64,
    empty: impl Into<Empty>,
    segment_bytes_max: u64,
) -> Result<(Opened, disk::Stepper), StorageError> {
    let options = Options { stepped: true, segment_bytes_max, ..Options::new(Durability::Disk) };
    disk::open(files, Owner { id, config_hash }, empty.into(), options)
        .map(|(opened, stepper)| (opened, stepper.expect("asked for")))
}

/// Like [`open_stepped`], for either mode with a log, and with a simulated date and random number.
#[cfg(feature = "simulation")]
pub(crate) fn open_simulated(
    files: files::SimFiles,
    mode: Durability,
    config: &ReplicaConfig,
    empty: Empty,
    entropy: crate::core::identity::Entropy,
) -> Result<(Opened, disk::Stepper), StorageError> {
    let (files, owner) = (Arc::new(files), Owner { id: config.me, config_hash: config.config_hash });
    // The loss window is measured in real time.
    let options = Options {
        stepped: true,
        segment_bytes_max: 2048,
        loss_window: Duration::MAX,
        entropy,
        ..Options::new(mode)
    };
    let (opened, stepper) = match mode {
        Durability::Process => process::open_files(files, "/dev/null/log".into(), owner, empty, options)?,
        _ => disk::open(files, owner, empty, options)?,
    };
    Ok((opened, stepper.expect("the storage is stepped")))
}

#[cfg(test)]
mod tests;
