//! Runs the simulation with the real BPF bytecode. Each seed must produce the same events as with the Rust
//! model of the BPF programs.
//!
//! `paxos-demo simulate --fast-path compare` runs more seeds.
#![cfg(feature = "ebpf")]

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use electrode::Verdict;
use electrode_replica::internal::core::PlantedBug;
use electrode_testkit::by_tier;
use electrode_testkit::isolated;
use paxos_demo::simulate::{Case, Coverage, Outcome, Programs, Setting, run_seed};

fn seed_count() -> u64 {
    by_tier(12, 200)
}

const THREADS: usize = 2;
/// The duration of fault injection (`faults_ms`). It is short because every replica restart loads the BPF
/// programs again, which takes half of the test's time.
const FAULTS_MS: u64 = 1000;
/// The number of seeds within which a user-space bug must be detected.
const SEEDS_PER_BUG: u64 = 40;

/// The packet outcomes (verdicts) that the seeds must cover. `Vote` is a counted ack, and `QuorumQuiet` one
/// that completes a quorum without waking the process. The packet fixture tests cover the verdicts for
/// concurrent programs, for unknown keys and for oversized or overlapping batches.
const REQUIRED_VERDICTS: [Verdict; 18] = [
    Verdict::PassMessage,
    Verdict::PassFrozen,
    Verdict::PassViewNew,
    Verdict::PassGap,
    Verdict::PassLogFull,
    Verdict::DropChecksum,
    Verdict::DropViewOld,
    Verdict::DropSource,
    Verdict::DropTag,
    Verdict::DropNotDurable,
    Verdict::DropLogged,
    Verdict::DropCommit,
    Verdict::DropVote,
    Verdict::DropVoteStale,
    Verdict::DropQuorumQuiet,
    Verdict::PassQuorum,
    Verdict::TxAck,
    Verdict::TxAckRepeated,
];

/// Runs seeds until one fails. Returns the passing outcomes and the lowest failing one.
fn run(
    seeds: std::ops::Range<u64>,
    setting: impl Fn(u64) -> Setting + Sync,
) -> (Vec<Outcome>, Option<Outcome>) {
    let next = AtomicU64::new(seeds.start);
    let outcomes = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let outcome = run_seed(seed, &setting(seed));
                    if outcome.violation.is_some() {
                        next.store(seeds.end, Ordering::Relaxed);
                    }
                    outcomes.lock().unwrap().push(outcome);
                }
            });
        }
    });
    let (failed, clean) = outcomes.into_inner().unwrap().into_iter().partition(|o| o.violation.is_some());
    let failed: Vec<_> = failed;
    (clean, failed.into_iter().min_by_key(|outcome| outcome.seed))
}

/// Counts this process's BPF descriptors and mappings.
fn bpf_objects() -> usize {
    let open = std::fs::read_dir("/proc/self/fd").unwrap();
    let targets = open.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let open = targets.filter(|target| target.to_string_lossy().contains("bpf")).count();
    let mapped = std::fs::read_to_string("/proc/self/maps").unwrap();
    open + mapped.lines().filter(|line| line.contains("bpf")).count()
}

#[test]
fn model_and_bytecode_agree() {
    if !isolated() || !electrode_testkit::has_root!() {
        return;
    }
    assert_eq!(bpf_objects(), 0, "nothing is loaded yet");
    // Every fourth seed gets a fixed group size, cycling from 2 to 7. The other seeds draw a random size.
    let replicas = |seed: u64| (seed % 4 == 3).then_some(2 + seed as usize / 4 % 6);
    let (clean, failed) = run(0..seed_count(), |seed| Setting {
        replicas: replicas(seed),
        programs: Programs::Compare,
        faults_ms: Some(FAULTS_MS),
        ..Setting::default()
    });
    if let Some(outcome) = failed {
        let size = replicas(outcome.seed).map(|n| format!(" --replicas {n}")).unwrap_or_default();
        panic!(
            "seed {}{size} --faults-ms {FAULTS_MS}: {}",
            outcome.seed,
            outcome.violation.expect("the seed failed")
        );
    }
    let mut coverage = Coverage::default();
    clean.iter().for_each(|outcome| coverage += outcome.coverage);
    assert_eq!(clean.len() as u64, seed_count());
    let verdicts: BTreeSet<_> = clean.iter().flat_map(|outcome| outcome.verdicts.keys().copied()).collect();
    let missing: Vec<_> = REQUIRED_VERDICTS.iter().filter(|verdict| !verdicts.contains(verdict)).collect();
    assert!(missing.is_empty(), "no seed reached {missing:?}");
    assert!(
        coverage[Case::ProcessStart] > 5 * seed_count() && coverage[Case::View] > seed_count(),
        "insufficient coverage: {coverage:?}"
    );
    assert_eq!(bpf_objects(), 0, "programs or maps leaked");
}

#[test]
fn planted_bugs_are_detected_with_bytecode() {
    if !isolated() || !electrode_testkit::has_root!() {
        return;
    }
    // A5 appends in user space without pausing the kernel's fast path, A6 commits without a quorum, and B1
    // votes with the wrong last normal view. The default test tier starts at a seed that is known to expose
    // each bug.
    for (bug, seed) in [
        (PlantedBug::AppendWhileGateOpen, 0),
        (PlantedBug::CommitOnSingleAck, 6),
        (PlantedBug::ViewFromLastEntry, 0),
    ] {
        let setting = Setting { plants: bug.into(), programs: Programs::Bytecode, ..Setting::default() };
        let (_, failed) = run(by_tier(seed, 0)..SEEDS_PER_BUG, |_| setting);
        let outcome = failed.unwrap_or_else(|| panic!("{bug} went unnoticed in {SEEDS_PER_BUG} seeds"));
        println!("{bug}: seed {}: {}", outcome.seed, outcome.violation.expect("the seed failed"));
    }
    assert_eq!(bpf_objects(), 0, "an aborted run leaked programs or maps");
}
