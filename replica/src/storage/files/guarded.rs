//! Keeps large files from taking the last of a volume's space (D28).

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use super::{FileWriter, Files};
use crate::platform::is_out_of_space;
use crate::storage::disk::POOL_UNITS;

/// A large file allocates this fraction of a unit at a time.
const STEPS_PER_UNIT: u64 = 4;

/// Allocates a range of a file, unless the volume would then report less than `kept_bytes` as free.
pub(crate) fn allocate_beside(
    files: &dyn Files,
    file: &mut dyn FileWriter,
    range: Range<u64>,
    kept_bytes: u64,
) -> io::Result<()> {
    ensure_free(files, range.end - range.start + kept_bytes).and_then(|()| file.allocate(range))
}

fn ensure_free(files: &dyn Files, bytes: u64) -> io::Result<()> {
    if files.free_bytes().is_some_and(|free| free < bytes) {
        Err(ErrorKind::StorageFull.into())
    } else {
        Ok(())
    }
}

/// The file of a snapshot. It allocates its space before it is written, and fails while the volume still has some for
/// the writes that cannot do that: those of a state machine on disk, and overwrites on a copy-on-write file system.
pub(crate) struct GuardedWriter {
    file: Box<dyn FileWriter>,
    files: Arc<dyn Files>,
    unit_bytes: u64,
    appended: u64,
    allocated: u64,
}

impl GuardedWriter {
    pub(crate) fn new(file: Box<dyn FileWriter>, files: Arc<dyn Files>) -> Self {
        Self { file, unit_bytes: files.space_unit_bytes(), files, appended: 0, allocated: 0 }
    }

    fn prepare_write(&mut self, end: u64) -> io::Result<()> {
        // A small file gets little more than it needs.
        let ahead = self.allocated + self.allocated.min(self.unit_bytes / STEPS_PER_UNIT);
        if end <= self.allocated { Ok(()) } else { self.allocate(0..end.max(ahead)) }
    }
}

impl FileWriter for GuardedWriter {
    fn allocate(&mut self, Range { end, .. }: Range<u64>) -> io::Result<()> {
        if end <= self.allocated {
            return Ok(());
        }
        // A small snapshot may free much of the log, and is worth more of the rest.
        let is_small = end <= self.unit_bytes / 2;
        let kept_bytes = if is_small { self.unit_bytes / 2 } else { self.unit_bytes };
        match allocate_beside(&*self.files, &mut *self.file, self.allocated..end, kept_bytes) {
            Err(error) if is_out_of_space(&error) => {
                // The file is of no further use, and may hold all the space that was left.
                let _ = self.file.truncate(0);
                return Err(error);
            }
            // The log cannot allocate in advance either, so the free space that stands in for that must stay.
            Err(_) if !is_small => {
                ensure_free(&*self.files, end - self.allocated + POOL_UNITS * self.unit_bytes)?
            }
            _ => {}
        }
        self.allocated = end;
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.appended += bytes.len() as u64;
        self.prepare_write(self.appended)?;
        self.file.write(bytes)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.prepare_write(offset + bytes.len() as u64)?;
        self.file.write_at(offset, bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }

    fn supports_write_at(&self) -> bool {
        self.file.supports_write_at()
    }
}
