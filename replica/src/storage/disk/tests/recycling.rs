//! Tests of segment recycling (D23).

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use electrode::types::View;
use electrode_testkit::{by_tier, is_search, seeds};
use fastrand::Rng;

use super::model::{HASH, ID, batch, snapshot_at};
use crate::core::log::LogEntry;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::{LogState, SyncPolicy};
use crate::storage::disk::{self, Options, Owner, Stepper, record, segment};
use crate::storage::files::{BLOCK_BYTES, Fault, Files, RealFiles, SimFiles, UNFINISHED};
use crate::storage::layout;
use crate::storage::{Durability, IfEmpty, Opened, Request, StorageError, whole};

const OWNER: Owner = Owner { id: ID, config_hash: HASH };
const SEGMENT_BYTES: u64 = 4 * BLOCK_BYTES as u64;
const MODES: [Durability; 2] = [Durability::Disk, Durability::Process];
/// With this payload, all records have the same length, so old records lie where new ones are expected.
const UNIFORM_PAYLOAD_BYTES: usize = BLOCK_BYTES / 4 - record::HEADER_BYTES;

struct Wal {
    opened: Opened,
    stepper: Stepper,
    last_op: u64,
}

fn entry(op: u64, bytes: usize) -> LogEntry {
    LogEntry { payload: vec![op as u8; bytes].into(), ..batch(op, op, op) }
}

fn open(
    files: impl Files + 'static,
    mode: Durability,
    plants: PlantedBugs,
    stepped: bool,
) -> Result<(Opened, Option<Stepper>), StorageError> {
    let options = Options {
        stepped,
        segment_bytes_max: SEGMENT_BYTES,
        loss_window: Duration::MAX,
        acks_after_sync: true,
        plants,
        ..Options::new(mode)
    };
    let (mut opened, stepper) = whole::open_with(Arc::new(files), ID, HASH, true, options)?;
    opened.storage.save_state(View(0), View(0))?;
    Ok((opened, stepper))
}

impl Wal {
    fn open(
        files: impl Files + 'static,
        mode: Durability,
        plants: PlantedBugs,
    ) -> Result<Self, StorageError> {
        let (opened, stepper) = open(files, mode, plants, true)?;
        let base = opened.snapshot.as_ref().map_or(0, |(op, _)| op.0);
        assert!((base + 1..).zip(&opened.log).all(|(op, found)| *found == entry(op, found.payload.len())));
        Ok(Self { last_op: base + opened.log.len() as u64, opened, stepper: stepper.unwrap() })
    }

    /// Writes and syncs one commit group, with a batch for each payload length.
    fn commit(&mut self, lengths: &[usize]) -> Result<(), StorageError> {
        for length in lengths {
            self.opened.storage.append(&entry(self.last_op + 1, *length))?;
            self.last_op += 1;
        }
        self.stepper.write();
        self.stepper.sync_background();
        self.opened.storage.poll().map(drop)
    }

    /// Replaces the log with a snapshot, and retires the old segments.
    fn compact(&mut self) -> Result<(), StorageError> {
        self.opened.storage.write_snapshot(snapshot_at(self.last_op, 0))?;
        self.stepper.run_housekeeping();
        self.commit(&[])?;
        self.stepper.run_housekeeping();
        self.opened.storage.poll().map(drop)
    }

    /// Fills about `segments` segments, in commit groups that do not divide them evenly.
    fn fill(&mut self, segments: usize) {
        (0..segments * 16 / 5).for_each(|_| self.commit(&[UNIFORM_PAYLOAD_BYTES; 5]).unwrap());
    }
}

fn last_segment(files: &dyn Files) -> String {
    files.list().unwrap().into_iter().filter(|name| layout::segment_number(name).is_some()).max().unwrap()
}

fn free_segments(files: &dyn Files) -> usize {
    files.list().unwrap().iter().filter(|name| name.ends_with(UNFINISHED)).count()
}

/// Returns a log whose last segment has overwritten little of a recycled file.
fn recycled(mode: Durability, plants: PlantedBugs) -> (SimFiles, Wal) {
    let files = SimFiles::new();
    let mut wal = Wal::open(files.clone(), mode, plants).unwrap();
    wal.fill(3);
    wal.compact().unwrap();
    let free = free_segments(&files);
    while free_segments(&files) == free {
        wal.commit(&[UNIFORM_PAYLOAD_BYTES]).unwrap();
    }
    assert!(files.read(&last_segment(&files)).unwrap().len() as u64 >= SEGMENT_BYTES);
    (files, wal)
}

/// Cuts the power after every commit into a recycled file. Returns whether each restart found exactly the committed log.
fn ends_cleanly(mode: Durability, plants: PlantedBugs) -> bool {
    (0..by_tier(4, 100)).all(|seed| {
        let ((files, mut wal), mut rng) = (recycled(mode, plants), Rng::with_seed(seed));
        (0..30).all(|_| {
            let cut = files.fork();
            cut.lose_power(&mut rng);
            let is_clean = Wal::open(cut, mode, PlantedBugs::NONE).is_ok_and(|found| {
                (found.last_op, found.opened.meta.log_state()) == (wal.last_op, LogState::Intact)
                    && found.opened.warnings.is_empty()
            });
            wal.commit(&[if seed == 0 { UNIFORM_PAYLOAD_BYTES } else { rng.usize(..2000) }]).unwrap();
            is_clean
        })
    })
}

#[test]
fn old_records_are_neither_new_nor_a_torn_tail() {
    for mode in MODES {
        assert!(ends_cleanly(mode, PlantedBugs::NONE), "{mode}");
        for bug in [PlantedBug::RecycledSegmentKeepsSalt, PlantedBug::RecycledSegmentUnpadded] {
            assert!(!ends_cleanly(mode, bug.into()), "{mode}: {bug} went unnoticed");
        }
    }
}

#[test]
fn log_that_ends_in_old_contents_is_whole_after_a_clean_stop() {
    for mode in MODES {
        let files = SimFiles::new();
        let (Opened { mut storage, .. }, _) = open(files.clone(), mode, PlantedBugs::NONE, false).unwrap();
        storage
            .submit(Request::SyncPolicy(SyncPolicy { acks_after_sync: true, delay: Duration::ZERO }))
            .unwrap();
        let scan = |tolerance| {
            segment::scan(&files, OWNER, layout::segment_number(&last_segment(&files)).unwrap(), tolerance)
        };
        let mut commit = |op| {
            storage.append(&entry(op, UNIFORM_PAYLOAD_BYTES)).unwrap();
            while storage.poll().unwrap().durable.0 < op {
                std::thread::yield_now();
            }
            if op % 48 == 0 {
                storage.write_snapshot(snapshot_at(op, 0)).unwrap();
            }
        };
        // In a new file, only padding follows the records.
        let last_op = (1..100_000).find(|op| {
            commit(*op);
            scan(segment::Tolerance::TornTail).is_ok_and(|scan| {
                scan.bytes[scan.valid_bytes..].iter().any(|byte| *byte != segment::PADDING)
                    && scan.valid_bytes < 2 * BLOCK_BYTES
            })
        });
        assert!(last_op.is_some(), "{mode}");
        drop(storage);
        files.lose_power(&mut Rng::with_seed(1));
        let (opened, _) = open(files.clone(), mode, PlantedBugs::NONE, false).unwrap();
        let last = opened.log.last().map(|entry| entry.last).or(opened.snapshot.map(|(op, _)| op));
        assert_eq!((last.map(|op| op.0), opened.warnings), (last_op, Vec::new()), "{mode}");
    }
}

#[test]
fn old_contents_do_not_hide_damage() {
    const RECORD_BYTES: usize = record::HEADER_BYTES + 3000;
    let (files, mut wal) = recycled(Durability::Disk, PlantedBugs::NONE);
    let (name, stale_watermark) = (last_segment(&files), files.read(layout::WATERMARK_FILE).unwrap());
    (0..3).for_each(|_| wal.commit(&[3000]).unwrap());
    files.lose_power(&mut Rng::with_seed(0));
    let state_with = |record: usize, length: usize, byte: u8| {
        let (files, from) = (files.fork(), segment::HEADER_BYTES + record * RECORD_BYTES);
        let mut bytes = files.read(&name).unwrap();
        bytes[from..].iter_mut().take(length).for_each(|old| *old = byte);
        files.put(&name, bytes);
        Wal::open(files, Durability::Disk, PlantedBugs::NONE).map(|wal| wal.opened.meta.log_state())
    };
    assert_eq!(state_with(2, RECORD_BYTES, segment::PADDING).unwrap(), LogState::Incomplete);

    files.put(layout::WATERMARK_FILE, stale_watermark);
    assert_eq!(state_with(0, 0, 0).unwrap(), LogState::Intact);
    assert!(matches!(state_with(0, 2 * RECORD_BYTES, segment::PADDING), Err(StorageError::Damaged { .. })));
    for (length, byte) in [(usize::MAX, 0), (1, 0xff), (record::HEADER_BYTES, segment::PADDING)] {
        assert_eq!(state_with(2, length, byte).unwrap(), LogState::Uncertain, "{byte}");
    }
}

#[test]
fn synced_groups_survive_faults_at_every_step_of_recycling() {
    let mut recycling_runs = 0;
    for (seed, mode) in seeds(300, 10_000).zip(MODES.into_iter().cycle()) {
        let (files, mut rng) = (SimFiles::new(), Rng::with_seed(seed));
        let mut wal = Wal::open(files.clone(), mode, PlantedBugs::NONE).unwrap();
        for fault in [Fault::Stops, Fault::Fails, Fault::Full, Fault::Stops] {
            files.fault_at(files.operations() + rng.u64(..400), fault);
            let (mut synced, mut has_recycled) = (wal.last_op, false);
            loop {
                let free = free_segments(&files);
                let lengths = [rng.usize(..20_000) >> rng.u8(..6), rng.usize(..600)];
                if wal.commit(&lengths).is_err() {
                    break;
                }
                (synced, has_recycled) = (wal.last_op, has_recycled || free_segments(&files) < free);
                if rng.u8(..6) == 0 && wal.compact().is_err() {
                    break;
                }
            }
            recycling_runs += usize::from(has_recycled);
            if rng.u8(..4) == 0 && fault == Fault::Stops {
                files.kill()
            } else {
                files.lose_power(&mut rng)
            }
            let appended = wal.last_op;
            wal = Wal::open(files.clone(), mode, PlantedBugs::NONE).unwrap();
            assert!((synced..=appended).contains(&wal.last_op), "seed {seed}");
            assert!(mode == Durability::Process || wal.opened.meta.log_state() != LogState::Incomplete);
        }
    }
    assert!(recycling_runs > 300 || is_search(), "{recycling_runs}");
}

#[test]
fn the_steady_state_allocates_and_frees_no_blocks() {
    for mode in MODES {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = Wal::open(RealFiles::open(dir.path()).unwrap(), mode, PlantedBugs::NONE).unwrap();
        let mut inodes_and_blocks_after = |segments| -> BTreeSet<(u64, u64)> {
            wal.fill(segments);
            wal.compact().unwrap();
            let files = std::fs::read_dir(dir.path()).unwrap().map(Result::unwrap);
            let segments = files.filter(|file| file.file_name().to_string_lossy().starts_with("wal-"));
            let metadata = segments.map(|file| file.metadata().unwrap());
            metadata.map(|file| (file.ino(), file.len().div_ceil(BLOCK_BYTES as u64))).collect()
        };
        inodes_and_blocks_after(6);
        let steady = inodes_and_blocks_after(4);
        (0..5).for_each(|_| assert_eq!(inodes_and_blocks_after(4), steady, "{mode}"));
        let last_op = wal.last_op;
        drop(wal);
        let wal = Wal::open(RealFiles::open(dir.path()).unwrap(), mode, PlantedBugs::NONE).unwrap();
        assert_eq!((wal.last_op, wal.opened.warnings), (last_op, Vec::new()));
    }
}

#[test]
fn the_pool_is_bounded_and_does_not_outlive_the_process() {
    let files = SimFiles::new();
    let mut wal = Wal::open(files.clone(), Durability::Disk, PlantedBugs::NONE).unwrap();
    wal.fill(30);
    wal.compact().unwrap();
    assert_eq!(free_segments(&files), 8);
    drop(wal);
    Wal::open(files.clone(), Durability::Disk, PlantedBugs::NONE).unwrap();
    assert_eq!(free_segments(&files), 0);
}

#[test]
fn a_deleted_or_hard_linked_segment_is_not_recycled() {
    let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut wal =
        Wal::open(RealFiles::open(dir.path()).unwrap(), Durability::Disk, PlantedBugs::NONE).unwrap();
    wal.fill(3);
    let link = copy.path().join("link");
    std::fs::hard_link(dir.path().join(layout::segment_name(1)), &link).unwrap();
    let before = std::fs::read(&link).unwrap();
    wal.compact().unwrap();
    std::fs::remove_file(dir.path().join(layout::segment_name(2) + UNFINISHED)).unwrap();
    wal.fill(5);
    assert!(std::fs::read(&link).unwrap() == before);
    assert!(!dir.path().join(layout::segment_name(1) + UNFINISHED).exists());
}

#[test]
fn batches_left_on_disk_outlive_their_segments() {
    let dir = tempfile::tempdir().unwrap();
    let files = || RealFiles::open(dir.path()).unwrap();
    Wal::open(files(), Durability::Disk, PlantedBugs::NONE).unwrap().fill(5);
    let options =
        Options { stepped: true, segment_bytes_max: SEGMENT_BYTES, ..Options::new(Durability::Disk) };
    let (opened, stepper) = disk::open(Arc::new(files()), OWNER, IfEmpty::New, options).unwrap();
    let mut wal = Wal { last_op: opened.log.len() as u64, opened, stepper: stepper.unwrap() };
    assert!(crate::core::stored_batches::is_placeholder(&wal.opened.log[0]));
    for _ in 0..3 {
        wal.compact().unwrap();
        wal.fill(5);
    }
    assert!(!dir.path().join(layout::segment_name(1)).exists());
    let mut stored = wal.opened.storage.stored_batches();
    for (op, found) in (1..).zip(&wal.opened.log) {
        assert_eq!(*stored.load(found).unwrap(), entry(op, UNIFORM_PAYLOAD_BYTES));
    }
}

#[test]
fn full_volume_keeps_no_free_segments() {
    let (files, mut wal) = recycled(Durability::Disk, PlantedBugs::NONE);
    wal.compact().unwrap();
    assert!(free_segments(&files) > 1);
    files.remove(files.list().unwrap().iter().find(|name| name.ends_with(UNFINISHED)).unwrap()).unwrap();
    wal.opened.storage.submit(Request::SpaceLow(true)).unwrap();
    wal.fill(2);
    wal.compact().unwrap();
    assert_eq!(free_segments(&files), 0);
}
