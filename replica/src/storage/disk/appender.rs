//! Appends records to the last WAL segment.
//!
//! A sync that grows a file must also commit the file system's metadata, which can take longer than the data. Small commit groups therefore
//! overwrite padding that an earlier one wrote ahead. `fallocate` does not help, because the first write to each of its blocks
//! still changes metadata. Writes cover whole, aligned blocks, so that they can bypass the page cache.
//!
//! A write rewrites the acknowledged records in its first block with identical bytes. They survive a power
//! loss as long as sector writes are atomic, which buffered appends also rely on.
//!
//! A recycled file needs no preallocation. Each write ends in a little padding, which separates the records from
//! the old contents, and a full segment is truncated to its records (D23).
//!
//! Durability `process` relies on the page cache and does not wait for syncs, so it uses plain appends in a new file.

use std::io;
use std::ops::Range;

use super::Options;
use super::segment::{self, PADDING};
use crate::core::plant::PlantedBug;
use crate::platform::is_out_of_space;
use crate::storage::Durability;
use crate::storage::files::{BLOCK_BYTES, FileWriter};

/// Once the buffer reaches this size, it is written even if the commit group is not complete.
const BUFFER_BYTES: usize = 4 << 20;
/// The amount of padding that a small commit group appends when it reaches the end of the file. Writing it delays that group's commit,
/// so a larger amount lengthens the tail latency. A smaller one changes the metadata more often, which costs throughput.
pub(super) const PREALLOCATE_BYTES: u64 = 128 << 10;
/// The largest commit group that preallocates. For larger ones, writing each block twice costs more than it saves.
pub(super) const SMALL_GROUP_BYTES: u64 = PREALLOCATE_BYTES / 4;

pub(super) struct Appender {
    file: Box<dyn FileWriter>,
    options: Options,
    /// `buffer[start..]` belongs at `offset` in the file. The bytes before `start` only align it in memory.
    buffer: Vec<u8>,
    start: usize,
    offset: u64,
    /// The file offset at which the written records end.
    written: u64,
    /// The file offset at which the committed records end.
    committed: u64,
    /// Length of the file, with its padding.
    allocated: u64,
    /// How much of the file has its blocks, if the log allocates them before it writes (D28).
    held: u64,
    /// Whether the file has old contents after the padding.
    is_recycled: bool,
}

impl Appender {
    /// Creates an appender for a file that holds exactly `contents`.
    pub(super) fn new(file: Box<dyn FileWriter>, contents: &[u8], options: Options) -> Self {
        let end = contents.len() as u64;
        let mut appender = Self {
            file,
            options,
            buffer: Vec::new(),
            start: 0,
            offset: 0,
            written: end,
            committed: end,
            allocated: end,
            held: end,
            is_recycled: false,
        };
        appender.buffer_last_block(contents);
        appender
    }

    /// Continues in a file that starts with `header` and has blocks for `held` bytes. It keeps the buffer's memory.
    pub(super) fn switch_to(
        &mut self,
        file: Box<dyn FileWriter>,
        header: &[u8],
        held: u64,
        is_recycled: bool,
    ) {
        let end = header.len() as u64;
        self.held = held;
        (self.file, self.is_recycled) = (file, is_recycled);
        (self.written, self.committed, self.allocated) = (end, end, end);
        self.buffer_last_block(header);
    }

    fn buffer_last_block(&mut self, contents: &[u8]) {
        self.offset = self.next_offset();
        self.buffer.truncate(self.start);
        self.buffer.extend_from_slice(&contents[self.offset as usize..]);
    }

    /// Returns whether the records, including the buffered ones, have reached the segment's size limit.
    pub(super) fn is_full(&self) -> bool {
        self.end() >= self.options.segment_bytes_max
    }

    fn end(&self) -> u64 {
        self.offset + (self.buffer.len() - self.start) as u64
    }

    /// Returns how many bytes of records the segment still takes without further space.
    pub(super) fn tail_bytes(&self) -> u64 {
        self.held.min(self.options.segment_bytes_max).saturating_sub(self.end())
    }

    /// Returns the length that further records of this size give the file, if it lacks the blocks for that.
    pub(super) fn missing_length(&self, bytes: u64) -> Option<u64> {
        let length =
            if self.is_recycled { segment::padding_end(self.end() + bytes) } else { self.end() + bytes };
        (self.held < length).then_some(length)
    }

    /// Allocates the blocks for this length with `allocate`. If the file system cannot do that, the write has to show.
    pub(super) fn hold(
        &mut self,
        length: u64,
        allocate: impl FnOnce(&mut dyn FileWriter, Range<u64>) -> io::Result<()>,
    ) -> io::Result<()> {
        match allocate(&mut *self.file, self.held..length) {
            Err(error) if is_out_of_space(&error) => return Err(error),
            _ => self.held = length,
        }
        Ok(())
    }

    /// Returns the offset at which the last complete commit group ends.
    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    /// Adds the record that `encode` appends to the buffer.
    pub(super) fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        encode(&mut self.buffer);
        if self.buffer.len() - self.start < BUFFER_BYTES { Ok(()) } else { self.write() }
    }

    /// Writes the buffered records.
    pub(super) fn write(&mut self) -> io::Result<()> {
        let end = self.end();
        if end == self.written {
            return Ok(());
        }
        if self.writes_blocks() {
            let padded = self.padded(end);
            self.pad_and_align((padded - self.offset) as usize);
            self.file.write_at(self.offset, &self.buffer[self.start..])?;
            self.allocated = self.allocated.max(padded);
        } else {
            self.file.write(&self.buffer[self.start..])?;
        }
        self.written = end;
        let next = self.next_offset();
        self.buffer.truncate(self.start + (end - self.offset) as usize);
        self.buffer.drain(self.start..self.start + (next - self.offset) as usize);
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        self.offset = next;
        Ok(())
    }

    /// Ends the commit group, with a sync in `disk` mode. Returns whether there were any.
    pub(super) fn commit(&mut self) -> io::Result<bool> {
        let has_records = self.committed < self.written;
        if has_records && self.is_full() && (self.is_recycled || self.held > self.written) {
            // Every release rejects a full segment that has bytes after its records. All full segments end in about
            // the same block, so this rarely frees one.
            self.truncate()?;
        }
        if has_records && self.options.mode == Durability::Disk {
            self.file.sync()?;
        }
        self.committed = self.written;
        Ok(has_records)
    }

    /// Durably removes the padding and the old contents that follow the records.
    pub(super) fn trim(&mut self) -> io::Result<()> {
        self.truncate()?;
        self.file.sync()
    }

    fn truncate(&mut self) -> io::Result<()> {
        self.held = self.written;
        self.file.truncate(self.written)
    }

    fn writes_blocks(&self) -> bool {
        self.is_recycled || (self.options.mode == Durability::Disk && self.file.supports_write_at())
    }

    /// Returns the offset of the next write. Block writes start at the beginning of the last partial block
    /// and rewrite its records.
    fn next_offset(&self) -> u64 {
        self.written - if self.writes_blocks() { self.written % BLOCK_BYTES as u64 } else { 0 }
    }

    /// Returns the end offset, including padding, of a write whose records end at `end`.
    fn padded(&self, end: u64) -> u64 {
        if self.is_recycled {
            return if self.options.plants.has(PlantedBug::RecycledSegmentUnpadded) {
                end
            } else {
                segment::padding_end(end)
            };
        }
        let preallocates = end > self.allocated && end - self.committed <= SMALL_GROUP_BYTES;
        let wanted = if preallocates { end + PREALLOCATE_BYTES } else { end };
        // Padding stops at the size limit, because every release rejects a full segment that has padding.
        let limit = self.options.segment_bytes_max.min(self.held);
        wanted.next_multiple_of(BLOCK_BYTES as u64).min(limit).max(end)
    }

    /// Pads the buffered bytes to `length` and aligns them in memory for direct I/O. They move only if the
    /// buffer was reallocated.
    fn pad_and_align(&mut self, length: usize) {
        self.buffer.resize(length + BLOCK_BYTES, PADDING);
        let start = self.buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        if start != self.start {
            self.buffer.copy_within(self.start..self.start + length, start);
            self.start = start;
        }
        self.buffer.truncate(start + length);
    }
}
