//! Tests of disks that change bytes, fail or slow down, and of deleted and replaced files.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use electrode_replica::Durability::{Disk, Memory, Process};
use electrode_replica::Membership;

use super::testbed::{ALL, Testbed};
use super::{SEGMENT, testbeds};
use crate::harness::*;

pub const MIB: usize = 1 << 20;

pub fn overwrite(testbed: &Testbed, mebibytes: usize) {
    let mut client = testbed.client(TIMEOUT);
    (0..mebibytes).for_each(|_| client.put(b"filler", &vec![7; MIB]).unwrap());
}

pub fn files_of(testbed: &Testbed, id: usize, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(testbed.data(id)).unwrap().map(Result::unwrap);
    entries
        .filter(|entry| entry.file_name().to_str().unwrap().starts_with(prefix))
        .map(|entry| entry.path())
        .collect()
}

#[test]
fn changed_byte_stops_only_its_member() {
    for mut testbed in testbeds(&[Disk]) {
        let value = b"the balance is 100";
        testbed.kill(&[2]);
        testbed.client(TIMEOUT).put(b"account", value).unwrap();
        overwrite(&testbed, 17);
        testbed.kill(&[0, 1]);
        testbed.start(&[0], &[]);
        wait_until("the replay", || testbed.client(TIMEOUT).statuses(TIMEOUT / 100).unwrap()[0].is_some());

        let path = testbed.data(0).join(SEGMENT);
        let at = fs::read(&path).unwrap().windows(value.len()).position(|bytes| bytes == value).unwrap();
        File::options()
            .write(true)
            .open(&path)
            .unwrap()
            .write_all_at(b"9", (at + value.len() - 3) as u64)
            .unwrap();
        testbed.start(&[2], &[]);
        testbed.await_log(0, &format!("{SEGMENT} is damaged at byte"));
        testbed.kill(&[0]);
        testbed.start(&[1], &[]);
        assert_eq!(testbed.client(TIMEOUT).get(b"account").unwrap().unwrap(), value);
        testbed.assert_no_data_loss();
    }
}

#[test]
#[ignore = "release tier"]
fn restart_rewrites_what_a_failed_sync_has_dropped() {
    require_root!();
    let mut testbed = Testbed::on_virtual_hosts(Process, BackendChoice::Udp, |_| {});
    testbed.kill(ALL);
    testbed.hosts[2].move_to_thin_pool();
    // With these settings, a follower leaves its writes unsynced for 15 s.
    let config = testbed.dir.path().join("cluster.toml");
    let settings = "adaptive_sync = false\nloss_window_ms = 60000\n";
    fs::write(&config, settings.to_owned() + &fs::read_to_string(&config).unwrap()).unwrap();
    testbed.start(ALL, &[]);
    testbed.assert_no_data_loss();
    overwrite(&testbed, 17);
    testbed.assert_no_data_loss();
    testbed.kill(&[2]);
    let segment = File::open(testbed.data(2).join(SEGMENT)).unwrap();
    testbed.hosts[2].with_full_pool(|| println!("the sync ends with {:?}", segment.sync_data()));
    drop(segment);

    testbed.start(&[2], &[]);
    testbed.assert_no_data_loss();
    testbed.stop_gracefully(2);
    testbed.hosts[2].reboot();
    testbed.start(&[2], &[]);
    testbed.assert_no_data_loss();
    assert!(!testbed.has_logged(2, "damaged"));
}

#[test]
#[ignore = "release tier"]
fn leader_changes_do_not_postpone_snapshots() {
    for testbed in testbeds(&[Disk]) {
        for _ in 0..5 {
            overwrite(&testbed, 40);
            Membership::connect(testbed.config()).unwrap().transfer_leadership(None).unwrap();
        }
        let segments =
            |id| files_of(&testbed, id, "wal-").iter().filter(|path| path.extension().is_none()).count();
        wait_until("at most 64 MiB of log", || ALL.iter().all(|id| segments(*id) <= 6));
    }
}

#[test]
fn unwritable_voter_does_not_count_for_a_stop() {
    for testbed in testbeds(&[Memory]) {
        let leader = testbed.leader();
        let data = testbed.data((leader + 1) % ALL.len());
        let check = || testbed.run(0, &["check", "cluster.toml", "--data-dir", data.to_str().unwrap()]);
        assert!(stdout(&check()).contains("MiB are free"));
        succeed(Command::new("chmod").arg("a-w").arg(&data));
        assert_exit(&check(), 1, "its mode forbids");
        succeed(Command::new("chmod").arg("u+w").arg(&data));
        // A remount as read-only would fail while a probe has its file open.
        succeed(Command::new("chattr").arg("+i").arg(&data));
        let status = || testbed.succeed(0, &["client", "status"]);
        wait_until("the fault", || status().contains("cannot be written: Operation not permitted"));
        assert_exit(&check(), 1, "cannot be written");
        let stop = testbed.run(leader, &["client", "status", "--wait", "safe", "--timeout-ms", "2000"]);
        assert_exit(&stop, 1, "not safe to stop");

        succeed(Command::new("chattr").arg("-i").arg(&data));
        testbed.succeed(leader, &["client", "status", "--wait", "safe"]);
    }
}

#[test]
fn logs_that_are_moved_away_and_back_are_stored_again() {
    for mut testbed in testbeds(electrode_testkit::by_tier(&[Disk][..], &[Disk, Process])) {
        let paths: Vec<_> = ALL
            .iter()
            .map(|id| (testbed.data(*id).join(SEGMENT), testbed.hosts[*id].disk().join("away")))
            .collect();
        paths.iter().for_each(|(segment, downtime_s)| fs::rename(segment, downtime_s).unwrap());
        testbed.write(20);
        ALL.iter().for_each(|id| testbed.await_log(*id, "has stored these again"));
        paths.iter().for_each(|(segment, downtime_s)| fs::rename(downtime_s, segment).unwrap());
        testbed.write(20);
        ALL.iter().for_each(|id| testbed.await_log(*id, "has kept them as"));
        testbed.write(20);
        testbed.kill(ALL);
        testbed.start(ALL, &[]);
        testbed.assert_no_data_loss();
        assert!(paths.iter().all(|(segment, _)| segment.with_extension("displaced-1").exists()));
    }
}

#[test]
fn replica_writes_nothing_into_another_directory() {
    for testbed in testbeds(&[Disk]) {
        let (data, moved) = (testbed.data(2), testbed.data(2).with_extension("old"));
        pause(testbed.pid(2));
        fs::rename(&data, moved).and_then(|()| fs::create_dir(&data)).unwrap();
        signal(testbed.pid(2), libc::SIGCONT);
        testbed.await_log(2, "it was moved or unmounted");
        assert_eq!(files_of(&testbed, 2, "wal-"), [""; 0].map(PathBuf::from));
    }
}

/// A cgroup that limits its processes to ten writes per second on a device.
pub struct Throttle(PathBuf);

impl Throttle {
    pub const ROOT: &str = "/sys/fs/cgroup/blkio";

    pub fn new(pid: u32, dir: &Path) -> Self {
        let (group, device) =
            (Self(Path::new(Self::ROOT).join(format!("electrode-{pid}"))), dir.metadata().unwrap().dev());
        fs::create_dir(&group.0).unwrap();
        let limit = format!("{}:{} 10", libc::major(device), libc::minor(device));
        fs::write(group.0.join("blkio.throttle.write_iops_device"), limit).unwrap();
        fs::write(group.0.join("cgroup.procs"), pid.to_string()).unwrap();
        group
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(Path::new(Self::ROOT).join("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
#[ignore = "release tier"]
fn leader_leaves_a_throttled_volume() {
    if !Path::new(Throttle::ROOT).exists() {
        return electrode_testkit::skip("a throttled volume", "there is no blkio cgroup");
    }
    for (mut testbed, durability) in testbeds(&[Disk, Process]).zip([Disk, Process]) {
        let slow = testbed.leader();
        if durability == Process {
            // Commits then wait for syncs.
            testbed.kill(&[(slow + 1) % ALL.len()]);
        }
        let _throttle = Throttle::new(testbed.pid(slow), &testbed.data(slow));
        wait_until("the handover", || {
            testbed.write(1);
            testbed.leader() != slow
        });
        testbed.await_log(slow, "syncs much more slowly");
        testbed.assert_no_data_loss();
    }
}

#[test]
fn log_file_that_hangs_stops_no_write() {
    for mut testbed in testbeds(&[Disk]) {
        // Replica 0 logs to the volume of replica 2, which is down.
        testbed.kill(&[0, 2]);
        let (output, log) = (testbed.hosts[2].disk().join("output"), testbed.log(0));
        fs::write(&output, "").unwrap();
        succeed(Command::new("mount").arg("--bind").args([&output, &log]));
        testbed.start(&[0], &[]);
        testbed.write(1);
        testbed.hosts[2].with_frozen_volume(|| {
            for leader in ["0", "1", "0"] {
                testbed.succeed(1, &["transfer-leader", leader]);
                testbed.client(TIMEOUT).put(b"key", b"value").unwrap();
            }
        });
        testbed.await_log(0, "leads view");
        succeed(Command::new("umount").arg("--lazy").arg(log));
    }
}
