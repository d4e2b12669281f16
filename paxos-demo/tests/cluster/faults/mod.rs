//! Real clusters under real faults: processes that are killed and stopped, cables that lose, copy, delay and
//! are cut, logs that are full. Whatever happens, what clients saw must be linearizable, and every write that
//! was answered must be there when it is over.
//!
//! `ELECTRODE_FAULTS_SECONDS` is how long each run makes trouble, `ELECTRODE_FAULTS_SEED` what kind: the seed
//! decides what goes wrong and when, the machine decides the rest.

#![cfg(feature = "ebpf")]

mod nemesis;
mod recorder;
mod releases;
mod site;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use electrode::abi::Verdict;
use electrode_replica::Membership;
use electrode_testkit::by_tier;
use paxos_demo::cli::BackendChoice;
use paxos_demo::cluster::Spec;
use paxos_demo::config::Durability;
use paxos_demo::linearize::{BUDGET, check_keys};

use self::nemesis::{Nemesis, Trouble};
use self::recorder::{Recorder, read_all};
use self::site::Site;
use crate::common::signal;

/// Requests that a run must get answered; some of them are writes of keys of their own.
fn answered_min() -> u64 {
    by_tier(11_000, 110_000)
}

/// Operations on keys that clients share, which the history must hold.
fn operations_min() -> usize {
    by_tier(10_000, 100_000)
}

/// How long trouble is made, unless the environment says otherwise.
fn default_seconds() -> u64 {
    by_tier(3, 12)
}

/// What can happen to five replicas.
const EVERYTHING: &[Trouble] = &[
    Trouble::KillLeader,
    Trouble::KillMinority,
    Trouble::PauseLeader,
    Trouble::PauseFollower,
    Trouble::MuteLeader,
    Trouble::DeafLeader,
    Trouble::Split,
    Trouble::CutOne,
    Trouble::Noise,
    Trouble::Noise,
];

/// One cluster at a time: two would only take each other's processor.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
}

fn seconds() -> Duration {
    Duration::from_secs(number("ELECTRODE_FAULTS_SECONDS", default_seconds()))
}

fn seed() -> u64 {
    let seed = number("ELECTRODE_FAULTS_SEED", 1);
    println!("ELECTRODE_FAULTS_SEED={seed}");
    seed
}

fn spec(replicas: usize, backend: BackendChoice) -> Spec {
    let mut spec = Spec::new(replicas).unwrap();
    spec.program = crate::common::program();
    spec.backend = backend;
    spec
}

fn record(site: &Site, clients: usize, pause: Duration, seed: u64) -> Recorder {
    let readers = if site.cluster.config().follower_reads { site.replicas() } else { 0 };
    Recorder::start(
        site.cluster.client_socket().unwrap(),
        &site.cluster.group(),
        readers,
        clients,
        pause,
        seed,
    )
}

/// The end of every run: no faults, all replicas equal, every answered write there, the history in order.
fn judge(mut site: Site, recorder: Recorder) {
    site.faults.heal().unwrap();
    site.await_normal(site.replicas());
    // In steps: a slow machine takes its time, one where nothing happens does not.
    for step in 1..=10 {
        let enough = || (recorder.answered() >= answered_min() / 10 * step).then_some(());
        crate::common::wait_for("answers", enough);
    }
    let mut history = recorder.finish();
    site.await_agreement();
    read_all(&site.cluster, &mut history);
    site.await_agreement();
    let operations: usize = history.keys.values().map(Vec::len).sum();
    println!(
        "{} answered, {} unknown, {} refused, {} retries; {operations} operations on {} keys, {} written once; {:?}",
        history.answered,
        history.unknown,
        history.refused,
        history.retries,
        history.keys.len(),
        history.kept.len(),
        site.faults.counts().unwrap()
    );
    assert!(operations >= operations_min(), "{operations} operations are too few to say anything");
    let histories = history.keys.iter().map(|(key, operations)| (*key, operations.as_slice()));
    if let Err(failure) = check_keys(histories, BUDGET) {
        panic!("{failure}");
    }
}

fn run(spec: Spec, kinds: &'static [Trouble], first: impl FnOnce(&mut Site)) {
    let _alone = alone();
    let seed = seed();
    let mut site = Site::start(spec);
    let recorder = record(&site, 24, Duration::from_millis(2), seed);
    first(&mut site);
    Nemesis::new(kinds, seed).rage(&mut site, seconds());
    judge(site, recorder);
}

fn leaders_die(backend: BackendChoice) {
    run(spec(3, backend), &[Trouble::KillLeader, Trouble::KillLeader, Trouble::KillAny], |_| {});
}

fn everything_happens(backend: BackendChoice) {
    run(spec(5, backend), EVERYTHING, |_| {});
}

fn everybody_reads(backend: BackendChoice) {
    run(Spec { follower_reads: true, leader_threads: 2, ..spec(5, backend) }, EVERYTHING, |_| {});
}

/// Three to five vote. A change may meet any fault between any two of its steps, and is given up half-way.
fn voters_change(backend: BackendChoice) {
    let (_alone, seed, stop) = (alone(), seed(), &AtomicBool::new(false));
    let mut site = Site::start(Spec { observers: 2, durability: Durability::Process, ..spec(5, backend) });
    let recorder = record(&site, 24, Duration::from_millis(2), seed);
    let config = site.cluster.config();
    let members = site.cluster.fabric().unwrap().host(0).netns().run(|| Membership::connect(config));
    let mut members = members.unwrap().unwrap().timeout(Duration::from_millis(500));
    let operate = move || {
        let (mut rng, mut changes, since) = (fastrand::Rng::with_seed(seed), 0, Instant::now());
        while !stop.load(Ordering::Relaxed)
            || changes < 10 && since.elapsed() < seconds() + crate::common::PATIENCE
        {
            let (list, id) = (members.list().unwrap(), rng.usize(0..5));
            let may_go = list.iter().filter(|member| member.votes).count() > 3;
            changes += u32::from(if list[id].votes {
                may_go && members.remove(id).is_ok()
            } else {
                members.add(id).is_ok()
            });
        }
        changes
    };
    let changes = std::thread::scope(|scope| {
        let (operator, _stop) = (scope.spawn(operate), crate::common::StopOnDrop(stop));
        Nemesis::new(EVERYTHING, seed).rage(&mut site, seconds());
        stop.store(true, Ordering::Relaxed);
        operator.join().unwrap()
    });
    println!("{changes} changes");
    assert!(changes >= 10);
    judge(site, recorder);
}

/// Logs of a few slots and followers that do not look: the kernel's log is full all the time.
fn logs_are_full(backend: BackendChoice) {
    let mut spec = spec(3, backend);
    spec.log_slots = 64;
    let kinds = &[Trouble::PauseFollower, Trouble::PauseFollower, Trouble::Noise, Trouble::KillAny];
    run(spec, kinds, |site| {
        if backend == BackendChoice::Ebpf {
            starve_until_full(site);
        }
    });
}

/// Stops a follower, again and again, until its kernel has said that the log is full.
fn starve_until_full(site: &mut Site) {
    let since = Instant::now();
    let follower = (site.leader().expect("nothing happened yet") + 1) % site.replicas();
    let full = |site: &mut Site| {
        let status = site.statuses().swap_remove(follower);
        status.is_some_and(|status| status.node.verdicts.contains_key(Verdict::PassLogFull.name()))
    };
    while !full(site) {
        assert!(since.elapsed() < crate::common::PATIENCE, "the log of replica {follower} does not fill");
        let pid = site.cluster.pid(follower).expect("nobody was killed yet");
        signal(pid, libc::SIGSTOP);
        std::thread::sleep(Duration::from_millis(200));
        signal(pid, libc::SIGCONT);
    }
}

fn all_die_at_once(backend: BackendChoice) {
    all_die(backend, Durability::Disk);
}

fn all_processes_die_at_once(backend: BackendChoice) {
    all_die(backend, Durability::Process);
}

/// Again and again.
fn all_die(backend: BackendChoice, durability: Durability) {
    let _alone = alone();
    let mut spec = spec(3, backend);
    spec.durability = durability;
    let seed = seed();
    let mut site = Site::start(spec);
    // Many at once: they share the syncs.
    let recorder = record(&site, 64, Duration::ZERO, seed);
    let (began, mut rng) = (Instant::now(), fastrand::Rng::with_seed(seed));
    while began.elapsed() < seconds() {
        std::thread::sleep(Duration::from_millis(rng.u64(300..2000)));
        for id in 0..3 {
            signal(site.cluster.pid(id).unwrap(), libc::SIGKILL);
        }
        for id in 0..3 {
            site.cluster.kill(id).unwrap();
            site.cluster.restart(id).unwrap();
        }
        site.await_normal(3);
    }
    judge(site, recorder);
}

macro_rules! on_both_backends {
    ($($run:ident: $udp:ident, $ebpf:ident;)*) => { $(
        #[test]
        #[ignore = "full tier"]
        fn $udp() {
            if crate::common::privileged(stringify!($udp)) {
                $run(BackendChoice::Udp);
            }
        }

        #[test]
        fn $ebpf() {
            if crate::common::privileged(stringify!($ebpf)) {
                $run(BackendChoice::Ebpf);
            }
        }
    )* };
}

on_both_backends! {
    leaders_die: leaders_die_over_udp, leaders_die_over_ebpf;
    everything_happens: everything_happens_over_udp, everything_happens_over_ebpf;
    everybody_reads: everybody_reads_over_udp, everybody_reads_over_ebpf;
    voters_change: voters_change_over_udp, voters_change_over_ebpf;
    logs_are_full: logs_are_full_over_udp, logs_are_full_over_ebpf;
    all_die_at_once: all_die_at_once_over_udp, all_die_at_once_over_ebpf;
    all_processes_die_at_once: all_processes_die_at_once_over_udp, all_processes_die_at_once_over_ebpf;
}
