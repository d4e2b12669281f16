//! Tests of durability `process` across crashes and reboots.

use electrode::types::View;

use super::*;
use crate::storage::open_files;

const ID: ReplicaId = ReplicaId(1);
const HASH: u64 = 0xfeed_0000_0000_0014;

/// A host with a data directory and no pinned log.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn start(&self, bootstrap: bool) -> Opened {
        open(&self.0.path().join("data"), &self.0.path().join("logs"), ID, HASH, bootstrap).unwrap()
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
        let shutdown: ShutdownRecord = checked::read(&files, FILE, SCHEMA).unwrap().unwrap();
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
    // `past` is the replica's persistent metadata, and `first_life` is true at a first start.
    assert!(!opened.past.needs_recovery() && !opened.first_life && opened.warnings.is_empty());
}

#[test]
fn reboot_marks_log_incomplete() {
    let host = Host::new();
    drop(host.run_until(3));
    host.reboot();
    let opened = host.start(false);
    assert!(opened.past.needs_recovery());
    assert!(opened.warnings[0].contains("the host rebooted"), "{:?}", opened.warnings);
    assert_eq!(opened.log.len(), 3, "the remaining entries are kept");
    drop(opened);
    assert!(host.start(false).past.needs_recovery(), "the mark stays until recovery");
}

#[test]
fn clean_shutdown_survives_reboot() {
    let host = Host::new();
    host.run_until(3).kernel_log.unwrap().close().unwrap();
    host.reboot();
    let opened = host.start(false);
    assert!(!opened.past.needs_recovery() && opened.log.len() == 3);
    drop(opened);
    host.reboot();
    assert!(host.start(false).past.needs_recovery(), "a start clears the clean shutdown");
}

#[test]
fn missing_pinned_log_marks_log_incomplete() {
    let host = Host::new();
    host.run_until(3).kernel_log.unwrap().mark_in_use().unwrap();
    assert!(host.start(false).past.needs_recovery());
}

#[test]
fn an_unreadable_log_is_set_aside_after_a_power_loss() {
    let host = Host::new();
    drop(host.run_until(3));
    host.damage_log();
    let (data, logs) = (host.0.path().join("data"), host.0.path().join("logs"));
    let error = open(&data, &logs, ID, HASH, false).err().expect("a process crash cannot explain the damage");
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    host.reboot();
    let opened = host.start(false);
    assert!(opened.past.needs_recovery() && opened.log.is_empty() && !opened.first_life);
    assert_eq!(opened.persisted.last_normal_view, View(3), "views are synced");
    assert!(host.0.path().join("data/wal-000000000001.damaged-1").exists());
}

#[test]
fn open_files_rejects_process_mode() {
    let files: Arc<dyn Files> = Arc::new(RealFiles::open(&Host::new().0.path().join("data")).unwrap());
    let error = open_files(files, Durability::Process, ID, HASH, true).err().expect("refused");
    assert!(matches!(error, StorageError::Unsupported(Durability::Process)), "{error}");
}
