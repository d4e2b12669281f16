//! Tests that a state machine rejects the data directories and backups of a different state machine.

use std::path::Path;
use std::process::{Command, Output};

use electrode_replica::{App, At, Group, Node, OpenError, RawNode};
use electrode_store as store;
use electrode_store::KvStore;
use serde::{Deserialize, Serialize};

use super::{expect_failure, expect_success};
use crate::harness::*;

/// A counter whose log is easy to confuse with the key-value store's: its encoded commands begin with the
/// opcode of SET, and the start of a SET decodes as one of its commands.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum(u64);

impl App for Sum {
    type Command = u64;
    type Query = u64;
    type Answer = u64;
    const VERSION: u32 = 2;

    fn apply(&mut self, amount: u64, _: At) -> u64 {
        self.0 += amount;
        self.0
    }

    fn read(&self, _: u64) -> u64 {
        self.0
    }
}

fn group_in(dir: &Path) -> Group {
    let mut group = Group::loopback(1).unwrap();
    group.durability = Durability::Disk;
    group.save(&dir.join("cluster.toml")).unwrap();
    group
}

fn start_app(group: &Group, dir: &Path) -> Result<Node<Sum>, OpenError> {
    Node::builder(group.clone(), 0).data_dir(dir).bootstrap(!dir.exists()).timeout(TIMEOUT).start()
}

fn start_store(group: &Group, dir: &Path) -> Result<RawNode, OpenError> {
    RawNode::builder(group.clone(), 0, KvStore::default)
        .data_dir(dir)
        .bootstrap(!dir.exists())
        .timeout(TIMEOUT)
        .start()
}

fn run(dir: &Path, line: &str) -> Output {
    Command::new(program()).current_dir(dir).args(line.split(' ')).output().unwrap()
}

#[test]
fn store_rejects_application_directory() {
    let temp = tempfile::tempdir().unwrap();
    let (group, data) = (group_in(temp.path()), temp.path().join("data"));
    assert_eq!(start_app(&group, &data).unwrap().write(7).wait(), Ok(7));
    for has_machine_file in [true, false] {
        if !has_machine_file {
            std::fs::remove_file(data.join("machine.json")).unwrap();
        }
        for command in ["backup", "adopt --into new.toml"] {
            let error = expect_failure(&run(temp.path(), &format!("{command} --from 0 --data-dir data out")));
            assert!(error.contains("a state machine other than") && error.contains("recover"), "{error}");
            assert!(!temp.path().join("out").exists() && !temp.path().join("new.toml").exists());
        }
        let error = start_store(&group, &data).unwrap_err().to_string();
        assert!(error.contains("a state machine other than"), "{error}");
        assert_eq!(data.join("machine.json").exists(), has_machine_file);
    }
    assert_eq!(start_app(&group, &data).unwrap().read(0).wait(), Ok(7));
    assert!(data.join("machine.json").exists());
}

#[test]
fn store_and_application_data_cannot_be_mixed() {
    let temp = tempfile::tempdir().unwrap();
    let (group, data) = (group_in(temp.path()), temp.path().join("store"));
    let set = store::Command::Set { key: b"key", value: b"value" }.encoded().unwrap();
    start_store(&group, &data).unwrap().write(set).wait().unwrap();
    assert!(start_app(&group, &data).is_err());
    std::fs::remove_file(data.join("machine.json")).unwrap();
    assert!(start_app(&group, &data).unwrap_err().to_string().contains("a state machine other than"));
    expect_success(&run(temp.path(), "backup --from 0 --data-dir store store.backup"));
    assert!(!data.join("machine.json").exists(), "a backup records nothing in the directory");

    let app = start_app(&group, &temp.path().join("app")).unwrap();
    assert_eq!(app.write(1).wait(), Ok(1));
    assert!(expect_success(&run(temp.path(), "backup app.backup")).contains("the state of an application"));
    assert!(
        expect_failure(&run(temp.path(), "restore --merge app.backup"))
            .contains("a state machine other than")
    );
    assert!(
        expect_failure(&run(temp.path(), "restore --merge store.backup"))
            .contains("a state machine other than")
    );
    let before = std::fs::read(temp.path().join("store.backup")).unwrap();
    assert!(expect_failure(&run(temp.path(), "backup store.backup")).contains("a state machine other than"));
    assert_eq!(std::fs::read(temp.path().join("store.backup")).unwrap(), before);
}
