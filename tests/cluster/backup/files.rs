//! What `backup` does to the file that it is given, and what `restore` checks before it writes.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use super::*;

#[test]
fn backup_writes_through_a_link_and_replaces_only_backups() {
    let temp = tempfile::tempdir().unwrap();
    let [target, link, dangling] = ["target", "link", "dangling"].map(|name| temp.path().join(name));
    let cluster = start(loopback(1));
    write_keys(&mut cluster.client().unwrap(), 1);
    expect_success(&run("backup", &cluster, &[], &target));
    let old = fs::read(&target).unwrap();
    std::os::unix::fs::symlink("target", &link).unwrap();
    write_keys(&mut cluster.client().unwrap(), 10);
    expect_success(&run("backup", &cluster, &[], &link));
    assert!(link.is_symlink() && fs::read(&target).unwrap().len() > old.len());

    std::os::unix::fs::symlink("missing/target", &dangling).unwrap();
    expect_failure(&run("backup", &cluster, &[], &dangling));
    let config = fs::read(cluster.config_path()).unwrap();
    assert!(expect_failure(&run("backup", &cluster, &[], &cluster.config_path())).contains("not a backup"));
    assert!(dangling.is_symlink() && fs::read(cluster.config_path()).unwrap() == config);
}

#[test]
fn signal_leaves_no_partial_backup() {
    let (temp, cluster) = (tempfile::tempdir().unwrap(), start(loopback(1)));
    let mut client = cluster.client().unwrap();
    (0..16).for_each(|key| client.put(&[key], &vec![7; 1 << 20]).unwrap());
    let [file, partial] = ["store.backup", "store.backup.part"].map(|name| temp.path().join(name));
    wait_until("a signal to end a backup", || {
        let mut backup =
            KillOnDrop(cli("backup --config").arg(cluster.config_path()).arg(&file).spawn().unwrap());
        wait_until("the backup to begin", || partial.exists() || file.exists());
        succeed(Command::new("kill").arg(backup.0.id().to_string()));
        let status = backup.0.wait().unwrap();
        assert!(!partial.exists());
        // If the backup was faster than the signal, it is repeated.
        fs::remove_file(&file).is_err() && status.signal() == Some(15)
    });
}

/// The destination is idle while the backup's key expires.
#[test]
fn restore_skips_an_expired_key_although_the_group_is_idle() {
    let temp = tempfile::tempdir().unwrap();
    let (file, cluster) =
        (temp.path().join("store.backup"), start(Spec { resp_port: Some(free_ports(1)), ..loopback(1) }));
    let mut redis = Redis::connect(cluster.resp_address(0).unwrap());
    assert_eq!(redis.call(&["SET", "k", "old", "PX", "1000"]), "+OK");
    let expiry = Instant::now() + Duration::from_millis(1100);
    expect_success(&run("backup", &cluster, &[], &file));
    assert_eq!(redis.call(&["SET", "k", "new"]), "+OK");
    wait_until("the old value's expiry", || Instant::now() > expiry);
    expect_success(&run("restore", &cluster, &["--merge"], &file));
    assert_eq!(redis.call(&["GET", "k"]), "new");
}

#[test]
fn restore_names_a_key_that_does_not_fit_before_it_writes() {
    let temp = tempfile::tempdir().unwrap();
    let (file, old) = (temp.path().join("store.backup"), start(loopback(1)));
    let mut client = old.client().unwrap();
    write_keys(&mut client, 100);
    client.put(b"long", &vec![7; 500_000]).unwrap();
    expect_success(&run("backup", &old, &[], &file));

    let mut new = LoopbackGroup::new(1, |config| config.quorum_window = 1024);
    new.start(0);
    new.await_success("client status");
    let output = new.command("restore --merge").arg(&file).output().unwrap();
    assert_exit(&output, 1, "the key \"long\" in database 0");
    assert_eq!(Redis::connect(new.resp(0)).call(&["DBSIZE"]), ":0");
}

/// All disks are lost, and the nightly job reaches a new group before the operator has restored anything.
#[test]
fn backup_of_a_new_group_keeps_that_of_the_lost_one() {
    let temp = tempfile::tempdir().unwrap();
    let (file, [lost, new]) = (temp.path().join("store.backup"), [(); 2].map(|()| start(loopback(3))));
    write_keys(&mut lost.client().unwrap(), 10);
    expect_success(&run("backup", &lost, &[], &file));
    let only_copy = fs::read(&file).unwrap();

    // The new group has more ops than the lost one, so op numbers cannot tell which backup is better.
    let mut client = new.client().unwrap();
    (0..50).for_each(|_| client.put(b"key", b"value").unwrap());
    let output = run("backup", &new, &[], &file);
    expect_success(&output);
    let warning = stderr(&output);
    let (_, kept) = warning.trim().split_once("is kept as ").expect(&warning);
    for _ in 0..3 {
        client.put(b"key", b"value").unwrap();
        expect_success(&run("backup", &new, &[], &file));
    }
    assert!(fs::read(kept).unwrap() == only_copy);
    assert_eq!(file_names(temp.path()).len(), 3, "the two backups and the record of the new one");
}
