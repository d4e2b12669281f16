//! The single-threaded WAL writer. Appended batches become durable with [`Journal::commit`].

use std::collections::VecDeque;
use std::sync::Arc;

use electrode::types::{OpNumber, View};

use super::appender::Appender;
use super::record::{self, Install};
use super::replay::{Replayed, ReplayedBatch};
use super::segment;
use super::snapshot_file::{self, SnapshotRef};
use super::space::{FreeSegment, LogSpace};
use super::staging::Incoming;
use super::wal_index::{Span, WalIndex};
use super::watermark::Position;
use super::{BatchLocation, FileNumbers, Options, Owner};
use crate::core::log::LogEntry;
use crate::core::plant::PlantedBug;
use crate::storage::files::{Access, FileWriter, Files, Unsynced, allocate_beside, write_atomic};
use crate::storage::layout;
use crate::storage::{Durability, Progress, StorageError};

pub(super) struct Journal {
    files: Arc<dyn Files>,
    owner: Owner,
    numbers: FileNumbers,
    index: WalIndex<BatchLocation>,
    /// The consecutive numbers of all segments. The last one is being written.
    segments: VecDeque<u64>,
    space: LogSpace,
    /// The size of the batches that were appended since the last commit.
    appended_bytes: u64,
    options: Options,
    appender: Appender,
    salt: u32,
    /// The snapshot, and the segment whose record refers to it.
    snapshot: Option<(SnapshotRef, u64)>,
    /// Sum of [`BatchLocation::replay_bytes`] over the batches after the snapshot.
    replay_bytes: u64,
    /// Snapshot files that become obsolete with the next sync.
    replaced: Vec<String>,
    garbage: Vec<String>,
}

impl Journal {
    /// Creates the first segment of a new log.
    pub(super) fn create(files: &dyn Files, owner: Owner) -> Result<(), StorageError> {
        let header = segment::header(owner, 1, fastrand::u32(..), OpNumber(0), false);
        write_atomic(files, &layout::segment_name(1), &[&header]).map(drop)
    }

    /// Continues a replayed log. This rewrites the last segment, because after a failed fsync the page cache
    /// may hold data that is not on disk (D5). It also removes a torn tail.
    pub(super) fn resume(
        files: Arc<dyn Files>,
        owner: Owner,
        numbers: FileNumbers,
        replayed: Replayed,
        options: Options,
    ) -> Result<(Self, Vec<LogEntry>), StorageError> {
        let Replayed { segments, last, index, snapshot, .. } = replayed;
        let current = *segments.back().expect("a log has a segment");
        let file = write_atomic(&*files, &layout::segment_name(current), &[&last.bytes[..last.valid_bytes]])?;
        let mut locations = WalIndex::after_snapshot(index.base());
        let mut log = Vec::new();
        for ReplayedBatch { entry, location, .. } in index.into_spans() {
            locations.stage(location).expect("replay checked the order");
            log.push(entry);
        }
        let mut journal = Self {
            space: LogSpace::new(&files, options, current),
            appended_bytes: 0,
            files,
            owner,
            numbers,
            replay_bytes: replay_bytes(&locations),
            index: locations,
            segments,
            options,
            appender: Appender::new(file, &last.bytes[..last.valid_bytes], options),
            salt: last.salt,
            snapshot,
            replaced: Vec::new(),
            garbage: Vec::new(),
        };
        journal.find_obsolete();
        Ok((journal, log))
    }

    /// Returns the progress, assuming that all records are committed.
    pub(super) fn progress(&self) -> Progress {
        Progress {
            durable: self.index.end(),
            snapshot: self.snapshot.map_or(OpNumber(0), |(snapshot, _)| snapshot.op),
        }
    }

    pub(super) fn snapshot(&self) -> Option<SnapshotRef> {
        self.snapshot.map(|(snapshot, _)| snapshot)
    }

    pub(super) fn space(&self) -> LogSpace {
        self.space.clone()
    }

    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot.map_or(0, |(snapshot, _)| snapshot.bytes)
    }

    /// See [`crate::storage::Status::is_snapshot_premature`].
    pub(super) fn is_snapshot_premature(&self) -> bool {
        self.snapshot.is_some_and(|(snapshot, _)| self.replay_bytes < snapshot.bytes)
    }

    /// Takes the names of obsolete files. They must be retired in this order, the oldest first.
    pub(super) fn take_garbage(&mut self) -> Vec<String> {
        std::mem::take(&mut self.garbage)
    }

    pub(super) fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        self.make_room(record::entry_bytes(entry))?;
        self.appended_bytes += record::entry_bytes(entry);
        let location = BatchLocation::new(entry, self.current_segment());
        self.index.append(location)?;
        self.replay_bytes += location.replay_bytes;
        self.put(|to, salt, synced| record::put_entry(to, salt, synced, entry, false))
    }

    /// Replaces the log's suffix; see [`crate::storage::Save::Log`]. The change is durable after the
    /// next commit. Replay ignores it unless all its records are present.
    pub(super) fn install(
        &mut self,
        view: View,
        keep: OpNumber,
        snapshot: Option<(OpNumber, Incoming)>,
        entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        // A repair can replace a snapshot with another one of the same op (H3).
        let snapshot = snapshot.filter(|(op, _)| *op >= self.index.base());
        let covered = snapshot.as_ref().map(|(op, _)| *op);
        let base = covered.unwrap_or(self.index.base());
        let entries = || entries.iter().filter(|entry| entry.last > base);
        self.make_room(record::CONTROL_BYTES_MAX + entries().map(record::entry_bytes).sum::<u64>())?;
        let segment = self.current_segment();
        let locations = entries().map(|entry| BatchLocation::new(entry, segment));
        // A batch that straddles `keep` is dropped whole. The record stores the adjusted op, because that
        // batch's segment may be deleted before a replay.
        let keep = self.index.install(keep, covered, locations.clone())?;
        // Do not subtract the truncated batches, because they stay in their segments and are still replayed.
        self.replay_bytes += locations.map(|locations| locations.replay_bytes).sum::<u64>();
        // Write the snapshot file first. It takes effect only with the WAL record that refers to it.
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
            self.set_snapshot(snapshot);
        }
        Ok(())
    }

    /// Appends a reference to a finished local snapshot file. From the next commit on, the snapshot replaces
    /// the log up to its op.
    pub(super) fn record_snapshot(&mut self, snapshot: SnapshotRef) -> Result<(), StorageError> {
        if snapshot.op <= self.index.base() || self.index.end() < snapshot.op {
            // The log was replaced while the snapshot was being written, so the snapshot is obsolete.
            self.garbage.push(layout::snapshot_name(snapshot.number));
            return Ok(());
        }
        self.make_room(record::CONTROL_BYTES_MAX)?;
        self.index.snapshot(snapshot.op);
        self.put(|to, salt, synced| record::put_snapshot(to, salt, synced, snapshot))?;
        self.set_snapshot(snapshot);
        Ok(())
    }

    /// Performs a group commit of the appended records. When this returns, they are on disk, or with
    /// durability `process` in the page cache.
    pub(super) fn commit(&mut self) -> Result<Progress, StorageError> {
        self.appender.write().map_err(|e| self.io_error("writing")(e))?;
        if self.appender.commit().map_err(|e| self.io_error("syncing")(e))? {
            self.find_obsolete();
            self.garbage.append(&mut self.replaced);
        }
        // Without a free segment, the next one waits for the next record, for which there must be space.
        if self.appender.is_full() && (self.space.has_segment_for(0) || !self.space.is_low()) {
            self.begin_segment()?;
        }
        self.space.on_written(std::mem::take(&mut self.appended_bytes), self.appender.tail_bytes());
        Ok(self.progress())
    }

    /// Makes sure that the last segment has the blocks for records of this size, because a failed allocation may be
    /// repeated and a failed write may not (D5, D28).
    fn make_room(&mut self, bytes: u64) -> Result<(), StorageError> {
        if self.appender.is_full() {
            // Split the commit group, so that all segments have about the same length and can replace each other.
            self.commit()?;
        }
        if self.appender.is_full() {
            self.begin_segment()?;
        }
        let Some(length) = self.appender.missing_length(bytes) else { return Ok(()) };
        let whole = length.max(self.options.segment_bytes_max);
        // A long fetched log has claimed a file, and must not take its space twice.
        let is_claimed = bytes > self.options.segment_bytes_max && self.space.has_segment_for(bytes);
        let grow = |file: &mut dyn FileWriter, range| allocate_beside(&*self.files, file, range, 0);
        if !is_claimed && self.appender.hold(whole, grow).is_ok() {
            return Ok(());
        }
        if self.space.has_segment_for(bytes) {
            self.commit()?;
            self.appender.trim().map_err(|e| self.io_error("truncating")(e))?;
            self.begin_segment()?;
        }
        let Some(length) = self.appender.missing_length(bytes) else { return Ok(()) };
        self.appender
            .hold(length, |file, range| file.allocate(range))
            .map_err(|e| self.io_error("allocating")(e))
    }

    /// Returns the position at which the committed records end.
    pub(super) fn end(&self) -> Position {
        Position { segment: self.current_segment(), bytes: self.appender.committed() }
    }

    fn current_segment(&self) -> u64 {
        *self.segments.back().expect("a log has a segment")
    }

    fn io_error(&self, what: &'static str) -> impl FnOnce(std::io::Error) -> StorageError + use<> {
        StorageError::io(what, self.files.path(&layout::segment_name(self.current_segment())))
    }

    fn set_snapshot(&mut self, snapshot: SnapshotRef) {
        self.replay_bytes = replay_bytes(&self.index);
        self.space.set_snapshot_bytes(snapshot.bytes);
        if let Some((old, _)) = self.snapshot.replace((snapshot, self.current_segment())) {
            self.replaced.push(layout::snapshot_name(old.number));
        }
    }

    /// Adds a record. `encode` gets the buffer, the segment's salt and its synced length.
    fn put(&mut self, encode: impl FnOnce(&mut Vec<u8>, u32, u64)) -> Result<(), StorageError> {
        let (salt, synced) = (self.salt, self.appender.committed());
        self.appender.push(|to| encode(to, salt, synced)).map_err(|e| self.io_error("writing")(e))
    }

    fn begin_segment(&mut self) -> Result<(), StorageError> {
        let number = self.current_segment() + 1;
        let (name, is_synced) = (layout::segment_name(number), self.options.mode == Durability::Disk);
        // D23: counting up from a random salt gives a recycled file another one than its old records have.
        // The planted bug keeps the salt.
        self.salt =
            self.salt.wrapping_add((!self.options.plants.has(PlantedBug::RecycledSegmentKeepsSalt)).into());
        let free =
            self.space.take(&*self.files, if is_synced { Access::Direct } else { Access::Buffered })?;
        let (held, is_recycled) = free.as_ref().map_or((0, false), |free| (free.bytes, free.is_recycled));
        let header = segment::header(self.owner, number, self.salt, self.index.end(), is_recycled);
        let file = match free {
            Some(mut free) => {
                let started = self.start_in(&mut free, &name, &header);
                started.map(|()| free.file).map_err(StorageError::io("writing", self.files.path(&name)))?
            }
            None if is_synced => write_atomic(&*self.files, &name, &[&header])?,
            None => write_atomic(&Unsynced(Arc::clone(&self.files)), &name, &[&header])?,
        };
        self.appender.switch_to(file, &header, held, is_recycled);
        self.segments.push_back(number);
        self.space.refill();
        Ok(())
    }

    /// Turns a free segment into an empty one. In `disk` mode, the file gets its name only once its header is durable.
    fn start_in(&self, free: &mut FreeSegment, to: &str, header: &[u8]) -> std::io::Result<()> {
        let (FreeSegment { name: from, file, bytes, is_recycled }, is_synced) =
            (free, self.options.mode == Durability::Disk);
        if *is_recycled {
            let mut block = header.to_vec();
            block.resize(segment::padding_end(header.len() as u64) as usize, segment::PADDING);
            file.write_at(0, &block)?;
        } else {
            // The blocks are there. This only tells a copy of the file how many it needs (D27).
            let _ = file.allocate(0..*bytes);
            file.write(header)?;
        }
        if is_synced {
            file.sync()?;
        }
        self.files.rename(from, to)?;
        if is_synced { self.files.sync_dir() } else { Ok(()) }
    }

    /// Marks the segments before both the first live batch and the snapshot's record as garbage.
    fn find_obsolete(&mut self) {
        let log_segment = self.index.front().map_or(self.current_segment(), |location| location.segment);
        let snapshot_segment = self.snapshot.map_or(self.current_segment(), |(_, segment)| segment);
        while self.segments.front().is_some_and(|&oldest| oldest < log_segment.min(snapshot_segment)) {
            self.garbage.extend(self.segments.pop_front().map(layout::segment_name));
        }
    }
}

fn replay_bytes(index: &WalIndex<BatchLocation>) -> u64 {
    index.iter().map(|location| location.replay_bytes).sum()
}

impl Span for BatchLocation {
    fn ops(&self) -> (OpNumber, OpNumber) {
        (self.first, self.last)
    }
}
