//! Tests of durability `process` across crashes and reboots.

use std::collections::BTreeSet;
use std::time::Duration;

use electrode::types::{ReplicaId, View};

use super::*;
use crate::core::LogState;
use crate::storage::files::RealFiles;
use crate::storage::files::{Fault, SimFiles};
use crate::storage::{Durability, whole};

const ID: ReplicaId = ReplicaId(1);
const HASH: u64 = 0xfeed_0000_0000_0014;

/// A host with a data directory and no pinned log.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn start(&self, bootstrap: bool) -> Opened {
        self.try_start(bootstrap).unwrap()
    }

    fn try_start(&self, bootstrap: bool) -> Result<Opened, StorageError> {
        let files = Arc::new(RealFiles::open(&self.0.path().join("data"))?);
        whole::load(
            whole::settings(Durability::Process, ID, HASH, bootstrap)
                .open(files, &self.0.path().join("logs"))?,
        )
    }

    /// Starts a replica, and logs ops 1 to `last` in view 3.
    fn run_until(&self, last: u64) -> Opened {
        let mut opened = self.start(true);
        opened.storage.save_state(View(3), View(3)).unwrap();
        let end = opened.log.last().map_or(0, |entry| entry.last.0);
        for op in (end + 1..=last).map(OpNumber) {
            opened.storage.append(&entry(op)).unwrap();
        }
        assert_eq!(opened.storage.poll().unwrap().durable, OpNumber(last));
        opened
    }

    /// Simulates a reboot by changing the stored boot ID.
    fn reboot(&self) {
        let files = RealFiles::open(&self.0.path().join("data")).unwrap();
        let shutdown: ShutdownRecord = checked::read(&files, PROCESS_FILE, SCHEMA).unwrap().unwrap();
        ShutdownRecord { boot: "another one".into(), ..shutdown }.write(&files).unwrap();
    }

    fn damage_log(&self) {
        let files = std::fs::read_dir(self.0.path().join("data")).unwrap();
        let mut paths = files.map(|file| file.unwrap().path());
        let log = paths
            .find(|path| path.file_name().unwrap().to_string_lossy().starts_with("wal-"))
            .expect("a segment");
        std::fs::write(log, [0; 4096]).unwrap();
    }
}

fn entry(op: OpNumber) -> LogEntry {
    let payload = Bytes::from(format!("op {op}"));
    LogEntry { view: View(3), first: op, last: op, payload }
}

#[test]
fn process_crash_loses_nothing() {
    let host = Host::new();
    drop(host.run_until(3));
    let opened = host.start(false);
    assert_eq!(opened.log, (1..=3).map(|op| entry(OpNumber(op))).collect::<Vec<_>>());
    assert!(!opened.meta.needs_recovery() && !opened.is_first_start && opened.warnings.is_empty());
}

#[test]
fn reboot_marks_log_incomplete() {
    let host = Host::new();
    drop(host.run_until(3));
    host.reboot();
    let opened = host.start(false);
    assert!(opened.meta.needs_recovery());
    assert!(opened.warnings[0].contains("the host rebooted"), "{:?}", opened.warnings);
    assert_eq!(opened.log.len(), 3, "the remaining entries are kept");
    drop(opened);
    assert!(host.start(false).meta.needs_recovery(), "the mark stays until recovery");
}

#[test]
fn clean_shutdown_survives_reboot() {
    let host = Host::new();
    host.run_until(3).kernel_log.unwrap().close().unwrap();
    host.reboot();
    let opened = host.start(false);
    assert!(!opened.meta.needs_recovery() && opened.log.len() == 3);
    drop(opened);
    host.reboot();
    assert!(host.start(false).meta.needs_recovery(), "a start clears the clean shutdown");
}

#[test]
fn missing_pinned_log_marks_log_incomplete() {
    let host = Host::new();
    host.run_until(3).kernel_log.unwrap().mark_in_use().unwrap();
    assert!(host.start(false).meta.needs_recovery());
}

#[test]
fn an_unreadable_log_is_set_aside_after_a_power_loss() {
    let host = Host::new();
    drop(host.run_until(3));
    host.damage_log();
    let error = host.try_start(false).err().expect("a process crash cannot explain the damage");
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    host.reboot();
    let opened = host.start(false);
    assert!(opened.meta.needs_recovery() && opened.log.is_empty() && !opened.is_first_start);
    assert_eq!(opened.persisted.last_normal_view, View(3), "views are synced");
    assert!(host.0.path().join("data/wal-000000000001.damaged-1").exists());
}

fn open_simulated(files: &SimFiles) -> Result<(Opened, Stepper), StorageError> {
    let options = Options {
        stepped: true,
        segment_bytes_max: 300,
        loss_window: Duration::MAX,
        acks_after_sync: true,
        ..Options::new(Durability::Process)
    };
    whole::open_with(Arc::new(files.clone()), ID, HASH, true, options)
        .map(|(opened, stepper)| (opened, stepper.unwrap()))
}

/// D19: cuts the power in every file operation of a run that keeps switching its acks.
#[test]
fn power_loss_takes_no_acknowledged_op_unnoticed() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..600 {
        let (files, mut rng) = (SimFiles::new(), fastrand::Rng::with_seed(seed));
        let (Opened { mut storage, .. }, stepper) = open_simulated(&files).unwrap();
        storage.save_state(View(3), View(3)).unwrap();
        files.fault_at(files.operations() + seed % 100, Fault::Stops);
        let mut last = storage.poll().unwrap();
        let run = (1..).try_for_each(|op| {
            storage.append(&entry(OpNumber(op)))?;
            match rng.u8(..3) {
                0 => {
                    let policy = SyncPolicy { acks_after_sync: rng.bool(), delay: Duration::ZERO };
                    storage.submit(crate::storage::Request::SyncPolicy(policy))?;
                }
                1 => _ = stepper.sync_if_urgent(),
                _ => {}
            }
            storage.poll().map(|status| last = status)
        });
        let (acknowledged, status) = (last.durable, last.sync.filter(|_| run.is_err()).unwrap());
        let files = files.fork();
        files.lose_power(&mut rng);
        // The next start may lose power too.
        files.fault_at(files.operations() + rng.u64(..90), Fault::Stops);
        drop(open_simulated(&files));
        files.lose_power(&mut rng);
        let Opened { meta, log, .. } = open_simulated(&files).unwrap().0;
        let (end, state) = (last_op(None, &log), meta.log_state());
        assert!(end >= status.synced, "seed {seed}");
        match state {
            LogState::Incomplete => {
                assert!(meta.lost_only_unsynced() && !status.is_power_safe, "seed {seed}")
            }
            _ => assert!(end >= acknowledged, "seed {seed}"),
        }
        outcomes.insert(state);
    }
    assert_eq!(outcomes.len(), 3);
}

#[test]
fn damage_or_an_outdated_mark_is_no_mere_power_loss() {
    for file in ["wal-", "sync-mark"] {
        let files = SimFiles::new();
        open_simulated(&files).unwrap().0.storage.save_state(View(3), View(3)).unwrap();
        let name = files.list().unwrap().into_iter().find(|name| name.starts_with(file)).unwrap();
        let old = files.read(&name).unwrap();
        let (Opened { mut storage, .. }, stepper) = open_simulated(&files).unwrap();
        storage.append(&entry(OpNumber(1))).unwrap();
        storage.poll().unwrap();
        stepper.sync_background();
        files.lose_power(&mut fastrand::Rng::with_seed(0));
        files.put(&name, old);
        // The verdict must outlast a further start.
        for _ in 0..2 {
            let meta = open_simulated(&files).unwrap().0.meta.clone();
            assert_eq!(
                (meta.log_state(), meta.lost_only_unsynced()),
                (LogState::Incomplete, false),
                "{file}"
            );
        }
    }
}
