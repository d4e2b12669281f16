//! The specification of the fast path: a small transition system, model-checked exhaustively.
//!
//! It is written from `paper-notes/rules.md` and shares no code with the implementation. Read it in this order:
//! [`state`] (kernel and user-space state), [`network`] (messages), [`kernel`] (rules F0 to F9, U1, U2),
//! [`process`] (U3 to U8, L1 to L11, D3, D4), [`specification`] (actions), [`properties`] (C1 to C8).
//! [`bounds`] limits the state space. [`planted_bugs`] breaks one rule at a time, which must violate a
//! property.
//!
//! The model makes these abstractions:
//!
//! - *The network* is a set that only grows. A message is delivered in any order, repeatedly, or never.
//! - *Commit numbers* are not sent. A leader commits as soon as the sent acks allow; a real leader
//!   commits a prefix of that. [`properties::C1_KEPT`] directly checks what followers would apply.
//! - *Values* are identified by their proposer. There are no clients, sessions or payloads.
//! - *StartViewChange* is merged into DoViewChange, which carries the same information.
//! - *Time* is absent: any replica may suspect its leader or crash at any moment, so liveness is
//!   not checked. Read leases have a separate model ([`lease`]).
//! - *Reads* change no state. Follower reads have a separate model ([`quorum_read`]).
//! - *Voters* are fixed. Membership changes have a separate model ([`voters`]).
//! - *`process` mode* has a separate model ([`power_loss`]).
//! - *Each view has one leader epoch*: a leader does not disable and re-enable its fast path within a view.

mod bounds;
mod clocks;
mod cluster_id;
mod kernel;
mod lease;
mod network;
mod planted_bugs;
mod power_loss;
mod process;
mod properties;
mod quorum_read;
mod specification;
mod state;
mod voters;

use std::fmt::Debug;
use std::hash::Hash;

use bounds::Bounds;
use electrode_testkit::{by_tier, is_release_tier};
use planted_bugs::{EXPECTED, Expected};
use properties::C1_KEPT;
use specification::Specification;
use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// Checks all properties of the specification within `bounds`.
fn assert_holds(name: &str, bounds: Bounds) {
    print!("{name}: ");
    search(Specification { bounds });
}

/// Checks all properties of `model`. The default test tier limits the search to the states nearest to the
/// initial one. If it hits that limit, it checks only the invariants, and not the reachability properties.
fn search<M>(model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let (properties, states_max) = (model.properties(), by_tier(200_000, usize::MAX));
    let checker = model.checker().target_state_count(states_max).spawn_bfs().join();
    println!("{} states, at most {} steps", checker.unique_state_count(), checker.max_depth() - 1);
    if checker.state_count() < states_max {
        return checker.assert_properties();
    }
    for invariant in properties.iter().filter(|property| property.expectation == Expectation::Always) {
        let steps = checker.discovery(invariant.name).map(|path| path.into_actions());
        assert_eq!(steps, None, "these steps violate \"{}\"", invariant.name);
    }
}

/// Returns the shortest counterexample to `property`, optionally limited to `steps` actions.
fn counterexample<M>(model: M, property: &'static str, steps: Option<usize>) -> Option<Vec<M::Action>>
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Hash + PartialEq + Send + Sync,
    M::Action: Clone + PartialEq,
{
    let mut checker = model.checker().finish_when(HasDiscoveries::AnyOf([property].into()));
    if let Some(steps) = steps {
        // Add one because the depth counts states instead of steps, and one because the checker does not
        // evaluate the states at the maximum depth.
        checker = checker.target_max_depth(steps + 2);
    }
    checker.spawn_bfs().join().discovery(property).map(|path| path.into_actions())
}

#[test]
fn holds_with_loss_duplication_and_reordering() {
    assert_holds("three replicas, two ops, two views", Bounds::SMALL);
    assert_holds("and a third view, slow path, state transfer", Bounds::ALL_LOG_PATHS);
    assert_holds("one slot", Bounds::ONE_SLOT);
    assert_holds("five replicas", Bounds::FIVE);
}

#[test]
fn holds_with_preempted_programs() {
    assert_holds("programs on two CPUs", Bounds::PREEMPTION);
}

#[test]
fn holds_when_memory_is_lost() {
    assert_holds("a crash", Bounds { slow_path: true, state_transfer: true, ..Bounds::CRASHES });
    assert_holds("a crash, three views, one op", Bounds { views: 3, ops: 1, ..Bounds::CRASHES });
}

#[test]
fn holds_when_unsynced_writes_are_lost() {
    assert_holds("two crashes, disk", Bounds::DISK);
    assert_holds("an older copy of a disk, one op", Bounds { ops: 1, ..Bounds::ROLLBACK });
}

#[test]
#[ignore = "minutes, and more memory: see paper-notes/safety.md"]
fn holds_with_larger_bounds() {
    assert_holds("two crashes", Bounds { restarts: 2, ..Bounds::CRASHES });
    assert_holds("a crash, three views", Bounds { views: 3, ..Bounds::CRASHES });
    assert_holds("a crash, three views, disk", Bounds { views: 3, restarts: 1, ..Bounds::DISK });
    assert_holds("an older copy of a disk", Bounds::ROLLBACK);
    assert_holds(
        "five replicas, three views, one op",
        Bounds { replicas: 5, ops: 1, views: 3, ..Bounds::SMALL },
    );
}

/// Each planted bug violates its property within the recorded number of steps. The release tier also checks that no shorter
/// path does, and that the bug loses a committed op.
#[test]
fn planted_bugs_are_detected() {
    for Expected { bug, bounds, violation: (property, steps), steps_to_loss: lost } in EXPECTED {
        let claims =
            [Some((*property, *steps)), lost.filter(|_| is_release_tier()).map(|steps| (C1_KEPT, steps))];
        for (property, steps) in claims.into_iter().flatten() {
            let within = |steps| counterexample(Specification { bounds: *bounds }, property, Some(steps));
            let Some(path) = within(steps) else {
                panic!("{bug:?} is not noticed by \"{property}\" within {steps} steps");
            };
            println!("{bug:?}: {property}");
            path.iter().for_each(|action| println!("    {action:?}"));
            if is_release_tier() {
                let shorter = within(steps - 1).map(|path| path.len());
                assert_eq!(shorter, None, "{bug:?} is noticed by \"{property}\" sooner");
            }
        }
    }
}
