//! The `backup`, `restore` and `adopt` commands.

mod adopt;
mod files;
mod identity;
mod new_group;

use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::harness::*;

const KEYS: u32 = 2000;

fn run(subcommand: &str, cluster: &Cluster, flags: &[&str], file: &Path) -> Output {
    cli(subcommand).arg("--config").arg(cluster.config_path()).args(flags).arg(file).output().unwrap()
}

fn expect_success(output: &Output) -> String {
    into_result(output.clone()).unwrap()
}

fn expect_failure(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    stderr(output)
}

fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn backup_restores_into_another_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("store.backup");
    let mut old = start(loopback(3));
    assert!(expect_failure(&run("backup", &old, &[], &file)).contains("nothing was ever written"));
    let mut client = old.client().unwrap();
    write_keys(&mut client, KEYS);
    let long = vec![7; 1 << 20];
    client.put(b"long", &long).unwrap();

    // A backup taken during writes contains all earlier keys.
    let mut output = String::new();
    write_keys_during(old.client().unwrap(), || output = expect_success(&run("backup", &old, &[], &file)));
    assert!(output.contains("the store after op") && !output.contains("replacing"), "{output}");
    assert!(expect_success(&run("backup", &old, &[], &file)).contains("replacing the existing file"));
    assert!(expect_failure(&run("backup", &old, &[], temp.path())).contains("specify a file name"));
    assert!(expect_failure(&run("backup", &old, &["--from", "7"], &file)).contains("lists replicas 0 to 2"));
    let error = expect_failure(&run("restore", &old, &["--merge"], &old.config_path()));
    assert!(
        error.contains("cannot be restored: not a snapshot. Use a file created by `paxos-demo backup`"),
        "{error}"
    );
    assert_eq!(
        file_names(temp.path()),
        [".store.backup.lineage", "store.backup"],
        "no other file is left behind"
    );

    let new = start(Spec { durability: Durability::Disk, ..loopback(5) });
    let mut client = new.client().unwrap();
    let error = expect_failure(&run("restore", &new, &[], &file));
    assert!(error.contains("needs --merge") && error.contains("replica --restore"), "{error}");
    assert_eq!(client.get(b"long").unwrap(), None);
    assert!(expect_success(&run("restore", &new, &["--merge"], &file)).contains("keys were written"));
    assert_keys(&mut client, KEYS);
    assert_eq!(client.get(b"long").unwrap().as_deref(), Some(&long[..]));
    expect_success(&run("restore", &new, &["--merge"], &file));

    // Two of the three replicas are lost permanently.
    (0..2).for_each(|id| old.kill(id).unwrap());
    let last = temp.path().join("last.backup");
    assert!(expect_failure(&run("backup", &old, &[], &last)).contains("--from N"));
    assert!(
        expect_failure(&run("backup", &old, &["--from", "1"], &last)).contains("replica 1 does not respond")
    );
    assert!(!last.exists());
    assert!(expect_success(&run("backup", &old, &["--from", "2"], &last)).contains("from replica 2"));
    expect_success(&run("restore", &new, &["--merge"], &last));

    let mut bytes = std::fs::read(&last).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&last, bytes).unwrap();
    assert!(expect_failure(&run("restore", &new, &["--merge"], &last)).contains("checksum does not match"));
}

/// Two of three disks are lost and the third replica has restarted. Without a quorum it cannot learn the
/// commit number and serve a backup, so `backup` must read its data directory.
#[test]
fn backup_reads_a_stopped_replicas_directory() {
    let temp = tempfile::tempdir().unwrap();
    let [data, file] = ["data", "rescued.backup"].map(|name| temp.path().join(name));
    let spec = Spec { durability: Durability::Disk, data_dir: Some(data.clone()), ..loopback(3) };
    let mut old = start(spec);
    let mut client = old.client().unwrap();
    write_keys(&mut client, KEYS);
    (0..3).for_each(|id| old.kill(id).unwrap());
    old.restart(2).unwrap();
    let from_survivor = ["--from", "2"];
    wait_until("the survivor to respond", || {
        let error = expect_failure(&run("backup", &old, &from_survivor, &file));
        error.contains("--data-dir DIR")
    });
    let missing_dir = data.join("replica-3");
    let from_missing_dir = ["--from", "2", "--data-dir", missing_dir.to_str().unwrap()];
    assert!(
        expect_failure(&run("backup", &old, &from_missing_dir, &file)).contains("is not a data directory")
    );
    assert!(!missing_dir.exists());
    let dir = data.join("replica-2");
    let from_disk = ["--from", "2", "--data-dir", dir.to_str().unwrap()];
    assert!(expect_failure(&run("backup", &old, &from_disk, &file)).contains("in use by another process"));
    old.kill(2).unwrap();
    assert!(expect_success(&run("backup", &old, &from_disk, &file)).contains("from replica 2"));

    // If the log is corrupted in the middle, the backup contains the first half.
    let damaged = temp.path().join("damaged");
    std::fs::create_dir(&damaged).unwrap();
    for entry in
        std::fs::read_dir(&dir).unwrap().map(Result::unwrap).filter(|e| e.file_type().unwrap().is_file())
    {
        let mut bytes = std::fs::read(entry.path()).unwrap();
        if entry.file_name().to_string_lossy().starts_with("wal-") && !bytes.is_empty() {
            let half = crate::storage::unpadded(&bytes).len() / 2;
            bytes[half..half + 64].fill(0xff);
        }
        std::fs::write(damaged.join(entry.file_name()), bytes).unwrap();
    }
    let half = temp.path().join("half.backup");
    let output = run("backup", &old, &["--from", "2", "--data-dir", damaged.to_str().unwrap()], &half);
    assert!(expect_success(&output).contains("from replica 2"));
    assert!(stderr(&output).contains("the log is readable only up to op"));
    let [all, half] = [&file, &half].map(|file| std::fs::metadata(file).unwrap().len());
    assert!(half > all / 4 && half < all, "{half} of {all} bytes");

    let new = start(loopback(3));
    expect_success(&run("restore", &new, &["--merge"], &file));
    let mut client = new.client().unwrap();
    assert_keys(&mut client, KEYS);
}

#[test]
fn new_cluster_adopts_survivor() {
    let temp = tempfile::tempdir().unwrap();
    let [into, file] = ["new.toml", "last.backup"].map(|name| temp.path().join(name));
    let mut old = start(loopback(3));
    old.client().unwrap().put(b"key", b"value").unwrap();
    wait_for("replica 2 to apply the write", || {
        old.statuses(TIMEOUT).unwrap().remove(2).filter(|status| status.replica.keys == 1)
    });
    let (flags, old_config) = (["--from", "2", "--into", into.to_str().unwrap()], old.config_path());
    assert!(expect_failure(&run("adopt", &old, &flags, &file)).contains("the group is still available"));
    (0..2).for_each(|id| old.kill(id).unwrap());
    assert!(
        expect_failure(&run("adopt", &old, &["--from", "2", "--into", old_config.to_str().unwrap()], &file))
            .contains("same `group`")
    );

    let spawn = |command: &mut Command| {
        KillOnDrop(command.current_dir(&temp).stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    };
    let output = run("adopt", &old, &flags, &file);
    expect_success(&output);
    assert!(stderr(&output).contains(&format!("--restore {}", file.display())), "{output:?}");
    assert!(expect_failure(&run("adopt", &old, &flags, &file)).contains("already exists"));
    old.kill(2).unwrap();
    let _new = [0, 1, 2].map(|id| {
        let line = format!(
            "replica --config new.toml --id {id} --data-dir {id} --restore last.backup --backend udp"
        );
        spawn(Command::new(program()).args(line.split(' ')))
    });
    let get =
        || into_result(crate::common::run(&["client", "--config", into.to_str().unwrap(), "get", "key"]));
    assert_eq!(wait_for("the new group", || get().ok()).trim(), "value");
    assert!(
        old.statuses(std::time::Duration::from_millis(200)).unwrap().iter().all(Option::is_none),
        "the new group ignores clients of the old one"
    );
}

#[test]
fn concurrent_backup_to_same_file_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let [file, part] = ["store.backup", "store.backup.part"].map(|name| temp.path().join(name));
    let cluster = start(loopback(1));
    cluster.client().unwrap().put(b"key", b"value").unwrap();
    std::fs::write(&part, "in progress").unwrap();
    let other = std::fs::File::open(&part).unwrap();
    rustix::fs::flock(&other, rustix::fs::FlockOperation::LockExclusive).unwrap();
    assert!(expect_failure(&run("backup", &cluster, &[], &file)).contains("another backup"));
    assert_eq!(std::fs::read(&part).unwrap(), b"in progress");
    rustix::fs::flock(&other, rustix::fs::FlockOperation::Unlock).unwrap();
    expect_success(&run("backup", &cluster, &[], &file));
}
