//! The log on disk, written by one caller at a time: batches are gathered and become durable with
//! [`Journal::commit`]. Knows nothing of threads.

use std::collections::VecDeque;
use std::sync::Arc;

use electrode::types::{OpNumber, View};

use super::appender::Appender;
use super::ledger::{Ledger, Span};
use super::record::{self, Install};
use super::replay::Replayed;
use super::segment;
use super::snapshot_file::{self, SnapshotRef};
use super::staging::Incoming;
use super::watermark::Position;
use super::{Numbers, Options, Owner, Placed};
use crate::core::log::LogEntry;
use crate::storage::files::{Files, Unsynced, write_whole};
use crate::storage::{Durability, Progress, StorageError};

pub(super) struct Journal {
    files: Arc<dyn Files>,
    owner: Owner,
    numbers: Numbers,
    ledger: Ledger<Placed>,
    /// Numbers of all segments, in a row; the last one is written to.
    segments: VecDeque<u64>,
    options: Options,
    appender: Appender,
    salt: u32,
    /// The snapshot, and the segment whose record refers to it.
    snapshot: Option<(SnapshotRef, u64)>,
    /// Sum of [`Placed::replay_bytes`] over the batches after the snapshot.
    replay_bytes: u64,
    /// Snapshot files that the next sync makes superfluous.
    replaced: Vec<String>,
    garbage: Vec<String>,
}

impl Journal {
    /// The first segment of a new log.
    pub(super) fn create(files: &dyn Files, owner: Owner) -> Result<(), StorageError> {
        let header = segment::header(owner, 1, fastrand::u32(..), OpNumber(0));
        write_whole(files, &segment::name(1), &[&header]).map(drop)
    }

    /// Goes on behind what was read. The last segment is written again: if its last fsync failed, the page
    /// cache may show what is not on disk (D5), and a torn end goes away with it.
    pub(super) fn resume(
        files: Arc<dyn Files>,
        owner: Owner,
        numbers: Numbers,
        replayed: Replayed,
        options: Options,
    ) -> Result<(Self, Vec<LogEntry>), StorageError> {
        let Replayed { segments, last, ledger, snapshot, .. } = replayed;
        let current = *segments.back().expect("a log has a segment");
        let file = write_whole(&*files, &segment::name(current), &[&last.bytes[..last.good]])?;
        let mut placed = Ledger::of_snapshot(ledger.base());
        let mut log = Vec::new();
        for (entry, place) in ledger.into_spans() {
            placed.stage(place).expect("it was in order");
            log.push(entry);
        }
        let mut journal = Self {
            files,
            owner,
            numbers,
            replay_bytes: replay_bytes(&placed),
            ledger: placed,
            segments,
            options,
            appender: Appender::new(file, &last.bytes[..last.good], options),
            salt: last.salt,
            snapshot,
            replaced: Vec::new(),
            garbage: Vec::new(),
        };
        journal.find_obsolete();
        Ok((journal, log))
    }

    /// What is on disk, if all is synced.
    pub(super) fn progress(&self) -> Progress {
        Progress {
            durable: self.ledger.end(),
            snapshot: self.snapshot.map_or(OpNumber(0), |(snapshot, _)| snapshot.op),
        }
    }

    pub(super) fn snapshot(&self) -> Option<SnapshotRef> {
        self.snapshot.map(|(snapshot, _)| snapshot)
    }

    /// See [`crate::storage::Storage::is_snapshot_premature`].
    pub(super) fn is_snapshot_premature(&self) -> bool {
        self.snapshot.is_some_and(|(snapshot, _)| self.replay_bytes < snapshot.bytes)
    }

    /// Files that nothing on disk refers to any more, the oldest first; they must be removed in this order.
    pub(super) fn take_garbage(&mut self) -> Vec<String> {
        std::mem::take(&mut self.garbage)
    }

    pub(super) fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        let placed = Placed::new(entry, self.current());
        self.ledger.append(placed)?;
        self.replay_bytes += placed.replay_bytes;
        self.put(|to, salt, synced| record::put_entry(to, salt, synced, entry, false))
    }

    /// See [`crate::storage::Storage::install`]; durable after the next sync. The records form one unit: a
    /// reader that finds only a part takes none of it.
    pub(super) fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Incoming)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        // One that is not newer than ours says nothing new.
        let snapshot = snapshot.filter(|(op, _)| *op > self.ledger.base());
        let (covered, segment) = (snapshot.as_ref().map(|(op, _)| *op), self.current());
        let base = covered.unwrap_or(self.ledger.base());
        let entries = || entries.iter().filter(|entry| entry.last > base);
        let placed = entries().map(|entry| Placed::new(entry, segment));
        // A batch that `keep` parts is gone whole. The reader may no longer see it, so it is told.
        let keep = self.ledger.install(keep, covered, placed.clone())?;
        // Truncated batches still count, because they stay in their segments.
        self.replay_bytes += placed.map(|placed| placed.replay_bytes).sum::<u64>();
        // The file takes effect with the record that refers to it.
        let snapshot = snapshot
            .map(|(op, incoming)| match incoming {
                Incoming::File(file) => file.finish(),
                Incoming::Bytes(bytes) => {
                    snapshot_file::write(&*self.files, self.owner, self.numbers.next(), op, &bytes)
                }
            })
            .transpose()?;
        let install = Install { view, keep, snapshot, entries: entries().count() as u64 };
        self.put(|to, salt, synced| record::put_install(to, salt, synced, &install))?;
        for entry in entries() {
            self.put(|to, salt, synced| record::put_entry(to, salt, synced, entry, true))?;
        }
        if let Some(snapshot) = snapshot {
            self.refer_to(snapshot);
        }
        Ok(())
    }

    /// A snapshot of this log has been written: from the next sync on it takes the place of the log up to its
    /// op.
    pub(super) fn adopt(&mut self, snapshot: SnapshotRef) -> Result<(), StorageError> {
        if snapshot.op <= self.ledger.base() || self.ledger.end() < snapshot.op {
            // An installation came between.
            self.garbage.push(snapshot_file::name(snapshot.number));
            return Ok(());
        }
        self.ledger.snapshot(snapshot.op);
        self.put(|to, salt, synced| record::put_snapshot(to, salt, synced, snapshot))?;
        self.refer_to(snapshot);
        Ok(())
    }

    /// Ends a group. It is on disk when this returns, or with durability `process` in the page cache.
    pub(super) fn commit(&mut self) -> Result<Progress, StorageError> {
        self.appender.write().map_err(|e| self.failed("writing")(e))?;
        if self.appender.commit().map_err(|e| self.failed("syncing")(e))? {
            self.find_obsolete();
            self.garbage.append(&mut self.replaced);
        }
        if self.appender.committed() >= self.options.segment_bytes_max {
            self.begin_segment()?;
        }
        Ok(self.progress())
    }

    /// Where the last group ends.
    pub(super) fn end(&self) -> Position {
        Position { segment: self.current(), bytes: self.appender.committed() }
    }

    fn current(&self) -> u64 {
        *self.segments.back().expect("a log has a segment")
    }

    fn failed(&self, what: &'static str) -> impl FnOnce(std::io::Error) -> StorageError + use<> {
        StorageError::io(what, self.files.path(&segment::name(self.current())))
    }

    fn refer_to(&mut self, snapshot: SnapshotRef) {
        self.replay_bytes = replay_bytes(&self.ledger);
        if let Some((old, _)) = self.snapshot.replace((snapshot, self.current())) {
            self.replaced.push(snapshot_file::name(old.number));
        }
    }

    /// Adds a record. `encode` gets the buffer, the segment's salt and its synced length.
    fn put(&mut self, encode: impl FnOnce(&mut Vec<u8>, u32, u64)) -> Result<(), StorageError> {
        let (salt, synced) = (self.salt, self.appender.committed());
        self.appender.push(|to| encode(to, salt, synced)).map_err(|e| self.failed("writing")(e))
    }

    fn begin_segment(&mut self) -> Result<(), StorageError> {
        let number = self.current() + 1;
        let salt = fastrand::u32(..);
        let header = segment::header(self.owner, number, salt, self.ledger.end());
        let unsynced = Unsynced(Arc::clone(&self.files));
        let files: &dyn Files = if self.options.mode == Durability::Disk { &*self.files } else { &unsynced };
        self.appender.switch_to(write_whole(files, &segment::name(number), &[&header])?, &header);
        self.salt = salt;
        self.segments.push_back(number);
        Ok(())
    }

    /// A segment is needed while it, or one before it, holds a batch of the log or the record that refers to
    /// the snapshot.
    fn find_obsolete(&mut self) {
        let of_log = self.ledger.front().map_or(self.current(), |placed| placed.segment);
        let of_snapshot = self.snapshot.map_or(self.current(), |(_, segment)| segment);
        while self.segments.front().is_some_and(|&oldest| oldest < of_log.min(of_snapshot)) {
            self.garbage.extend(self.segments.pop_front().map(segment::name));
        }
    }
}

fn replay_bytes(ledger: &Ledger<Placed>) -> u64 {
    ledger.iter().map(|placed| placed.replay_bytes).sum()
}

impl Span for Placed {
    fn ops(&self) -> (OpNumber, OpNumber) {
        (self.first, self.last)
    }
}
