//! The [`Storage`] implementation for a WAL on disk. It queues work for the background threads.

use std::io::{Read, Take};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use electrode::types::OpNumber;

use super::history::HistoryFile;
use super::journal::Journal;
use super::own_write::OwnWrite;
use super::queue::{Command, Queue, Shared};
use super::saver::Saver;
use super::snapshot_file::{self, SnapshotRef};
use super::space::LogSpace;
use super::staging::StagingArea;
use super::state_record::StateRecordFile;
use super::sync_mark::SyncMarkFile;
use super::syncer::{Backlog, Syncer};
use super::watermark::Watermark;
use super::worker::{Housekeeper, Writer};
use super::{FileNumbers, Options, Owner, record};
use crate::ambient;
use crate::core::log::LogEntry;
use crate::core::snapshot::Staging;
use crate::core::stored_batches::StoredBatches;
use crate::platform::lower_thread_priority;
use crate::storage::files::Files;
use crate::storage::saving::Saving;
use crate::storage::state_file::StateFile;
use crate::storage::{Completion, Durability, Request, Save, Status, Storage, StorageError};
use crate::util::lock;

/// The storage for durability `disk` and `process`.
pub(super) struct DiskStorage {
    shared: Arc<Shared>,
    saver: Arc<Saver>,
    saving: Saving<Option<OpNumber>>,
    threads: Vec<JoinHandle<()>>,
    space: LogSpace,
    owner: Owner,
    /// The snapshot with which the storage was opened.
    initial_snapshot: Option<SnapshotRef>,
    pub(super) stored_batches: StoredBatches,
    /// Last op that was queued.
    end: OpNumber,
    /// Whether commands were queued without waking the writer, so that `start_writing` must wake it.
    must_wake: bool,
    /// Last op that was reported as durable.
    reported: OpNumber,
    loss_window: Duration,
    /// In `process` mode, the last op that was reported as synced.
    synced: OpNumber,
    /// Whether, in `process` mode, somebody waits for the next sync, so that writes must not wait for a poll.
    syncs_at_once: bool,
}

/// Runs the background work on demand, for deterministic tests and simulations. Nothing becomes durable
/// between steps, except in calls that wait for it.
#[derive(Clone)]
#[cfg_attr(not(feature = "simulation"), allow(dead_code, reason = "only tests step the storage"))]
pub struct Stepper {
    writer: Arc<Mutex<Writer>>,
    housekeeper: Arc<Mutex<Housekeeper>>,
    syncer: Arc<Mutex<Syncer>>,
}

#[cfg(any(test, feature = "simulation"))]
impl Stepper {
    /// Writes and syncs the queued records as one commit group. Returns whether there were any.
    pub fn write(&self) -> bool {
        step(&self.writer)
    }

    /// Returns how many commands have been queued since the storage was opened.
    #[cfg(feature = "simulation")]
    pub(crate) fn queued(&self) -> u64 {
        lock(&self.syncer).shared.lock().queued
    }

    /// Like [`Self::write`], but leaves out what was queued after [`Self::queued`] returned `total`.
    #[cfg(feature = "simulation")]
    pub(crate) fn write_until(&self, total: u64) {
        lock(&self.writer).step_until(total);
    }

    /// Runs the background sync.
    pub fn sync_background(&self) {
        lock(&self.syncer).step(true);
    }

    /// Runs a background sync that the replica is waiting for. Returns whether there was one.
    #[cfg(test)]
    pub(crate) fn sync_if_urgent(&self) -> bool {
        let mut syncer = lock(&self.syncer);
        let is_urgent = syncer.shared.lock().backlog.is_urgent();
        if is_urgent {
            syncer.step(false);
        }
        is_urgent
    }

    /// Returns the time until the next background sync is due, or `None` if there is nothing to sync.
    #[cfg(feature = "simulation")]
    pub(crate) fn sync_due_in(&self) -> Option<Duration> {
        let syncer = lock(&self.syncer);
        let queue = syncer.shared.lock();
        queue.backlog.due_in().filter(|_| queue.failed.is_none())
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn sync_if_due(&self) {
        if self.sync_due_in() == Some(Duration::ZERO) {
            lock(&self.syncer).step(false);
        }
    }

    /// Returns whether [`Self::write`] and [`Self::run_housekeeping`] have work.
    #[cfg(feature = "simulation")]
    pub(crate) fn has_work(&self) -> (bool, bool) {
        let syncer = lock(&self.syncer);
        let queue = syncer.shared.lock();
        let is_running = queue.failed.is_none();
        (is_running && !queue.commands.is_empty(), is_running && Housekeeper::has_work(&queue))
    }

    /// Writes the pending snapshot and deletes obsolete files. Returns whether there was any work.
    pub fn run_housekeeping(&self) -> bool {
        self.housekeeper.lock().unwrap_or_else(PoisonError::into_inner).step()
    }
}

impl DiskStorage {
    pub(super) fn start(
        files: Arc<dyn Files>,
        owner: Owner,
        numbers: FileNumbers,
        mut journal: Journal,
        (watermark, mark, history, state_record): (
            Watermark,
            Option<SyncMarkFile>,
            HistoryFile,
            StateRecordFile,
        ),
        state: StateFile,
        options: Options,
    ) -> Result<(Self, Option<Stepper>), StorageError> {
        let io_error = |what| StorageError::io(what, files.path(""));
        let (progress, initial_snapshot) = (journal.progress(), journal.snapshot());
        let Options { mode, stepped, loss_window, .. } = options;
        let writes_on_poll = mode == Durability::Process;
        let acks_after_sync = mark.as_ref().is_some_and(|file| file.mark.acks_after_sync);
        let backlog = Backlog::new(journal.end(), progress, acks_after_sync, loss_window);
        let shared = Arc::new(
            Shared::new(progress, backlog, !writes_on_poll).map_err(io_error("creating an eventfd for"))?,
        );
        shared.lock().garbage.extend(journal.take_garbage());
        shared.lock().snapshot_bytes = journal.snapshot_bytes();
        shared.lock().is_snapshot_premature = journal.is_snapshot_premature();
        let syncer = Arc::new(Mutex::new(Syncer {
            shared: Arc::clone(&shared),
            files: Arc::clone(&files),
            mark,
            synced: journal.end(),
        }));
        let space = journal.space();
        let writer = Arc::new(Mutex::new(Writer {
            shared: Arc::clone(&shared),
            journal,
            files: Arc::clone(&files),
            watermark,
            history,
            state_record,
            mode,
            written: Vec::new(),
        }));
        let staging = StagingArea::new(owner, numbers.clone());
        let housekeeper = Housekeeper {
            shared: Arc::clone(&shared),
            files: Arc::clone(&files),
            owner,
            numbers,
            space: space.clone(),
            plants: options.plants,
        };
        let thread = |name: &str, worker: Box<dyn FnOnce() + Send>| {
            // Snapshots are encoded and verified by the application's code.
            thread::Builder::new()
                .name(name.into())
                .stack_size(crate::machine::STACK_BYTES)
                .spawn(worker)
                .map_err(io_error("starting a thread for"))
        };
        let spawn_writer = || {
            let (shared, writer) = (Arc::clone(&shared), Arc::clone(&writer));
            thread("wal", Box::new(move || run(&shared, &shared.writer_wakeup, writer)))
        };
        let spawn_housekeeper = |keeper| thread("snapshots", Box::new(move || run_housekeeper(keeper)));
        let spawn_syncer = || {
            let (shared, syncer) = (Arc::clone(&shared), Arc::clone(&syncer));
            thread("wal-sync", Box::new(move || run_syncer(&shared, &syncer)))
        };
        let (threads, housekeeper) = match (stepped, writes_on_poll) {
            (true, _) => (Vec::new(), Some(Arc::new(Mutex::new(housekeeper)))),
            (false, true) => (vec![spawn_housekeeper(housekeeper)?, spawn_syncer()?], None),
            (false, false) => (vec![spawn_writer()?, spawn_housekeeper(housekeeper)?, spawn_syncer()?], None),
        };
        let stepper = housekeeper.map(|housekeeper| Stepper {
            writer: Arc::clone(&writer),
            housekeeper,
            syncer: Arc::clone(&syncer),
        });
        let has_writer_thread = !stepped && !writes_on_poll;
        let (state, staging) = (state.into(), staging.into());
        let saver =
            Saver { files, state, staging, shared: Arc::clone(&shared), writer, has_writer_thread, syncer };
        let end = progress.durable;
        Ok((
            Self {
                shared,
                saver: Arc::new(saver),
                saving: Saving::NONE,
                threads,
                space,
                owner,
                initial_snapshot,
                stored_batches: StoredBatches::default(),
                end,
                must_wake: false,
                reported: end,
                loss_window,
                synced: end,
                syncs_at_once: false,
            },
            stepper,
        ))
    }

    /// Writes the log on this thread, without a sync, as in `process` mode. A running save may hold the writer for a sync.
    fn write_unsynced(&self) {
        if !self.shared.has_writer() && !self.saving.is_running() {
            step(&self.saver.writer);
        }
    }

    fn on_saved(&mut self, new_end: Option<OpNumber>) {
        if let Some(end) = new_end {
            (self.end, self.reported) = (end, end);
        }
    }
}

impl Storage for DiskStorage {
    fn submit(&mut self, request: Request) -> Result<(), StorageError> {
        if matches!(request, Request::SyncPolicy(_)) {
            self.saver.flush()?;
        }
        let mut queue = self.shared.lock_running()?;
        match request {
            Request::Append(entry) => {
                let LogEntry { first, last, .. } = entry;
                if first != self.end.next() || last < first {
                    return Err(StorageError::NotContiguous { first, last, end: self.end });
                }
                self.space.on_queued(record::entry_bytes(&entry));
                self.must_wake |= queue.commands.is_empty();
                queue.push(Command::Append(entry));
                self.end = last;
            }
            Request::History(record, sync) => {
                self.must_wake |= queue.commands.is_empty();
                queue.push(Command::History { record, sync });
            }
            Request::Save(save) => {
                let (saver, shared) = (Arc::clone(&self.saver), Arc::clone(&self.shared));
                self.saving.start(move || saver.save(save), move || shared.signal(&mut shared.lock()));
            }
            Request::Snapshot(snapshot) => {
                queue.snapshot = Some(snapshot);
                if !queue.can_start_snapshot() {
                    queue.backlog.delays_snapshot = true;
                    self.shared.syncer_wakeup.notify_one();
                }
                self.shared.housekeeper_wakeup.notify_one();
            }
            Request::SyncPolicy(policy) => {
                (queue.backlog.policy, self.syncs_at_once) = (policy, policy.delay.is_zero());
                self.shared.syncer_wakeup.notify_one();
            }
            Request::SpaceLow(is_low) => {
                drop(queue);
                let unused = self.space.set_closed(is_low);
                self.shared.delete(&mut self.shared.lock(), unused);
            }
        }
        Ok(())
    }

    fn start_writing(&mut self) {
        if !std::mem::take(&mut self.must_wake) {
            return;
        }
        if self.syncs_at_once && !self.shared.has_writer() {
            self.write_unsynced();
        } else if !self.shared.lock().commands.is_empty() {
            self.shared.wake_writer();
        }
    }

    fn take_write(&mut self) -> Option<OwnWrite> {
        if !(self.must_wake && self.saver.has_writer_thread && self.shared.lock().awaits_writer()) {
            self.start_writing();
            return None;
        }
        self.must_wake = false;
        Some(OwnWrite { shared: Arc::clone(&self.shared), writer: Arc::clone(&self.saver.writer) })
    }

    fn poll(&mut self) -> Result<Status, StorageError> {
        self.write_unsynced();
        let mut status = self.shared.poll()?;
        // D27: what was written to a deleted file is not durable, and the replica must not acknowledge early.
        let has_unlinked_files = self.saver.files.has_unlinked_files();
        let mut needs_sync = false;
        if let Some(sync) = &mut status.sync {
            sync.has_unlinked_files = has_unlinked_files;
            if has_unlinked_files {
                (sync.synced, sync.acks_early) = (sync.synced.min(self.synced), false);
            }
            self.synced = sync.synced;
            // D12: report only synced ops while the oldest unsynced write is older than the loss window, so that
            // a leader commits nothing more.
            let is_overdue =
                || sync.unsynced_since.is_some_and(|since| ambient::elapsed(since) > self.loss_window);
            needs_sync = status.durable != self.reported && (!sync.acks_early || is_overdue());
        }
        if !has_unlinked_files {
            self.reported = if needs_sync { self.reported.max(self.synced) } else { status.durable };
        }
        Ok(Status { durable: self.reported, ..status })
    }

    fn next_completion(&mut self) -> Option<Completion> {
        match self.saving.take() {
            Some(result) => Some(Completion::Saved(result.map(|end| self.on_saved(end)))),
            None => self.shared.lock().snapshot_failure.take(),
        }
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.shared.fd.as_fd())
    }

    fn save(&mut self, save: Save) -> Result<(), StorageError> {
        self.saver.save(save).map(|end| self.on_saved(end))
    }

    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError> {
        let Some(snapshot) = self.initial_snapshot.take() else { return Ok(None) };
        Ok(Some(snapshot_file::open(&*self.saver.files, self.owner, snapshot)?.take(snapshot.bytes)))
    }

    fn stored_batches(&self) -> StoredBatches {
        self.stored_batches.clone()
    }

    fn log_space(&self) -> Option<LogSpace> {
        Some(self.space.clone())
    }

    fn snapshot_staging(&self) -> Staging {
        lock(&self.saver.staging).staging(&self.saver.files, &self.shared)
    }

    fn end(&mut self) {
        self.saving.join();
        self.shared.lock().closing = true;
        self.shared.wake_all();
        let has_threads = !self.threads.is_empty();
        for thread in self.threads.drain(..) {
            // The panic hook has already reported any panic of the thread.
            let _ = thread.join();
        }
        if !self.shared.has_writer() {
            while step(&self.saver.writer) {}
        }
        if has_threads {
            // This waits for a write on another thread, which the last sync must cover.
            drop(lock(&self.saver.writer));
            lock(&self.saver.syncer).step(true);
        }
    }
}

impl Drop for DiskStorage {
    fn drop(&mut self) {
        self.end();
    }
}

fn step(writer: &Mutex<Writer>) -> bool {
    writer.lock().unwrap_or_else(PoisonError::into_inner).step()
}

trait Worker {
    /// Returns whether there was any work.
    fn step(&mut self) -> bool;
    fn has_work(queue: &Queue) -> bool;
}

impl Worker for Arc<Mutex<Writer>> {
    fn step(&mut self) -> bool {
        step(self)
    }

    fn has_work(queue: &Queue) -> bool {
        !queue.commands.is_empty()
    }
}

impl Worker for Housekeeper {
    fn step(&mut self) -> bool {
        Self::step(self)
    }

    fn has_work(queue: &Queue) -> bool {
        queue.can_start_snapshot() || !queue.garbage.is_empty()
    }
}

fn run_housekeeper(housekeeper: Housekeeper) {
    lower_thread_priority();
    let shared = Arc::clone(&housekeeper.shared);
    run(&shared, &shared.housekeeper_wakeup, housekeeper);
}

/// Runs each sync when it is due, and sleeps in between.
fn run_syncer(shared: &Shared, syncer: &Mutex<Syncer>) {
    let mut queue = shared.lock();
    while queue.failed.is_none() && !queue.closing {
        queue = match queue.backlog.due_in() {
            None => wait(&shared.syncer_wakeup, queue),
            Some(Duration::ZERO) => {
                drop(queue);
                lock(syncer).step(false);
                shared.lock()
            }
            Some(left) => {
                shared.syncer_wakeup.wait_timeout(queue, left).unwrap_or_else(PoisonError::into_inner).0
            }
        };
    }
}

/// Runs a worker until the storage closes or fails.
fn run<W: Worker>(shared: &Shared, condvar: &Condvar, mut worker: W) {
    struct Guard<'a>(&'a Shared);
    impl Drop for Guard<'_> {
        fn drop(&mut self) {
            if thread::panicking() {
                self.0.fail_after_panic();
            }
        }
    }
    let _guard = Guard(shared);
    let is_idle = |queue: &mut Queue| queue.failed.is_none() && !queue.closing && !W::has_work(queue);
    loop {
        while worker.step() {}
        let queue = condvar.wait_while(shared.lock(), is_idle).unwrap_or_else(PoisonError::into_inner);
        if queue.failed.is_some() || queue.closing && !W::has_work(&queue) {
            return;
        }
    }
}

fn wait<'a>(condvar: &Condvar, queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
    condvar.wait(queue).unwrap_or_else(PoisonError::into_inner)
}
