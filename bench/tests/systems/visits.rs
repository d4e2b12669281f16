//! The systems of `scripts/bench --visits`: three members in this process, every answer checked.

use crate::privileged::privileged;
use bench::visits::{Place, Spec, System, measure};
use clap::ValueEnum;
use paxos_demo::stop::Stop;

#[test]
fn every_system_counts_every_visit_once_on_every_member() {
    if !privileged("every_system_counts_every_visit_once_on_every_member") {
        return;
    }
    for system in System::value_variants() {
        for at in [Place::Leader, Place::Follower] {
            if system.obstacle(at).is_some() {
                continue;
            }
            let spec = Spec { system: *system, members: 3, writers: 4, at, seconds: 0.2, repeat: 0 };
            let measured =
                measure(&spec, &Stop::default()).unwrap_or_else(|error| panic!("{system:?}: {error}"));
            assert_eq!(measured.ledger.problems, Vec::<String>::new(), "{system:?} {at:?}");
            assert_eq!(measured.run.errors, 0);
            assert!(measured.ledger.len() > 50, "{system:?} {at:?}: {} answers", measured.ledger.len());
        }
    }
}

#[test]
fn whoever_is_interrupted_gets_no_figures() {
    if !privileged("whoever_is_interrupted_gets_no_figures") {
        return;
    }
    let stop = Stop::default();
    stop.request();
    let spec =
        Spec { system: System::Udp, members: 3, writers: 4, at: Place::Leader, seconds: 60.0, repeat: 0 };
    let error = measure(&spec, &stop).unwrap_err().to_string();
    assert!(error.contains("interrupted"), "{error}");
}
