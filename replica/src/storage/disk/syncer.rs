//! Background syncs of the files that a commit does not wait for: the commit history in both modes, the log
//! in `process` mode, and the watermark (how much of the log may have been acknowledged) in `disk` mode.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::queue::Shared;
use super::{history, segment, watermark};
use crate::storage::files::Files;
use crate::storage::{Durability, StorageError};

/// The number of syncs per loss window, which is the longest time that a write may stay unsynced. Starting
/// early leaves time for the sync itself.
pub(super) const SYNCS_PER_WINDOW: u32 = 4;

/// Writes that no sync covers yet.
#[derive(Default)]
pub(super) struct Backlog {
    /// Time of the oldest write that waits for a sync to start.
    waiting_since: Option<Instant>,
    /// Time of the oldest write that the running sync covers.
    syncing_since: Option<Instant>,
    /// The segment that the log ends in.
    segment: u64,
    /// Files that the waiting writes make obsolete. They stay until those writes are durable (D11).
    obsolete: Vec<String>,
}

impl Backlog {
    /// Records a write. Returns whether it is the first since a sync started.
    pub(super) fn add(&mut self, segment: u64, obsolete: Vec<String>) -> bool {
        self.segment = segment;
        self.obsolete.extend(obsolete);
        let is_first = self.is_empty();
        self.waiting_since.get_or_insert_with(Instant::now);
        is_first
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting_since.is_none()
    }

    /// Age of the oldest write that is not durable.
    pub(super) fn age(&self) -> Duration {
        self.syncing_since.or(self.waiting_since).map_or(Duration::ZERO, |since| since.elapsed())
    }
}

pub(super) struct Syncer {
    pub(super) shared: Arc<Shared>,
    pub(super) files: Arc<dyn Files>,
    pub(super) mode: Durability,
    /// The segment that the log ended in at the last sync.
    pub(super) segment: u64,
}

impl Syncer {
    /// Syncs everything written so far. An error fails the storage permanently (D5).
    pub(super) fn step(&mut self) {
        let (last, obsolete) = {
            let mut queue = self.shared.lock();
            if queue.failed.is_some() || queue.backlog.is_empty() {
                return;
            }
            let backlog = &mut queue.backlog;
            backlog.syncing_since = backlog.waiting_since.take();
            (backlog.segment, std::mem::take(&mut backlog.obsolete))
        };
        let synced = match self.mode {
            Durability::Process => sync_segments(&*self.files, self.segment, last),
            _ => sync_file(&*self.files, watermark::FILE),
        };
        if let Err(error) = synced.and_then(|()| sync_file(&*self.files, history::FILE)) {
            return self.shared.fail(error);
        }
        self.segment = last;
        let mut queue = self.shared.lock();
        queue.backlog.syncing_since = None;
        self.shared.delete(&mut queue, obsolete);
    }
}

/// Syncs the segments `first..=last`, and also the directory if segments were created after `first`.
pub(super) fn sync_segments(files: &dyn Files, first: u64, last: u64) -> Result<(), StorageError> {
    (first..=last).try_for_each(|number| sync_file(files, &segment::name(number)))?;
    if first < last {
        files.sync_dir().map_err(StorageError::io("syncing", files.path("")))?;
    }
    Ok(())
}

fn sync_file(files: &dyn Files, name: &str) -> Result<(), StorageError> {
    files.sync_file(name).map_err(StorageError::io("syncing", files.path(name)))
}
