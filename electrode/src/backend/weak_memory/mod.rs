//! Checks the memory that user space shares with the kernel programs under the C11 memory model, with loom.
//! This covers the gate that enables the programs, their log, and the acks of each broadcast (round).
//!
//! The production user-space code ([`super::shared`] and the leader's recount) runs on one thread.
//! Transcriptions of the kernel programs, which use [`crate::rules`], process three packets on two other
//! threads. Unlike the explorer in `crate::model`, loom does not assume sequential consistency. Every
//! [`PlantedBug`] must be detected.
//!
//! Not covered: frame parsing, checksums, grace periods, and the shared atomics for the commit number, leader
//! liveness, last durable op and lease.

mod follower;
mod leader;
mod memory;
mod program;
mod read_cache;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// A planted bug, which weakens one access or omits one rule.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum PlantedBug {
    /// No bug.
    None,
    /// F7: the CAS that publishes a slot lacks release ordering.
    PublishRelaxed,
    /// F7, A1: the tail is raised before the slot is filled.
    PublishBeforeFill,
    /// U2: user space loads the gate word without acquire ordering.
    DrainRelaxed,
    /// U1, P12: user space reopens the gate while a program holds the busy bit.
    BusyIgnored,
    /// F0: a program loads the gate word without acquire ordering.
    GateRelaxed,
    /// F0, P8: a duplicate is acknowledged without rechecking the gate.
    DuplicateUnchecked,
    /// F6: user space stores `released` without release ordering.
    ReleaseRelaxed,
    /// F6, A11: a slot is reused before it is released.
    ReuseUnreleased,
    /// A program's CAS acquires and releases, but is not a full barrier.
    CasWithoutBarrier,
    /// User space leaves its fences out.
    MissingFence,
    /// L1: the ack word (a round's ack bitmap) is published without release ordering.
    RoundRelaxed,
    /// L1: the ack word is published before the round's fields are written.
    RoundPublishedFirst,
    /// L1: the round's fields are written while the old ack word is valid.
    RoundNotInvalidated,
    /// L2, A8: ack bits are set by a plain OR.
    AckWithoutCas,
    /// L2: a match index is written by a plain store instead of a CAS.
    MatchIndexWithoutCas,
    /// L8: the gate reopens with the same epoch.
    SameEpoch,
}

struct ExplorationStats {
    executions: u64,
}

/// Calls `run` for every interleaving with at most `preemptions` preemptions. `Err` describes the first violation.
///
/// Each `expected` outcome must occur in some execution, to show that the scenario covers it.
fn explore<T: Ord + Debug + Send + 'static>(
    preemptions: Option<usize>,
    expected: &[T],
    run: impl Fn() -> Vec<T> + Send + Sync + 'static,
) -> Result<ExplorationStats, String> {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = preemptions;
    builder.max_branches = 10_000;
    let executions = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&executions);
    let outcomes = Arc::new(Mutex::new(BTreeSet::new()));
    let collector = Arc::clone(&outcomes);
    let checked = catch_unwind(AssertUnwindSafe(|| {
        builder.check(move || {
            counter.fetch_add(1, Ordering::Relaxed);
            let outcomes = run();
            collector.lock().unwrap().extend(outcomes);
        });
    }));
    let executions = executions.load(Ordering::Relaxed);
    match checked {
        Ok(()) => {
            let seen = outcomes.lock().unwrap();
            assert!(
                expected.iter().all(|outcome| seen.contains(outcome)),
                "expected {expected:?}, saw {seen:?}"
            );
            Ok(ExplorationStats { executions })
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
            Err(format!("after {executions} executions: {}", text.unwrap_or_else(|| "a panic".into())))
        }
    }
}

/// Fails unless the exploration found a violation of `rule`.
#[track_caller]
fn assert_caught(explored: Result<ExplorationStats, String>, rule: &str) {
    match explored {
        Ok(explored) => panic!("not detected in {} executions", explored.executions),
        Err(violation) => assert!(violation.contains(rule), "another rule fired: {violation}"),
    }
}

/// Fails if the exploration found a violation, and otherwise prints the number of executions.
#[track_caller]
fn assert_sound(name: &str, explored: Result<ExplorationStats, String>) {
    let ExplorationStats { executions } = explored.unwrap_or_else(|violation| panic!("{name}: {violation}"));
    println!("{name}: {executions} executions");
}

/// Results collected from several threads. Their order does not matter, so this is not a loom mutex.
type Results<T> = Arc<Mutex<Vec<T>>>;
