//! Serializability tests for SmallBank and TATP on every read path.

use bench::transactions::{Spec, System, Workload, measure};
use clap::ValueEnum;
use electrode_testkit::{by_tier, require_root};
use paxos_demo::lab::stop::Stop;

/// Uses few rows, so that transactions conflict often.
fn contended(system: System, workload: Workload) -> Spec {
    Spec {
        system,
        workload,
        members: 3,
        clients: 8,
        owners: 4,
        per_client: by_tier(150, 300),
        validate: true,
        repeat: 0,
    }
}

#[test]
fn transactions_are_serializable_and_aborts_are_counted() {
    require_root!();
    let has_read_cache = electrode::probe::kernel_version().is_some_and(|version| version >= (6, 6));
    for &workload in Workload::value_variants() {
        for &system in by_tier(&[System::Kernel][..], System::value_variants()) {
            let run = measure(&contended(system, workload), &Stop::default()).unwrap();
            assert_eq!((run.transactions, &run.problem), (by_tier(1200, 2400), &None), "{run:?}");
            assert!(run.aborts > 0, "{run:?}");
            assert_eq!(run.kernel_reads > 0, system == System::Kernel && has_read_cache, "{run:?}");
        }
    }
}

#[test]
fn check_detects_unvalidated_commits() {
    require_root!();
    for &workload in Workload::value_variants() {
        let run = measure(&Spec { validate: false, ..contended(System::Kernel, workload) }, &Stop::default())
            .unwrap();
        assert!(run.problem.as_ref().is_some_and(|problem| problem.contains("serial execution")), "{run:?}");
    }
}
