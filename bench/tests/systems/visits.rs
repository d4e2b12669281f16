//! Correctness tests for the systems of `scripts/bench --visits`.

use bench::visits::{Spec, System, WriteTarget, measure, measure_with};
use clap::ValueEnum;
use electrode_replica::Durability;
use electrode_testkit::require_root;
use paxos_demo::lab::stop::Stop;

#[test]
fn every_system_counts_visits_exactly_once() {
    require_root!();
    for system in System::value_variants() {
        for (target, durability) in [
            (WriteTarget::Leader, Durability::Memory),
            (WriteTarget::Leader, Durability::Disk),
            (WriteTarget::Follower, Durability::Process),
        ] {
            if system.unavailable_reason(target).is_some() {
                continue;
            }
            let spec = Spec { system: *system, members: 3, writers: 4, at: target, seconds: 0.2, repeat: 0 };
            let measured = measure_with(&spec, durability, &Stop::default())
                .unwrap_or_else(|error| panic!("{system:?}: {error}"));
            assert_eq!(measured.history.problems, Vec::<String>::new(), "{system:?} {target:?}");
            assert_eq!(measured.run.errors, 0);
            assert_ne!(measured.history.len(), 0, "{system:?} {target:?}");
        }
    }
}

#[test]
fn interrupted_run_returns_error() {
    require_root!();
    let stop = Stop::default();
    stop.request();
    let spec = Spec {
        system: System::Udp,
        members: 3,
        writers: 4,
        at: WriteTarget::Leader,
        seconds: 60.0,
        repeat: 0,
    };
    let error = measure(&spec, &stop).unwrap_err().to_string();
    assert!(error.contains("interrupted"), "{error}");
}
