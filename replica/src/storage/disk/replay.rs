//! Rebuilds the log from the WAL segments.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::{OpNumber, View};

use super::record::Record;
use super::segment::{self, Scan, Tolerance};
use super::snapshot_file::{self, SnapshotRef};
use super::sync_mark::SyncMark;
use super::wal_index::{Span, WalIndex};
use super::watermark::{self, Position};
use super::{BatchLocation, Owner};
use crate::core::log::LogEntry;
use crate::core::stored_batches::placeholder;
use crate::storage::StorageError;
use crate::storage::files::Files;
use crate::storage::layout;

/// The result of a replay.
pub(super) struct Replayed {
    /// The consecutive numbers of all segments.
    pub(super) segments: VecDeque<u64>,
    /// The salt of each segment.
    pub(super) salts: Vec<u32>,
    /// The last segment.
    pub(super) last: Scan,
    pub(super) index: WalIndex<ReplayedBatch>,
    /// The snapshot, and the segment whose record refers to it.
    pub(super) snapshot: Option<(SnapshotRef, u64)>,
    /// The view in which the log's suffix was last replaced, which is a lower bound on the last normal view.
    pub(super) installed_view: View,
}

impl Replayed {
    /// Where the valid records end.
    pub(super) fn end(&self) -> Position {
        Position {
            segment: *self.segments.back().expect("a log has a segment"),
            bytes: self.last.valid_bytes as u64,
        }
    }

    pub(super) fn read_snapshot(
        &self,
        files: &dyn Files,
        owner: Owner,
    ) -> Result<Option<(OpNumber, Bytes)>, StorageError> {
        self.snapshot
            .map(|(snapshot, _)| Ok((snapshot.op, snapshot_file::read(files, owner, snapshot)?)))
            .transpose()
    }

    /// Returns whether the log has neither ops nor a snapshot.
    pub(super) fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.index.end() == OpNumber(0)
    }
}

pub(super) struct ReplayedBatch {
    pub(super) entry: LogEntry,
    pub(super) location: BatchLocation,
    /// The offset of its record.
    pub(super) offset: u64,
}

impl Span for ReplayedBatch {
    fn ops(&self) -> (OpNumber, OpNumber) {
        self.entry.ops()
    }
}

/// Reads the segments and verifies the snapshot; `None` if there is no segment. Changes nothing. With
/// `leaves_payloads`, the batches of full segments get placeholders.
pub(super) fn replay(
    files: &dyn Files,
    owner: Owner,
    leaves_payloads: bool,
) -> Result<Option<Replayed>, StorageError> {
    replay_past_leftovers(files, owner, leaves_payloads, &mut Vec::new())
}

/// Implements [`replay`], and collects the segments at which it has tried to begin.
///
/// An operator may have moved back segments that the replica had already retired (D27). They look like damage at the
/// start of the log. The rest is then valid by itself, because its snapshot covers them. The metadata must know that
/// rest, because it could otherwise be the leftover, in a directory into which an older copy was restored.
fn replay_past_leftovers(
    files: &dyn Files,
    owner: Owner,
    leaves_payloads: bool,
    starts: &mut Vec<u64>,
) -> Result<Option<Replayed>, StorageError> {
    let (numbers, mut first_error) = (segment_numbers(files)?, None);
    let mut next = numbers.first().copied();
    while let Some(start) = next {
        starts.push(start);
        let mut damage = Position::default();
        match replay_between(files, owner, leaves_payloads, start, None, &mut damage) {
            Err(error @ StorageError::Damaged { .. }) => first_error = first_error.or(Some(error)),
            replayed => return replayed,
        }
        let known =
            watermark::segment(files)?.max(SyncMark::read_any(files)?.map(|mark| mark.synced.segment));
        next = numbers.iter().copied().find(|number| *number > start && *number >= damage.segment);
        next = next.filter(|_| damage.segment >= start && next <= known);
    }
    first_error.map_or(Ok(None), Err)
}

fn segment_numbers(files: &dyn Files) -> Result<Vec<u64>, StorageError> {
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| layout::segment_number(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Replays the longest valid prefix of a damaged log, if there is one. Changes nothing.
pub(super) fn valid_prefix(
    files: &dyn Files,
    owner: Owner,
    leaves_payloads: bool,
) -> Result<Option<Replayed>, StorageError> {
    let mut starts = Vec::new();
    match replay_past_leftovers(files, owner, leaves_payloads, &mut starts) {
        Err(StorageError::Damaged { .. }) => {}
        replayed => return replayed,
    }
    starts
        .into_iter()
        .rev()
        .find_map(|start| valid_prefix_from(files, owner, leaves_payloads, start).transpose())
        .transpose()
}

fn valid_prefix_from(
    files: &dyn Files,
    owner: Owner,
    leaves_payloads: bool,
    start: u64,
) -> Result<Option<Replayed>, StorageError> {
    let mut limit = Position { segment: u64::MAX, bytes: 0 };
    loop {
        let mut damage = Position::default();
        match replay_between(files, owner, leaves_payloads, start, Some(limit), &mut damage) {
            Err(StorageError::Damaged { .. }) if damage < limit => limit = damage,
            Err(StorageError::Damaged { .. }) => return Ok(None),
            replayed => return replayed,
        }
    }
}

/// Replays the log from the segment `start` up to `limit`. If it is damaged, sets `damage` to an upper bound of
/// the valid prefix.
fn replay_between(
    files: &dyn Files,
    owner: Owner,
    leaves_payloads: bool,
    start: u64,
    limit: Option<Position>,
    damage: &mut Position,
) -> Result<Option<Replayed>, StorageError> {
    let start_of = |segment| Position { segment, bytes: 0 };
    let mut numbers = segment_numbers(files)?;
    numbers.retain(|number| *number >= start && limit.is_none_or(|limit| start_of(*number) < limit));
    let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else { return Ok(None) };
    if let Some(missing) = (first..=last).zip(&numbers).find_map(|(n, actual)| (n != *actual).then_some(n)) {
        *damage = start_of(missing);
        return Err(StorageError::Damaged {
            path: files.path(&layout::segment_name(missing)),
            offset: 0,
            reason: "the segment is missing".into(),
        });
    }
    let (mut state, mut salts): (Option<State>, _) = (None, Vec::new());
    let mut read = |number| {
        let tolerance = match limit {
            _ if number < last => Tolerance::Strict,
            Some(_) => Tolerance::AnyDamage,
            None => Tolerance::TornTail,
        };
        let mut scan = segment::scan(files, owner, number, tolerance)?;
        if let Some(limit) =
            limit.filter(|limit| limit.segment == number && limit.bytes < scan.valid_bytes as u64)
        {
            scan.truncate(limit.bytes as usize);
        }
        let state = state.get_or_insert_with(|| State::new(scan.end));
        if state.index.end() != scan.end {
            let (path, reason) =
                (files.path(&layout::segment_name(number)), "the segment does not continue the previous one");
            return Err(StorageError::Damaged { path, offset: 0, reason: reason.into() });
        }
        state.apply_all(files, number, &scan, leaves_payloads && number < last)?;
        salts.push(scan.salt);
        Ok(scan)
    };
    let mut read = |segment| {
        read(segment).inspect_err(|error| {
            if let StorageError::Damaged { offset, .. } = error {
                *damage = Position { segment, bytes: *offset };
            }
        })
    };
    for number in first..last {
        read(number)?;
    }
    let scan = read(last)?;

    let State { index, snapshot, installed_view, .. } = state.expect("there is a segment");
    if index.has_hole() {
        return Err(StorageError::Damaged {
            path: files.path(&layout::segment_name(first)),
            offset: 0,
            reason: "earlier segments are missing, and no snapshot covers them".into(),
        });
    }
    *damage = snapshot.map_or(*damage, |(_, record)| record);
    if let Some((snapshot, _)) = snapshot {
        snapshot_file::scan(files, owner, snapshot, |_| ())?;
    }
    let snapshot = snapshot.map(|(snapshot, record)| (snapshot, record.segment));
    Ok(Some(Replayed { segments: numbers.into(), salts, last: scan, index, snapshot, installed_view }))
}

struct State {
    index: WalIndex<ReplayedBatch>,
    snapshot: Option<(SnapshotRef, Position)>,
    /// The number of `Staged` batches still expected after an `Install` record. Together they replace the log's suffix.
    staged_remaining: u64,
    installed_view: View,
}

impl State {
    fn new(end_of_deleted: OpNumber) -> Self {
        Self {
            index: WalIndex::after_deleted(end_of_deleted),
            snapshot: None,
            staged_remaining: 0,
            installed_view: View(0),
        }
    }

    fn apply_all(
        &mut self,
        files: &dyn Files,
        number: u64,
        scan: &Scan,
        leaves_payloads: bool,
    ) -> Result<(), StorageError> {
        for (at, record) in &scan.records {
            self.apply(Position { segment: number, bytes: *at as u64 }, record, leaves_payloads).map_err(
                |reason| StorageError::Damaged {
                    path: files.path(&layout::segment_name(number)),
                    offset: *at as u64,
                    reason,
                },
            )?;
        }
        Ok(())
    }

    fn apply(&mut self, at: Position, record: &Record, leaves_payloads: bool) -> Result<(), String> {
        if (self.staged_remaining > 0) != matches!(record, Record::Staged(_)) {
            return Err("log installation records are out of order".into());
        }
        let with_location = |entry: &LogEntry| {
            let payload = match leaves_payloads {
                // A slice would keep the whole segment in memory.
                true => placeholder(&entry.payload).unwrap_or_else(|| Bytes::copy_from_slice(&entry.payload)),
                false => entry.payload.clone(),
            };
            let location = BatchLocation::new(entry, at.segment);
            ReplayedBatch { entry: LogEntry { payload, ..*entry }, location, offset: at.bytes }
        };
        match record {
            Record::Entry(entry) => self.index.append(with_location(entry)).map_err(|e| e.to_string()),
            Record::Staged(entry) => {
                self.staged_remaining -= 1;
                self.index.stage(with_location(entry)).map_err(|e| e.to_string())
            }
            Record::Install(install) => {
                self.staged_remaining = install.entries;
                self.installed_view = install.view;
                self.index.truncate(install.keep);
                if let Some(snapshot) = install.snapshot {
                    self.index.snapshot(snapshot.op);
                    self.snapshot = Some((snapshot, at));
                }
                Ok(())
            }
            Record::Snapshot(snapshot) => {
                self.index.snapshot(snapshot.op);
                self.snapshot = Some((*snapshot, at));
                Ok(())
            }
        }
    }
}
