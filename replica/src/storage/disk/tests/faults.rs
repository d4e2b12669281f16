//! Tests that inject I/O faults into log-suffix replacements (`install`), syncs, first starts and snapshots.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU8, Ordering};

use electrode::types::{OpNumber, View};
use fastrand::Rng;

use super::model::{LogModel, batch, is_state_file_error, open, snapshot_at, snapshot_of, state_at};
use crate::storage::files::{Fault, SimFiles};
use crate::storage::{Completion, Opened, StorageError};

/// Builds a fully synced log of nine ops, of which 1..=4 are committed.
fn example() -> (SimFiles, LogModel) {
    let files = SimFiles::new();
    let (mut opened, stepper) = open(&files).unwrap();
    let mut model = LogModel::default();
    for op in 1..=9 {
        let batch = batch(op, op, op);
        opened.storage.append(&batch).unwrap();
        model.append(batch);
    }
    stepper.write();
    opened.storage.save_state(View(3), View(2)).unwrap();
    drop(opened);
    files.kill();
    (files, model)
}

/// Returns `(last op to keep, snapshot op, new last op)` for cases with and without a snapshot, and across segments.
fn install_cases() -> Vec<(u64, Option<u64>, u64)> {
    vec![(4, None, 12), (4, Some(7), 10), (4, None, 4), (6, Some(20), 20), (4, Some(5), 60)]
}

#[test]
fn install_is_atomic() {
    let (files, old) = example();
    for (keep, snapshot, last) in install_cases() {
        let snapshot = snapshot.map(|op| state_at(op, 50));
        let first = snapshot.as_ref().map_or(keep, |(op, _)| op.0.max(keep)) + 1;
        let entries: Vec<_> = (first..=last).map(|op| batch(op, op, op + 100)).collect();
        let mut new = old.clone();
        new.install(keep, snapshot.clone(), &entries);
        let install = |opened: &mut Opened| {
            let installed = opened.storage.install(View(4), OpNumber(keep), snapshot.clone(), &entries);
            // The views are saved after the log (P6).
            installed.and_then(|()| opened.storage.save_state(View(4), View(4)))
        };

        let mut operations = 0;
        let (mut old_count, mut new_count) = (0, 0);
        for step in 0.. {
            for fault in [Fault::Fails, Fault::Full, Fault::Stops] {
                for seed in 0..16 {
                    let files = files.fork();
                    let (mut opened, _) = open(&files).unwrap();
                    let start = files.operations();
                    files.fault_at(start + step, fault);
                    let result = install(&mut opened);
                    if result.is_ok() {
                        operations = files.operations() - start;
                    } else if result.as_ref().is_err_and(is_state_file_error) {
                        assert!(opened.storage.poll().is_ok(), "the driver can repeat that write");
                    } else {
                        assert!(opened.storage.poll().is_err(), "D5");
                        assert!(install(&mut opened).is_err(), "D5");
                    }
                    drop(opened);
                    files.lose_power(&mut Rng::with_seed(seed));
                    let (found, _) = open(&files).unwrap();
                    let (is_old, is_new) = (old.matches(&found, &[]), new.matches(&found, &[]));
                    assert!(is_old || is_new, "step {step}, {fault:?}, seed {seed}: {:?}", found.log);
                    assert!(is_new || result.is_err(), "acknowledged, but lost");
                    // U6, P6: the last normal view changes atomically with the log.
                    let view = if is_new { View(4) } else { View(2) };
                    assert_eq!(found.persisted.last_normal_view, view, "step {step}, {fault:?}, seed {seed}");
                    old_count += u32::from(is_old);
                    new_count += u32::from(is_new);
                }
            }
            if step > operations + 1 && operations > 0 {
                break;
            }
        }
        assert!(operations >= 6 && old_count > 20 && new_count > 20, "{operations} {old_count} {new_count}");
    }
}

#[test]
fn failed_fsync_is_permanent_and_its_data_is_rewritten() {
    let (files, mut model) = example();
    let (mut opened, stepper) = open(&files).unwrap();
    let next = batch(10, 10, 10);
    opened.storage.append(&next).unwrap();
    // The write succeeds, and its fsync fails.
    files.fault_at(files.operations() + 1, Fault::Fails);
    assert!(!stepper.write());
    let error = opened.storage.poll().unwrap_err();
    assert!(matches!(&error, StorageError::Io { what: "syncing", .. }), "{error}");
    assert!(error.to_string().contains("wal-"), "{error}");
    // The storage stays failed although the disk works again (D5).
    for _ in 0..3 {
        assert!(!stepper.write());
        assert!(opened.storage.append(&batch(11, 11, 11)).is_err());
        assert!(opened.storage.save_state(View(9), View(9)).is_err());
        assert!(opened.storage.write_snapshot(snapshot_at(1, 0)).is_err());
        assert!(opened.storage.poll().is_err());
    }
    drop(opened);

    // The next process reads the batch from the page cache, so it must make it durable.
    files.kill();
    let (opened, _) = open(&files).unwrap();
    model.append(next);
    assert!(model.matches(&opened, &[]));
    drop(opened);
    files.lose_power(&mut Rng::with_seed(1));
    let (opened, _) = open(&files).unwrap();
    assert!(model.matches(&opened, &[]), "a recovered batch was lost");
}

#[test]
fn interrupted_first_start_can_be_repeated() {
    let mut operations = 0;
    for step in 0.. {
        for seed in 0..8 {
            let files = SimFiles::new();
            files.fault_at(step, Fault::Stops);
            // Every start counts as the first (`is_first_start`) until one has saved a view.
            let first = open(&files).and_then(|(mut opened, _)| opened.storage.save_state(View(0), View(0)));
            operations = files.operations();
            files.lose_power(&mut Rng::with_seed(seed));
            let (opened, _) = open(&files).unwrap();
            assert!(opened.log.is_empty() && opened.snapshot.is_none());
            assert!(opened.is_first_start || step > 0);
            assert!(!opened.is_first_start || first.is_err(), "a completed start was forgotten");
        }
        if step > operations {
            break;
        }
    }
}

#[test]
fn snapshots_keep_the_directory_small() {
    let files = SimFiles::new();
    let (mut opened, stepper) = open(&files).unwrap();
    let mut max_files = 0;
    for op in 1..=400 {
        opened.storage.append(&batch(op, op, op)).unwrap();
        stepper.write();
        if op % 20 == 0 {
            opened.storage.write_snapshot(snapshot_at(op - 5, op)).unwrap();
        }
        stepper.run_housekeeping();
        max_files = max_files.max(crate::storage::files::Files::list(&files).unwrap().len());
    }
    while stepper.run_housekeeping() || stepper.write() {}
    assert_eq!(opened.storage.poll().unwrap().snapshot, OpNumber(395));
    assert!(max_files <= 13, "{max_files} files");
    drop(opened);
    let (opened, _) = open(&files).unwrap();
    assert_eq!(opened.snapshot.unwrap().0, OpNumber(395));
    assert_eq!(opened.log.len(), 5);
}

/// A failed snapshot loses nothing, because the log keeps its ops until a snapshot succeeds.
#[test]
fn snapshot_encoding_failure_is_not_fatal() {
    let files = SimFiles::new();
    let (mut opened, stepper) = open(&files).unwrap();
    let storage = &mut opened.storage;
    storage.append(&batch(1, 9, 1)).unwrap();
    let names = || crate::storage::files::Files::list(&files).unwrap();
    let before = names();
    let calls = AtomicU8::new(0);
    let second_fails = move |out: &mut dyn Write| match calls.fetch_add(1, Ordering::Relaxed) {
        0 => out.write_all(&[0; 100_000]),
        _ => out.write_all(&[0; 70_000]).and(Err(io::Error::other("a map with odd keys"))),
    };
    let changes = AtomicU8::new(0);
    let unstable = move |out: &mut dyn Write| out.write_all(&[changes.fetch_add(1, Ordering::Relaxed); 9]);
    let states = [
        (snapshot_of(5, |_| Err(io::Error::other("no room"))), "no room"),
        (snapshot_of(5, second_fails), "a map with odd keys"),
        (snapshot_of(5, unstable), "changed between two encodings"),
        (snapshot_of(5, |_| panic!("a lock is poisoned")), "a lock is poisoned"),
    ];
    for (state, reason) in states {
        storage.write_snapshot(state).unwrap();
        assert!(stepper.run_housekeeping());
        let Some(Completion::SnapshotFailed(failure)) = storage.next_completion() else { panic!("{reason}") };
        assert!(failure.contains(reason), "{failure}");
        assert!(storage.next_completion().is_none(), "once");
        assert_eq!(names(), before, "no file remains");
    }
    storage.write_snapshot(snapshot_of(5, |out| out.write_all(b"all of it"))).unwrap();
    while stepper.run_housekeeping() || stepper.write() {}
    let status = storage.poll().unwrap();
    assert_eq!((status.durable, status.snapshot), (OpNumber(9), OpNumber(5)));
}
