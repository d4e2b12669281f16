//! The work queue between the replica and the storage's background threads.

use std::collections::VecDeque;
use std::sync::mpsc::Sender;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use electrode::types::{OpNumber, View};

use super::snapshot_file::SnapshotRef;
use super::staging::Incoming;
use super::syncer::Backlog;
use crate::core::log::LogEntry;
use crate::core::snapshot::Snapshot;
use crate::platform::EventFd;
use crate::storage::{Completion, Progress, Status, StorageError};

/// Work for the writer, in order.
pub(super) enum Command {
    Append(LogEntry),
    Install(InstallRequest),
    RecordSnapshot(SnapshotRef),
    History { record: super::HistoryRecord, sync: bool },
}

/// A request to replace the log after op `keep` ([`crate::storage::Save::Log`]), with its reply channel.
pub(super) struct InstallRequest {
    pub(super) view: View,
    pub(super) keep: OpNumber,
    pub(super) snapshot: Option<(OpNumber, Incoming)>,
    pub(super) entries: Vec<LogEntry>,
    pub(super) done: Sender<Result<Progress, StorageError>>,
}

pub(super) struct Queue {
    pub(super) commands: VecDeque<Command>,
    /// The total numbers of queued and of completed commands.
    pub(super) queued: u64,
    pub(super) done: u64,
    /// How often the log has been synced.
    pub(super) log_syncs: u64,
    /// Whether a thread waits for commands to complete. A notification costs a system call even without waiters.
    pub(super) is_awaited: bool,
    pub(super) progress: Progress,
    /// Whether the log is still smaller than the last snapshot, so that a new snapshot is not worth writing.
    pub(super) is_snapshot_premature: bool,
    pub(super) snapshot_bytes: u64,
    pub(super) failed: Option<StorageError>,
    /// The next snapshot to write. A newer one replaces it.
    pub(super) snapshot: Option<Box<Snapshot>>,
    /// Why the last snapshot was not stored, until that is reported.
    pub(super) snapshot_failure: Option<Completion>,
    /// Files to be removed, in order.
    pub(super) garbage: VecDeque<String>,
    pub(super) backlog: Backlog,
    pub(super) closing: bool,
    /// Whether the event descriptor has been signalled since the last poll.
    is_signalled: bool,
}

/// The queue with its lock and condition variables.
pub(super) struct Shared {
    queue: Mutex<Queue>,
    /// Signalled when commands are queued.
    pub(super) writer_wakeup: Condvar,
    /// Signalled when there is a snapshot to write or a file to delete.
    pub(super) housekeeper_wakeup: Condvar,
    /// Signalled when writes need a background sync.
    pub(super) syncer_wakeup: Condvar,
    /// Signalled when commands complete.
    pub(super) done: Condvar,
    /// Readable after progress in the background, or a failure.
    pub(super) fd: EventFd,
    has_writer: bool,
}

impl Queue {
    /// Whether a snapshot is queued, and no obsolete file waits for a sync. The snapshot may need their space.
    pub(super) fn can_start_snapshot(&self) -> bool {
        self.snapshot.is_some() && !self.backlog.has_obsolete_files()
    }

    /// Whether commands are queued, and none is being written.
    pub(super) fn awaits_writer(&self) -> bool {
        !self.commands.is_empty() && self.queued - self.done == self.commands.len() as u64
    }

    pub(super) fn push(&mut self, command: Command) {
        self.commands.push_back(command);
        self.queued += 1;
    }
}

impl Shared {
    pub(super) fn new(progress: Progress, backlog: Backlog, has_writer: bool) -> std::io::Result<Self> {
        Ok(Self {
            queue: Mutex::new(Queue {
                commands: VecDeque::new(),
                queued: 0,
                done: 0,
                log_syncs: 0,
                is_awaited: false,
                progress,
                is_snapshot_premature: false,
                snapshot_bytes: 0,
                failed: None,
                snapshot: None,
                snapshot_failure: None,
                garbage: VecDeque::new(),
                backlog,
                closing: false,
                is_signalled: false,
            }),
            writer_wakeup: Condvar::new(),
            housekeeper_wakeup: Condvar::new(),
            syncer_wakeup: Condvar::new(),
            done: Condvar::new(),
            fd: EventFd::new()?,
            has_writer,
        })
    }

    /// Locks the queue. Ignores poisoning, because the queue is never left inconsistent.
    pub(super) fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the queue, unless the storage has failed.
    pub(super) fn lock_running(&self) -> Result<MutexGuard<'_, Queue>, StorageError> {
        let queue = self.lock();
        queue.failed.clone().map_or(Ok(queue), Err)
    }

    pub(super) fn wake_all(&self) {
        for condvar in [&self.writer_wakeup, &self.housekeeper_wakeup, &self.syncer_wakeup, &self.done] {
            condvar.notify_all();
        }
    }

    /// Queues a command and wakes the writer.
    pub(super) fn push(&self, queue: &mut Queue, command: Command) {
        queue.push(command);
        self.wake_writer();
    }

    pub(super) fn wake_writer(&self) {
        if self.has_writer() {
            self.writer_wakeup.notify_one();
        }
    }

    /// Queues files for deletion, in order.
    pub(super) fn delete(&self, queue: &mut Queue, names: Vec<String>) {
        if !names.is_empty() {
            queue.garbage.extend(names);
            self.housekeeper_wakeup.notify_one();
        }
    }

    /// Returns whether a separate thread writes the log. If not, callers skip notifications, which cost a
    /// system call even without waiters.
    pub(super) fn has_writer(&self) -> bool {
        self.has_writer
    }

    /// Makes the descriptor readable.
    pub(super) fn signal(&self, queue: &mut Queue) {
        if !queue.is_signalled {
            queue.is_signalled = true;
            self.fd.signal().expect("the counter was zero");
        }
    }

    /// Fails the storage permanently (D5). Only the first error is reported.
    pub(super) fn fail(&self, error: StorageError) {
        let mut queue = self.lock();
        queue.failed.get_or_insert(error);
        queue.commands.clear();
        queue.snapshot = None;
        self.signal(&mut queue);
        self.wake_all();
    }

    /// Fails the storage because this thread has panicked, so that the replica does not wait forever.
    pub(super) fn fail_after_panic(&self) {
        let path = std::thread::current().name().unwrap_or("storage").into();
        let source = std::io::Error::other("it panicked").into();
        self.fail(StorageError::Io { what: "thread", path, source });
    }

    /// Returns the status, and clears the descriptor.
    pub(super) fn poll(&self) -> Result<Status, StorageError> {
        let mut queue = self.lock();
        if queue.is_signalled {
            queue.is_signalled = false;
            self.fd.take().expect("the counter was one");
        }
        let status = Status {
            durable: queue.progress.durable,
            snapshot: queue.progress.snapshot,
            snapshot_bytes: queue.snapshot_bytes,
            is_snapshot_premature: queue.is_snapshot_premature,
            has_obsolete_files: queue.backlog.has_obsolete_files() || !queue.garbage.is_empty(),
            log_syncs: queue.log_syncs,
            sync: (!self.has_writer).then(|| queue.backlog.status()),
        };
        queue.failed.clone().map_or(Ok(status), Err)
    }
}
