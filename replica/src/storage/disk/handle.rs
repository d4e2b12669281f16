//! The [`Storage`] implementation for a WAL on disk. It queues work for the background threads.

use std::io::{Read, Take};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};

use super::history::{HistoryFile, HistoryRecord};
use super::journal::Journal;
use super::queue::{Command, InstallRequest, QUEUED_BYTES_MAX, Queue, Shared};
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
use crate::core::ReplicaMeta;
use crate::core::log::LogEntry;
use crate::core::snapshot::{Snapshot, Staging};
use crate::core::stored_batches::StoredBatches;
use crate::platform::lower_thread_priority;
use crate::storage::files::Files;
use crate::storage::state_file::StateFile;
use crate::storage::{Durability, Progress, Storage, StorageError, SyncPolicy, SyncStatus, meta_file};
use crate::util::lock;

/// The limits of a [`ShortWrite`]: its payload, and the time that the previous group commit took.
const SHORT_WRITE_BYTES_MAX: usize = 256 << 10;
pub(crate) const SHORT_WRITE_TIME_MAX: Duration = Duration::from_millis(2);

/// The storage for durability `disk` and `process`.
pub(super) struct DiskStorage {
    files: Arc<dyn Files>,
    state: StateFile,
    shared: Arc<Shared>,
    workers: Workers,
    staging: StagingArea,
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
    status: SyncStatus,
    /// Whether, in `process` mode, somebody waits for the next sync, so that writes must not wait for a poll.
    syncs_at_once: bool,
}

struct Workers {
    threads: Vec<JoinHandle<()>>,
    writer: Arc<Mutex<Writer>>,
    has_writer_thread: bool,
    syncer: Arc<Mutex<Syncer>>,
    /// Whether each poll writes the log without a sync, as in `process` mode.
    writes_on_poll: bool,
}

/// Queued writes that the caller can commit on its own thread; see [`Storage::short_write`].
#[must_use]
pub struct ShortWrite(Arc<Mutex<Writer>>);

impl ShortWrite {
    /// Writes and syncs the queued records. The storage's descriptor does not report that, so poll afterwards.
    pub fn run(self) {
        // If the writer's thread has the lock, it looks at the queue again before it sleeps.
        if let Ok(mut writer) = self.0.try_lock() {
            writer.commit_queued();
        }
    }
}

/// Runs the background work on demand, for deterministic tests and simulations. Nothing becomes durable
/// between steps, except in calls that wait for it.
#[derive(Clone)]
pub struct Stepper {
    writer: Arc<Mutex<Writer>>,
    housekeeper: Arc<Mutex<Housekeeper>>,
    syncer: Arc<Mutex<Syncer>>,
}

impl Stepper {
    /// Writes and syncs the queued records as one group. Returns whether there were any.
    pub fn write(&self) -> bool {
        step(&self.writer)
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
    /// While files are deleted, the replica must neither acknowledge early nor report further ops as synced (D27).
    fn set_status(&mut self, mut status: SyncStatus) {
        status.has_unlinked_files = self.files.has_unlinked_files();
        if status.has_unlinked_files {
            (status.synced, status.acks_early) = (status.synced.min(self.status.synced), false);
        }
        self.status = status;
    }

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
        let status = backlog.status();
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
        let workers = Workers { threads, writer, has_writer_thread, syncer, writes_on_poll };
        let end = progress.durable;
        Ok((
            Self {
                files,
                state,
                shared,
                workers,
                staging,
                space,
                owner,
                initial_snapshot,
                stored_batches: StoredBatches::default(),
                end,
                must_wake: false,
                reported: end,
                loss_window,
                status,
                syncs_at_once: false,
            },
            stepper,
        ))
    }

    /// Like [`Self::flush`], but also syncs the log in `process` mode.
    fn flush_to_disk(&self) -> Result<(), StorageError> {
        self.flush()?;
        if self.workers.writes_on_poll {
            lock(&self.workers.syncer).step(false);
        }
        self.wait(|_| true)
    }

    /// Waits until `ready` returns true or the storage fails.
    fn wait(&self, ready: impl Fn(&Queue) -> bool) -> Result<(), StorageError> {
        self.lock_when(ready).map(drop)
    }

    /// Like [`Self::wait`], but keeps the queue locked.
    fn lock_when(&self, ready: impl Fn(&Queue) -> bool) -> Result<MutexGuard<'_, Queue>, StorageError> {
        let mut queue = self.shared.lock();
        loop {
            if let Some(error) = &queue.failed {
                return Err(error.clone());
            }
            if ready(&queue) {
                return Ok(queue);
            }
            queue = if self.workers.has_writer_thread {
                queue.is_awaited = true;
                self.shared.wake_writer();
                wait(&self.shared.done, queue)
            } else {
                drop(queue);
                step(&self.workers.writer);
                self.shared.lock()
            };
        }
    }

    /// Fails the storage, unless the driver can repeat the write. Each attempt writes a whole new file (D5).
    fn on_metadata_error(&self, error: &StorageError) {
        if !error.is_out_of_space() {
            self.shared.fail(error.clone());
        }
    }

    /// Waits for all commands that are queued now.
    fn flush(&self) -> Result<(), StorageError> {
        let queued = self.shared.lock().queued;
        self.wait(|queue| queue.done >= queued)
    }
}

impl Storage for DiskStorage {
    fn save_state(&mut self, view: View, last_normal_view: View) -> Result<(), StorageError> {
        self.flush_to_disk()?;
        self.state.save(&*self.files, view, last_normal_view).inspect_err(|e| self.on_metadata_error(e))
    }

    fn save_member(&mut self, peer: ReplicaId, storage_id: u32) -> Result<(), StorageError> {
        self.wait(|_| true)?;
        self.state.save_peer(&*self.files, peer, storage_id).inspect_err(|e| self.on_metadata_error(e))
    }

    fn save_meta(&mut self, meta: &ReplicaMeta) -> Result<(), StorageError> {
        self.wait(|_| true)?;
        if self.workers.writes_on_poll {
            // Sync the log first, so that a power loss cannot keep the cluster ID, voters or addresses but lose the ops that set them.
            self.flush_to_disk()?;
        }
        meta_file::write(&*self.files, meta).inspect_err(|e| self.on_metadata_error(e))
    }

    fn save_history(&mut self, record: &HistoryRecord, sync: bool) {
        let mut queue = self.shared.lock();
        self.must_wake |= queue.commands.is_empty();
        queue.push(Command::History { record: record.clone(), sync });
    }

    fn start_writing(&mut self) {
        if !std::mem::take(&mut self.must_wake) {
            return;
        }
        if self.syncs_at_once && !self.workers.has_writer_thread {
            step(&self.workers.writer);
        } else if !self.shared.lock().commands.is_empty() {
            self.shared.wake_writer();
        }
    }

    fn short_write(&self) -> Option<ShortWrite> {
        if !self.must_wake || !self.workers.has_writer_thread {
            return None;
        }
        let queue = self.shared.lock();
        let is_writer_idle = queue.done + queue.commands.len() as u64 == queue.queued;
        let is_short = queue.bytes <= SHORT_WRITE_BYTES_MAX && queue.commit_time <= SHORT_WRITE_TIME_MAX;
        (is_writer_idle && is_short && !queue.commands.is_empty())
            .then(|| ShortWrite(Arc::clone(&self.workers.writer)))
    }

    fn enqueue(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        let LogEntry { first, last, .. } = *entry;
        if first != self.end.next() || last < first {
            return Err(StorageError::NotContiguous { first, last, end: self.end });
        }
        let mut queue = self.lock_when(|queue| queue.bytes < QUEUED_BYTES_MAX)?;
        self.space.on_queued(record::entry_bytes(entry));
        let was_empty = queue.commands.is_empty();
        queue.push(Command::Append(entry.clone()));
        drop(queue);
        self.must_wake |= was_empty;
        self.end = last;
        Ok(())
    }

    fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Bytes)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        let snapshot = snapshot.map(|(op, bytes)| (op, self.staging.take(op, bytes)));
        self.wait(|_| true)?;
        let (done, result) = mpsc::channel();
        let install = InstallRequest { view, keep, snapshot, entries: entries.to_vec(), done };
        self.shared.push(&mut self.shared.lock(), Command::Install(install));
        self.flush_to_disk()?;
        let progress = result.recv().expect("the writer replies before it marks a command as done")?;
        (self.end, self.reported) = (progress.durable, progress.durable);
        Ok(())
    }

    fn open_snapshot(&mut self) -> Result<Option<Take<Box<dyn Read>>>, StorageError> {
        let Some(snapshot) = self.initial_snapshot.take() else { return Ok(None) };
        Ok(Some(snapshot_file::open(&*self.files, self.owner, snapshot)?.take(snapshot.bytes)))
    }

    fn stored_batches(&self) -> StoredBatches {
        self.stored_batches.clone()
    }

    fn snapshot_staging(&self) -> Staging {
        self.staging.staging(&self.files, &self.shared)
    }

    fn write_snapshot(&mut self, snapshot: Box<Snapshot>) -> Result<(), StorageError> {
        let mut queue = self.shared.lock();
        if let Some(error) = &queue.failed {
            return Err(error.clone());
        }
        queue.snapshot = Some(snapshot);
        if !queue.can_start_snapshot() {
            queue.backlog.delays_snapshot = true;
            self.shared.syncer_wakeup.notify_one();
        }
        self.shared.housekeeper_wakeup.notify_one();
        Ok(())
    }

    fn snapshot_failure(&mut self) -> Option<String> {
        self.shared.lock().snapshot_error.take()
    }

    fn take_snapshot_overflow(&mut self) -> bool {
        std::mem::take(&mut self.shared.lock().has_snapshot_overflow)
    }

    fn has_obsolete_files(&self) -> bool {
        let queue = self.shared.lock();
        queue.backlog.has_obsolete_files() || !queue.garbage.is_empty()
    }

    fn log_space(&self) -> Option<LogSpace> {
        Some(self.space.clone())
    }

    fn set_space_low(&mut self, is_low: bool) {
        let unused = self.space.set_closed(is_low);
        self.shared.delete(&mut self.shared.lock(), unused);
    }

    fn snapshot_bytes(&self) -> u64 {
        self.shared.lock().snapshot_bytes
    }

    fn is_snapshot_premature(&self) -> bool {
        self.shared.lock().is_snapshot_premature
    }

    fn poll(&mut self) -> Result<Progress, StorageError> {
        if self.workers.writes_on_poll {
            step(&self.workers.writer);
        }
        let (progress, status) = self.shared.poll()?;
        self.set_status(status);
        // D12: report only synced ops while the oldest unsynced write is older than the loss window, so that
        // a leader commits nothing more.
        let is_overdue =
            || self.status.unsynced_since.is_some_and(|since| ambient::elapsed(since) > self.loss_window);
        // D27: what was written to a deleted file is not durable.
        if progress.durable != self.reported && !self.status.has_unlinked_files {
            let needs_sync = self.workers.writes_on_poll && (!self.status.acks_early || is_overdue());
            self.reported = if needs_sync { self.reported.max(self.status.synced) } else { progress.durable };
        }
        Ok(Progress { durable: self.reported, ..progress })
    }

    fn set_sync_policy(&mut self, policy: SyncPolicy) -> Result<(), StorageError> {
        self.flush()?;
        let mut queue = self.shared.lock();
        (queue.backlog.policy, self.syncs_at_once) = (policy, policy.delay.is_zero());
        let status = queue.backlog.status();
        drop(queue);
        self.set_status(status);
        self.shared.syncer_wakeup.notify_one();
        Ok(())
    }

    fn sync_status(&self) -> Option<SyncStatus> {
        self.workers.writes_on_poll.then_some(self.status)
    }

    fn log_syncs(&self) -> u64 {
        self.shared.lock().log_syncs
    }

    fn end(&mut self) {
        self.shared.lock().closing = true;
        self.shared.wake_all();
        let has_threads = !self.workers.threads.is_empty();
        for thread in self.workers.threads.drain(..) {
            // The panic hook has already reported any panic of the thread.
            let _ = thread.join();
        }
        if self.workers.writes_on_poll {
            while step(&self.workers.writer) {}
        }
        if has_threads {
            lock(&self.workers.syncer).step(true);
            // Only older releases need the trimming, so its failure loses nothing.
            let mut writer = lock(&self.workers.writer);
            if self.shared.lock().failed.is_none() {
                let _ = writer.journal.trim();
            }
        }
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.shared.fd.as_fd())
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
    /// Fails the storage if the worker panics, so that the replica does not wait forever.
    struct Guard<'a>(&'a Shared);
    impl Drop for Guard<'_> {
        fn drop(&mut self) {
            if thread::panicking() {
                let path = std::path::PathBuf::from(thread::current().name().unwrap_or("storage"));
                let source = Arc::new(std::io::Error::other("it panicked"));
                self.0.fail(StorageError::Io { what: "thread", path, source });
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
