//! Tests each failure in the table "What is lost when" of docs/durability.md, in each durability mode, on real ext4 images.
//! Also tests what that page says about bad disks and full volumes, and the procedures of docs/recovery.md.

mod bad_disks;
mod full_volumes;
pub mod host;
mod lagging_leader;
mod outages;
mod recovery;
mod testbed;

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use electrode_replica::Durability::{Disk, Memory, Process};

use self::testbed::{ALL, LOSS_WINDOW, Testbed};
use crate::storage::unpadded;

use crate::harness::*;

const SEGMENT: &str = "wal-000000000001";

/// Starts one cluster per durability mode. Without root, the iterator is empty, which skips the test.
fn testbeds(modes: &[Durability]) -> impl Iterator<Item = Testbed> {
    modes.iter().filter(|_| electrode_testkit::has_root!()).map(|mode| Testbed::new(*mode))
}

/// Like [`testbeds`], but members in `process` mode always acknowledge early.
fn non_adaptive_testbeds(modes: &[Durability]) -> impl Iterator<Item = Testbed> {
    let start = |mode: &Durability| {
        Testbed::on_virtual_hosts(*mode, BackendChoice::Udp, |group| group.set_adaptive_sync(false))
    };
    modes.iter().filter(|_| electrode_testkit::has_root!()).map(start)
}

#[test]
fn minority_survives_kill_power_loss_and_disk_loss() {
    for mut testbed in testbeds(&[Memory, Process, Disk]) {
        testbed.kill(&[0]);
        testbed.write(5);
        testbed.start(&[0], &[]);
        testbed.assert_no_data_loss();
        testbed.write(5);
        testbed.power_cycle(&[1]);
        testbed.start(&[1], &[]);
        testbed.assert_no_data_loss();
        testbed.wipe_and_replace(&[2]);
        testbed.assert_no_data_loss();
    }
}

#[test]
fn replacement_joins_after_thousands_of_others() {
    for mut testbed in testbeds(&[Disk]) {
        testbed.kill(ALL);
        for id in ALL {
            let path = testbed.data(*id).join("replica.json");
            let text: String = fs::read_to_string(&path).unwrap().split_whitespace().collect();
            let file: serde_json::Value = serde_json::from_str(&text).unwrap();
            let view = file["state"]["view"].as_u64().unwrap();
            // Each replacement skips 2^20 views. The checksum depends on the order of the fields.
            let later = view.max(1 << 40) + (10_000 << 20);
            let state = text.split_once(r#""state":"#).unwrap().1.split_once(r#","crc32c""#).unwrap().0;
            let state = state.replace(&format!(r#""view":{view},"#), &format!(r#""view":{later},"#));
            let (schema, checksum) = (&file["schema"], crc32c::crc32c(state.as_bytes()));
            fs::write(path, format!(r#"{{"schema":{schema},"state":{state},"crc32c":{checksum}}}"#)).unwrap();
        }
        testbed.start(ALL, &[]);
        testbed.write(5);
        testbed.wipe_and_replace(&[2]);
        testbed.assert_no_data_loss();
    }
}

#[test]
fn memory_mode_stops_after_losing_majority() {
    for (fault, mut testbed) in testbeds(&[Memory; 3]).enumerate() {
        [Testbed::kill, Testbed::power_cycle, Testbed::wipe_and_replace][fault](&mut testbed, &[0, 1]);
        if fault < 2 {
            testbed.start(&[0, 1], &[]);
        }
        wait_for("the error", || (0..2).find(|id| testbed.has_logged(*id, "the state is lost")));
        assert!(testbed.succeed(2, &["backup", "--from", "2", "survivor"]).contains("from replica 2"));
    }
}

#[test]
fn writes_survive_killing_all_processes() {
    for mut testbed in testbeds(&[Process, Disk]) {
        testbed.write(20);
        testbed.kill(ALL);
        testbed.start(&[1, 2], &[]);
        testbed.assert_no_data_loss();
    }
}

#[test]
fn disk_mode_recovers_from_torn_logs() {
    for mut testbed in testbeds(&[Disk]) {
        testbed.write(20);
        testbed.power_cycle(ALL);
        for path in ALL.iter().map(|id| testbed.data(*id).join(SEGMENT)) {
            fs::write(&path, [fs::read(&path).unwrap(), vec![0; 512]].concat()).unwrap();
        }
        testbed.start(ALL, &[]);
        testbed.assert_no_data_loss();
        assert!(testbed.succeed(0, &["recover"]).contains("needs no recovery"));
    }
}

#[test]
fn recycled_segments_end_cleanly_after_a_power_cut() {
    for mut testbed in testbeds(electrode_testkit::by_tier(&[Disk][..], &[Disk, Process])) {
        let mut client = testbed.client(TIMEOUT);
        let ends_in_recycled_segment = |id: &usize| {
            let paths = fs::read_dir(testbed.data(*id)).unwrap().map(|entry| entry.unwrap().path());
            let last = paths
                .filter(|path| path.to_str().unwrap().contains("/wal-") && path.extension().is_none())
                .max();
            // The header's flag for a recycled file is at this offset.
            let mut flag = [0];
            fs::File::open(last.unwrap()).is_ok_and(|file| file.read_exact_at(&mut flag, 41).is_ok())
                && flag == [1]
        };
        let is_recycling = (0..200).any(|_| {
            client.put(b"filler", &vec![7; 1 << 20]).unwrap();
            ALL.iter().all(ends_in_recycled_segment)
        });
        assert!(is_recycling);
        testbed.write(20);
        testbed.wait_out_loss_window();
        testbed.power_cycle(ALL);
        testbed.start(ALL, &[]);
        testbed.assert_no_data_loss();
        assert!(!ALL.iter().any(|id| testbed.has_logged(*id, "the log ends at byte")));
    }
}

#[test]
fn process_mode_keeps_writes_older_than_loss_window() {
    for mut testbed in non_adaptive_testbeds(&[Process]) {
        testbed.wait_out_loss_window();
        testbed.power_cycle(ALL);
        testbed.start(ALL, &[]);
        let output = testbed.recover();
        assert!(
            output.contains("resumed from the log of replica") && output.contains("Z on may be missing"),
            "{output}"
        );
        testbed.write(5);
        testbed.assert_no_data_loss();
    }
}

/// Syncs the initial keys to disk, writes `megabytes` of filler, cuts the power, and backs up one data directory.
fn back_up_after_power_loss(megabytes: usize) {
    for mut testbed in non_adaptive_testbeds(&[Process]) {
        rustix::fs::syncfs(fs::File::open(testbed.data(1)).unwrap()).unwrap();
        let mut client = testbed.client(TIMEOUT);
        (0..megabytes).for_each(|_| client.put(b"filler", &vec![7; 1 << 20]).unwrap());
        // Syncing the directory commits the ext4 journal. This persists renames and unlinks, but no file data.
        fs::File::open(testbed.data(1)).unwrap().sync_all().unwrap();
        testbed.power_cycle(ALL);
        let (before, data, backup) = (testbed.files(1), testbed.data(1), testbed.dir.path().join("backup"));
        for access in ["rw", "ro"] {
            testbed.hosts[1].remount(access);
            testbed.succeed(1, &["backup", "--from", "1", "--data-dir", data.to_str().unwrap(), "backup"]);
            assert!(testbed.files(1) == before, "the backup changed its source");
        }
        let new = start(loopback(1));
        let output = run(&[
            "restore",
            "--merge",
            "--config",
            new.config_path().to_str().unwrap(),
            backup.to_str().unwrap(),
        ]);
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
#[ignore = "release tier"]
fn power_loss_after_snapshot_keeps_old_keys() {
    back_up_after_power_loss(68);
}

/// Writes keys to replicas 0 and 1 only, truncates replica 1's log to half, and restarts only replicas 1 and 2.
fn truncate_one_of_two_copies(testbed: &mut Testbed) {
    testbed.kill(&[2]);
    testbed.write(100);
    testbed.kill(&[0, 1]);
    let path = testbed.data(1).join(SEGMENT);
    let half = unpadded(&fs::read(&path).unwrap()).len() / 2;
    fs::File::options().write(true).open(path).unwrap().set_len(half as u64).unwrap();
    testbed.start(&[1, 2], &[]);
    testbed.await_log(1, "the group waits for replicas {0}");
}

#[test]
fn truncated_replica_waits_for_intact_log() {
    for mut testbed in testbeds(&[Process, Disk]) {
        truncate_one_of_two_copies(&mut testbed);
        testbed.start(&[0], &[]);
        testbed.assert_no_data_loss();
    }
}

/// `recover --without-missing` proceeds without unreachable members and fences them: the cluster rejects
/// their data directories from then on.
#[test]
fn recover_fences_missing_member() {
    for mut testbed in testbeds(&[Disk]) {
        truncate_one_of_two_copies(&mut testbed);
        assert!(testbed.succeed(1, &["recover", "--without-missing", "--dry-run"]).contains("would resume"));
        assert!(stderr(&testbed.run(1, &["recover"])).contains("replicas {0} do not respond"));
        assert!(
            testbed
                .succeed(1, &["recover", "--without-missing", "--timeout-s", "60"])
                .contains("Replica 0 is fenced")
        );
        testbed.expect_only(40);
        testbed.write(5);
        // Replica 0 stays fenced after the other replicas restart.
        testbed.kill(&[1, 2]);
        let log = fs::read(testbed.data(0).join(SEGMENT)).unwrap();
        testbed.start(ALL, &[]);
        testbed.await_log(0, "the group was recovered without this replica");
        assert_eq!(unpadded(&fs::read(testbed.data(0).join(SEGMENT)).unwrap()), unpadded(&log));
        testbed.wipe_and_replace(&[0]);
        testbed.assert_no_data_loss();
    }
}

#[test]
fn cluster_recovers_from_last_disk() {
    for (changed_voters, mut testbed) in [false, true].into_iter().zip(testbeds(&[Process, Disk])) {
        if changed_voters {
            testbed.succeed(0, &["member", "remove", "2"]);
            testbed.succeed(0, &["member", "add", "2"]);
            testbed.assert_no_data_loss();
        }
        testbed.wipe_and_replace(&[0, 1]);
        assert!(testbed.recover().contains("from the log of replica 2"));
        testbed.write(5);
        testbed.assert_no_data_loss();
    }
}

#[test]
#[ignore = "release tier"]
fn random_power_cuts_keep_durable_writes() {
    for (mode, mut testbed) in [Process, Disk].into_iter().zip(non_adaptive_testbeds(&[Process, Disk])) {
        testbed.wait_out_loss_window();
        let mut durable_keys: Vec<String> = Vec::new();
        for round in 0..6 {
            let [mut small, mut large] = [(); 2].map(|()| testbed.client(Duration::from_secs(3)));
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
                testbed.power_cycle(ALL);
                writer.join().unwrap()
            });
            let last_start = writes.last().map(|(_, start, _)| *start);
            let must_survive =
                |acknowledged: Instant| mode == Disk || Some(acknowledged + LOSS_WINDOW) < last_start;
            durable_keys
                .extend(writes.into_iter().filter_map(|(key, _, at)| must_survive(at).then_some(key)));
            testbed.start(ALL, &[]);
            if mode == Process {
                testbed.recover();
            }
            let mut client = testbed.client(TIMEOUT);
            let lost = durable_keys.iter().find(|key| client.get(key.as_bytes()).unwrap().is_none());
            assert_eq!(lost, None, "{mode}, round {round}, cut after {delay:?}");
            testbed.assert_no_data_loss();
        }
        println!("{mode}: {} promised writes survived", durable_keys.len());
    }
}
