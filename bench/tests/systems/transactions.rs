//! SmallBank and TATP are serializable, whoever answers their reads.

use crate::privileged::privileged;
use bench::transactions::{Spec, System, Workload, measure};
use clap::ValueEnum;
use electrode_testkit::by_tier;
use paxos_demo::stop::Stop;

/// So few rows that transactions meet all the time.
fn crowded(system: System, workload: Workload) -> Spec {
    Spec {
        system,
        workload,
        members: 3,
        clients: 8,
        owners: 4,
        each: by_tier(150, 300),
        checks: true,
        repeat: 0,
    }
}

#[test]
fn transactions_are_serializable_and_aborts_are_counted() {
    if !privileged("transactions_are_serializable_and_aborts_are_counted") {
        return;
    }
    let can_answer = electrode::probe::kernel_version().is_some_and(|version| version >= (6, 6));
    for &workload in Workload::value_variants() {
        for &system in System::value_variants() {
            let run = measure(&crowded(system, workload), &Stop::default()).unwrap();
            assert_eq!((run.transactions, &run.problem), (by_tier(1200, 2400), &None), "{run:?}");
            assert!(run.aborts > 0, "{run:?}");
            assert_eq!(run.by_kernel > 0, system == System::Kernel && can_answer, "{run:?}");
        }
    }
}

#[test]
fn commits_that_name_no_versions_are_noticed() {
    if !privileged("commits_that_name_no_versions_are_noticed") {
        return;
    }
    for &workload in Workload::value_variants() {
        let run =
            measure(&Spec { checks: false, ..crowded(System::Kernel, workload) }, &Stop::default()).unwrap();
        assert!(run.problem.as_ref().is_some_and(|problem| problem.contains("serial execution")), "{run:?}");
    }
}
