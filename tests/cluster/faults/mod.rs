//! Fault injection in real clusters: killed and paused processes, lossy and cut links, and full kernel logs.
//! The clients' history must be linearizable, and every acknowledged write must survive.
//!
//! `ELECTRODE_FAULTS_SECONDS` sets the duration of each run. `ELECTRODE_FAULTS_SEED` determines the fault
//! schedule, but runs are not otherwise deterministic.

#![cfg(feature = "ebpf")]

mod nemesis;
mod recorder;
mod releases;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use electrode::Verdict;
use electrode_replica::Membership;
use paxos_demo::simulate::linearize::{BUDGET, check_keys};

use self::nemesis::{Fault, Nemesis};
use self::recorder::{Recorder, read_all};
use crate::harness::*;

/// The fault mix for five replicas.
const ALL_FAULTS: &[Fault] = &[
    Fault::KillLeader,
    Fault::KillMinority,
    Fault::PauseLeader,
    Fault::PauseFollower,
    Fault::CutLeaderOutbound,
    Fault::CutLeaderInbound,
    Fault::Partition,
    Fault::CutOneLink,
    Fault::UnplugLeader,
    Fault::Noise,
    Fault::Noise,
];

/// Takes the lock that lets only one fault test run at a time, because two clusters would compete for the CPUs.
fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
}

fn run_duration() -> Duration {
    Duration::from_secs(env_number("ELECTRODE_FAULTS_SECONDS", by_tier(3, 12)))
}

fn seed() -> u64 {
    let seed = env_number("ELECTRODE_FAULTS_SEED", 1);
    println!("ELECTRODE_FAULTS_SEED={seed}");
    seed
}

/// A cluster on virtual hosts with link fault injection.
struct Testbed {
    // Dropped before the cluster's fabric.
    faults: electrode::fabric::Faults,
    cluster: Cluster,
}

impl Testbed {
    fn start(spec: Spec) -> Self {
        let cluster = start(spec);
        Self { faults: cluster.fabric().unwrap().faults().unwrap(), cluster }
    }

    fn replicas(&self) -> usize {
        self.cluster.config().replicas.len()
    }
}

fn start_recorder(testbed: &Testbed, clients: usize, pause: Duration, seed: u64) -> Recorder {
    let readers = if testbed.cluster.config().follower_reads { testbed.replicas() } else { 0 };
    Recorder::start(&testbed.cluster, readers, clients, pause, seed)
}

/// Heals all faults, then checks convergence, acknowledged writes and linearizability.
fn verify(mut testbed: Testbed, recorder: Recorder) {
    // More responses than operations are required, because the checked history omits writes of write-once keys.
    let (responses_min, operations_min) = by_tier((11_000, 10_000), (110_000, 100_000));
    testbed.faults.heal().unwrap();
    await_serving(&mut testbed.cluster, |_| true);
    // Each step has its own timeout, so a slow machine passes and a stalled cluster fails early.
    for step in 1..=10 {
        let enough = || (recorder.answered() >= responses_min / 10 * step).then_some(());
        wait_for("responses", enough);
    }
    let mut history = recorder.finish();
    await_agreement(&mut testbed.cluster);
    read_all(&testbed.cluster, &mut history);
    await_agreement(&mut testbed.cluster);
    let operations: usize = history.keys.values().map(Vec::len).sum();
    println!(
        "{} answered, {} unknown, {} refused, {} retries; {operations} operations on {} keys, {} written once; {:?}",
        history.answered,
        history.unknown,
        history.refused,
        history.retries,
        history.keys.len(),
        history.write_once.len(),
        testbed.faults.counts().unwrap()
    );
    assert!(operations >= operations_min, "{operations} operations are too few");
    let histories = history.keys.iter().map(|(key, operations)| (*key, operations.as_slice()));
    if let Err(failure) = check_keys(histories, BUDGET) {
        panic!("{failure}");
    }
}

fn run(spec: Spec, kinds: &'static [Fault], setup: impl FnOnce(&mut Testbed)) {
    let _exclusive = exclusive();
    let seed = seed();
    let mut testbed = Testbed::start(spec);
    let recorder = start_recorder(&testbed, 24, Duration::from_millis(2), seed);
    setup(&mut testbed);
    Nemesis::new(kinds, seed).run(&mut testbed, run_duration());
    verify(testbed, recorder);
}

fn leader_kills(backend: BackendChoice) {
    run(virtual_hosts(3, backend), &[Fault::KillLeader, Fault::KillLeader, Fault::KillAny], |_| {});
}

fn mixed_faults(backend: BackendChoice) {
    run(virtual_hosts(5, backend), ALL_FAULTS, |_| {});
}

fn follower_reads(backend: BackendChoice) {
    run(Spec { follower_reads: true, leader_threads: 2, ..virtual_hosts(5, backend) }, ALL_FAULTS, |_| {});
}

#[test]
#[cfg(feature = "ebpf")]
fn client_path_with_mixed_faults() {
    require_root!();
    if electrode::probe::kernel_version().is_none_or(|version| version < electrode::probe::TCX) {
        return electrode_testkit::skip_on_this_kernel("the client path needs Linux 6.6");
    }
    let (_exclusive, seed) = (exclusive(), seed());
    let mut testbed = Testbed::start(Spec {
        authenticated: true,
        read_leases: true,
        ..virtual_hosts(5, BackendChoice::Ebpf)
    });
    let path = testbed.cluster.config_path();
    let mut group = electrode_replica::Group::load(&path).unwrap();
    group.set_client_path(true);
    group.save(&path).unwrap();
    (0..5).for_each(|id| restart(&mut testbed.cluster, id));
    let recorder = Recorder::start_on(24, &testbed.cluster, 0, 24, Duration::from_millis(2), seed);
    for (counter, min) in [("client_path_requests", 1000), ("client_path_replies", 1000), ("tx_answer", 10)] {
        wait_until(counter, || total(&statuses(&testbed.cluster), counter) > min);
    }
    Nemesis::new(ALL_FAULTS, seed).run(&mut testbed, run_duration());
    verify(testbed, recorder);
}

/// Varies the number of voters between three and five, starting with two learners (`learners`). Faults and a
/// short timeout can interrupt a membership change at any step.
fn voters_change(backend: BackendChoice) {
    let (_exclusive, seed, stop) = (exclusive(), seed(), &AtomicBool::new(false));
    let mut testbed =
        Testbed::start(Spec { learners: 2, durability: Durability::Process, ..virtual_hosts(5, backend) });
    let recorder = start_recorder(&testbed, 24, Duration::from_millis(2), seed);
    let config = testbed.cluster.config();
    let members = host_netns(&testbed.cluster, 0).run(|| Membership::connect(config));
    let mut members = members.unwrap().unwrap().timeout(Duration::from_millis(500));
    let operate = move || {
        let (mut rng, mut changes, since) = (fastrand::Rng::with_seed(seed), 0, Instant::now());
        while !stop.load(Ordering::Relaxed) || changes < 10 && since.elapsed() < run_duration() + TIMEOUT {
            let (list, id) = (members.list().unwrap(), rng.usize(0..5));
            let can_demote = list.iter().filter(|member| member.votes).count() > 3;
            changes += u32::from(if list[id].votes {
                can_demote && members.demote(id).is_ok()
            } else {
                members.promote(id).is_ok()
            });
        }
        changes
    };
    let changes = std::thread::scope(|scope| {
        let (operator, _stop) = (scope.spawn(operate), StopOnDrop(stop));
        Nemesis::new(ALL_FAULTS, seed).run(&mut testbed, run_duration());
        stop.store(true, Ordering::Relaxed);
        operator.join().unwrap()
    });
    println!("{changes} changes");
    assert!(changes >= 10);
    verify(testbed, recorder);
}

/// Small kernel logs and paused followers keep the logs full.
fn full_logs(backend: BackendChoice) {
    let spec = Spec { log_slots: 64, ..virtual_hosts(3, backend) };
    let kinds = &[Fault::PauseFollower, Fault::PauseFollower, Fault::Noise, Fault::KillAny];
    run(spec, kinds, |testbed| {
        if backend == BackendChoice::Ebpf {
            pause_follower_until_log_full(testbed);
        }
    });
}

/// Pauses a follower repeatedly until its kernel log has overflowed.
fn pause_follower_until_log_full(testbed: &mut Testbed) {
    let since = Instant::now();
    let follower =
        (poll_leader(&testbed.cluster).expect("no fault was injected yet") + 1) % testbed.replicas();
    let full = |testbed: &mut Testbed| {
        let status = poll_statuses(&testbed.cluster).swap_remove(follower);
        status.is_some_and(|status| status.node.verdicts.contains_key(Verdict::PassLogFull.name()))
    };
    while !full(testbed) {
        assert!(since.elapsed() < TIMEOUT, "the log of replica {follower} does not fill");
        let pid = testbed.cluster.pid(follower).expect("no replica was killed yet");
        signal(pid, libc::SIGSTOP);
        std::thread::sleep(Duration::from_millis(200));
        signal(pid, libc::SIGCONT);
    }
}

fn kill_all_in_disk_mode(backend: BackendChoice) {
    kill_all(backend, Durability::Disk);
}

fn kill_all_in_process_mode(backend: BackendChoice) {
    kill_all(backend, Durability::Process);
}

/// Repeatedly kills and restarts all replicas at once.
fn kill_all(backend: BackendChoice, durability: Durability) {
    let _exclusive = exclusive();
    let spec = Spec { durability, ..virtual_hosts(3, backend) };
    let seed = seed();
    let mut testbed = Testbed::start(spec);
    // Use many clients, so that group commit amortises the fsyncs.
    let recorder = start_recorder(&testbed, 64, Duration::ZERO, seed);
    let (started_at, mut rng) = (Instant::now(), fastrand::Rng::with_seed(seed));
    while started_at.elapsed() < run_duration() {
        std::thread::sleep(Duration::from_millis(rng.u64(300..2000)));
        for id in 0..3 {
            signal(testbed.cluster.pid(id).unwrap(), libc::SIGKILL);
        }
        for id in 0..3 {
            testbed.cluster.kill(id).unwrap();
            testbed.cluster.restart(id).unwrap();
        }
        await_serving(&mut testbed.cluster, |_| true);
    }
    verify(testbed, recorder);
}

over_both_backends!(leader_kills, ignore = "release tier");
over_both_backends!(mixed_faults);
over_both_backends!(follower_reads);
over_both_backends!(voters_change);
over_both_backends!(full_logs);
over_both_backends!(kill_all_in_disk_mode, ignore = "release tier");
over_both_backends!(kill_all_in_process_mode);
