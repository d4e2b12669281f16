//! The work in the background, in steps: a writer for the log, and a second worker for what takes long and can
//! wait, which is snapshots and deleting. Threads or the simulation call the steps.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::history::HistoryFile;
use super::journal::Journal;
use super::queue::{Command, Shared};
use super::snapshot_file::{self, NotWritten, SnapshotRef, Source};
use super::watermark::Watermark;
use super::{Numbers, Owner};
use crate::machine::message_of;
use crate::storage::files::{Files, remove_in_order};
use crate::storage::{Durability, Progress, StorageError};

/// Writes the log.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) journal: Journal,
    pub(super) files: Arc<dyn Files>,
    pub(super) watermark: Watermark,
    pub(super) history: HistoryFile,
    pub(super) mode: Durability,
}

impl Writer {
    /// One group: writes and syncs all that is queued by now. False if there was nothing to do, or nothing
    /// will ever be done again.
    pub(super) fn step(&mut self) -> bool {
        let commands = {
            let mut queue = self.shared.lock();
            if queue.failed.is_some() || queue.commands.is_empty() {
                return false;
            }
            queue.bytes = 0;
            std::mem::take(&mut queue.commands)
        };
        let count = commands.len() as u64;
        match self.group(commands) {
            Ok((progress, mut garbage)) => {
                let mut queue = self.shared.lock();
                queue.progress = progress;
                queue.is_snapshot_premature = self.journal.is_snapshot_premature();
                queue.done += count;
                if self.mode == Durability::Disk {
                    self.shared.delete(&mut queue, std::mem::take(&mut garbage));
                }
                if queue.backlog.add(self.journal.end().segment, garbage) {
                    self.shared.to_sync.notify_one();
                }
                self.shared.tell(&mut queue);
                if self.shared.has_writer() {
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

    fn group(&mut self, commands: VecDeque<Command>) -> Result<(Progress, Vec<String>), StorageError> {
        let mut answers = Vec::new();
        for command in commands {
            match command {
                Command::Append(entry) => self.journal.append(&entry)?,
                Command::Adopt(snapshot) => self.journal.adopt(snapshot)?,
                Command::History { record, sync } => self.history.write(&*self.files, &record, sync)?,
                Command::Install(install) => {
                    match self.journal.install(install.view, install.keep, install.snapshot, &install.entries)
                    {
                        Ok(()) => answers.push((install.done, None)),
                        // The caller's mistake, nothing has happened.
                        Err(error @ StorageError::NotContiguous { .. }) => {
                            answers.push((install.done, Some(error)));
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        let progress = self.journal.commit()?;
        self.watermark.advance(&*self.files, self.journal.end())?;
        for (done, refused) in answers {
            // Nobody waits any more if the replica is going down.
            let _ = done.send(refused.map_or(Ok(progress), Err));
        }
        Ok((progress, self.journal.take_garbage()))
    }
}

/// Writes snapshots and deletes files.
pub(super) struct Housekeeper {
    pub(super) shared: Arc<Shared>,
    pub(super) files: Arc<dyn Files>,
    pub(super) owner: Owner,
    pub(super) numbers: Numbers,
}

impl Housekeeper {
    /// One snapshot, or all that is to be deleted. False as in [`Writer::step`].
    pub(super) fn step(&mut self) -> bool {
        let (garbage, snapshot) = {
            let mut queue = self.shared.lock();
            if queue.failed.is_some() || (queue.garbage.is_empty() && queue.snapshot.is_none()) {
                return false;
            }
            (std::mem::take(&mut queue.garbage), queue.snapshot.take())
        };
        let removed = remove_in_order(&*self.files, &Vec::from(garbage));
        let written =
            removed.map_err(NotWritten::from).and_then(|()| snapshot.map(|s| self.write(s)).transpose());
        match written {
            Ok(Some(snapshot)) => {
                let mut queue = self.shared.lock();
                self.shared.push(&mut queue, Command::Adopt(snapshot));
                true
            }
            Ok(None) => true,
            Err(NotWritten::State(error)) => {
                let mut queue = self.shared.lock();
                queue.unwritten = Some(error.to_string());
                self.shared.tell(&mut queue);
                true
            }
            Err(NotWritten::Storage(error)) => {
                self.shared.fail(error);
                false
            }
        }
    }

    fn write(&self, snapshot: Source) -> Result<SnapshotRef, NotWritten> {
        let number = self.numbers.next();
        match snapshot {
            Source::Encoded(op, bytes) => {
                Ok(snapshot_file::write(&*self.files, self.owner, number, op, &bytes)?)
            }
            Source::State(state) => {
                // A replica that ends does not wait for what its log has as well.
                let go_on = || match self.shared.lock().closing {
                    true => Err(io::ErrorKind::BrokenPipe.into()),
                    false => Ok(()),
                };
                let write = || snapshot_file::write_state(&*self.files, self.owner, number, *state, go_on);
                let written = catch_unwind(AssertUnwindSafe(write))
                    .unwrap_or_else(|panic| Err(io::Error::other(message_of(&*panic)).into()));
                if matches!(written, Err(NotWritten::State(_))) {
                    snapshot_file::discard(&*self.files, number)?;
                }
                written
            }
        }
    }
}
