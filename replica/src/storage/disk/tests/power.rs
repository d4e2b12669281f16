//! Tests of the watermark, which records how much of the log may have been acknowledged, and of durability
//! `process` under power loss, where renames and unlinks can reach the disk before file data.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use electrode::types::{OpNumber, View};
use electrode_testkit::seeds;
use fastrand::Rng;

use super::model::{self, HASH, ID, SEGMENT_BYTES, batch, snapshot_at, state_at, unpadded};
use crate::core::LogState;
use crate::storage::disk::watermark::Position;
use crate::storage::disk::{Options, Stepper, segment};
use crate::storage::files::{Fault, FileWriter, Files, SimFiles};
use crate::storage::layout;
use crate::storage::{Durability, Opened, StorageError, checked, whole};

fn open_process(files: Arc<dyn Files>, loss_window: Duration) -> Result<(Opened, Stepper), StorageError> {
    let options = Options {
        stepped: true,
        segment_bytes_max: SEGMENT_BYTES,
        loss_window,
        ..Options::new(Durability::Process)
    };
    let (mut opened, stepper) = whole::open_with(files, ID, HASH, true, options)?;
    opened.storage.save_state(View(0), View(0))?;
    Ok((opened, stepper.unwrap()))
}

fn open(files: &SimFiles, mode: Durability) -> (Opened, Stepper) {
    if mode == Durability::Process {
        return open_process(Arc::new(files.clone()), Duration::MAX).unwrap();
    }
    let (mut opened, stepper) = model::open(files).unwrap();
    opened.storage.save_state(View(0), View(0)).unwrap();
    (opened, stepper)
}

/// A directory whose process was killed right after it acknowledged `ops` entries.
fn killed_after(ops: u64, mode: Durability) -> SimFiles {
    let files = SimFiles::new();
    let (mut opened, stepper) = open(&files, mode);
    for op in 1..=ops {
        opened.storage.append(&batch(op, op, op)).unwrap();
        stepper.write();
    }
    files.kill();
    files
}

/// Checks the contents, and returns the last op.
fn last_op(opened: &Opened) -> u64 {
    let base = opened.snapshot.as_ref().map_or(0, |(op, _)| op.0);
    assert!(opened.snapshot.iter().all(|snapshot| *snapshot == state_at(base, 0)));
    assert!((base + 1..).zip(&opened.log).all(|(op, entry)| *entry == batch(op, op, op)));
    base + opened.log.len() as u64
}

/// A directory with a planted bug: it never syncs the log, so obsolete files are deleted before their
/// replacement is durable (D11).
struct SkipsSyncs(SimFiles);

impl Files for SkipsSyncs {
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.0.read(name)
    }
    fn create(&self, name: &str) -> io::Result<Box<dyn FileWriter>> {
        self.0.create(name)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
    fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }
    fn boot_id(&self) -> io::Result<String> {
        self.0.boot_id()
    }
}

/// Runs random operations, with process kills and power cuts at random points, including during startup.
/// Returns whether every write that had to survive did.
fn survives(seed: u64, wrap: fn(SimFiles) -> Arc<dyn Files>) -> bool {
    let (files, mut rng) = (SimFiles::new(), Rng::with_seed(seed));
    let (mut acknowledged, mut synced) = (0, 0);
    for _ in 0..8 {
        files.fault_at(files.operations() + rng.u64(..250), Fault::Stops);
        let mut run = || -> Result<bool, StorageError> {
            let (mut opened, stepper) = open_process(wrap(files.clone()), Duration::MAX)?;
            let mut end = last_op(&opened);
            if end < acknowledged {
                return Ok(false);
            }
            synced = end;
            loop {
                acknowledged = opened.storage.poll()?.durable.0;
                match rng.u8(..20) {
                    0 => {
                        stepper.sync_background();
                        synced = opened.storage.poll()?.durable.0;
                    }
                    1 => {
                        let snapshot = rng.bool().then(|| state_at(end + 3, 0));
                        let next = snapshot.as_ref().map_or(end, |(op, _)| op.0) + 1;
                        opened.storage.install(
                            View(0),
                            OpNumber(end),
                            snapshot,
                            &[batch(next, next, next)],
                        )?;
                        (end, synced) = (next, next);
                    }
                    2 | 3 if end > 0 => {
                        opened
                            .storage
                            .write_snapshot(snapshot_at(end.saturating_sub(rng.u64(..4)).max(1), 0))?;
                    }
                    4..8 => drop(stepper.run_housekeeping()),
                    _ => {
                        end += 1;
                        opened.storage.append(&batch(end, end, end))?;
                    }
                }
            }
        };
        if !matches!(run(), Err(StorageError::Io { .. })) {
            return false;
        }
        if rng.bool() {
            files.kill();
        } else {
            files.lose_power(&mut rng);
            acknowledged = synced;
        }
    }
    true
}

#[test]
fn a_kill_loses_nothing_and_a_power_loss_only_unsynced_writes() {
    for seed in seeds(500, 10_000) {
        assert!(survives(seed, |files| Arc::new(files)), "seed {seed}");
    }
    assert!(!(0..20).all(|seed| survives(seed, |files| Arc::new(SkipsSyncs(files)))), "the planted bug");
}

#[test]
fn obsolete_files_stay_until_the_snapshot_record_is_synced() {
    let files = killed_after(30, Durability::Process);
    let (mut opened, stepper) = open(&files, Durability::Process);
    opened.storage.write_snapshot(snapshot_at(30, 0)).unwrap();
    while stepper.run_housekeeping() || stepper.write() {}
    assert!(files.read(&layout::segment_name(1)).is_ok());
    stepper.sync_background();
    stepper.run_housekeeping();
    assert!(files.read(&layout::segment_name(1)).is_err());

    // The snapshot is recovered even if every segment is then destroyed.
    files.lose_power(&mut Rng::with_seed(0));
    files
        .list()
        .unwrap()
        .iter()
        .filter(|name| layout::segment_number(name).is_some())
        .for_each(|name| files.put(name, vec![0; 9]));
    for _ in 0..2 {
        assert_eq!(last_op(&open(&files, Durability::Process).0), 30);
    }
}

#[test]
fn damaged_files_are_set_aside_and_the_valid_prefix_is_kept() {
    let files = killed_after(30, Durability::Process);
    drop(open(&files, Durability::Process));
    files.lose_power(&mut Rng::with_seed(0));
    let [mut second, third] = [2, 3].map(|number| files.read(&layout::segment_name(number)).unwrap());
    second[700] ^= 1;
    files.put(&layout::segment_name(2), second.clone());
    let (opened, _) = open(&files, Durability::Process);
    assert!((8..14).contains(&last_op(&opened)), "{}", last_op(&opened));
    for (number, bytes) in [(2, second), (3, third)] {
        let name = format!("{}.damaged-1", layout::segment_name(number));
        assert_eq!(files.read(&name).unwrap(), bytes);
        assert!(opened.warnings.iter().any(|warning| warning.contains(&name)), "{:?}", opened.warnings);
    }
}

#[test]
fn commits_wait_while_a_sync_is_overdue() {
    let window = Duration::from_millis(1);
    let (mut opened, stepper) = open_process(Arc::new(SimFiles::new()), window).unwrap();
    opened.storage.append(&batch(1, 1, 1)).unwrap();
    stepper.write();
    std::thread::sleep(2 * window);
    assert_eq!(opened.storage.poll().unwrap().durable, OpNumber(0));
    stepper.sync_background();
    assert_eq!(opened.storage.poll().unwrap().durable, OpNumber(1));
}

#[test]
fn truncation_is_detected_despite_interrupted_repair() {
    for mode in [Durability::Disk, Durability::Process] {
        let (good, last) = (killed_after(11, mode), layout::segment_name(2));
        assert_eq!(open(&good.fork(), mode).0.meta.log_state(), LogState::Intact);
        let bytes = good.read(&last).unwrap();
        for length in segment::HEADER_BYTES - 1..unpadded(&bytes).len() {
            let files = good.fork();
            match length {
                segment::HEADER_BYTES.. => files.put(&last, bytes[..length].to_vec()),
                _ => files.take(&last),
            }
            if mode == Durability::Disk {
                files.fault_at(files.operations() + length as u64 % 40, Fault::Stops);
                drop(model::open(&files));
                files.kill();
            }
            assert_eq!(open(&files, mode).0.meta.log_state(), LogState::Incomplete, "{mode}, {length} bytes");
        }
    }
}

#[test]
fn a_torn_tail_is_harmless_after_a_kill_and_uncertain_after_a_power_loss() {
    let (files, name) = (killed_after(3, Durability::Disk), layout::segment_name(1));
    let torn = [files.read(&name).unwrap(), vec![7; 20]].concat();
    let state = |files: &SimFiles| open(files, Durability::Disk).0.meta.log_state();
    let killed = files.fork();
    killed.put(&name, torn.clone());
    assert_eq!(state(&killed), LogState::Intact);
    files.lose_power(&mut Rng::with_seed(0));
    assert_eq!(state(&files.fork()), LogState::Intact);
    files.put(&name, torn);
    assert_eq!([state(&files), state(&files)], [LogState::Uncertain; 2]);
}

#[test]
fn legacy_watermark_is_honoured() {
    let files = killed_after(3, Durability::Disk);
    files.take(layout::WATERMARK_FILE);
    let length = unpadded(&files.read(&layout::segment_name(1)).unwrap()).len() as u64;
    for (bytes, state) in [(length, LogState::Intact), (length + 1, LogState::Incomplete)] {
        let files = files.fork();
        checked::write(&files, layout::LEGACY_WATERMARK_FILE, 1, &Position { segment: 1, bytes }).unwrap();
        assert_eq!(open(&files, Durability::Disk).0.meta.log_state(), state);
    }
}

#[test]
fn snapshot_waits_for_the_space_of_obsolete_files() {
    let files = SimFiles::new();
    let (Opened { mut storage, .. }, stepper) = open(&files, Durability::Process);
    let snapshots = || files.list().unwrap().iter().filter(|name| name.starts_with("snapshot-")).count();
    for op in 1..=3 {
        storage.append(&batch(op, op, op)).unwrap();
        storage.write_snapshot(snapshot_at(op, 0)).unwrap();
        while stepper.write() || stepper.run_housekeeping() {}
    }
    assert_eq!((storage.poll().unwrap().snapshot, snapshots()), (OpNumber(2), 2));
    stepper.sync_background();
    stepper.run_housekeeping();
    assert_eq!((storage.poll().unwrap().snapshot, snapshots()), (OpNumber(3), 2));
}
