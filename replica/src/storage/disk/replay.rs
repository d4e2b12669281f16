//! From files to a log.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::{OpNumber, View};

use super::ledger::{Ledger, Span};
use super::record::Record;
use super::segment::{self, End, Scan};
use super::snapshot_file::{self, SnapshotRef};
use super::watermark::Position;
use super::{Owner, Placed};
use crate::core::log::LogEntry;
use crate::storage::StorageError;
use crate::storage::files::Files;

/// What the files say.
pub(super) struct Replayed {
    /// Numbers of all segments, in a row.
    pub(super) segments: VecDeque<u64>,
    /// The last of them.
    pub(super) last: Scan,
    pub(super) ledger: Ledger<(LogEntry, Placed)>,
    /// The snapshot, and the segment whose record refers to it.
    pub(super) snapshot: Option<(SnapshotRef, u64)>,
    /// View of the newest installation that is found; the last normal view is at least this.
    pub(super) installed: View,
}

impl Replayed {
    /// Where the valid records end.
    pub(super) fn end(&self) -> Position {
        Position {
            segment: *self.segments.back().expect("a log has a segment"),
            bytes: self.last.good as u64,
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

    /// Whether there is nothing in the log, and never was.
    pub(super) fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.ledger.end() == OpNumber(0)
    }
}

impl Span for (LogEntry, Placed) {
    fn ops(&self) -> (OpNumber, OpNumber) {
        self.0.ops()
    }
}

/// Reads the segments and verifies the snapshot; `None` if there is no segment. Changes nothing.
pub(super) fn replay(files: &dyn Files, owner: Owner) -> Result<Option<Replayed>, StorageError> {
    replay_until(files, owner, None, &mut Position::default())
}

/// The longest prefix of a damaged log that replays; `None` if there is none. Changes nothing.
pub(super) fn valid_prefix(files: &dyn Files, owner: Owner) -> Result<Option<Replayed>, StorageError> {
    let mut limit = Position { segment: u64::MAX, bytes: 0 };
    loop {
        let mut damage = Position::default();
        match replay_until(files, owner, Some(limit), &mut damage) {
            Err(StorageError::Damaged { .. }) if damage < limit => limit = damage,
            Err(StorageError::Damaged { .. }) => return Ok(None),
            replayed => return replayed,
        }
    }
}

/// Replays the log before `limit`. If it is damaged, `damage` is where a valid prefix ends at the latest.
fn replay_until(
    files: &dyn Files,
    owner: Owner,
    limit: Option<Position>,
    damage: &mut Position,
) -> Result<Option<Replayed>, StorageError> {
    let start_of = |segment| Position { segment, bytes: 0 };
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::number(name)).collect();
    numbers.retain(|number| limit.is_none_or(|limit| start_of(*number) < limit));
    numbers.sort_unstable();
    let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else { return Ok(None) };
    if let Some(missing) = (first..=last).zip(&numbers).find_map(|(n, is)| (n != *is).then_some(n)) {
        *damage = start_of(missing);
        return Err(StorageError::Damaged {
            path: files.path(&segment::name(missing)),
            offset: 0,
            reason: "the segment is missing".into(),
        });
    }
    let mut state: Option<State> = None;
    let mut read = |number| {
        let end_at = match limit {
            _ if number < last => End::Whole,
            Some(_) => End::Anywhere,
            None => End::Torn,
        };
        let mut scan = segment::scan(files, owner, number, end_at)?;
        if let Some(limit) = limit.filter(|limit| limit.segment == number && limit.bytes < scan.good as u64) {
            scan.cut(limit.bytes as usize);
        }
        let state = state.get_or_insert_with(|| State::new(scan.end));
        if state.ledger.end() != scan.end {
            let (path, reason) =
                (files.path(&segment::name(number)), "the segment does not continue the previous one");
            return Err(StorageError::Damaged { path, offset: 0, reason: reason.into() });
        }
        state.apply_all(files, number, &scan)?;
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

    let State { ledger, snapshot, installed, .. } = state.expect("there is a segment");
    if ledger.has_hole() {
        return Err(StorageError::Damaged {
            path: files.path(&segment::name(first)),
            offset: 0,
            reason: "earlier segments are missing, and no snapshot covers them".into(),
        });
    }
    *damage = snapshot.map_or(*damage, |(_, record)| record);
    if let Some((snapshot, _)) = snapshot {
        snapshot_file::scan(files, owner, snapshot, |_| ())?;
    }
    let snapshot = snapshot.map(|(snapshot, record)| (snapshot, record.segment));
    Ok(Some(Replayed { segments: numbers.into(), last: scan, ledger, snapshot, installed }))
}

struct State {
    ledger: Ledger<(LogEntry, Placed)>,
    snapshot: Option<(SnapshotRef, Position)>,
    staged_to_come: u64,
    installed: View,
}

impl State {
    fn new(end_of_deleted: OpNumber) -> Self {
        Self {
            ledger: Ledger::of_deleted(end_of_deleted),
            snapshot: None,
            staged_to_come: 0,
            installed: View(0),
        }
    }

    fn apply_all(&mut self, files: &dyn Files, number: u64, scan: &Scan) -> Result<(), StorageError> {
        for (at, record) in &scan.records {
            self.apply(Position { segment: number, bytes: *at as u64 }, record).map_err(|reason| {
                StorageError::Damaged { path: files.path(&segment::name(number)), offset: *at as u64, reason }
            })?;
        }
        Ok(())
    }

    fn apply(&mut self, at: Position, record: &Record) -> Result<(), String> {
        if (self.staged_to_come > 0) != matches!(record, Record::Staged(_)) {
            return Err("log installation records are out of order".into());
        }
        let placed = |entry: &LogEntry| (entry.clone(), Placed::new(entry, at.segment));
        match record {
            Record::Entry(entry) => self.ledger.append(placed(entry)).map_err(|e| e.to_string()),
            Record::Staged(entry) => {
                self.staged_to_come -= 1;
                self.ledger.stage(placed(entry)).map_err(|e| e.to_string())
            }
            Record::Install(install) => {
                self.staged_to_come = install.entries;
                self.installed = install.view;
                self.ledger.cut(install.keep);
                if let Some(snapshot) = install.snapshot {
                    self.ledger.snapshot(snapshot.op);
                    self.snapshot = Some((snapshot, at));
                }
                Ok(())
            }
            Record::Snapshot(snapshot) => {
                self.ledger.snapshot(snapshot.op);
                self.snapshot = Some((*snapshot, at));
                Ok(())
            }
        }
    }
}
