//! Tests of clusters in which some members cannot contribute to a quorum, because they were demoted and
//! stopped or because their disk is frozen.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use electrode_replica::RawClient;

use crate::harness::*;

fn group(durability: Durability) -> LoopbackGroup {
    LoopbackGroup::new(3, |config| {
        config.durability = durability;
        if durability == Durability::Disk {
            // Avoid spurious view changes: the replica with the frozen disk would block while it persists the new view.
            config.timeouts.leader_timeout_ms = 1500;
        }
    })
}

/// A shell that undoes its setup when its stdin closes. The cleanup thus runs even if the test is killed.
struct CleanupGuard(Child);

impl CleanupGuard {
    fn new(testbed: &LoopbackGroup, setup: &str, undo: &str) -> Self {
        let script = format!("trap '' INT TERM PIPE; {setup} || exit; echo ready; read line; {undo}");
        let mut shell = Command::new("setsid");
        shell
            .args(["sh", "-c", &script])
            .current_dir(&testbed.dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let (mut guard, mut line) = (Self(shell.spawn().unwrap()), String::new());
        BufReader::new(guard.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "{setup}");
        guard
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        // `wait` first closes the shell's stdin, which triggers the cleanup.
        let _ = self.0.wait();
    }
}

/// The replica's own thread writes small groups to a fast disk, so it is the one that blocks here.
#[test]
fn follower_responds_while_its_short_write_blocks() {
    require_root!();
    let mut testbed = group(Durability::Disk);
    // The image is in memory, so that syncs are fast.
    let mount = "mkdir ram disk-1 && mount -t tmpfs tmpfs ram && truncate -s 256M ram/image \
        && mkfs.ext4 -q -O ^has_journal ram/image && mount -o loop ram/image disk-1";
    let _mounted = CleanupGuard::new(&testbed, mount, "umount --lazy disk-1 ram");
    (0..3).for_each(|id| testbed.start(id));
    for round in 0..3 {
        (0..5).for_each(|_| testbed.await_success("client put key old"));
        let frozen =
            CleanupGuard::new(&testbed, "mountpoint -q disk-1 && fsfreeze -f disk-1", "fsfreeze -u disk-1");
        testbed.await_success(&format!("client put key {round}"));
        // `status` succeeds only if every member responds.
        testbed.await_success("client status");
        wait_until("a response that names replica 1", || testbed.safe_to_stop(2).contains("replica 1"));
        drop(frozen);
        testbed.await_success("client status --wait safe");
        assert_eq!(stdout(&testbed.run("client get key")).trim(), round.to_string());
    }
}

#[test]
fn voter_with_frozen_disk_does_not_count() {
    require_root!();
    let mut testbed = group(Durability::Disk);
    let mount = "truncate -s 256M image && mkfs.ext4 -q image && mkdir disk-1 && mount -o loop image disk-1";
    let _mounted = CleanupGuard::new(&testbed, mount, "umount --lazy disk-1");
    (0..3).for_each(|id| testbed.start(id));
    testbed.await_success("client put key value");
    testbed.await_success("client status --wait safe");

    let freeze =
        || CleanupGuard::new(&testbed, "mountpoint -q disk-1 && fsfreeze -f disk-1", "fsfreeze -u disk-1");
    let frozen = freeze();
    for phase in ["idle", "after a write"] {
        wait_until("a response that names replica 1", || {
            let response = testbed.safe_to_stop(2);
            assert!(response.starts_with("HTTP/1.1 503"), "{phase}: {response}");
            response.contains("replica 1")
        });
        testbed.await_success("client put key value");
    }
    wait_until("replica 1 to be unready", || testbed.get(1, "/ready").contains("the disk has stalled"));
    assert!(testbed.get(1, "/live").starts_with("HTTP/1.1 200"));
    signal(testbed.running[2].as_ref().unwrap().0.id(), libc::SIGTERM);
    wait_until("replica 2 to delay its stop", || {
        testbed.safe_to_stop(0).contains("replica 2 is shutting down")
    });
    signal(testbed.running[2].as_ref().unwrap().0.id(), libc::SIGURG);
    assert!(!testbed.run("client status --wait safe --timeout-ms 300").status.success());
    let refused = stderr(&testbed.run("member remove 2 --timeout-s 20"));
    assert!(refused.contains("only 1 of 2"), "{refused}");
    wait_until("permission to stop the stalled replica", || {
        testbed.safe_to_stop(1).starts_with("HTTP/1.1 200")
    });
    drop(frozen);
    testbed.await_success("client status --wait safe");
    wait_until("replica 1 to be ready", || testbed.get(1, "/ready").starts_with("HTTP/1.1 200"));

    let _frozen = freeze();
    let warning = stdout(&testbed.run("stop --id 2"));
    assert!(warning.contains("The group is unavailable") && warning.contains("replica 1"), "{warning}");
}

#[test]
#[ignore = "release tier"]
fn clients_find_the_leader_after_five_replacements() {
    let mut testbed = group(Durability::Memory);
    (0..3).for_each(|id| testbed.start(id));
    testbed.await_success("client put key value");
    for (old, new) in (3..testbed.running.len()).enumerate() {
        testbed.await_success(&format!("member add {new} {} --learner", testbed.address(new)));
        testbed.start(new);
        testbed.await_success(&format!("member replace {old} {new}"));
        testbed.running[old] = None;
    }
    let output = testbed.run("client get key");
    assert_eq!(stdout(&output), "value", "{}", stderr(&output));
    testbed.await_success("client status --wait safe");

    // Make replica 7 the leader by briefly demoting the other voters. Its failure is the worst case for
    // clients, because the next five IDs in their search order are stopped members.
    for id in [5, 6] {
        testbed.await_success(&format!("member remove {id}"));
        testbed.await_success(&format!("member add {id}"));
    }
    let client =
        RawClient::connect(&electrode_replica::Group::load(testbed.dir.path().join("cluster.toml")).unwrap())
            .unwrap();
    let (mut redis, mut write) = (Redis::connect(testbed.resp(5)), Vec::new());
    electrode_store::Command::Set { key: b"key", value: b"new" }.encode(&mut write).unwrap();
    client.write(write.clone()).wait().unwrap();
    assert_eq!(redis.call(&["INCR", "n"]).trim_end(), ":1");
    testbed.running[7] = None;
    assert_eq!(redis.call(&["INCR", "n"]).trim_end(), ":2");
    client.write(write).wait().unwrap();
}

#[test]
fn process_warns_of_an_overlay_file_system() {
    require_root!();
    const WARNING: &str = "can lose acknowledged writes";
    for (durability, warns) in [(Durability::Process, true), (Durability::Disk, false)] {
        let testbed = LoopbackGroup::new(1, |config| config.durability = durability);
        let mount = "mkdir ram layer && mount -t tmpfs tmpfs ram && mkdir ram/lower ram/upper ram/work \
            && mount -t overlay -o lowerdir=ram/lower,upperdir=ram/upper,workdir=ram/work overlay layer";
        let _mounted = CleanupGuard::new(&testbed, mount, "umount --lazy layer ram");
        let mut check = Command::new(program());
        check.args(["check", "cluster.toml", "--data-dir", "layer/data"]).current_dir(&testbed.dir);
        let checked = stdout(&check.output().unwrap());

        let log = tempfile::NamedTempFile::new().unwrap();
        let mut replica = testbed.command("replica --id 0 --bootstrap --backend udp --data-dir layer/data");
        let _replica =
            KillOnDrop(replica.stdout(Stdio::null()).stderr(log.reopen().unwrap()).spawn().unwrap());
        testbed.await_success("client put key value");
        let texts = [checked, std::fs::read_to_string(log).unwrap()];
        assert!(texts.iter().all(|text| text.contains(WARNING) == warns), "{texts:?}");
    }
}
