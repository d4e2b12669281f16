//! Recoveries, restored copies and late volumes, in groups with a history.

use std::fs;
use std::io::Read;
use std::net::UdpSocket;

use paxos_demo::config::Durability::{Disk, Process};
use socket2::{Domain, Protocol, Socket, Type};

use super::site::{ALL, Site};
use super::{SEGMENT, sites};
use crate::storage::unpadded;

use crate::harness::*;

/// Starts an encrypted group and grows it to `voters`, or returns `None` without root. The initial
/// cluster.toml remains as `first.toml`.
fn grown(initial_voters: usize, voters: usize) -> Option<Site> {
    let mut site = privileged("durability").then(|| Site::with_voters(Disk, initial_voters, true))?;
    fs::copy(site.dir.path().join("cluster.toml"), site.dir.path().join("first.toml")).unwrap();
    (initial_voters..voters).for_each(|_| site.add_voter());
    site.write(20);
    site.check();
    Some(site)
}

fn log_bytes(site: &Site, id: usize) -> Vec<u8> {
    unpadded(&fs::read(site.data(id).join(SEGMENT)).unwrap()).to_vec()
}

/// Checks that `backup` finds this many keys in the directory of a replica that has stopped itself.
fn assert_backup_has(site: &mut Site, id: usize, keys: u32) {
    site.kill(&[id]);
    site.succeed(
        id,
        &["backup", "--from", &id.to_string(), "--data-dir", site.data(id).to_str().unwrap(), "saved"],
    );
    let new = start(loopback(1));
    site.succeed(id, &["restore", "--config", new.config_path().to_str().unwrap(), "saved"]);
    let mut client = new.client().unwrap();
    assert!((0..keys).all(|key| client.get(&key.to_le_bytes()).unwrap().is_some()));
}

#[test]
#[ignore = "full tier"]
fn grown_cluster_recovers_without_initial_voter() {
    let Some(mut site) = grown(1, 2) else { return };
    site.kill(&[0]);
    fs::remove_dir_all(site.data(0)).unwrap();
    site.start(&[0], &["--replace", "--config", "first.toml"]);
    site.await_log(0, "give it an up-to-date cluster.toml");
    assert!(
        stderr(&site.run(0, &["recover", "--config", "first.toml"]))
            .contains("members that it does not list")
    );
    site.replace(&[0]);
    site.await_log(0, "paxos-demo recover");
    assert!(site.succeed(0, &["recover", "--timeout-s", "60"]).contains("from the log of replica 1"));
    site.check();
}

#[test]
#[ignore = "full tier"]
fn empty_voters_wait_for_paused_survivor() {
    let Some(mut site) = grown(3, 5) else { return };
    let mut client = site.client(TIMEOUT);
    (0..electrode_testkit::by_tier(8, 30_u8)).for_each(|key| client.put(&[key], &vec![7; 1 << 20]).unwrap());
    site.check();
    site.kill(&[4]);
    site.replace(ALL);
    ALL.iter().for_each(|id| site.await_log(*id, "paxos-demo recover"));
    // Otherwise the transfer might end before the pause.
    site.cut(&[(3, 0), (3, 1), (3, 2)]);
    std::thread::scope(|scope| {
        scope.spawn(|| site.succeed(3, &["recover", "--without-missing", "--timeout-s", "60"]));
        (0..4).for_each(|id| site.await_log(id, "the operator accepted"));
        pause(site.pid(3));
        site.cut(&[]);
        wait_for("the initial voters", || {
            (0..3).find(|id| site.has_logged(*id, "the replicas that vote lack it"))
        });
        signal(site.pid(3), libc::SIGCONT);
    });
    site.check();
}

/// Writes keys that only the leader and one follower hold, then restores an earlier copy of that follower's directory.
fn roll_back_a_follower(prepare: impl Fn(&mut Site, usize), stops_for_copy: bool) {
    for mut site in sites(&[Disk]) {
        prepare(&mut site, 2);
        site.check();
        if stops_for_copy {
            site.kill(&[2]);
        }
        site.copy(2);
        if stops_for_copy {
            site.start(&[2], &[]);
            site.check();
        }
        site.cut(&[(0, 1)]);
        site.write(100);
        let leader = site.leader();
        site.kill(&[2]);
        // By then the leader has stepped down.
        wait_for("the outage", || (0..2).find(|id| site.has_logged(*id, "replica 2 does not respond")));
        site.restore(&[2]);
        site.start(&[2], &[]);
        // On a busy machine, replica 2 may have become the leader. No peer has its acks then.
        if stops_for_copy || leader != 2 {
            site.await_log(2, "rollback detected");
        }
        site.cut(&[]);
        site.check();
    }
}

#[test]
#[ignore = "full tier"]
fn rollback_of_replacement_is_detected() {
    roll_back_a_follower(|site, id| site.replace(&[id]), true);
}

#[test]
#[ignore = "full tier"]
fn rollback_is_detected_after_clock_wrap() {
    // Set the incarnation to just before the wrap, so that the clock is far behind it.
    let age = |site: &mut Site, id| {
        site.kill(&[id]);
        let path = site.data(id).join("replica.json");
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
        site.start(&[id], &[]);
    };
    roll_back_a_follower(age, true);
}

#[test]
#[ignore = "full tier"]
fn rollback_to_live_copy_is_detected_after_step_down() {
    roll_back_a_follower(|_, _| (), false);
}

/// Restores all directories from copies that hold 40, 60 and 80 keys.
fn restore_staggered_copies(site: &mut Site) {
    for &id in ALL {
        if id == 2 {
            let mut client = site.client(TIMEOUT);
            (0..electrode_testkit::by_tier(0, 70))
                .for_each(|_| client.put(&[0; 4], &vec![7; 1 << 20]).unwrap());
        }
        site.write(20);
        site.check();
        site.await_stored_commit(id);
        site.copy(id);
    }
    site.kill(ALL);
    site.restore(ALL);
}

#[test]
fn restored_hosts_start_from_best_log() {
    for mut site in sites(&[Disk]) {
        restore_staggered_copies(&mut site);
        site.start(&[2, 1], &[]);
        site.write(5);
        site.start(&[0], &[]);
        site.check();
        site.kill(&[site.leader()]);
        site.check();
    }
}

#[test]
fn late_newer_copy_stops_with_log_unchanged() {
    for mut site in sites(&[Disk]) {
        restore_staggered_copies(&mut site);
        let logs = |site: &Site| {
            let files =
                site.files(2).into_iter().filter(|(path, _)| path.to_str().unwrap().contains("/wal-"));
            files.max().map(|(_, bytes)| unpadded(&bytes).to_vec())
        };
        let before = logs(&site);
        site.start(&[0, 1], &[]);
        site.expect_only(60);
        // The new history grows beyond the old one, and through another view.
        site.write(100);
        site.kill(&[0, 1]);
        site.start(&[0, 1], &[]);
        site.check();
        site.start(&[2], &[]);
        site.await_log(2, "has left its log unchanged");
        assert!(logs(&site) == before);
        assert_backup_has(&mut site, 2, 80);
        site.check();
    }
}

/// "Restore all hosts" in docs/durability.md.
#[test]
#[ignore = "full tier"]
fn documented_restore_of_all_hosts_works() {
    for mut site in sites(&[Process, Disk]) {
        restore_staggered_copies(&mut site);
        (0..2).for_each(|id| fs::rename(site.data(id), site.data(id).with_extension("old")).unwrap());
        site.start(&[0, 1], &["--replace"]);
        site.await_log(0, "the group waits for replicas {2}");
        site.start(&[2], &[]);
        assert!(site.recover().contains("from the log of replica 2"));
        site.write(5);
        site.kill(&[site.leader()]);
        site.check();
    }
}

#[test]
#[ignore = "full tier"]
fn fence_survives_replacements() {
    for mut site in sites(&[Disk]) {
        site.replace(&[2]);
        site.check();
        site.kill(&[1]);
        site.write(7);
        site.kill(&[2]);
        let before = log_bytes(&site, 2);
        site.replace(&[0]);
        site.start(&[1], &[]);
        site.await_log(0, "the group waits for replicas {2}");
        site.succeed(0, &["recover", "--without-missing", "--timeout-s", "60"]);
        site.expect_only(20);
        site.write(19);
        site.replace(&[0]);
        site.await_log(0, "the group waits for replicas {2}");
        site.kill(&[1]);
        site.start(&[2], &[]);
        site.await_log(2, "the group was recovered without this replica");
        assert_eq!(log_bytes(&site, 2), before);
        assert_backup_has(&mut site, 2, 27);
        site.start(&[1], &[]);
        site.await_log(1, "replica 2 does not respond");
        site.succeed(0, &["recover", "--without-missing", "--timeout-s", "60"]);
        site.check();
    }
}

#[test]
#[ignore = "full tier"]
fn stale_config_bootstraps_no_second_cluster() {
    let Some(mut site) = grown(1, 3) else { return };
    let flags = ["--join", "--config", "first.toml"];
    let restart_empty = |site: &mut Site| {
        site.kill(&[0]);
        fs::remove_dir_all(site.data(0)).unwrap();
        site.start(&[0], &flags);
    };
    site.kill(&[0]);
    site.start(&[0], &flags);
    site.await_log(0, "cluster.toml lists only 1 of the 3 members");

    // While partitioned, the replica bootstraps again. It stops at the first contact with a peer.
    site.cut(&[(0, 1), (0, 2)]);
    restart_empty(&mut site);
    site.await_log(0, "leads view 0");
    site.cut(&[]);
    site.await_log(0, "conflicting histories");

    restart_empty(&mut site);
    site.await_log(0, "cluster.toml does not list it");
    assert!(!site.data(0).join("replica.json").exists());
    fs::copy(site.dir.path().join("cluster.toml"), site.dir.path().join("new.toml")).unwrap();
    fs::rename(site.dir.path().join("new.toml"), site.dir.path().join("first.toml")).unwrap();
    site.check();
}

#[test]
#[ignore = "full tier"]
fn late_volumes_are_accepted() {
    for mut site in sites(&[Disk]) {
        site.kill(&[2]);
        site.write(20);
        site.kill(&[0, 1]);
        for id in 0..2 {
            site.copy(id);
            fs::remove_dir_all(site.data(id)).unwrap();
        }
        site.start(ALL, &["--join"]);
        (0..2).for_each(|id| site.await_log(id, "(use `paxos-demo recover`)"));
        site.kill(ALL);
        site.restore(&[0, 1]);
        site.start(&[0, 1], &["--join"]);
        site.check();
        site.start(&[2], &["--join"]);
        site.check();
    }
}

#[test]
fn remounted_volume_has_incomplete_log() {
    for mut site in sites(&[Process]) {
        site.kill(&[2]);
        site.write(200);
        site.hosts[1].cut_power();
        site.kill(&[0, 1]);
        site.hosts[1].mount_again();
        site.start(&[1, 2], &[]);
        site.await_log(1, "the volume was mounted again");
        site.await_log(1, "the group waits for replicas {0}");
        site.start(&[0], &[]);
        site.check();
    }
}

#[test]
fn replayed_membership_request_is_ignored() {
    let Some(mut site) = grown(3, 3) else { return };
    // The site has its own network namespace, so this sees only its packets.
    let mut tap = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)).unwrap();
    tap.set_nonblocking(true).and_then(|()| tap.set_recv_buffer_size(4 << 20)).unwrap();
    site.succeed(0, &["member", "remove", "2"]);
    let (mut requests, mut packet) = (Vec::new(), [0; 2048]);
    while let Ok(length) = tap.read(&mut packet) {
        let member = |at: usize| {
            site.addresses().iter().find(|member| member.port().to_be_bytes() == packet[at..at + 2])
        };
        if let (None, Some(to)) = (member(20), member(22)) {
            requests.push((*to, packet[28..length].to_vec()));
        }
    }
    assert!(requests.len() > 6);
    site.succeed(0, &["member", "add", "2"]);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for restarts in [false, true] {
        if restarts {
            site.kill(ALL);
            site.start(ALL, &[]);
        }
        site.check();
        for (to, request) in requests.iter().chain(&requests) {
            socket.send_to(request, to).unwrap();
            site.write(1);
        }
        assert!(
            site.client(TIMEOUT)
                .statuses(TIMEOUT)
                .unwrap()
                .iter()
                .flatten()
                .all(|status| !status.replica.observes)
        );
    }
}
