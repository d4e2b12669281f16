//! Background syncs. In `process` mode, the syncer syncs the log as often as its [`SyncPolicy`] asks. In both
//! modes, it syncs the metadata that a commit does not wait for: the commit history, and the sync mark or watermark.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::queue::Shared;
use super::sync_mark::SyncMarkFile;
use super::watermark::Position;
use crate::ambient;
use crate::storage::files::Files;
use crate::storage::layout;
use crate::storage::{Progress, StorageError, SyncPolicy, SyncStatus};

/// The number of syncs per loss window, which is the longest time that a write may stay unsynced. Starting
/// early leaves time for the sync itself.
const SYNCS_PER_WINDOW: u32 = 4;

/// The syncer's pending work, and how far it has got.
pub(super) struct Backlog {
    pub(super) policy: SyncPolicy,
    /// The longest time between a write and the start of its sync.
    interval: Duration,
    /// Time of the oldest write to the log that waits for a sync to start.
    waiting_since: Option<Instant>,
    /// Time of the oldest write that the running sync covers.
    syncing_since: Option<Instant>,
    /// Time of the oldest write that the metadata on disk does not reflect.
    metadata_since: Option<Instant>,
    /// Where the written log ends.
    end: Position,
    synced: Progress,
    /// The flag in the sync mark, or `None` while it is being changed.
    stored_flag: Option<bool>,
    /// Files that the waiting writes make obsolete. They stay until those writes are durable (D11).
    obsolete: Vec<String>,
    /// Whether a snapshot waits for the deletion of those files.
    pub(super) delays_snapshot: bool,
}

impl Backlog {
    /// Creates the backlog of a log that is synced up to its `end`.
    pub(super) fn new(end: Position, synced: Progress, acks_after_sync: bool, loss_window: Duration) -> Self {
        Self {
            policy: SyncPolicy { acks_after_sync, ..SyncPolicy::default() },
            interval: loss_window / SYNCS_PER_WINDOW,
            waiting_since: None,
            syncing_since: None,
            metadata_since: None,
            end,
            synced,
            stored_flag: Some(acks_after_sync),
            obsolete: Vec::new(),
            delays_snapshot: false,
        }
    }

    /// Records a commit group. Returns whether the syncer needs a wake-up.
    pub(super) fn add(&mut self, end: Position, obsolete: Vec<String>) -> bool {
        let before = (self.waiting_since, self.metadata_since);
        if std::mem::replace(&mut self.end, end) != end {
            self.waiting_since.get_or_insert_with(ambient::now);
        }
        self.metadata_since.get_or_insert_with(ambient::now);
        self.obsolete.extend(obsolete);
        before != (self.waiting_since, self.metadata_since)
    }

    pub(super) fn has_obsolete_files(&self) -> bool {
        !self.obsolete.is_empty()
    }

    /// Returns the time until the next sync is due, or `None` if there is nothing to sync.
    pub(super) fn due_in(&self) -> Option<Duration> {
        if self.delays_snapshot {
            return Some(Duration::ZERO);
        }
        let log = self.waiting_since.map(|since| self.policy.delay.saturating_sub(ambient::elapsed(since)));
        log.into_iter().chain(self.metadata_due_in()).min()
    }

    /// Whether a sync is due, regardless of the clock.
    #[cfg(test)]
    pub(super) fn is_urgent(&self) -> bool {
        self.stored_flag != Some(self.policy.acks_after_sync)
            || self.policy.delay.is_zero() && self.waiting_since.is_some()
    }

    fn metadata_due_in(&self) -> Option<Duration> {
        if self.stored_flag != Some(self.policy.acks_after_sync) {
            return Some(Duration::ZERO);
        }
        self.metadata_since.map(|since| self.interval.saturating_sub(ambient::elapsed(since)))
    }

    pub(super) fn status(&self) -> SyncStatus {
        let is_settled = self.stored_flag == Some(self.policy.acks_after_sync);
        SyncStatus {
            has_unlinked_files: false,
            synced: self.synced.durable,
            snapshot: self.synced.snapshot,
            acks_early: is_settled && !self.policy.acks_after_sync,
            is_power_safe: is_settled && self.policy.acks_after_sync,
            unsynced_since: self.syncing_since.or(self.waiting_since),
        }
    }
}

pub(super) struct Syncer {
    pub(super) shared: Arc<Shared>,
    pub(super) files: Arc<dyn Files>,
    /// `None` in `disk` mode, where the writer syncs the log.
    pub(super) mark: Option<SyncMarkFile>,
    /// Where the log ended at the last sync.
    pub(super) synced: Position,
}

impl Syncer {
    /// Syncs everything written so far. Unless `is_forced`, the metadata waits until it is due. An error fails
    /// the storage permanently (D5).
    pub(super) fn step(&mut self, is_forced: bool) {
        if let Err(error) = self.try_step(is_forced) {
            self.shared.fail(error);
        }
    }

    fn try_step(&mut self, is_forced: bool) -> Result<(), StorageError> {
        let mut queue = self.shared.lock();
        if queue.failed.is_some() {
            return Ok(());
        }
        // The flag is read together with the log's end, so this sync covers every early ack before it (D19).
        let (progress, backlog) = (queue.progress, &mut queue.backlog);
        let (end, flag, obsolete) = (backlog.end, backlog.policy.acks_after_sync, backlog.obsolete.len());
        backlog.delays_snapshot = false;
        let syncs_metadata = backlog.metadata_due_in().is_some_and(|left| is_forced || left.is_zero());
        backlog.syncing_since = backlog.waiting_since.take();
        backlog.metadata_since.take_if(|_| syncs_metadata);
        let changes_flag = backlog.stored_flag.take_if(|stored| *stored != flag).is_some();
        drop(queue);

        let syncs_log = self.mark.is_some() && end != self.synced;
        if syncs_log {
            sync_segments(&*self.files, self.synced.segment, end.segment)?;
            self.synced = end;
        }
        let mut queue = self.shared.lock();
        (queue.backlog.syncing_since, queue.backlog.synced) = (None, progress);
        let obsolete = queue.backlog.obsolete.drain(..obsolete).collect();
        self.shared.delete(&mut queue, obsolete);
        if syncs_log {
            queue.log_syncs += 1;
            self.shared.signal(&mut queue);
        }
        drop(queue);

        if syncs_metadata {
            sync_file(&*self.files, layout::HISTORY_FILE)?;
            match &mut self.mark {
                Some(mark) => mark.write(&*self.files, end, flag)?,
                None => sync_file(&*self.files, layout::WATERMARK_FILE)?,
            }
        }
        if changes_flag {
            let mut queue = self.shared.lock();
            queue.backlog.stored_flag = Some(flag);
            self.shared.signal(&mut queue);
        }
        Ok(())
    }
}

/// Syncs the segments `first..=last`, and also the directory if segments were created after `first`.
pub(super) fn sync_segments(files: &dyn Files, first: u64, last: u64) -> Result<(), StorageError> {
    (first..=last).try_for_each(|number| sync_file(files, &layout::segment_name(number)))?;
    if first < last {
        files.sync_dir().map_err(StorageError::io("syncing", files.path("")))?;
    }
    Ok(())
}

fn sync_file(files: &dyn Files, name: &str) -> Result<(), StorageError> {
    files.sync_file(name).map_err(StorageError::io("syncing", files.path(name)))
}
