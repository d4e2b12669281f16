use electrode::types::View;

use super::*;
use crate::storage::open_files;

const ID: ReplicaId = ReplicaId(1);
const HASH: u64 = 0xfeed_0000_0000_0014;

/// A data directory, on a machine whose kernel kept no log.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn start(&self, bootstrap: bool) -> Opened {
        open(&self.0.path().join("data"), &self.0.path().join("logs"), ID, HASH, bootstrap).unwrap()
    }

    /// A life that logged ops 1 to `last` in view 3.
    fn live(&self, last: u64) -> Opened {
        let mut opened = self.start(true);
        opened.storage.save_state(View(3), View(3)).unwrap();
        let end = opened.log.last().map_or(0, |entry| entry.last.0);
        for op in (end + 1..=last).map(OpNumber) {
            opened.storage.append(&entry(op)).unwrap();
        }
        assert_eq!(opened.storage.poll().unwrap().durable, OpNumber(last));
        opened
    }

    /// Restarts the machine: what the files say was written in another life of it.
    fn restart(&self) {
        let files = RealFiles::open(&self.0.path().join("data")).unwrap();
        let ending: Ending = checked::read(&files, FILE, SCHEMA).unwrap().unwrap();
        Ending { boot: "another one".into(), ..ending }.write(&files).unwrap();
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
fn a_dead_process_forgets_nothing() {
    let machine = Machine::new();
    drop(machine.live(3));
    let opened = machine.start(false);
    assert_eq!(opened.log, (1..=3).map(|op| entry(OpNumber(op))).collect::<Vec<_>>());
    assert!(!opened.past.forgot() && !opened.first_life && opened.warnings.is_empty());
}

#[test]
fn after_a_restart_of_the_machine_something_may_be_missing() {
    let machine = Machine::new();
    drop(machine.live(3));
    machine.restart();
    let opened = machine.start(false);
    assert!(opened.past.forgot());
    assert!(opened.warnings[0].contains("the host rebooted"), "{:?}", opened.warnings);
    assert_eq!(opened.log.len(), 3, "what is there is not thrown away");
    drop(opened);
    assert!(machine.start(false).past.forgot(), "until it has made up for that");
}

#[test]
fn an_orderly_end_outlives_the_machine() {
    let machine = Machine::new();
    machine.live(3).kernel_log.unwrap().close().unwrap();
    machine.restart();
    let opened = machine.start(false);
    assert!(!opened.past.forgot() && opened.log.len() == 3);
    drop(opened);
    machine.restart();
    assert!(machine.start(false).past.forgot(), "the end of one life says nothing of the next");
}

#[test]
fn a_log_that_the_kernel_should_have_and_has_not_is_missed() {
    let machine = Machine::new();
    machine.live(3).kernel_log.unwrap().begin().unwrap();
    assert!(machine.start(false).past.forgot());
}

#[test]
fn an_unreadable_log_is_set_aside_after_a_power_loss() {
    let machine = Machine::new();
    drop(machine.live(3));
    machine.damage_log();
    let (data, logs) = (machine.0.path().join("data"), machine.0.path().join("logs"));
    let error = open(&data, &logs, ID, HASH, false).err().expect("no process leaves such a log");
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    machine.restart();
    let opened = machine.start(false);
    assert!(opened.past.forgot() && opened.log.is_empty() && !opened.first_life);
    assert_eq!(opened.persisted.last_normal_view, View(3), "views are synced");
    assert!(machine.0.path().join("data/wal-000000000001.damaged-1").exists());
}

#[test]
fn a_directory_of_another_kind_is_refused() {
    let files: Arc<dyn Files> = Arc::new(RealFiles::open(&Machine::new().0.path().join("data")).unwrap());
    let error = open_files(files, Durability::Process, ID, HASH, true).err().expect("refused");
    assert!(matches!(error, StorageError::Unsupported(Durability::Process)), "{error}");
}
