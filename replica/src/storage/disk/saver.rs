//! Performs the [saves](Save), which wait for the disk.

use std::sync::{Arc, Mutex, PoisonError, mpsc};

use electrode::types::OpNumber;

use super::queue::{Command, InstallRequest, Shared};
use super::staging::StagingArea;
use super::syncer::Syncer;
use super::worker::Writer;
use crate::storage::files::Files;
use crate::storage::state_file::StateFile;
use crate::storage::{Save, StorageError};
use crate::util::lock;

/// The parts of the storage that a save's thread shares with the driver's.
pub(super) struct Saver {
    pub(super) files: Arc<dyn Files>,
    pub(super) state: Mutex<StateFile>,
    pub(super) staging: Mutex<StagingArea>,
    pub(super) shared: Arc<Shared>,
    pub(super) writer: Arc<Mutex<Writer>>,
    pub(super) has_writer_thread: bool,
    pub(super) syncer: Arc<Mutex<Syncer>>,
}

impl Saver {
    /// Returns the log's last op if the save has replaced the log.
    pub(super) fn save(&self, save: Save) -> Result<Option<OpNumber>, StorageError> {
        let Save::Log { view, keep, snapshot, entries } = save else {
            self.flush_to_disk()?;
            let saved = lock(&self.state).save_metadata(&*self.files, &save);
            // The driver can repeat a write that did not fit, because each attempt writes a whole new file (D5).
            if let Some(error) = saved.as_ref().err().filter(|error| !error.is_out_of_space()) {
                self.shared.fail(error.clone());
            }
            return saved.map(|()| None);
        };
        let snapshot = snapshot.map(|(op, bytes)| (op, lock(&self.staging).take(op, bytes)));
        let (done, result) = mpsc::channel();
        let install = InstallRequest { view, keep, snapshot, entries, done };
        self.shared.push(&mut *self.shared.lock_running()?, Command::Install(install));
        self.flush_to_disk()?;
        let progress = result.recv().expect("the writer replies before it marks a command as done")?;
        Ok(Some(progress.durable))
    }

    /// Waits for all commands that are queued now.
    pub(super) fn flush(&self) -> Result<(), StorageError> {
        let queued = self.shared.lock().queued;
        loop {
            let mut queue = self.shared.lock_running()?;
            if queue.done >= queued {
                return Ok(());
            }
            if self.has_writer_thread {
                queue.is_awaited = true;
                self.shared.wake_writer();
                drop(self.shared.done.wait(queue).unwrap_or_else(PoisonError::into_inner));
            } else {
                drop(queue);
                lock(&self.writer).step();
            }
        }
    }

    /// Like [`Self::flush`], but also syncs the log in `process` mode.
    fn flush_to_disk(&self) -> Result<(), StorageError> {
        self.flush()?;
        if !self.shared.has_writer() {
            lock(&self.syncer).step(false);
        }
        self.shared.lock_running().map(drop)
    }
}
