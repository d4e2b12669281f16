//! Power cuts and restarts in `process` mode with adaptive sync (D19 to D21).

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use electrode_replica::Durability::Process;
use electrode_replica::{RawClient, Reason};
use electrode_store::Command;

use super::testbed::{ALL, Testbed};
use crate::harness::*;

const VALUE: &[u8] = &[7; 64];

/// A client that writes new keys, and records when each write completed.
struct Caller {
    client: RawClient,
    /// Whether a write counts as completed only after a `sync`.
    syncs: bool,
    writes: Mutex<Vec<([u8; 8], Instant)>>,
}

impl Caller {
    fn new(testbed: &Testbed) -> Self {
        Self { client: testbed.raw_client(), syncs: false, writes: Mutex::default() }
    }

    fn write(&self) -> bool {
        let key = fastrand::u64(..).to_le_bytes();
        let command = Command::Set { key: &key, value: VALUE }.encoded().unwrap();
        let is_done =
            self.client.write(command).wait().is_ok() && (!self.syncs || self.client.sync().wait().is_ok());
        self.writes.lock().unwrap().extend(is_done.then(|| (key, Instant::now())));
        is_done
    }

    fn write_during<T>(&self, events: impl FnOnce() -> T) -> T {
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&stop);
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    self.write();
                    throttle();
                }
            });
            events()
        })
    }

    fn await_writes(&self, more: usize) {
        let completed = || self.writes.lock().unwrap().len();
        let target = completed() + more;
        wait_until("more writes", || completed() >= target);
    }

    /// Waits until this caller's writes are acknowledged early, and with eBPF by the kernels. Returns the members, the leader first.
    fn await_early_acks(&self, testbed: &Testbed) -> [usize; 3] {
        testbed.await_acks(ALL, AckMode::Early);
        self.await_writes(by_tier(50, fastrand::usize(500..1500)));
        if testbed.backend == BackendChoice::Ebpf {
            write_until_kernels_ack(testbed.client(TIMEOUT));
        }
        let leader = testbed.leader();
        testbed.await_acks(ALL, AckMode::Early);
        [0, 1, 2].map(|offset| (leader + offset) % 3)
    }

    /// Returns the number of lost writes, and the time from the first of them to the last completed write.
    fn lost(&self, testbed: &Testbed) -> (usize, Duration) {
        let (mut client, writes) = (testbed.client(TIMEOUT), self.writes.lock().unwrap());
        let exists: Vec<_> =
            writes.iter().map(|(key, _)| client.get(key).unwrap().as_deref() == Some(VALUE)).collect();
        assert!(exists.iter().rev().is_sorted(), "a write survived although an earlier one is lost");
        let lost = &writes[exists.partition_point(|exists| *exists)..];
        (lost.len(), lost.last().map_or(Duration::ZERO, |(_, last)| *last - lost[0].1))
    }

    /// Calls `sync` until it succeeds or reports lost writes.
    fn sync_reports_loss(&self) -> bool {
        wait_for("a sync", || match self.client.sync().wait() {
            Ok(()) => Some(false),
            Err(reason) => matches!(reason, Reason::WritesLost).then_some(true),
        })
    }

    fn assert_nothing_lost(&self, testbed: &mut Testbed) {
        testbed.write(5);
        testbed.assert_no_data_loss();
        assert_eq!(self.lost(testbed).0, 0);
        assert!(!self.sync_reports_loss());
    }
}

fn start_group(backend: BackendChoice) -> (Testbed, Caller) {
    let testbed = Testbed::on_virtual_hosts(Process, backend, |_| ());
    let caller = Caller::new(&testbed);
    (testbed, caller)
}

/// Cuts the power of the members in this order, in which 0 stands for the leader.
fn one_after_another(backend: BackendChoice, order: [usize; 3]) {
    let (mut testbed, caller) = start_group(backend);
    caller.write_during(|| {
        let members = caller.await_early_acks(&testbed);
        let [first, second, third] = order.map(|position| members[position]);
        testbed.power_cycle(&[first]);
        testbed.await_acks(&[second, third], AckMode::AfterSync);
        caller.await_writes(20);
        testbed.power_cycle(&[second]);
        testbed.await_acks(&[third], AckMode::AfterSync);
        testbed.power_cycle(&[third]);
    });
    testbed.start(ALL, &[]);
    caller.assert_nothing_lost(&mut testbed);
}

fn cuts_starting_with_leader_lose_nothing(backend: BackendChoice) {
    one_after_another(backend, [0, 1, 2]);
}

fn cuts_starting_with_follower_lose_nothing(backend: BackendChoice) {
    one_after_another(backend, [1, 0, 2]);
}

fn cut_of_idle_group_loses_nothing(backend: BackendChoice) {
    let (mut testbed, caller) = start_group(backend);
    caller.write_during(|| caller.await_early_acks(&testbed));
    testbed.await_acks(ALL, AckMode::AfterSync);
    // Each of these reads finds the lease expired, and so needs an op. That is no load.
    let mut reader = testbed.client(TIMEOUT);
    for _ in 0..4 {
        std::thread::sleep(Duration::from_millis(400));
        reader.get(b"key").unwrap();
    }
    testbed.power_cycle(ALL);
    testbed.start(ALL, &[]);
    caller.assert_nothing_lost(&mut testbed);
}

fn cut_of_all_followers_loses_nothing(backend: BackendChoice) {
    let (mut testbed, caller) = start_group(backend);
    caller.write_during(|| {
        let [_, followers @ ..] = caller.await_early_acks(&testbed);
        testbed.power_cycle(&followers);
        testbed.start(&followers, &[]);
        caller.await_writes(5);
    });
    caller.assert_nothing_lost(&mut testbed);
}

fn await_summary(testbed: &Testbed, text: &str) {
    wait_until(text, || stderr(&testbed.run(0, &["client", "status"])).contains(text));
}

fn all_at_once(backend: BackendChoice, auto_recover: bool) {
    let mut testbed =
        Testbed::on_virtual_hosts(Process, backend, |group| group.set_auto_recover(auto_recover));
    // A caller's syncs also cover the writes of others, so the rounds without them show the larger loss.
    for &has_syncs in by_tier(&[true][..], &[true, false, false]) {
        let [unsynced, finished, syncing] =
            [false, true, true].map(|syncs| Caller { syncs, ..Caller::new(&testbed) });
        wait_until("a synced write", || finished.write());
        let mut cut = || {
            unsynced.await_early_acks(&testbed);
            testbed.power_cycle(ALL);
        };
        unsynced.write_during(|| {
            if has_syncs {
                syncing.write_during(|| {
                    syncing.await_writes(5);
                    cut();
                });
            } else {
                cut();
            }
        });
        testbed.start(ALL, &[]);
        if auto_recover {
            wait_until("the report", || {
                ALL.iter().any(|id| testbed.has_logged(*id, "recovers the group automatically"))
            });
            await_summary(&testbed, "recovered automatically");
        } else {
            await_summary(&testbed, "too few logs are intact: run `paxos-demo recover`");
            assert!(testbed.recover().contains("may be missing"));
        }
        finished.assert_nothing_lost(&mut testbed);
        assert_eq!(syncing.lost(&testbed).0, 0);
        assert!(unsynced.sync_reports_loss());
        let (writes, time) = unsynced.lost(&testbed);
        let ms = time.as_secs_f64() * 1e3;
        println!(
            "{backend}, concurrent syncs {has_syncs}: lost {writes} acknowledged writes, spanning {ms:.1} ms"
        );
    }
}

fn cut_under_load_keeps_synced_writes_and_awaits_operator(backend: BackendChoice) {
    all_at_once(backend, false);
}

fn cut_under_load_keeps_synced_writes_and_recovers_automatically(backend: BackendChoice) {
    all_at_once(backend, true);
}

fn clean_stop_is_no_worse_than_a_crash(backend: BackendChoice) {
    let (mut testbed, caller) = start_group(backend);
    caller.write_during(|| {
        let [leader, follower, absent] = caller.await_early_acks(&testbed);
        testbed.stop_gracefully(absent);
        testbed.await_acks(&[leader, follower], AckMode::AfterSync);
        caller.await_writes(50);
        testbed.power_cycle(&[follower]);
        testbed.start(&[follower], &[]);
        caller.await_writes(5);
    });
    caller.assert_nothing_lost(&mut testbed);
}

#[test]
fn automatic_recovery_survives_the_kill_of_its_coordinator() {
    require_root!();
    let mut testbed =
        Testbed::on_virtual_hosts(Process, BackendChoice::Udp, |group| group.set_auto_recover(true));
    let caller = Caller::new(&testbed);
    caller.write_during(|| {
        caller.await_early_acks(&testbed);
        testbed.power_cycle(ALL);
    });
    testbed.start(ALL, &[]);
    let coordinator = wait_for("the report", || {
        (0..3).find(|id| testbed.has_logged(*id, "recovers the group automatically"))
    });
    testbed.kill(&[coordinator]);
    testbed.start(&[coordinator], &[]);
    testbed.write(5);
    testbed.assert_no_data_loss();
}

#[test]
fn learner_that_missed_a_recovery_does_not_keep_voters_from_restarting() {
    require_root!();
    let mut testbed =
        Testbed::on_virtual_hosts(Process, BackendChoice::Udp, |group| group.set_auto_recover(true));
    let (voters, learner) = (&[0, 1], &[2]);
    wait_until("the demotion", || testbed.run(0, &["member", "remove", "2"]).status.success());
    // The voters' disks stop before the last writes, which only the learner keeps.
    let caller = Caller::new(&testbed);
    caller.write_during(|| {
        testbed.await_acks(voters, AckMode::Early);
        testbed.copy_data_dirs(voters);
        voters
            .iter()
            .for_each(|id| rustix::fs::syncfs(std::fs::File::open(testbed.data(*id)).unwrap()).unwrap());
        caller.await_writes(50);
        testbed.stop_gracefully(2);
        testbed.power_cycle(voters);
    });
    testbed.restore_data_dirs(voters);
    testbed.start(voters, &[]);
    testbed.write(5);
    testbed.start(learner, &[]);
    testbed.await_log(2, "conflicting histories");
    testbed.kill(learner);

    voters.iter().for_each(|id| testbed.stop_gracefully(*id));
    testbed.start(learner, &[]);
    testbed.start(&[0], &[]);
    testbed.await_log(0, "conflicting histories");
    testbed.start(&[1], &[]);
    testbed.write(5);
    testbed.kill(learner);
    testbed.assert_no_data_loss();
}

over_both_backends!(cuts_starting_with_leader_lose_nothing);
over_both_backends!(cuts_starting_with_follower_lose_nothing, ignore = "release tier");
over_both_backends!(cut_of_idle_group_loses_nothing);
over_both_backends!(cut_of_all_followers_loses_nothing);
over_both_backends!(cut_under_load_keeps_synced_writes_and_awaits_operator);
over_both_backends!(cut_under_load_keeps_synced_writes_and_recovers_automatically);
over_both_backends!(clean_stop_is_no_worse_than_a_crash);
