//! Reads the batches that a replay has left in full segments, and verifies them again (D25).

use std::collections::VecDeque;
use std::fmt;
use std::io::{ErrorKind, Read};
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use electrode::types::OpNumber;

use super::record::{self, Record};
use super::replay::{Replayed, ReplayedBatch};
use crate::core::log::LogEntry;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::stored_batches::{BatchSource, StoredBatches, is_placeholder};
use crate::storage::StorageError;
use crate::storage::files::{FileReader, Files, read_from};
use crate::storage::layout;
use crate::util::lock;

/// A read takes consecutive records until it has this many bytes.
const RUN_BYTES: u64 = 32 << 10;
/// The newest segments stay open, so that a lagging member can get their batches after a snapshot has replaced them.
/// The batches of older segments leave the log when that snapshot begins.
const OPEN_SEGMENTS_MAX: u64 = 64;

struct Segment {
    number: u64,
    salt: u32,
    file: Option<Arc<dyn FileReader>>,
}

/// Consecutive records of one segment.
#[derive(Clone)]
struct Run {
    ops: RangeInclusive<OpNumber>,
    segment: Arc<Segment>,
    bytes: Range<u64>,
}

struct Source {
    /// A job that hangs must not keep the directory locked.
    files: Weak<dyn Files>,
    dir: PathBuf,
    runs: Mutex<VecDeque<Run>>,
    plants: PlantedBugs,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.dir.fmt(f)
    }
}

/// Returns the reader for the placeholders in a replayed log.
pub(super) fn open(
    files: &Arc<dyn Files>,
    log: &Replayed,
    plants: PlantedBugs,
) -> Result<StoredBatches, StorageError> {
    let mut runs = VecDeque::<Run>::new();
    for ReplayedBatch { entry, location, offset } in
        log.index.iter().filter(|batch| is_placeholder(&batch.entry))
    {
        let (number, end) = (location.segment, offset + (record::HEADER_BYTES + entry.payload.len()) as u64);
        let segment = match runs.back_mut().filter(|run| run.segment.number == number) {
            Some(run) if run.bytes.end == *offset && end - run.bytes.start <= RUN_BYTES => {
                (run.ops, run.bytes.end) = (*run.ops.start()..=entry.last, end);
                continue;
            }
            Some(run) => Arc::clone(&run.segment),
            None => {
                let name = layout::segment_name(number);
                let file =
                    (log.end().segment - number <= OPEN_SEGMENTS_MAX).then(|| files.open_reader(&name));
                let file = file.transpose().map_err(StorageError::io("opening", files.path(&name)))?;
                Arc::new(Segment { number, salt: log.salts[(number - log.segments[0]) as usize], file })
            }
        };
        runs.push_back(Run { ops: entry.first..=entry.last, segment, bytes: *offset..end });
    }
    let Some(end) = runs.back().map(|run| *run.ops.end()) else { return Ok(StoredBatches::default()) };
    let closed = runs.iter().rfind(|run| run.segment.file.is_none());
    let closed_end = closed.map_or(OpNumber(0), |run| *run.ops.end());
    let source = Source { files: Arc::downgrade(files), dir: files.path(""), runs: Mutex::new(runs), plants };
    Ok(StoredBatches::new(Arc::new(source), end, closed_end))
}

impl Source {
    fn read(&self, Run { segment, bytes: range, .. }: &Run) -> Result<Vec<LogEntry>, StorageError> {
        let name = layout::segment_name(segment.number);
        let damaged = |at: usize, reason: &str| StorageError::Damaged {
            path: self.dir.join(&name),
            offset: range.start + at as u64,
            reason: reason.into(),
        };
        let reopen = || self.files.upgrade().ok_or(ErrorKind::NotFound)?.open_reader(&name);
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let file = segment.file.clone().map_or_else(reopen, Ok);
        match file.and_then(|file| read_from(&*file, range.start).read_exact(&mut bytes)) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                return Err(damaged(0, "the file has become shorter"));
            }
            read => read.map_err(StorageError::io("reading", self.dir.join(&name)))?,
        }
        let (bytes, mut at, mut batches) = (Bytes::from(bytes), 0, Vec::new());
        while at < bytes.len() {
            let verifies = !self.plants.has(PlantedBug::RereadBatchUnverified);
            match record::get_in_part(&bytes, range.start, at, segment.salt, verifies) {
                Ok((Record::Entry(entry) | Record::Staged(entry), next)) => {
                    batches.push(entry);
                    at = next;
                }
                Ok(_) => return Err(damaged(at, "the record is no batch")),
                Err(reason) => return Err(damaged(at, reason)),
            }
        }
        Ok(batches)
    }
}

impl BatchSource for Source {
    fn read_around(&self, first: OpNumber) -> Result<Vec<LogEntry>, String> {
        let run = {
            let runs = lock(&self.runs);
            runs.get(runs.partition_point(|run| *run.ops.end() < first)).cloned()
        };
        run.map_or(Ok(Vec::new()), |run| self.read(&run).map_err(|error| error.to_string()))
    }

    fn release_before(&self, op: OpNumber) {
        let mut runs = lock(&self.runs);
        while runs.front().is_some_and(|run| *run.ops.end() < op) {
            runs.pop_front();
        }
    }
}
