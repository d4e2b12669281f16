//! Opens a data directory: reads it, records any loss, sets damaged files aside and starts the writer.

use std::sync::Arc;

use bytes::Bytes;
use electrode::types::{OpNumber, View};

use super::handle::{DiskStorage, Stepper};
use super::history::HistoryFile;
use super::journal::Journal;
use super::replay::{self, Replayed};
use super::staging::Incoming;
use super::state_record::StateRecordFile;
use super::sync_mark::{SyncMark, SyncMarkFile};
use super::watermark::{self, Watermark};
use super::{FileNumbers, Options, Owner, segment, snapshot_file, stored_batches, syncer};
use crate::core::LogState;
use crate::core::plant::PlantedBug;
use crate::storage::files::{Files, UNFINISHED, remove_in_order, write_atomic};
use crate::storage::layout::{self, DAMAGED};
use crate::storage::state_file::StateFile;
use crate::storage::{Durability, IfEmpty, Opened, Persisted, Salvaged, StorageError, meta_file};

/// The readable part of a log.
pub(in crate::storage) struct FoundLog {
    /// The replayed log, or `None` if no segment is usable.
    replayed: Option<Replayed>,
    /// A readable snapshot whose op is beyond the end of the damaged log, and which therefore replaces that log.
    newer_snapshot: Option<(OpNumber, Bytes)>,
    pub(in crate::storage) state: LogState,
    pub(in crate::storage) warnings: Vec<String>,
}

impl FoundLog {
    /// Reads the log that `incarnation` wrote last, and changes nothing. Damage before the tail is an error, unless `salvage` is set.
    pub(in crate::storage) fn read(
        files: &dyn Files,
        owner: Owner,
        incarnation: u32,
        salvage: bool,
        leaves_payloads: bool,
    ) -> Result<Self, StorageError> {
        let no_log = || StorageError::NoLog { path: files.path("") };
        let replayed = match replay::replay(files, owner, leaves_payloads)
            .and_then(|replayed| replayed.ok_or_else(no_log))
        {
            Err(StorageError::Damaged { path, offset, reason }) if salvage => {
                return Self::salvage(
                    files,
                    owner,
                    leaves_payloads,
                    &format!("{} at byte {offset}: {reason}", path.display()),
                );
            }
            Err(StorageError::NoLog { path }) if salvage => {
                return Self::salvage(
                    files,
                    owner,
                    leaves_payloads,
                    &format!("{} holds no log segment", path.display()),
                );
            }
            replayed => replayed?,
        };
        let (end, torn) = (replayed.end(), replayed.last.torn);
        let state = watermark::classify(files, incarnation, end, torn.is_some())?;
        let problem = match (state, torn) {
            (LogState::Intact, None) => None,
            (LogState::Intact, Some(reason)) => Some(format!("{reason}; the rest was never acknowledged")),
            (LogState::Uncertain, Some(reason)) => {
                Some(format!("{reason}; the rest may have been acknowledged"))
            }
            (LogState::Uncertain, None) => {
                Some("the watermark file is damaged, so entries may be missing".into())
            }
            (LogState::Incomplete, _) => Some("acknowledged entries after it are damaged or missing".into()),
        };
        let path = files.path(&layout::segment_name(end.segment));
        let warning = problem
            .map(|problem| format!("{}: the log ends at byte {}: {problem}", path.display(), end.bytes));
        Ok(Self {
            replayed: Some(replayed),
            newer_snapshot: None,
            state,
            warnings: warning.into_iter().collect(),
        })
    }

    fn salvage(
        files: &dyn Files,
        owner: Owner,
        leaves_payloads: bool,
        damage: &str,
    ) -> Result<Self, StorageError> {
        let prefix = replay::valid_prefix(files, owner, leaves_payloads)?;
        let end = prefix.as_ref().map_or(OpNumber(0), |prefix| prefix.index.end());
        let newer_snapshot = snapshot_file::newest(files, owner)?.filter(|(op, _)| *op > end);
        let end = newer_snapshot.as_ref().map_or(end, |(op, _)| *op);
        let warning = format!("{damage}; the log is readable only up to op {end}");
        Ok(Self { replayed: prefix, newer_snapshot, state: LogState::Incomplete, warnings: vec![warning] })
    }

    /// Returns the last view that the log has installed, if it holds no op and no snapshot.
    pub(in crate::storage) fn installed_view_if_empty(&self) -> Option<View> {
        self.replayed.as_ref().filter(|log| log.is_empty()).map(|log| log.installed_view)
    }

    pub(in crate::storage) fn into_log(
        self,
        files: &dyn Files,
        owner: Owner,
    ) -> Result<Salvaged, StorageError> {
        let Some(replayed) = self.replayed.filter(|_| self.newer_snapshot.is_none()) else {
            return Ok((self.newer_snapshot, Vec::new()));
        };
        let snapshot = replayed.read_snapshot(files, owner)?;
        Ok((snapshot, replayed.index.into_spans().into_iter().map(|batch| batch.entry).collect()))
    }
}

/// Opens the log, the snapshot and the state file. A directory that fails validation stays unchanged.
pub(in crate::storage) fn open(
    files: Arc<dyn Files>,
    owner: Owner,
    if_empty: IfEmpty,
    options: Options,
) -> Result<(Opened, Option<Stepper>), StorageError> {
    let (Owner { id, config_hash }, mode) = (owner, options.mode);
    let stored = StateFile::find(&*files, mode, id, config_hash, if_empty)?;
    let mut meta = meta_file::read(&*files)?;
    let last_incarnation = stored.as_ref().map_or(0, |stored| stored.persisted().incarnation);
    let FoundLog { replayed, newer_snapshot, state: log_state, mut warnings } = if stored.is_some() {
        FoundLog::read(&*files, owner, last_incarnation, options.lost_power, true)?
    } else {
        // An interrupted first start may have left an empty log.
        let replayed = replay::replay(&*files, owner, false)?;
        if replayed.as_ref().is_some_and(|replayed| !replayed.is_empty()) {
            return Err(StorageError::OrphanLog { path: files.path("") });
        }
        FoundLog { replayed, newer_snapshot: None, state: LogState::Intact, warnings: Vec::new() }
    };

    remove_matching(&*files, is_unfinished)?;
    let mark = SyncMark::read(&*files, last_incarnation)?;
    let (log_state, lost_only_unsynced) = match options.lost_power {
        true => classify_after_power_loss(&*files, replayed.as_ref(), mark)?,
        false if options.plants.has(PlantedBug::DamagedTailTreatedAsTorn) => (LogState::Intact, false),
        false => (log_state, false),
    };
    if options.lost_power && log_state == LogState::Intact {
        warnings.clear();
    }
    // Without a mark, an older release may have run since, and may have lost more.
    meta.starts.lost_only_unsynced &= mark.is_some();
    // Record the data loss before repairing the log, because a repaired log looks intact.
    if log_state != LogState::Intact && stored.as_ref().is_some_and(StateFile::has_saved_view) {
        if lost_only_unsynced {
            meta_file::record_unsynced_loss(&*files, &mut meta)?;
        } else {
            meta.degrade_log(log_state);
            meta_file::write(&*files, &meta)?;
        }
    }
    let first_segment = list(&*files)?.iter().filter_map(|name| layout::segment_number(name)).min();
    if log_state != LogState::Intact
        || replayed.as_ref().is_none_or(|log| Some(log.segments[0]) != first_segment)
    {
        let names = set_aside(&*files, replayed.as_ref())?;
        if !names.is_empty() {
            warnings.push(format!(
                "{}: unusable files were kept as {}; delete them once the group serves and its data is checked",
                files.path("").display(),
                names.join(", ")
            ));
        }
    }
    let replayed = replayed.map_or_else(|| create_log(&*files, owner), Ok)?;
    if mode == Durability::Process {
        if !options.plants.has(PlantedBug::RewritesOnlyLastSegment) {
            rewrite_unsynced_segments(&*files, owner, &replayed, mark)?;
        }
        syncer::sync_segments(&*files, replayed.segments[0], replayed.end().segment)?;
    }
    let stored_batches = stored_batches::open(&files, &replayed, options.plants)?;
    let installed_view = replayed.installed_view;
    let mut snapshot = replayed.snapshot.map(|(snapshot, _)| (snapshot.op, Bytes::new()));
    let current = replayed.snapshot.map(|(snapshot, _)| snapshot.number);
    let numbers = FileNumbers::after(
        list(&*files)?.iter().filter_map(|name| layout::snapshot_number(name)).max().unwrap_or(0),
    );
    let (mut journal, mut log) =
        Journal::resume(Arc::clone(&files), owner, numbers.clone(), replayed, options)?;
    // D11: delete the other snapshots only now that the record that refers to the current one is known to be durable.
    remove_matching(&*files, |name| {
        layout::snapshot_number(name).is_some_and(|number| Some(number) != current)
    })?;
    if newer_snapshot.is_some() {
        let first = journal.end().segment;
        journal.install(
            installed_view,
            OpNumber(0),
            newer_snapshot.clone().map(|(op, bytes)| (op, Incoming::Bytes(bytes))),
            &[],
        )?;
        journal.commit()?;
        syncer::sync_segments(&*files, first, journal.end().segment)?;
        (snapshot, log) = (newer_snapshot, Vec::new());
    }

    let (synced, acks_after_sync) = (journal.end(), mark.is_some_and(|mark| mark.acks_after_sync));
    let create_mark =
        |incarnations| SyncMarkFile::create(&*files, SyncMark { incarnations, synced, acks_after_sync });
    if let Some(stored) = stored.as_ref().filter(|_| mark.is_some()) {
        create_mark([last_incarnation, stored.next_incarnation(&meta, options.entropy)])?;
    }
    // The state file is written after the log, so that an interrupted first start can be repeated.
    let (mut state, is_first_start) = StateFile::begin_incarnation(
        &*files,
        mode,
        id,
        config_hash,
        stored,
        if_empty,
        (&meta, options.entropy),
    )?;
    let Persisted { view, last_normal_view, incarnation, .. } = *state.persisted();
    if last_normal_view < installed_view {
        // The replica crashed after installing a view's log but before saving that view in the state file.
        // Save it now, because the WAL record that holds the view may be deleted later.
        state.save(&*files, view.max(installed_view), installed_view)?;
    }
    let persisted = state.persisted().clone();
    let mut meta =
        meta_file::begin_incarnation(&*files, meta, last_incarnation, &persisted, options.entropy)?;
    let (history_file, history) = HistoryFile::open(
        &*files,
        *meta.timeline,
        journal.progress().durable,
        options.plants,
        &mut warnings,
    )?;
    *meta.history = history;
    let state_record = StateRecordFile::open(&*files, meta.timeline.id, !is_first_start)?;
    *meta.state_record = state_record.record;
    let watermark = Watermark::create(&*files, incarnation, journal.end())?;
    let mark = (mode == Durability::Process).then(|| create_mark([incarnation; 2])).transpose()?;
    let (mut storage, stepper) = DiskStorage::start(
        files,
        owner,
        numbers,
        journal,
        (watermark, mark, history_file, state_record),
        state,
        options,
    )?;
    storage.stored_batches = stored_batches;
    let opened = Opened::new(Box::new(storage), is_first_start, persisted, meta);
    Ok((Opened { log, snapshot, warnings, ..opened }, stepper))
}

/// Rewrites the full segments that a failed sync may have left only in the page cache (D5). Linux marks such pages as
/// clean, so another sync would succeed without writing them. [`Journal::resume`] rewrites the last segment.
fn rewrite_unsynced_segments(
    files: &dyn Files,
    owner: Owner,
    log: &Replayed,
    mark: Option<SyncMark>,
) -> Result<(), StorageError> {
    for number in mark.map_or(0, |mark| mark.synced.segment).max(log.segments[0])..log.end().segment {
        let verified = segment::scan(files, owner, number, segment::Tolerance::Strict)?;
        write_atomic(files, &layout::segment_name(number), &[&verified.bytes])?;
    }
    Ok(())
}

/// Classifies a `process` log whose page cache was lost, and returns whether it lacks only unsynced ops (D19).
/// The watermark does not help here, because it holds the written position.
fn classify_after_power_loss(
    files: &dyn Files,
    log: Option<&Replayed>,
    mark: Option<SyncMark>,
) -> Result<(LogState, bool), StorageError> {
    let Some((log, mark)) = log.zip(mark).filter(|(log, mark)| log.end() >= mark.synced) else {
        return Ok((LogState::Incomplete, false));
    };
    if !mark.acks_after_sync {
        return Ok((LogState::Incomplete, true));
    }
    let has_later_segment =
        list(files)?.iter().any(|name| layout::segment_number(name) > Some(log.end().segment));
    Ok((
        if log.last.torn.is_some() || has_later_segment { LogState::Uncertain } else { LogState::Intact },
        false,
    ))
}

fn create_log(files: &dyn Files, owner: Owner) -> Result<Replayed, StorageError> {
    Journal::create(files, owner)?;
    replay::replay(files, owner, false)?.ok_or_else(|| StorageError::NoLog { path: files.path("") })
}

/// Preserves every segment and snapshot that `usable_log` does not use in full, as `NAME.damaged-N`. Returns the new names.
fn set_aside(files: &dyn Files, usable_log: Option<&Replayed>) -> Result<Vec<String>, StorageError> {
    let mut names = list(files)?;
    names.sort_unstable();
    let free_name = |name: &str| {
        let mut candidates = (1..=names.len() + 1).map(|copy| format!("{name}{DAMAGED}{copy}"));
        candidates.find(|candidate| !names.contains(candidate)).expect("there are more candidates than files")
    };
    let snapshot = usable_log.and_then(|usable_log| usable_log.snapshot).map(|(snapshot, _)| snapshot.number);
    let is_unused = |name: &&String| {
        layout::segment_number(name)
            .is_some_and(|number| usable_log.is_none_or(|log| !log.segments.contains(&number)))
            || layout::snapshot_number(name).is_some_and(|number| Some(number) != snapshot)
    };
    let mut preserved = Vec::new();
    // The newest segment goes first, so that a crash leaves no gap.
    for name in names.iter().rev().filter(is_unused) {
        let new_name = free_name(name);
        let renamed = files.rename(name, &new_name).and_then(|()| files.sync_dir());
        renamed.map_err(StorageError::io("renaming", files.path(name)))?;
        preserved.push(new_name);
    }
    if let Some(usable_log) = usable_log.filter(|usable_log| usable_log.last.torn.is_some()) {
        let copy = free_name(&layout::segment_name(usable_log.end().segment));
        write_atomic(files, &copy, &[&usable_log.last.bytes])?;
        preserved.push(copy);
    }
    Ok(preserved)
}

fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(UNFINISHED)
        .is_some_and(|base| layout::is_state_file(base) || base == layout::RESTORED_FILE)
}

fn remove_matching(files: &dyn Files, matches: impl Fn(&str) -> bool) -> Result<(), StorageError> {
    let mut names = list(files)?;
    names.retain(|name| matches(name));
    remove_in_order(files, &names)
}

fn list(files: &dyn Files) -> Result<Vec<String>, StorageError> {
    files.list().map_err(StorageError::io("listing", files.path("")))
}
