//! The background workers: one writes the log, and one does the slow work of writing snapshots and deleting
//! files. Their `step` methods are called by the storage's threads, or directly by a simulation.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::history::HistoryFile;
use super::journal::Journal;
use super::queue::{Command, Shared};
use super::snapshot_file::{self, SnapshotRef, SnapshotWriteError};
use super::space::LogSpace;
use super::state_record::StateRecordFile;
use super::watermark::Watermark;
use super::{FileNumbers, Owner};
use crate::core::log::LogEntry;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::snapshot::Snapshot;
use crate::machine::panic_message;
use crate::storage::files::Files;
use crate::storage::{Completion, Durability, Progress, StorageError};

/// Writes the log.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) journal: Journal,
    pub(super) files: Arc<dyn Files>,
    pub(super) watermark: Watermark,
    pub(super) history: HistoryFile,
    pub(super) state_record: StateRecordFile,
    pub(super) mode: Durability,
    /// The batches of the last commit group. Releasing their shared payloads is slow, so it follows the replica's wake-up.
    pub(super) written: Vec<LogEntry>,
}

impl Writer {
    /// Writes all queued commands as one commit group, and wakes the replica. Returns false if there were none or the storage has failed.
    pub(super) fn step(&mut self) -> bool {
        self.step_until(u64::MAX)
    }

    /// Like [`Self::step`], but stops once `total` commands are done since the storage was opened.
    pub(super) fn step_until(&mut self, total: u64) -> bool {
        let has_committed = self.commit_queued(total);
        if has_committed && self.shared.has_writer() {
            self.shared.signal(&mut self.shared.lock());
        }
        self.written.clear();
        has_committed
    }

    pub(super) fn commit_queued(&mut self, total: u64) -> bool {
        let commands = {
            let mut queue = self.shared.lock();
            let count = total.saturating_sub(queue.done).min(queue.commands.len() as u64) as usize;
            if queue.failed.is_some() || count == 0 {
                return false;
            }
            let later = queue.commands.split_off(count);
            std::mem::replace(&mut queue.commands, later)
        };
        let (count, end) = (commands.len() as u64, self.journal.end());
        match self.commit_group(commands) {
            Ok((progress, mut garbage)) => {
                let mut queue = self.shared.lock();
                queue.progress = progress;
                queue.log_syncs += u64::from(self.mode == Durability::Disk && self.journal.end() != end);
                queue.snapshot_bytes = self.journal.snapshot_bytes();
                queue.is_snapshot_premature = self.journal.is_snapshot_premature();
                queue.done += count;
                if self.mode == Durability::Disk {
                    self.shared.delete(&mut queue, std::mem::take(&mut garbage));
                }
                if queue.backlog.add(self.journal.end(), garbage) {
                    self.shared.syncer_wakeup.notify_one();
                }
                if std::mem::take(&mut queue.is_awaited) {
                    self.shared.done.notify_all();
                }
                true
            }
            Err(error) => {
                self.shared.fail(error);
                false
            }
        }
    }

    fn commit_group(&mut self, commands: VecDeque<Command>) -> Result<(Progress, Vec<String>), StorageError> {
        let mut replies = Vec::new();
        self.written.clear();
        for command in commands {
            match command {
                Command::Append(entry) => {
                    self.journal.append(&entry)?;
                    self.written.push(entry);
                }
                Command::RecordSnapshot(snapshot) => self.journal.record_snapshot(snapshot)?,
                Command::History { record, sync } => {
                    self.history.write(&*self.files, &record, sync)?;
                    self.state_record.write(&*self.files, record.timeline, record.state)?;
                }
                // Replace the log's suffix after op `keep`.
                Command::Install(install) => {
                    match self.journal.install(install.view, install.keep, install.snapshot, &install.entries)
                    {
                        Ok(()) => replies.push((install.done, None)),
                        // The arguments were invalid, and nothing was written.
                        Err(error @ StorageError::NotContiguous { .. }) => {
                            replies.push((install.done, Some(error)));
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        let progress = self.journal.commit()?;
        self.watermark.advance(&*self.files, self.journal.end())?;
        for (done, rejection) in replies {
            // The receiver is gone if the replica is stopping.
            let _ = done.send(rejection.map_or(Ok(progress), Err));
        }
        Ok((progress, self.journal.take_garbage()))
    }
}

/// Writes snapshots and retires obsolete files.
pub(super) struct Housekeeper {
    pub(super) shared: Arc<Shared>,
    pub(super) files: Arc<dyn Files>,
    pub(super) owner: Owner,
    pub(super) numbers: FileNumbers,
    pub(super) space: LogSpace,
    pub(super) plants: PlantedBugs,
}

impl Housekeeper {
    /// Retires the obsolete files and writes the pending snapshot. Returns false if there was no work or the storage has failed.
    pub(super) fn step(&mut self) -> bool {
        let (garbage, snapshot) = {
            let mut queue = self.shared.lock();
            let can_start = queue.can_start_snapshot();
            if queue.failed.is_some() || (queue.garbage.is_empty() && !can_start) {
                return false;
            }
            (Vec::from(queue.garbage.clone()), queue.snapshot.take_if(|_| can_start))
        };
        let retired = self.space.retire(&*self.files, &garbage);
        self.shared.lock().garbage.drain(..garbage.len());
        let written = retired
            .map_err(SnapshotWriteError::from)
            .and_then(|()| snapshot.map(|s| self.write(*s)).transpose());
        match written {
            Ok(Some(snapshot)) => {
                let mut queue = self.shared.lock();
                self.shared.push(&mut queue, Command::RecordSnapshot(snapshot));
                true
            }
            Ok(None) => true,
            Err(SnapshotWriteError::State(error)) => {
                let mut queue = self.shared.lock();
                queue.snapshot_failure = Some(Completion::SnapshotFailed(error.to_string()));
                self.shared.signal(&mut queue);
                true
            }
            Err(SnapshotWriteError::Storage(error))
                if error.is_out_of_space() && !self.plants.has(PlantedBug::UnfittingSnapshotIsFatal) =>
            {
                let mut queue = self.shared.lock();
                queue.snapshot_failure = Some(Completion::SnapshotDiscarded);
                self.shared.signal(&mut queue);
                true
            }
            Err(SnapshotWriteError::Storage(error)) => {
                self.shared.fail(error);
                false
            }
        }
    }

    fn write(&self, state: Snapshot) -> Result<SnapshotRef, SnapshotWriteError> {
        let number = self.numbers.next();

        // A shutdown cancels the snapshot, because the log still holds its ops.
        let check_cancelled = || match self.shared.lock().closing {
            true => Err(io::ErrorKind::BrokenPipe.into()),
            false => Ok(()),
        };
        let write = || snapshot_file::write_state(&*self.files, self.owner, number, state, check_cancelled);
        let written = catch_unwind(AssertUnwindSafe(write))
            .unwrap_or_else(|panic| Err(io::Error::other(panic_message(&*panic)).into()));
        match &written {
            Err(SnapshotWriteError::Storage(error)) if !error.is_out_of_space() => {}
            Err(_) => snapshot_file::discard(&*self.files, number)?,
            Ok(_) => {}
        }
        written
    }
}
