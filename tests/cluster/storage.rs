//! Storage on a real file system, with killed processes and a full disk.
//!
//! Each test runs this test binary again as a child process, with one of the ignored `child_` tests.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use electrode::types::{OpNumber, ReplicaId, View};
use electrode_replica::StorageError;
use electrode_replica::internal::core::{LogEntry, Snapshot};
use electrode_replica::internal::storage::{Opened, open, snapshot};

use crate::harness::*;

const DATA_DIR_ENV: &str = "ELECTRODE_TEST_STORAGE";
const KILLS: usize = 20;

/// Returns a deterministic batch for `op`.
fn batch(op: u64) -> LogEntry {
    let mut payload = op.to_le_bytes().repeat(3000 / 8);
    payload.truncate(op as usize % 3000);
    LogEntry { view: View(op / 100), first: OpNumber(op), last: OpNumber(op), payload: payload.into() }
}

/// Returns a deterministic snapshot for `op`.
fn snapshot_at(op: u64) -> Box<Snapshot> {
    snapshot(OpNumber(op), format!("all up to {op} ").repeat(1000).into())
}

fn open_at(dir: &Path) -> Result<Opened, StorageError> {
    open(dir, Durability::Disk, ReplicaId(0), 7, true)
}

/// Verifies the recovered snapshot and log, and returns the last op.
fn verify(opened: &Opened) -> u64 {
    let base = opened.snapshot.as_ref().map_or(0, |(op, _)| op.0);
    if let Some((op, bytes)) = &opened.snapshot {
        assert_eq!(*bytes, snapshot_at(op.0).encode());
    }
    for (op, entry) in (base + 1..).zip(&opened.log) {
        assert_eq!(*entry, batch(op));
    }
    base + opened.log.len() as u64
}

/// Spawns a process that runs the ignored test `name` in `dir`.
fn child(mut command: Command, name: &str, dir: &Path) -> Child {
    command
        .args(electrode_testkit::single_test_args(&format!("storage::{name}")))
        .arg("--test-threads=1")
        .env(DATA_DIR_ENV, dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the test program can be started")
}

/// Writes a line to the parent, bypassing the test harness's output capture.
fn report(line: std::fmt::Arguments) {
    writeln!(std::io::stdout(), "{line}").expect("the parent reads stdout");
}

/// A WAL segment without its preallocated padding.
pub fn unpadded(segment: &[u8]) -> &[u8] {
    &segment[..segment.iter().rposition(|byte| *byte != 0xe7).map_or(0, |last| last + 1)]
}

#[test]
#[ignore = "the child of durable_ops_survive_kill"]
fn child_appends_until_it_is_killed() {
    let dir = PathBuf::from(std::env::var_os(DATA_DIR_ENV).expect("started by its parent"));
    let mut opened = open_at(&dir).unwrap();
    let mut end = verify(&opened);
    let mut view = opened.persisted.view.0;
    loop {
        for _ in 0..fastrand::u32(1..60) {
            end += 1;
            opened.storage.append(&batch(end)).unwrap();
        }
        let progress = opened.storage.poll().unwrap();
        report(format_args!("DURABLE {} {}", progress.durable, progress.snapshot));
        let durable = progress.durable.0;
        match fastrand::u8(..30) {
            0 => {
                view += 1;
                opened.storage.save_state(View(view), View(view - 1)).unwrap();
                report(format_args!("VIEW {view}"));
            }
            1 => {
                // Replace the log after op `keep`, as a view change does, sometimes together with a snapshot.
                let keep = fastrand::u64(durable.max(20) - 20..=durable);
                let snapshot =
                    (keep > 0 && fastrand::bool()).then(|| (OpNumber(keep), snapshot_at(keep).encode()));
                let begin = keep.max(progress.snapshot.0);
                end = durable + 5;
                let entries: Vec<_> = (begin + 1..=end).map(batch).collect();
                opened.storage.install(View(0), OpNumber(keep), snapshot, &entries).unwrap();
                report(format_args!("DURABLE {end} 0"));
            }
            2 | 3 if durable > 0 => opened.storage.write_snapshot(snapshot_at(durable)).unwrap(),
            _ => {}
        }
    }
}

#[test]
fn durable_ops_survive_kill() {
    let dir = tempfile::tempdir().unwrap();
    let (mut durable, mut snapshot, mut view, mut incarnation) = (0, 0, 0, 0);
    for kill in 0..KILLS {
        let command = Command::new(std::env::current_exe().unwrap());
        let mut child = child(command, "child_appends_until_it_is_killed", dir.path());
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let mut lines_until_kill = fastrand::usize(1..150);
        // Keep reading after the kill, because everything that the child reported must be durable.
        for line in lines.map_while(Result::ok) {
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                ["DURABLE", op, snapshot_op] => {
                    durable = op.parse().unwrap();
                    snapshot = snapshot.max(snapshot_op.parse().unwrap());
                }
                ["VIEW", number] => view = number.parse().unwrap(),
                _ => continue,
            }
            lines_until_kill = lines_until_kill.saturating_sub(1);
            if lines_until_kill == 0 {
                child.kill().unwrap();
            }
        }
        assert!(!child.wait().unwrap().success(), "the child was killed");
        assert_eq!(lines_until_kill, 0, "the child exited early");
        let opened = open_at(dir.path()).unwrap();
        let end = verify(&opened);
        assert!(end >= durable, "kill {kill}: {durable} was on disk, {end} is found");
        assert!(opened.snapshot.map_or(0, |(op, _)| op.0) >= snapshot);
        assert!(opened.persisted.view >= View(view), "a persisted view was lost");
        assert!(opened.persisted.incarnation > incarnation);
        incarnation = opened.persisted.incarnation;
    }
    assert!(durable > 1000 && snapshot > 0 && view > 0, "{durable} {snapshot} {view}");
}

#[test]
#[ignore = "the child of full_disk_fails_storage_without_data_loss"]
fn child_fills_the_disk() {
    let dir = PathBuf::from(std::env::var_os(DATA_DIR_ENV).expect("started by its parent"));
    let data = dir.join("r0");
    std::fs::write(dir.join("other"), vec![1; 3 << 20]).unwrap();
    let mut opened = open_at(&data).unwrap();
    // Without this wait, all ops could join the first group, whose write fails.
    const EARLY_OPS: u64 = 200;
    (1..=EARLY_OPS).for_each(|op| opened.storage.append(&batch(op)).unwrap());
    let mut durable = crate::common::wait_for("the first sync", || {
        Some(opened.storage.poll().unwrap().durable).filter(|op| op.0 == EARLY_OPS)
    });
    let error = (EARLY_OPS + 1..)
        .find_map(|op| {
            if let Ok(progress) = opened.storage.poll() {
                durable = progress.durable;
            }
            opened.storage.append(&batch(op)).err()
        })
        .unwrap();
    assert!(matches!(error, StorageError::Io { what: "allocating", .. }), "{error}");
    assert!(error.to_string().contains("is the disk full"), "{error}");
    for _ in 0..3 {
        assert!(opened.storage.poll().is_err() && opened.storage.save_state(View(1), View(1)).is_err());
    }
    drop(opened);
    // While the disk is full, opening fails without damaging anything.
    let error = open_at(&data).err().expect("there is no room to start");
    assert!(error.to_string().contains("is the disk full"), "{error}");
    std::fs::remove_file(dir.join("other")).unwrap();
    let opened = open_at(&data).unwrap();
    let end = verify(&opened);
    assert!(end >= durable.0, "{durable} was on disk, {end} is found");
    report(format_args!("FULL"));
}

#[test]
fn full_disk_fails_storage_without_data_loss() {
    require_root!();
    let dir = tempfile::tempdir().unwrap();
    let child = child(test_binary_with_tmpfs(dir.path(), "6m"), "child_fills_the_disk", dir.path());
    let output = child.wait_with_output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains("FULL"), "{stdout}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the tmpfs was private");
}
