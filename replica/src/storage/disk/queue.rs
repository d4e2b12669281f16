//! What the replica and the threads behind it share: work to do, work done.

use std::collections::VecDeque;
use std::sync::mpsc::Sender;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use electrode::types::{OpNumber, View};

use super::snapshot_file::{SnapshotRef, Source};
use super::staging::Incoming;
use super::syncer::Backlog;
use crate::core::log::LogEntry;
use crate::platform::EventFd;
use crate::storage::{Progress, StorageError};

/// Payload bytes that may wait for the disk; beyond them the replica waits too.
pub(super) const QUEUED_BYTES_MAX: usize = 64 << 20;

/// Work for the writer, in order.
pub(super) enum Command {
    Append(LogEntry),
    Install(Installation),
    Adopt(SnapshotRef),
    History { record: super::HistoryRecord, sync: bool },
}

/// [`crate::storage::Storage::install`], and who waits for it.
pub(super) struct Installation {
    pub(super) view: View,
    pub(super) keep: OpNumber,
    pub(super) snapshot: Option<(OpNumber, Incoming)>,
    pub(super) entries: Vec<LogEntry>,
    pub(super) done: Sender<Result<Progress, StorageError>>,
}

/// Under the lock.
pub(super) struct Queue {
    pub(super) commands: VecDeque<Command>,
    /// Payload bytes in `commands`.
    pub(super) bytes: usize,
    /// Commands that ever were queued, and of them those that are done.
    pub(super) queued: u64,
    pub(super) done: u64,
    pub(super) progress: Progress,
    pub(super) is_snapshot_premature: bool,
    pub(super) failed: Option<StorageError>,
    /// A snapshot that waits to be written; a newer one takes its place.
    pub(super) snapshot: Option<Source>,
    /// Why the last one could not be written, until that is told.
    pub(super) unwritten: Option<String>,
    /// Files to be removed, in order.
    pub(super) garbage: VecDeque<String>,
    pub(super) backlog: Backlog,
    pub(super) closing: bool,
    /// Whether the descriptor is readable.
    news: bool,
}

/// The queue, its lock and its bells.
pub(super) struct Shared {
    queue: Mutex<Queue>,
    /// Work for the writer.
    pub(super) to_write: Condvar,
    /// A snapshot to write, files to delete.
    pub(super) to_keep: Condvar,
    /// Writes wait for a background sync.
    pub(super) to_sync: Condvar,
    /// Work is done.
    pub(super) done: Condvar,
    /// Readable when there is news, if anybody waits for it.
    pub(super) fd: Option<EventFd>,
}

impl Queue {
    pub(super) fn push(&mut self, command: Command) {
        if let Command::Append(entry) = &command {
            self.bytes += entry.payload.len();
        }
        self.commands.push_back(command);
        self.queued += 1;
    }
}

impl Shared {
    pub(super) fn new(progress: Progress, tells: bool) -> std::io::Result<Self> {
        Ok(Self {
            queue: Mutex::new(Queue {
                commands: VecDeque::new(),
                bytes: 0,
                queued: 0,
                done: 0,
                progress,
                is_snapshot_premature: false,
                failed: None,
                snapshot: None,
                unwritten: None,
                garbage: VecDeque::new(),
                backlog: Backlog::default(),
                closing: false,
                news: false,
            }),
            to_write: Condvar::new(),
            to_keep: Condvar::new(),
            to_sync: Condvar::new(),
            done: Condvar::new(),
            fd: tells.then(EventFd::new).transpose()?,
        })
    }

    /// A poisoned lock is no obstacle: nothing under it is ever half changed.
    pub(super) fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Everyone who waits looks again.
    pub(super) fn wake_all(&self) {
        for bell in [&self.to_write, &self.to_keep, &self.to_sync, &self.done] {
            bell.notify_all();
        }
    }

    /// Puts a command behind the others.
    pub(super) fn push(&self, queue: &mut Queue, command: Command) {
        queue.push(command);
        self.wake_writer();
    }

    pub(super) fn wake_writer(&self) {
        if self.has_writer() {
            self.to_write.notify_one();
        }
    }

    /// Has files deleted, in order.
    pub(super) fn delete(&self, queue: &mut Queue, names: Vec<String>) {
        if !names.is_empty() {
            queue.garbage.extend(names);
            self.to_keep.notify_one();
        }
    }

    /// Whether a thread writes the log: it takes a system call to wake somebody, also where nobody sleeps.
    pub(super) fn has_writer(&self) -> bool {
        self.fd.is_some()
    }

    /// Makes the descriptor readable.
    pub(super) fn tell(&self, queue: &mut Queue) {
        if let Some(fd) = self.fd.as_ref().filter(|_| !queue.news) {
            queue.news = true;
            fd.signal().expect("the counter was zero");
        }
    }

    /// The storage ends here (D5). The first error is the one that is told.
    pub(super) fn fail(&self, error: StorageError) {
        let mut queue = self.lock();
        queue.failed.get_or_insert(error);
        queue.commands.clear();
        queue.snapshot = None;
        self.tell(&mut queue);
        self.wake_all();
    }

    /// What is on disk; the descriptor is not readable any more.
    pub(super) fn poll(&self) -> Result<Progress, StorageError> {
        let mut queue = self.lock();
        if let Some(fd) = self.fd.as_ref().filter(|_| queue.news) {
            queue.news = false;
            fd.take().expect("the counter was one");
        }
        queue.failed.clone().map_or(Ok(queue.progress), Err)
    }
}
