//! Tests of volumes that fill up (D28).

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use electrode_replica::Durability::{Disk, Process};
use electrode_store::client::ClientError;
use electrode_store::session::RequestError;
use electrode_testkit::by_tier;

use super::bad_disks::{MIB, files_of, overwrite};
use super::testbed::{ALL, Testbed};
use super::testbeds;
use crate::harness::*;

const REDIS: &str = "127.0.0.1:7000";
const KEY_BYTES: usize = 60_000;

fn free_space(testbed: &Testbed, id: usize) {
    fs::remove_file(testbed.hosts[id].disk().join("filler")).unwrap();
}

#[test]
fn member_with_a_full_volume_stays_up_restarts_and_resumes() {
    for mut testbed in testbeds(by_tier(&[Process][..], &[Disk, Process])) {
        let full = testbed.leader();
        let await_fault = |testbed: &Testbed| {
            let statuses = testbed.client(TIMEOUT).status_client().unwrap();
            wait_until("the fault", || {
                statuses.statuses(Duration::from_millis(200)).unwrap();
                statuses.last_volume_faults()[full].as_ref().is_some_and(|it| it.contains("has no space for"))
            });
        };
        // The free segments that a start removes make room for it.
        testbed.hosts[full].leave_free(1 << 20);
        testbed.kill(&[full]);
        testbed.start(&[full], &[]);
        testbed.assert_no_data_loss();
        overwrite(&testbed, 45);
        await_fault(&testbed);
        testbed.write(5);

        testbed.kill(&[full]);
        free_space(&testbed, full);
        testbed.hosts[full].overfill();
        testbed.start(&[full], &[]);
        testbed.await_log(full, "starts once 34 MiB");
        testbed.stop_gracefully(full);
        testbed.start(&[full], &["--resp", REDIS]);
        testbed.await_log(full, "starts once 34 MiB");
        assert!(TcpStream::connect(REDIS).is_err(), "clients must try another member");
        free_space(&testbed, full);
        wait_until("the listener", || TcpStream::connect(REDIS).is_ok());
        testbed.assert_no_data_loss();
    }
}

#[test]
fn volumes_that_root_has_filled_take_deletions_and_leader_changes() {
    for testbed in testbeds(by_tier(&[Disk][..], &[Disk, Process])) {
        testbed.hosts.iter().for_each(|host| host.overfill());
        let mut client = testbed.client(TIMEOUT);
        // Each round takes 6 MiB of log, so the last ones are in a segment that was allocated in advance.
        for _ in 0..4 {
            assert!((0..100).all(|_| !client.delete(&[b'k'; KEY_BYTES]).unwrap()));
            let successor = (testbed.leader() + 1) % ALL.len();
            testbed.succeed(0, &["transfer-leader", &successor.to_string()]);
        }
        assert!(testbed.succeed(0, &["client", "status"]).contains("its log is using up the space"));
        let check = Command::new(program())
            .arg("check")
            .arg(testbed.dir.path().join("cluster.toml"))
            .arg("--data-dir")
            .arg(testbed.data(0))
            .output();
        assert_exit(&check.unwrap(), 1, "is full");
        ALL.iter().for_each(|id| free_space(&testbed, *id));
        testbed.assert_no_data_loss();
    }
}

#[test]
fn check_warns_of_a_volume_without_room_for_new_data() {
    for testbed in testbeds(&[Disk]) {
        for (dir, free_mib, warns) in
            [("data", 30, true), ("data", 40, false), ("new", 80, true), ("new", 84, false)]
        {
            testbed.hosts[0].leave_free(free_mib << 20);
            let mut check = Command::new(program());
            check.arg("check").arg(testbed.dir.path().join("cluster.toml"));
            let output = check.arg("--data-dir").arg(testbed.hosts[0].disk().join(dir)).output().unwrap();
            assert_eq!(stdout(&output).contains("too little space"), warns, "{dir}, {free_mib} MiB");
            free_space(&testbed, 0);
        }
    }
}

#[test]
fn redis_errors_name_full_volumes() {
    for mut testbed in testbeds(&[Disk]) {
        testbed.kill(&[0]);
        testbed.start(&[0], &["--resp", REDIS]);
        testbed.assert_no_data_loss();
        let mut redis = BufReader::new(wait_for("the listener", || TcpStream::connect(REDIS).ok()));
        let mut await_error = |command: &str, prefixes: &[&str]| {
            wait_until(command, || {
                let mut reply = String::new();
                redis.get_mut().write_all(command.as_bytes()).unwrap();
                redis.read_line(&mut reply).unwrap();
                prefixes.iter().any(|prefix| reply.starts_with(prefix)) && reply.contains("volumes are full")
            });
        };
        testbed.hosts.iter().for_each(|host| host.leave_free(1 << 20));
        await_error("SET new data\r\n", &["-OOM command not allowed"]);
        // Deletions pass until they have filled the logs.
        await_error(
            &format!("*2\r\n$3\r\nDEL\r\n${KEY_BYTES}\r\n{}\r\n", "k".repeat(KEY_BYTES)),
            &["-UNKNOWN", "-TRYAGAIN"],
        );
        ALL.iter().for_each(|id| free_space(&testbed, *id));
        testbed.assert_no_data_loss();
    }
}

/// The free space tells nothing about a limit on the size of files.
#[test]
#[ignore = "release tier"]
fn snapshots_beyond_a_hidden_limit_stop_no_replica() {
    for mut testbed in testbeds(&[Disk, Process]) {
        let limit = |testbed: &Testbed, id, bytes| {
            succeed(
                Command::new("prlimit")
                    .args([format!("--pid={}", testbed.pid(id)), format!("--fsize={bytes}:")]),
            );
        };
        ALL.iter().for_each(|id| limit(&testbed, *id, "30000000"));
        let (mut client, value) = (testbed.client(TIMEOUT), vec![7; MIB]);
        let keys = (0..70).take_while(|key| client.put(&[*key], &value).is_ok()).count() as u8;
        ALL.iter().for_each(|id| testbed.await_log(*id, "a snapshot does not fit"));
        wait_until("a refusal", || client.put(b"new", b"data").is_err());
        assert_exit(&testbed.run(0, &["client", "put", "new", "data"]), 1, "its last snapshot did not fit");
        assert!((20..keys).all(|key| client.delete(&[key]).unwrap()));
        wait_until("room", || client.put(b"new", b"data").is_ok());
        testbed.assert_no_data_loss();

        testbed.kill(&[2]);
        fs::remove_dir_all(testbed.data(2)).unwrap();
        testbed.hosts[2].leave_free(48 << 20);
        testbed.start(&[2], &["--replace"]);
        testbed.await_log(2, "no space for the state that it has to fetch");
        assert!(files_of(&testbed, 2, "snapshot-").iter().all(|path| path.extension().is_some()));
        free_space(&testbed, 2);
        testbed.assert_no_data_loss();
    }
}

#[test]
#[ignore = "release tier"]
fn volume_without_room_for_a_snapshot_stops_no_replica() {
    for testbed in testbeds(&[Disk]) {
        let mut client = testbed.client(TIMEOUT);
        (0..40).for_each(|key| client.put(&[key], &vec![7; MIB]).unwrap());
        testbed.hosts.iter().for_each(|host| host.leave_free(20 << 20));
        wait_until("a refusal", || {
            matches!(client.put(b"new", b"data"), Err(ClientError::Request(RequestError::Full)))
        });
        assert!(testbed.succeed(0, &["client", "status"]).contains("new data is refused"));
        assert!((0..40).all(|key| client.delete(&[key]).unwrap()));
        wait_until("room", || client.put(b"new", b"data").is_ok());
        testbed.assert_no_data_loss();
    }
}

#[test]
#[ignore = "release tier"]
fn full_volumes_refuse_new_data_until_it_is_deleted() {
    for testbed in testbeds(&[Disk, Process]) {
        testbed.hosts.iter().for_each(|host| host.leave_free(107 << 20));
        ALL.iter().for_each(|id| testbed.await_log(*id, "has little space left"));
        let (mut client, value) = (testbed.client(TIMEOUT), vec![7; MIB]);
        for round in 0..3_u8 {
            wait_until("room", || client.put(b"first", &value).is_ok());
            let refused =
                (0..107).find_map(|key| client.put(&[round, key], &value).err().map(|error| (key, error)));
            let (keys, error) = refused.unwrap();
            assert!(matches!(error, ClientError::Request(RequestError::Full)), "{error}");
            testbed.assert_no_data_loss();
            assert!((0..keys).all(|key| client.delete(&[round, key]).unwrap()));
        }
        wait_until("the warning", || {
            ALL.iter().any(|id| testbed.has_logged(*id, "no quorum of voters has room"))
        });
        // Early snapshots make room for more overwrites than the volume holds.
        (0..150).for_each(|_| wait_until("room", || client.put(b"first", &value).is_ok()));
        testbed.assert_no_data_loss();
    }
}
