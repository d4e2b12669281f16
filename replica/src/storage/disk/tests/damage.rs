//! Tests with corrupted files. Opening must fail or truncate the tail, and never panic.

use std::collections::BTreeMap;

use bytes::Bytes;
use electrode::types::{OpNumber, View};
use proptest::prelude::*;

use super::model::{HASH, ID, batch, open, snapshot_at, unpadded};
use crate::core::LogState;
use crate::core::log::LogEntry;
use crate::storage::Durability;
use crate::storage::StorageError;
use crate::storage::disk::record::{self, Install};
use crate::storage::disk::snapshot_file::SnapshotRef;
use crate::storage::disk::{Owner, segment};
use crate::storage::files::{Files, SimFiles};
use crate::storage::layout;
use crate::storage::whole::open_files;

type Directory = BTreeMap<String, Vec<u8>>;

fn contents(files: &SimFiles) -> Directory {
    files.list().unwrap().into_iter().map(|name| (name.clone(), files.read(&name).unwrap())).collect()
}

fn directory(contents: &Directory) -> SimFiles {
    let files = SimFiles::new();
    contents.iter().for_each(|(name, bytes)| files.put(name, bytes.clone()));
    files
}

/// Builds three segments and a snapshot. Only the last two batches share a group commit. Returns the files,
/// the log after the snapshot, and the offset of that last commit group.
fn example() -> (Directory, Vec<LogEntry>, usize) {
    let files = SimFiles::new();
    let (mut opened, stepper) = open(&files).unwrap();
    opened.storage.save_state(View(0), View(0)).unwrap();
    let mut log = Vec::new();
    for op in 1..=20 {
        let batch = batch(op, op, op);
        opened.storage.append(&batch).unwrap();
        log.push(batch);
        stepper.write();
        if op == 8 {
            opened.storage.write_snapshot(snapshot_at(3, 1)).unwrap();
            stepper.run_housekeeping();
        }
    }
    while stepper.run_housekeeping() || stepper.write() {}
    let segments = || contents(&files).into_iter().filter(|(name, _)| name.starts_with("wal-"));
    let before: Vec<_> = segments().map(|(_, bytes)| unpadded(&bytes).len()).collect();
    assert!(before.len() >= 3, "{before:?}");
    for op in 21..=22 {
        log.push(batch(op, op, 1));
        opened.storage.append(log.last().unwrap()).unwrap();
    }
    stepper.write();
    let after = segments().count();
    assert_eq!(after, before.len(), "the last group is in the last segment");
    drop(opened);
    log.retain(|batch| batch.last > OpNumber(3));
    (contents(&files), log, *before.last().unwrap())
}

fn open_error(contents: &Directory) -> StorageError {
    let before = directory(contents);
    let error = open(&before).err().expect("refused");
    assert_eq!(&self::contents(&before), contents, "a rejected directory is unchanged");
    error
}

#[test]
fn bit_flips_before_last_group_are_rejected() {
    let (good, log, last_group) = example();
    let last = good.keys().rfind(|name| name.starts_with("wal-")).unwrap().clone();
    assert_eq!(open(&directory(&good)).unwrap().0.log, log);
    let (mut refusals, mut repairs) = (0, 0);
    for (name, bytes) in &good {
        if name == "replica.json" {
            continue; // Tested separately.
        }
        for at in 0..bytes.len() {
            let mut bad = good.clone();
            bad.get_mut(name).unwrap()[at] ^= 1 << (at % 8);
            if *name == last && at >= unpadded(bytes).len() {
                let (opened, _) = open(&directory(&bad)).unwrap();
                assert_eq!((&opened.log, opened.warnings.len()), (&log, 1), "padding at {at}");
            } else if *name == last && at >= last_group {
                let (opened, _) = open(&directory(&bad)).unwrap();
                assert_eq!(opened.log, log[..opened.log.len()], "{name} {at}");
                assert!((log.len() - 2..log.len()).contains(&opened.log.len()), "{name} {at}");
                assert_eq!(opened.meta.log_state(), LogState::Incomplete, "{name} {at}");
                repairs += 1;
            } else if name == "history" {
                let (opened, _) = open(&directory(&bad)).unwrap();
                assert_eq!((&opened.log, opened.warnings.len()), (&log, 1), "{at}");
            } else if name == "replay-check" {
                assert_eq!(open(&directory(&bad)).unwrap().0.log, log, "{at}");
            } else if name == "watermark" {
                let (opened, _) = open(&directory(&bad)).unwrap();
                assert_eq!((&opened.log, opened.meta.log_state()), (&log, LogState::Uncertain), "{at}");
            } else {
                let error = open_error(&bad);
                assert!(matches!(&error, StorageError::Damaged { .. }), "{name} {at}: {error}");
                assert!(error.to_string().contains(name.as_str()), "{name} {at}: {error}");
                refusals += 1;
            }
        }
    }
    assert!(refusals > 1000 && repairs > 100, "{refusals} {repairs}");
}

#[test]
fn torn_tail_is_truncated_at_any_offset() {
    let (good, log, last_group) = example();
    let last = good.keys().rfind(|name| name.starts_with("wal-")).unwrap().clone();
    for end in last_group..unpadded(&good[&last]).len() {
        let mut cut = good.clone();
        cut.get_mut(&last).unwrap().truncate(end);
        let files = directory(&cut);
        let (mut opened, stepper) = open(&files).unwrap();
        let recovered_batches = opened.log.len();
        assert_eq!(opened.log, log[..recovered_batches]);
        assert!(recovered_batches == log.len() - 2 || recovered_batches == log.len() - 1);
        // The log continues at the truncation point, and the torn bytes do not reappear.
        let next = OpNumber(opened.log.last().unwrap().last.0 + 1);
        opened.storage.append(&batch(next.0, next.0, 99)).unwrap();
        stepper.write();
        drop(opened);
        let (reopened, _) = open(&files).unwrap();
        assert_eq!(reopened.log.len(), recovered_batches + 1);
        assert!(reopened.warnings.is_empty(), "{:?}", reopened.warnings);
    }
}

/// The watermark distinguishes damage to acknowledged records at the end of the log from a torn tail.
#[test]
fn damage_below_watermark_marks_log_incomplete() {
    let (good, log, last_group) = example();
    let files = directory(&good);
    let (opened, stepper) = open(&files).unwrap();
    stepper.sync_background();
    drop(opened);
    let good = contents(&files);
    let last = good.keys().rfind(|name| name.starts_with("wal-")).unwrap().clone();
    let length = good[&last].len();
    let intact = directory(&good);
    assert!(!open(&intact).unwrap().0.meta.needs_recovery());
    for at in last_group..length {
        let (mut damaged, mut shorter) = (good.clone(), good.clone());
        damaged.get_mut(&last).unwrap()[at] ^= 1;
        shorter.get_mut(&last).unwrap().truncate(at);
        for files in [damaged, shorter] {
            let (opened, _) = open(&directory(&files)).unwrap();
            assert!(opened.meta.needs_recovery(), "{at}");
            assert!(opened.log.len() < log.len());
            assert!(opened.warnings[0].contains("acknowledged entries after it"));
        }
    }
}

#[test]
fn missing_file_is_detected() {
    let (good, ..) = example();
    let last = good.keys().rfind(|name| name.starts_with("wal-")).unwrap().clone();
    // Skip the last segment, and the metadata files that are optional because earlier releases lacked them.
    for name in good.keys().filter(|name| {
        ![last.as_str(), "past.json", "watermark", "starts.json", "history", "replay-check"]
            .contains(&name.as_str())
    }) {
        let mut incomplete = good.clone();
        incomplete.remove(name);
        let error = open_error(&incomplete);
        match name.as_str() {
            "replica.json" => assert!(matches!(error, StorageError::OrphanLog { .. }), "{error}"),
            _ => assert!(matches!(error, StorageError::Damaged { .. }), "{name}: {error}"),
        }
    }
    let mut without_log = good.clone();
    without_log.retain(|name, _| name == "replica.json");
    assert!(matches!(open_error(&without_log), StorageError::NoLog { .. }));
}

#[test]
fn wrong_durability_is_rejected() {
    let (good, ..) = example();
    let open = |files: SimFiles| {
        open_files(std::sync::Arc::new(files), Durability::Memory, ID, HASH, true).err().expect("refused")
    };
    let error = open(directory(&good));
    assert!(matches!(error, StorageError::WrongDurability { found: Durability::Disk, .. }), "{error}");
    let mut incomplete = good;
    incomplete.remove("replica.json");
    assert!(matches!(open(directory(&incomplete)), StorageError::OrphanLog { .. }));
}

/// Builds a segment of arbitrary records with valid checksums.
fn forged(number: u64, end: u64, records: &[(u8, u64, u64, u64)]) -> Vec<u8> {
    let owner = Owner { id: ID, config_hash: HASH };
    let mut bytes = segment::header(owner, number, 7, OpNumber(end), false);
    for &(kind, a, b, c) in records {
        let synced = bytes.len() as u64;
        let entry = LogEntry {
            view: View(c),
            first: OpNumber(a),
            last: OpNumber(b),
            payload: Bytes::from_static(b"x"),
        };
        let snapshot = SnapshotRef { number: b, op: OpNumber(a), bytes: c, crc: 0 };
        match kind {
            0 => record::put_entry(&mut bytes, 7, synced, &entry, false),
            1 => record::put_entry(&mut bytes, 7, synced, &entry, true),
            2 => {
                let install = Install {
                    view: View(b),
                    keep: OpNumber(a),
                    snapshot: (b > 4).then_some(snapshot),
                    entries: c,
                };
                record::put_install(&mut bytes, 7, synced, &install);
            }
            _ => record::put_snapshot(&mut bytes, 7, synced, snapshot),
        }
    }
    bytes
}

fn small_or_huge() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0u64..8, 1 => Just(u64::MAX), 1 => any::<u64>()]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn corrupt_files_never_panic(
        edits in proptest::collection::vec((any::<u16>(), any::<u16>(), 0u8..5, any::<u8>()), 1..6)
    ) {
        let (mut files, ..) = example();
        for (file, at, edit, byte) in edits {
            let names: Vec<_> = files.keys().cloned().collect();
            let name = &names[usize::from(file) % names.len()];
            let bytes = files.get_mut(name).unwrap();
            let at = usize::from(at) % (bytes.len() + 1);
            match edit {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, byte),
                2 => bytes.iter_mut().skip(at).take(9).for_each(|b| *b = byte),
                3 => { bytes.drain(..at); }
                _ => {
                    let other = names[usize::from(byte) % names.len()].clone();
                    let bytes = files[name].clone();
                    files.insert(other, bytes);
                }
            }
        }
        if let Err(error) = open(&directory(&files)).map(drop) {
            prop_assert!(!error.to_string().is_empty());
        }
    }

    #[test]
    fn arbitrary_records_never_panic(
        number in prop_oneof![Just(1u64), Just(999_999_999_999)],
        end in small_or_huge(),
        records in proptest::collection::vec((0u8..4, small_or_huge(), small_or_huge(), small_or_huge()), 0..8),
    ) {
        let mut files = contents(&{
            let files = SimFiles::new();
            drop(open(&files).unwrap());
            files
        });
        files.retain(|name, _| name == "replica.json");
        files.insert(layout::segment_name(number), forged(number, end, &records));
        let files = directory(&files);
        if let Ok((mut opened, stepper)) = open(&files) {
            let next = opened.storage.poll().unwrap().durable.next();
            let _ = opened.storage.append(&batch(next.0, next.0, 1));
            stepper.write();
        }
    }
}
