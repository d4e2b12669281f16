//! Explores acks that race with a leader that steps down, or reuses the slot in which it counts the acks of a
//! broadcast (round). Covers rules L1 to L3 and L8.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::super::tests::{self, EPOCH};
use super::super::{Kernel, Outcome, PlantedBugs, Round, Run};
use super::{Coverage, UserSpace, World, assert_caught, explore};
use crate::abi::Verdict;
use crate::types::{OpNumber, ReplicaSet};
use crate::wire;
use crate::words::{self, GateState, GateWord};

/// The ops of two rounds that share a slot, because the window has four slots.
const OLD: u64 = 1;
const NEW: u64 = 5;
const VOTERS: u32 = 0b110;

/// One access of user space to the shared memory.
#[derive(Copy, Clone, Debug, Hash)]
enum UserStep {
    /// L1: invalidates the round's ack word.
    Invalidate,
    /// L1: writes the round's fields, in two steps.
    WriteOp,
    WriteVoters,
    /// L1: publishes an empty ack bitmap for the new round.
    Publish,
    /// L8: steps down and leads again, in three steps.
    Freeze,
    ResetMatchIndex(usize),
    OpenNext,
}

use UserStep::*;

#[derive(Clone, Hash)]
struct Checker {
    script: Vec<UserStep>,
    /// The quorum thresholds of the old and the new round.
    thresholds: [u32; 2],
    /// The mask of peers that sent an ack, by op.
    sent: BTreeMap<u64, u32>,
    /// The number of times that each op's round was reported complete.
    completed: BTreeMap<u64, u32>,
}

impl UserSpace for Checker {
    fn next(&self) -> Option<&(impl Debug + ?Sized)> {
        self.script.last()
    }

    fn step(&mut self, kernel: &mut Kernel) -> Result<(), String> {
        let threshold = self.thresholds[1];
        let gate = kernel.gate();
        let round = kernel.round_mut(OpNumber(NEW));
        let fresh = tests::prepare(3, NEW, NEW);
        match self.script.pop().expect("an action is left") {
            Invalidate => round.vote = 0,
            WriteOp => *round = Round { op: NEW, round_tag: fresh.round_tag, ..round.clone() },
            WriteVoters => *round = Round { voters: VOTERS, threshold, ..round.clone() },
            Publish => round.vote = words::ack_word(EPOCH, OpNumber(NEW)),
            Freeze => assert!(kernel.swap_gate(gate, GateWord { state: GateState::Frozen, ..gate })),
            ResetMatchIndex(peer) => kernel.control.acked[peer] = 0,
            OpenNext => {
                let opened = GateWord { state: GateState::Lead, epoch: gate.epoch.next(), ..gate };
                assert!(kernel.swap_gate(gate, opened));
            }
        }
        Ok(())
    }

    fn on_outcome(&mut self, run: &Run, outcome: &Outcome) -> Result<(), String> {
        // Both verdicts mean that the ack completed a quorum, with or without waking user space.
        if matches!(outcome.verdict, Verdict::PassQuorum | Verdict::DropQuorumQuiet) {
            let (ack, _) = wire::parse(&run.frame()[42..]).map_err(|e| format!("ack: {e}"))?;
            *self.completed.entry(ack.last.get()).or_default() += 1;
        }
        Ok(())
    }

    /// Checks C4: every ack bit has a matching ack, and a round completes once, at its threshold.
    fn finish(&self, kernel: &Kernel) -> Result<(), String> {
        let ack_word = kernel.rounds[(NEW & 3) as usize].vote;
        for (op, threshold) in [OLD, NEW].into_iter().zip(self.thresholds) {
            let sent = ReplicaSet::from_mask(self.sent.get(&op).copied().unwrap_or_default());
            let completed = self.completed.get(&op).copied().unwrap_or_default();
            if completed > u32::from(sent.len() as u32 >= threshold) {
                return Err(format!("L3: op {op} with acks of {sent:?} was completed {completed} times"));
            }
            if !words::ack_word_is_for(ack_word, EPOCH, OpNumber(op)) {
                continue;
            }
            let bits = words::ack_senders(ack_word);
            if !bits.difference(sent).is_empty() {
                return Err(format!("C4: op {op} has ack bits of {bits:?}, only {sent:?} acknowledged it"));
            }
            if completed != u32::from(bits.len() as u32 >= threshold) {
                return Err(format!("L3: op {op} with ack bits of {bits:?} was completed {completed} times"));
            }
        }
        for peer in 1..=2 {
            let acked = words::op_in_epoch(kernel.control.acked[peer], kernel.gate().epoch);
            let sent = self.sent.iter().filter(|(_, senders)| *senders >> peer & 1 == 1);
            let best = sent.map(|(op, _)| *op).max().unwrap_or_default();
            let expected = if kernel.gate().epoch == EPOCH { best } else { 0 };
            // The match index may be lower if the ack arrived before its round was published. A later ack corrects that.
            if acked.0 > expected {
                return Err(format!("L2: {peer} acked up to {expected}, the match index is {acked}"));
            }
        }
        Ok(())
    }
}

/// Explores every pair of acks against `script`, with the planted `bugs` enabled. All acks belong to `EPOCH` and view 3.
fn search(script: &[UserStep], thresholds: [u32; 2], bugs: PlantedBugs) -> Result<Coverage, String> {
    let acks = [(1, OLD), (2, OLD), (1, NEW), (2, NEW)];
    let mut coverage = Coverage::default();
    for (i, a) in acks.iter().enumerate() {
        for b in &acks[i..] {
            let mut kernel = tests::kernel(0, false);
            tests::open_round(&mut kernel, &tests::prepare(3, OLD, OLD), VOTERS, thresholds[0]);
            kernel.plants = bugs;
            kernel.control.ring_on_quorum = 1;
            let mut sent = BTreeMap::new();
            for (sender, op) in [a, b] {
                *sent.entry(*op).or_default() |= 1 << sender;
            }
            let frames: Vec<_> =
                [a, b].map(|(sender, op)| tests::ack_frame(*sender, &tests::prepare(3, *op, *op))).to_vec();
            let mut script = script.to_vec();
            script.reverse();
            let user = Checker { script, thresholds, sent, completed: BTreeMap::new() };
            explore(World::new(kernel, &frames, user), &mut coverage)
                .map_err(|trace| format!("{a:?} {b:?}\n{trace}"))?;
        }
    }
    Ok(coverage)
}

const REUSE: [UserStep; 4] = [Invalidate, WriteOp, WriteVoters, Publish];
const STEP_DOWN: [UserStep; 4] = [Freeze, ResetMatchIndex(1), ResetMatchIndex(2), OpenNext];

#[test]
fn ack_counts_once_and_only_in_its_round() {
    let mut seen = Coverage::default();
    for thresholds in [[1, 1], [1, 2], [2, 1], [2, 2]] {
        let coverage =
            search(&REUSE, thresholds, PlantedBugs::default()).unwrap_or_else(|trace| panic!("{trace}"));
        seen.states += coverage.states;
        seen.verdicts.extend(coverage.verdicts);
    }
    use Verdict::*;
    seen.assert_reached(&[DropVote, DropVoteRepeated, DropVoteStale, PassQuorum]);
    assert!(seen.states > 1_000, "{}", seen.states);
}

#[test]
fn acks_of_old_epoch_do_not_count() {
    let coverage =
        search(&STEP_DOWN, [2, 2], PlantedBugs::default()).unwrap_or_else(|trace| panic!("{trace}"));
    assert!(coverage.verdicts.contains(&Verdict::PassFrozen));
}

#[test]
fn a8_ack_without_cas_is_detected() {
    assert_caught(search(&REUSE, [2, 2], PlantedBugs { vote_by_or: true, ..PlantedBugs::default() }), "C4");
}

#[test]
fn l1_missing_invalidation_is_detected() {
    assert_caught(search(&[WriteVoters, WriteOp, Publish], [2, 1], PlantedBugs::default()), "L3");
}
