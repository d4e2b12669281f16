//! Recovery after membership changes, from restored directory copies, and with volumes that are mounted late.

use std::fs;
use std::io::Read;
use std::net::UdpSocket;

use electrode_replica::Durability::{Disk, Process};
use socket2::{Domain, Protocol, Socket, Type};

use super::testbed::{ALL, Testbed};
use super::{SEGMENT, non_adaptive_testbeds, testbeds};
use crate::storage::unpadded;

use crate::harness::*;

/// Starts an encrypted group and grows it to `voters`, or returns `None` without root. The initial
/// cluster.toml remains as `first.toml`.
fn start_grown_cluster(initial_voters: usize, voters: usize) -> Option<Testbed> {
    let mut testbed =
        electrode_testkit::has_root!().then(|| Testbed::with_voters(Disk, initial_voters, true))?;
    fs::copy(testbed.dir.path().join("cluster.toml"), testbed.dir.path().join("first.toml")).unwrap();
    (initial_voters..voters).for_each(|_| testbed.add_voter());
    testbed.write(20);
    testbed.assert_no_data_loss();
    Some(testbed)
}

fn log_bytes(testbed: &Testbed, id: usize) -> Vec<u8> {
    unpadded(&fs::read(testbed.data(id).join(SEGMENT)).unwrap()).to_vec()
}

/// Checks that `backup` finds this many keys in the directory of a replica that has stopped itself.
fn assert_backup_has(testbed: &mut Testbed, id: usize, keys: u32) {
    testbed.kill(&[id]);
    testbed.succeed(
        id,
        &["backup", "--from", &id.to_string(), "--data-dir", testbed.data(id).to_str().unwrap(), "saved"],
    );
    let new = start(loopback(1));
    testbed.succeed(id, &["restore", "--merge", "--config", new.config_path().to_str().unwrap(), "saved"]);
    let mut client = new.client().unwrap();
    assert!((0..keys).all(|key| client.get(&key.to_le_bytes()).unwrap().is_some()));
}

#[test]
#[ignore = "release tier"]
fn grown_cluster_recovers_without_initial_voter() {
    let Some(mut testbed) = start_grown_cluster(1, 2) else { return };
    testbed.kill(&[0]);
    fs::remove_dir_all(testbed.data(0)).unwrap();
    testbed.start(&[0], &["--replace", "--config", "first.toml"]);
    testbed.await_log(0, "give it an up-to-date cluster.toml");
    assert!(
        stderr(&testbed.run(0, &["recover", "--config", "first.toml"]))
            .contains("members that it does not list")
    );
    testbed.wipe_and_replace(&[0]);
    testbed.await_log(0, "paxos-demo recover");
    assert!(testbed.succeed(0, &["recover", "--timeout-s", "60"]).contains("from the log of replica 1"));
    testbed.assert_no_data_loss();
}

#[test]
#[ignore = "release tier"]
fn empty_voters_wait_for_paused_survivor() {
    let Some(mut testbed) = start_grown_cluster(3, 5) else { return };
    let mut client = testbed.client(TIMEOUT);
    (0..electrode_testkit::by_tier(8, 30_u8)).for_each(|key| client.put(&[key], &vec![7; 1 << 20]).unwrap());
    testbed.assert_no_data_loss();
    testbed.kill(&[4]);
    testbed.wipe_and_replace(ALL);
    ALL.iter().for_each(|id| testbed.await_log(*id, "paxos-demo recover"));
    // Partition replica 3, the only running one with data, so that the state transfer cannot finish before
    // the test pauses it. `--without-missing` lets the recovery proceed without replica 4.
    testbed.set_partitions(&[(3, 0), (3, 1), (3, 2)]);
    std::thread::scope(|scope| {
        scope.spawn(|| testbed.succeed(3, &["recover", "--without-missing", "--timeout-s", "60"]));
        (0..4).for_each(|id| testbed.await_log(id, "a recovery accepted"));
        pause(testbed.pid(3));
        testbed.set_partitions(&[]);
        wait_for("the initial voters", || {
            (0..3).find(|id| testbed.has_logged(*id, "the replicas that vote lack it"))
        });
        signal(testbed.pid(3), libc::SIGCONT);
    });
    testbed.assert_no_data_loss();
}

/// Writes keys that only the leader and one follower hold, then restores an earlier copy of that follower's directory.
fn roll_back_a_follower(prepare: impl Fn(&mut Testbed, usize), stops_for_copy: bool) {
    for mut testbed in testbeds(&[Disk]) {
        prepare(&mut testbed, 2);
        testbed.assert_no_data_loss();
        if stops_for_copy {
            testbed.kill(&[2]);
        }
        testbed.copy_data_dir(2);
        if stops_for_copy {
            testbed.start(&[2], &[]);
            testbed.assert_no_data_loss();
        }
        testbed.set_partitions(&[(0, 1)]);
        testbed.write(100);
        let leader = testbed.leader();
        testbed.kill(&[2]);
        // The leader has stepped down by the time this is logged.
        wait_for("the outage", || (0..2).find(|id| testbed.has_logged(*id, "replica 2 does not respond")));
        testbed.restore_data_dirs(&[2]);
        testbed.start(&[2], &[]);
        // On a busy machine, replica 2 may have become the leader. It then sent no acks from which a peer
        // could detect the rollback.
        if stops_for_copy || leader != 2 {
            testbed.await_log(2, "rollback detected");
        }
        testbed.set_partitions(&[]);
        testbed.assert_no_data_loss();
    }
}

#[test]
#[ignore = "release tier"]
fn rollback_of_replacement_is_detected() {
    roll_back_a_follower(|testbed, id| testbed.wipe_and_replace(&[id]), true);
}

#[test]
#[ignore = "release tier"]
fn rollback_is_detected_after_clock_wrap() {
    // Incarnations normally follow the clock. Store one just below 2^31, far ahead of the clock, as if the
    // clock had wrapped around.
    let set_high_incarnation = |testbed: &mut Testbed, id| {
        testbed.kill(&[id]);
        let path = testbed.data(id).join("replica.json");
        let text = fs::read_to_string(&path).unwrap().replace([' ', '\n'], "");
        let file: serde_json::Value = serde_json::from_str(&text).unwrap();
        let state = &text[text.rfind('{').unwrap()..=text.find('}').unwrap()];
        let state = state.replace(
            &format!("\"incarnation\":{}", file["state"]["incarnation"]),
            "\"incarnation\":2147483000",
        );
        let crc = crc32c::crc32c(state.as_bytes());
        fs::write(path, format!(r#"{{"schema":{},"state":{state},"crc32c":{crc}}}"#, file["schema"]))
            .unwrap();
        testbed.start(&[id], &[]);
    };
    roll_back_a_follower(set_high_incarnation, true);
}

#[test]
#[ignore = "release tier"]
fn rollback_to_live_copy_is_detected_after_step_down() {
    roll_back_a_follower(|_, _| (), false);
}

/// Copies the three data directories at different times, when they hold 40, 60 and 80 keys. Then kills all
/// replicas and restores the copies.
fn restore_staggered_copies(testbed: &mut Testbed) {
    for &id in ALL {
        if id == 2 {
            let mut client = testbed.client(TIMEOUT);
            (0..electrode_testkit::by_tier(0, 70))
                .for_each(|_| client.put(&[0; 4], &vec![7; 1 << 20]).unwrap());
        }
        testbed.write(20);
        testbed.assert_no_data_loss();
        testbed.await_stored_commit(id);
        testbed.copy_data_dir(id);
    }
    testbed.kill(ALL);
    testbed.restore_data_dirs(ALL);
}

#[test]
fn restored_hosts_start_from_best_log() {
    for mut testbed in testbeds(&[Disk]) {
        restore_staggered_copies(&mut testbed);
        testbed.start(&[2, 1], &[]);
        testbed.write(5);
        testbed.start(&[0], &[]);
        testbed.assert_no_data_loss();
        testbed.kill(&[testbed.leader()]);
        testbed.assert_no_data_loss();
    }
}

#[test]
fn late_newer_copy_stops_with_log_unchanged() {
    for mut testbed in testbeds(&[Disk]) {
        restore_staggered_copies(&mut testbed);
        let logs = |testbed: &Testbed| {
            let files =
                testbed.files(2).into_iter().filter(|(path, _)| path.to_str().unwrap().contains("/wal-"));
            files.max().map(|(_, bytes)| unpadded(&bytes).to_vec())
        };
        let before = logs(&testbed);
        testbed.start(&[0, 1], &[]);
        testbed.expect_only(60);
        // Make the new log longer than replica 2's, then force another view change with a restart.
        testbed.write(100);
        testbed.kill(&[0, 1]);
        testbed.start(&[0, 1], &[]);
        testbed.assert_no_data_loss();
        testbed.start(&[2], &[]);
        testbed.await_log(2, "has left its log unchanged");
        assert!(logs(&testbed) == before);
        assert_backup_has(&mut testbed, 2, 80);
        testbed.assert_no_data_loss();
    }
}

/// Follows the procedure "Restore all hosts" in docs/recovery.md.
#[test]
#[ignore = "release tier"]
fn documented_restore_of_all_hosts_works() {
    for mut testbed in testbeds(&[Process, Disk]) {
        restore_staggered_copies(&mut testbed);
        (0..2).for_each(|id| fs::rename(testbed.data(id), testbed.data(id).with_extension("old")).unwrap());
        testbed.start(&[0, 1], &["--replace"]);
        testbed.await_log(0, "the group waits for replicas {2}");
        testbed.start(&[2], &[]);
        assert!(testbed.recover().contains("from the log of replica 2"));
        testbed.write(5);
        testbed.kill(&[testbed.leader()]);
        testbed.assert_no_data_loss();
    }
}

/// A member that misses a manual recovery is fenced: the cluster rejects its data directory from then on.
#[test]
#[ignore = "release tier"]
fn fence_survives_replacements() {
    for mut testbed in testbeds(&[Disk]) {
        testbed.wipe_and_replace(&[2]);
        testbed.assert_no_data_loss();
        testbed.kill(&[1]);
        testbed.write(7);
        testbed.kill(&[2]);
        let before = log_bytes(&testbed, 2);
        testbed.wipe_and_replace(&[0]);
        testbed.start(&[1], &[]);
        testbed.await_log(0, "the group waits for replicas {2}");
        testbed.succeed(0, &["recover", "--without-missing", "--timeout-s", "60"]);
        testbed.expect_only(20);
        testbed.write(19);
        testbed.wipe_and_replace(&[0]);
        testbed.await_log(0, "the group waits for replicas {2}");
        testbed.kill(&[1]);
        testbed.start(&[2], &[]);
        testbed.await_log(2, "the group was recovered without this replica");
        assert_eq!(log_bytes(&testbed, 2), before);
        assert_backup_has(&mut testbed, 2, 27);
        testbed.start(&[1], &[]);
        testbed.await_log(1, "replica 2 does not respond");
        testbed.succeed(0, &["recover", "--without-missing", "--timeout-s", "60"]);
        testbed.assert_no_data_loss();
    }
}

#[test]
#[ignore = "release tier"]
fn stale_config_bootstraps_no_second_cluster() {
    let Some(mut testbed) = start_grown_cluster(1, 3) else { return };
    let flags = ["--join", "--config", "first.toml"];
    let restart_empty = |testbed: &mut Testbed| {
        testbed.kill(&[0]);
        fs::remove_dir_all(testbed.data(0)).unwrap();
        testbed.start(&[0], &flags);
    };
    testbed.kill(&[0]);
    testbed.start(&[0], &flags);
    testbed.await_log(0, "cluster.toml lists only 1 of the 3 members");

    // While partitioned, the replica bootstraps again only if the operator tells it to. It stops at the first contact with a peer.
    testbed.set_partitions(&[(0, 1), (0, 2)]);
    restart_empty(&mut testbed);
    testbed.await_log(0, "no member has any state");
    testbed.kill(&[0]);
    testbed.start(&[0], &["--bootstrap", "--config", "first.toml"]);
    testbed.await_log(0, "leads view 0");
    testbed.set_partitions(&[]);
    testbed.await_log(0, "conflicting histories");

    restart_empty(&mut testbed);
    testbed.await_log(0, "cluster.toml does not list it");
    assert!(!testbed.data(0).join("replica.json").exists());
    fs::copy(testbed.dir.path().join("cluster.toml"), testbed.dir.path().join("new.toml")).unwrap();
    fs::rename(testbed.dir.path().join("new.toml"), testbed.dir.path().join("first.toml")).unwrap();
    testbed.assert_no_data_loss();
}

#[test]
#[ignore = "release tier"]
fn late_volumes_are_accepted() {
    for mut testbed in testbeds(&[Disk]) {
        testbed.kill(&[2]);
        testbed.write(20);
        testbed.kill(&[0, 1]);
        for id in 0..2 {
            testbed.copy_data_dir(id);
            fs::remove_dir_all(testbed.data(id)).unwrap();
        }
        testbed.start(ALL, &["--join"]);
        (0..2).for_each(|id| testbed.await_log(id, "(use `paxos-demo recover`)"));
        testbed.kill(ALL);
        testbed.restore_data_dirs(&[0, 1]);
        testbed.start(&[0, 1], &["--join"]);
        testbed.assert_no_data_loss();
        testbed.start(&[2], &["--join"]);
        testbed.assert_no_data_loss();
    }
}

#[test]
fn remounted_volume_has_incomplete_log() {
    for mut testbed in non_adaptive_testbeds(&[Process]) {
        testbed.kill(&[2]);
        testbed.write(200);
        testbed.hosts[1].cut_power();
        testbed.kill(&[0, 1]);
        testbed.hosts[1].mount_again();
        testbed.start(&[1, 2], &[]);
        testbed.await_log(1, "the volume was mounted again");
        testbed.await_log(1, "the group waits for replicas {0}");
        testbed.start(&[0], &[]);
        testbed.assert_no_data_loss();
    }
}

#[test]
fn replayed_membership_request_is_ignored() {
    let Some(mut testbed) = start_grown_cluster(3, 3) else { return };
    // The testbed has its own network namespace, so this socket sees only the cluster's packets.
    let mut tap = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)).unwrap();
    tap.set_nonblocking(true).and_then(|()| tap.set_recv_buffer_size(4 << 20)).unwrap();
    testbed.succeed(0, &["member", "remove", "2"]);
    let (mut requests, mut packet) = (Vec::new(), [0; 2048]);
    while let Ok(length) = tap.read(&mut packet) {
        let member_with_port_at = |offset: usize| {
            testbed
                .addresses()
                .iter()
                .find(|address| address.port().to_be_bytes() == packet[offset..offset + 2])
        };
        if let (None, Some(to)) = (member_with_port_at(20), member_with_port_at(22)) {
            requests.push((*to, packet[28..length].to_vec()));
        }
    }
    assert!(requests.len() > 6);
    testbed.succeed(0, &["member", "add", "2"]);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for restarts in [false, true] {
        if restarts {
            testbed.kill(ALL);
            testbed.start(ALL, &[]);
        }
        testbed.assert_no_data_loss();
        for (to, request) in requests.iter().chain(&requests) {
            socket.send_to(request, to).unwrap();
            testbed.write(1);
        }
        assert!(
            testbed
                .client(TIMEOUT)
                .statuses(TIMEOUT)
                .unwrap()
                .iter()
                .flatten()
                // No member has become a learner.
                .all(|status| !status.replica.is_learner)
        );
    }
}
