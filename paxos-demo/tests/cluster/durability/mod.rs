//! The table "What is lost when" of docs/durability.md, cell by cell, on real ext4 images.

mod host;
mod recovery;
mod site;

use std::fs;
use std::time::{Duration, Instant};

use paxos_demo::config::Durability::{Disk, Memory, Process};

use self::site::{ALL, LOSS_WINDOW, Site};
use crate::storage::unpadded;

use crate::harness::*;

const SEGMENT: &str = "wal-000000000001";

/// Starts one group per mode, or none without root.
fn sites(modes: &[Durability]) -> impl Iterator<Item = Site> {
    modes.iter().filter(|_| privileged("durability")).map(|mode| Site::new(*mode))
}

#[test]
fn minority_survives_kill_power_loss_and_disk_loss() {
    for mut site in sites(&[Memory, Process, Disk]) {
        site.kill(&[0]);
        site.write(5);
        site.start(&[0], &[]);
        site.check();
        site.write(5);
        site.power_cycle(&[1]);
        site.start(&[1], &[]);
        site.check();
        site.replace(&[2]);
        site.check();
    }
}

#[test]
fn memory_mode_stops_after_losing_majority() {
    for (fault, mut site) in sites(&[Memory; 3]).enumerate() {
        [Site::kill, Site::power_cycle, Site::replace][fault](&mut site, &[0, 1]);
        if fault < 2 {
            site.start(&[0, 1], &[]);
        }
        wait_for("the error", || (0..2).find(|id| site.has_logged(*id, "the state is lost")));
        assert!(site.succeed(2, &["backup", "--from", "2", "survivor"]).contains("from replica 2"));
    }
}

#[test]
fn writes_survive_killing_all_processes() {
    for mut site in sites(&[Process, Disk]) {
        site.write(20);
        site.kill(ALL);
        site.start(&[1, 2], &[]);
        site.check();
    }
}

#[test]
fn disk_mode_recovers_from_torn_logs() {
    for mut site in sites(&[Disk]) {
        site.write(20);
        site.power_cycle(ALL);
        for path in ALL.iter().map(|id| site.data(*id).join(SEGMENT)) {
            fs::write(&path, [fs::read(&path).unwrap(), vec![0; 512]].concat()).unwrap();
        }
        site.start(ALL, &[]);
        site.check();
        assert!(site.succeed(0, &["recover"]).contains("needs no recovery"));
    }
}

#[test]
fn process_mode_keeps_writes_older_than_loss_window() {
    for mut site in sites(&[Process]) {
        site.leave_loss_window();
        site.power_cycle(ALL);
        site.start(ALL, &[]);
        let output = site.recover();
        assert!(
            output.contains("resumed from the log of replica") && output.contains("Z on may be missing"),
            "{output}"
        );
        site.write(5);
        site.check();
    }
}

/// Syncs the keys, writes `megabytes` more, cuts the power, and backs one directory up.
fn back_up_after_power_loss(megabytes: usize) {
    for mut site in sites(&[Process]) {
        rustix::fs::syncfs(fs::File::open(site.data(1)).unwrap()).unwrap();
        let mut client = site.client(TIMEOUT);
        (0..megabytes).for_each(|_| client.put(b"filler", &vec![7; 1 << 20]).unwrap());
        // Commits the journal, and with it renames and unlinks, but no file data.
        fs::File::open(site.data(1)).unwrap().sync_all().unwrap();
        site.power_cycle(ALL);
        let (before, data, backup) = (site.files(1), site.data(1), site.dir.path().join("backup"));
        for access in ["rw", "ro"] {
            site.hosts[1].remount(access);
            site.succeed(1, &["backup", "--from", "1", "--data-dir", data.to_str().unwrap(), "backup"]);
            assert!(site.files(1) == before, "the backup changed its source");
        }
        let new = start(loopback(1));
        let output =
            run(&["restore", "--config", new.config_path().to_str().unwrap(), backup.to_str().unwrap()]);
        assert!(output.status.success(), "{}", stderr(&output));
        let mut client = new.client().unwrap();
        assert!((0..20_u32).all(|key| client.get(&key.to_le_bytes()).unwrap().is_some()));
    }
}

#[test]
fn backup_after_power_loss_leaves_source_unchanged() {
    back_up_after_power_loss(17);
}

#[test]
#[ignore = "full tier"]
fn power_loss_after_snapshot_keeps_old_keys() {
    back_up_after_power_loss(68);
}

/// Only replicas 0 and 1 hold the last keys, and replica 1 loses half of its log. Replicas 1 and 2 start.
fn truncate_one_of_two_copies(site: &mut Site) {
    site.kill(&[2]);
    site.write(100);
    site.kill(&[0, 1]);
    let path = site.data(1).join(SEGMENT);
    let half = unpadded(&fs::read(&path).unwrap()).len() / 2;
    fs::File::options().write(true).open(path).unwrap().set_len(half as u64).unwrap();
    site.start(&[1, 2], &[]);
    site.await_log(1, "the group waits for replicas {0}");
}

#[test]
fn truncated_replica_waits_for_intact_log() {
    for mut site in sites(&[Process, Disk]) {
        truncate_one_of_two_copies(&mut site);
        site.start(&[0], &[]);
        site.check();
    }
}

#[test]
fn recover_fences_missing_member() {
    for mut site in sites(&[Disk]) {
        truncate_one_of_two_copies(&mut site);
        assert!(site.succeed(1, &["recover", "--without-missing", "--dry-run"]).contains("would resume"));
        assert!(stderr(&site.run(1, &["recover"])).contains("replicas {0} do not respond"));
        assert!(
            site.succeed(1, &["recover", "--without-missing", "--timeout-s", "60"])
                .contains("Replica 0 is fenced")
        );
        site.expect_only(40);
        site.write(5);
        // The fence outlives a restart.
        site.kill(&[1, 2]);
        let log = fs::read(site.data(0).join(SEGMENT)).unwrap();
        site.start(ALL, &[]);
        site.await_log(0, "the group was recovered without this replica");
        assert_eq!(unpadded(&fs::read(site.data(0).join(SEGMENT)).unwrap()), unpadded(&log));
        site.replace(&[0]);
        site.check();
    }
}

#[test]
fn cluster_recovers_from_last_disk() {
    for (changed_voters, mut site) in [false, true].into_iter().zip(sites(&[Process, Disk])) {
        if changed_voters {
            site.succeed(0, &["member", "remove", "2"]);
            site.succeed(0, &["member", "add", "2"]);
            site.check();
        }
        site.replace(&[0, 1]);
        assert!(site.recover().contains("from the log of replica 2"));
        site.write(5);
        site.check();
    }
}

#[test]
#[ignore = "full tier"]
fn random_power_cuts_keep_durable_writes() {
    for (mode, mut site) in [Process, Disk].into_iter().zip(sites(&[Process, Disk])) {
        site.leave_loss_window();
        let mut promised: Vec<String> = Vec::new();
        for round in 0..6 {
            let [mut small, mut large] = [(); 2].map(|()| site.client(Duration::from_secs(3)));
            let delay = Duration::from_millis(fastrand::u64(200..4000));
            // Key, time of the request, time of the acknowledgement.
            let writes: Vec<(String, Instant, Instant)> = std::thread::scope(|scope| {
                // Large values roll segments and trigger snapshots.
                scope.spawn(move || (0..1000).all(|_| large.put(b"filler", &vec![7; 1 << 18]).is_ok()));
                let write = move |number: u32| {
                    let (key, start) = (format!("{round}/{number}"), Instant::now());
                    small.put(key.as_bytes(), b"kept").ok().map(|()| (key, start, Instant::now()))
                };
                let writer = scope.spawn(|| (0..20_000).map_while(write).collect());
                std::thread::sleep(delay);
                site.power_cycle(ALL);
                writer.join().unwrap()
            });
            let last_start = writes.last().map(|(_, start, _)| *start);
            let is_promised =
                |acknowledged: Instant| mode == Disk || Some(acknowledged + LOSS_WINDOW) < last_start;
            promised.extend(writes.into_iter().filter_map(|(key, _, at)| is_promised(at).then_some(key)));
            site.start(ALL, &[]);
            if mode == Process {
                site.recover();
            }
            let mut client = site.client(TIMEOUT);
            let lost = promised.iter().find(|key| client.get(key.as_bytes()).unwrap().is_none());
            assert_eq!(lost, None, "{mode}, round {round}, cut after {delay:?}");
            site.check();
        }
        println!("{mode}: {} promised writes survived", promised.len());
    }
}
