//! Unit tests of the fast path's rules. The packet fixtures cover the admission checks.

use super::*;
use crate::types::ReplicaSet;
use crate::wire::{Batch, Origin};
use crate::words::{self, GateWord};
use proptest::prelude::*;

fn ack(sender: u8, last: u64, round_tag: u64) -> Header {
    let origin = Origin { group: 7, config_hash: 8, sender: Some(ReplicaId(sender)), incarnation: 11 };
    let batch = Batch {
        view: View(3),
        first: OpNumber(last),
        last: OpNumber(last),
        round_tag,
        leader_epoch: Epoch(5),
    };
    origin.prepare_ok(&batch, Some(ReplicaId(0)), 0)
}

fn round(last: u64, bits: u32, voters: u32, threshold: u32) -> RoundState {
    RoundState {
        vote: words::ack_word(Epoch(5), OpNumber(last)) | u64::from(bits),
        op: OpNumber(last),
        view: View(3),
        round_tag: 99,
        voters: ReplicaSet::from_mask(voters),
        threshold,
    }
}

#[test]
fn f2_gate_state_determines_admitted_kinds() {
    use GateState::{Follow, Frozen, Lead};
    let admitted = |kind| [Frozen, Follow, Lead].map(|state| admit_gate(kind, state).is_ok());
    assert_eq!(admitted(Kind::Prepare), [false, true, false]);
    assert_eq!(admitted(Kind::Commit), [false, true, false]);
    assert_eq!(admitted(Kind::PrepareOk), [false, false, true]);
    assert_eq!(admitted(Kind::Message), [true, true, true]);
}

#[test]
fn ipv4_address_equals_its_mapped_form() {
    assert!(same_address("10.0.0.2:9000".parse().unwrap(), "[::ffff:10.0.0.2]:9000".parse().unwrap()));
}

#[test]
fn f5_f6_f8_append_decisions() {
    use Append::*;
    for (first, last, expected) in [
        (11, 11, New),
        (11, 14, New),
        (10, 10, Duplicate),
        (2, 4, Duplicate),
        (12, 12, Gap),
        (10, 11, Overlap),
    ] {
        assert_eq!(position(OpNumber(10), OpNumber(first), OpNumber(last)), expected);
    }
    let slot = |epoch, released| {
        check_slot(Epoch(5), SlotTag { epoch: Epoch(epoch), last: OpNumber(3) }, OpNumber(released))
    };
    assert_eq!((slot(5, 3), slot(5, 2)), (New, Full));
    assert_eq!(slot(4, 2), New, "older epochs were drained");
    assert_eq!(duplicate(OpNumber(9), None), Duplicate);
    assert_eq!([8, 9].map(|last| duplicate(OpNumber(last), Some(OpNumber(8)))), [Duplicate, NotDurable]);
}

#[test]
fn f8_duplicate_needs_same_epoch() {
    let loaded = GateWord { state: GateState::Follow, busy: false, epoch: Epoch(5), op: OpNumber(10) };
    assert!(still_open(loaded, GateWord { op: OpNumber(12), busy: true, ..loaded }));
    assert!(!still_open(loaded, GateWord { epoch: Epoch(6), ..loaded }));
    assert!(!still_open(loaded, GateWord { state: GateState::Frozen, ..loaded }));
    assert!(!still_open(loaded, GateWord { state: GateState::Lead, ..loaded }));
}

#[test]
fn l3_exactly_one_ack_completes() {
    let decide = |bits, sender| ack_decision(&round(7, bits, 0b111110, 2), Epoch(5), &ack(sender, 7, 99));
    assert_eq!(decide(0, 1).unwrap().tally, QuorumStatus::Below);
    assert_eq!(decide(0b10, 2).unwrap().tally, QuorumStatus::Completes);
    assert_eq!(decide(0b110, 3).unwrap().tally, QuorumStatus::Above);
    assert_eq!(decide(0b10, 1), Err(Verdict::DropVoteRepeated));
    assert_eq!(decide(0, 0), Err(Verdict::DropVoteRepeated), "not a voter of this round");
    assert_eq!(senders_after(decide(0b10, 2)), 0b110);
    let never = ack_decision(&round(7, 0, 0b110, 0), Epoch(5), &ack(1, 7, 99)).unwrap();
    assert_eq!(never.tally, QuorumStatus::Above, "threshold zero is never reached");
}

fn senders_after(decision: Result<AckDecision, Verdict>) -> u32 {
    words::ack_senders(decision.unwrap().word).mask()
}

proptest! {
    /// Compares F5 with a definition in terms of individual ops.
    #[test]
    fn position_agrees_with_sets_of_ops(tail in 0u64..12, first in 1u64..12, len in 0u64..5) {
        let last = first + len;
        let held = (first..=last).filter(|op| *op <= tail).count() as u64;
        let expected = if held == len + 1 {
            Append::Duplicate
        } else if held > 0 {
            Append::Overlap
        } else if (tail + 1..first).next().is_none() {
            Append::New
        } else {
            Append::Gap
        };
        prop_assert_eq!(position(OpNumber(tail), OpNumber(first), OpNumber(last)), expected);
    }

    /// Merging takes the maximum, so the order of packets does not matter, and an older epoch never overwrites a newer one.
    #[test]
    fn merge_is_order_independent(seen in proptest::collection::vec((1u16..4, 0u64..9), 1..8), start in 0usize..8) {
        let merge = |word: u64, &(e, op): &(u16, u64)| {
            merge_max(word, Epoch(e), OpNumber(op)).unwrap_or(word)
        };
        let forwards = seen.iter().fold(0, merge);
        let start = start % seen.len();
        let rotated = seen[start..].iter().chain(&seen[..start]).fold(0, merge);
        prop_assert_eq!(forwards, rotated);
        let newest = seen.iter().max().unwrap();
        prop_assert_eq!(forwards, words::tagged(Epoch(newest.0), OpNumber(newest.1)));
    }

    /// For any sequence of acks, only the ack that reaches the threshold completes the round.
    #[test]
    fn a_round_completes_once(senders in proptest::collection::vec(0u8..6, 0..20), threshold in 1u32..5) {
        let mut state = round(7, 0, 0b111110, threshold);
        let (mut completed, mut counted) = (0, ReplicaSet::EMPTY);
        for sender in senders {
            if let Ok(decision) = ack_decision(&state, Epoch(5), &ack(sender, 7, 99)) {
                prop_assert!(!counted.contains(ReplicaId(sender)), "counted twice");
                counted = counted.with(ReplicaId(sender));
                state.vote = decision.word;
                completed += u32::from(decision.tally == QuorumStatus::Completes);
            }
        }
        prop_assert_eq!(completed, u32::from(counted.len() as u32 >= threshold));
        prop_assert_eq!(words::ack_senders(state.vote), counted);
    }
}
