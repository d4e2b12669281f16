//! Race scenarios for the leader's ack counting, and tests that they detect each planted bug.
//!
//! `DropVote*` are the verdicts for an ack that completes no quorum. An ack that completes one gets
//! `PassQuorum` if it wakes user space, else `DropQuorumQuiet`.

use super::super::{PlantedBug, assert_caught};
use super::Step::{Begin, LeadAgain, Recount, Sleep};
use super::{Scenario, ack, forged_ack};
use crate::abi::Verdict::{
    DropQuorumQuiet, DropVote, DropVoteRepeated, DropVoteStale, PassFrozen, PassQuorum,
};

fn one_round() -> Scenario {
    Scenario {
        name: "three members ack a round with threshold 2",
        window: 1,
        setup: &[Begin { op: 1, threshold: 2 }],
        acks: [vec![ack(1, 1), ack(2, 1)], vec![ack(3, 1)]],
        script: &[Sleep, Recount],
        preemptions: Some(2),
        expected: &[DropVote, DropVoteRepeated, DropQuorumQuiet, PassQuorum],
    }
}

fn duplicate_acks() -> Scenario {
    Scenario {
        name: "three acks from one member do not reach threshold 2",
        window: 1,
        setup: &[Begin { op: 1, threshold: 2 }],
        acks: [vec![ack(1, 1), ack(1, 1)], vec![ack(1, 1)]],
        script: &[Recount],
        preemptions: Some(3),
        expected: &[DropVote, DropVoteRepeated],
    }
}

fn out_of_order() -> Scenario {
    Scenario {
        name: "a member's acks of two rounds overtake each other",
        window: 2,
        setup: &[Begin { op: 1, threshold: 2 }, Begin { op: 2, threshold: 2 }],
        acks: [vec![ack(1, 2), ack(2, 1)], vec![ack(1, 1)]],
        script: &[Recount],
        preemptions: Some(3),
        expected: &[DropVote, DropQuorumQuiet],
    }
}

fn slot_reuse() -> Scenario {
    Scenario {
        name: "a slot goes to the next round while the old one's acks arrive",
        window: 1,
        setup: &[Begin { op: 1, threshold: 1 }],
        acks: [vec![ack(1, 1), ack(1, 2)], vec![ack(2, 1)]],
        script: &[Recount, Begin { op: 2, threshold: 2 }],
        preemptions: Some(2),
        expected: &[DropVote, DropVoteRepeated, DropVoteStale, DropQuorumQuiet],
    }
}

fn forged_early_ack() -> Scenario {
    Scenario {
        name: "a forged ack arrives while its round is published",
        acks: [vec![ack(2, 1), forged_ack(1, 2)], vec![ack(1, 1)]],
        ..slot_reuse()
    }
}

fn new_epoch() -> Scenario {
    Scenario {
        name: "the leader leads again while acks of its previous epoch arrive",
        window: 1,
        setup: &[Begin { op: 1, threshold: 2 }],
        acks: [vec![ack(1, 1), ack(1, 2)], vec![ack(2, 1)]],
        script: &[LeadAgain, Begin { op: 1, threshold: 2 }],
        preemptions: Some(2),
        expected: &[DropVote, DropVoteStale, DropQuorumQuiet, PassFrozen],
    }
}

#[test]
fn round_completes_once_with_distinct_members() {
    [one_round(), duplicate_acks()].iter().for_each(Scenario::assert_sound);
}

#[test]
fn match_index_survives_reordering() {
    out_of_order().assert_sound();
}

#[test]
fn ack_counts_only_in_its_round() {
    [slot_reuse(), forged_early_ack()].iter().for_each(Scenario::assert_sound);
}

#[test]
fn acks_of_old_epoch_do_not_count() {
    new_epoch().assert_sound();
}

#[test]
fn l1_relaxed_round_publish_is_detected() {
    assert_caught(forged_early_ack().explore(PlantedBug::RoundRelaxed), "L3");
}

#[test]
fn l1_publish_before_threshold_is_detected() {
    assert_caught(forged_early_ack().explore(PlantedBug::RoundPublishedFirst), "L3");
}

#[test]
fn l1_missing_invalidation_is_detected() {
    assert_caught(slot_reuse().explore(PlantedBug::RoundNotInvalidated), "L3");
}

#[test]
fn a8_ack_without_cas_is_detected() {
    assert_caught(one_round().explore(PlantedBug::AckWithoutCas), "L3");
    assert_caught(new_epoch().explore(PlantedBug::AckWithoutCas), "C4");
}

#[test]
fn l2_match_index_without_cas_is_detected() {
    assert_caught(out_of_order().explore(PlantedBug::MatchIndexWithoutCas), "L2");
}

#[test]
fn l8_epoch_reuse_is_detected() {
    assert_caught(new_epoch().explore(PlantedBug::SameEpoch), "L2");
}

#[test]
fn lost_wake_up_is_detected() {
    for bug in [PlantedBug::MissingFence, PlantedBug::CasWithoutBarrier] {
        assert_caught(one_round().explore(bug), "a wake-up was lost");
    }
}
