//! Explores a follower that becomes leader, while two CPUs process Prepares of the old view and acks of the new one.
//!
//! This combines append, freeze, drain, open and ack counting. It includes forged acks that arrive before
//! their round has started.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::super::tests::{self, EPOCH};
use super::super::{Action, Kernel, Outcome, PlantedBugs, Round, Run};
use super::{Coverage, UserSpace, World, assert_caught, explore, read_logged, set_up_follower};
use crate::abi::Verdict;
use crate::rules;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::wire::{self, Batch};
use crate::words::{self, GateState, GateWord};

/// We are member 1; member 0 leads view 3, we lead view 4.
const ME: u8 = 1;
const OLD_VIEW: u64 = 3;
const NEW_VIEW: u64 = 4;
/// The last op of our round, the first broadcast in view 4.
const ROUND_OP: u64 = 5;
const PEERS: [u8; 2] = [0, 2];
const VOTERS: u32 = 0b101;

/// One atomic step of user space.
#[derive(Copy, Clone, Debug, Hash)]
enum UserStep {
    Poll,
    Freeze,
    Drain,
    SetView,
    SetLeader,
    /// L8: zeroes the match indexes and ack bitmaps.
    ResetAcks,
    WaitIdle,
    Lead,
    /// The first of four steps that publish a round (L1).
    Invalidate,
    WriteOp,
    WriteVoters,
    Publish,
    /// L4: reads the match indexes.
    Recount,
}

use UserStep::*;

const SCRIPT: [UserStep; 13] = [
    Poll,
    Freeze,
    Drain,
    SetView,
    SetLeader,
    ResetAcks,
    WaitIdle,
    Lead,
    Invalidate,
    WriteOp,
    WriteVoters,
    Publish,
    Recount,
];

/// A packet on the wire.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Packet {
    /// A Prepare for this op in view 3.
    Prepare(u64),
    /// A peer's ack of our round.
    Ack(u8),
}

use Packet::{Ack, Prepare};

fn new_batch() -> Batch {
    Batch { leader_epoch: EPOCH.next(), ..tests::prepare(NEW_VIEW, ROUND_OP, ROUND_OP) }
}

impl Packet {
    fn frame(self) -> Vec<u8> {
        match self {
            Prepare(op) => tests::prepare_frame(&tests::prepare(OLD_VIEW, op, op), 0, &payload(op)),
            Ack(sender) => {
                // This member leads the new view, and an ack names its incarnation (L2).
                let leader = wire::Origin { incarnation: 20 + u32::from(ME), ..tests::LEADER };
                let prepare = leader.prepare(&new_batch(), OpNumber(0), ReplicaSet::all(3), 0);
                let incarnation = 20 + u32::from(sender);
                let ack = wire::prepare_ok(&prepare, ReplicaId(sender), incarnation, OpNumber(ROUND_OP));
                tests::frame_between(false, sender, ME, &ack, &[])
            }
        }
    }
}

fn payload(op: u64) -> Vec<u8> {
    format!("op {op}").into_bytes()
}

#[derive(Clone, Hash)]
struct Checker {
    script: Vec<UserStep>,
    threshold: u32,
    /// Peers whose ack is on the wire.
    sent: u32,
    /// The last op of view 3 that user space has read from the kernel log.
    last_read: u64,
    /// The last op that the drain returned, once it has run.
    drained: Option<u64>,
    acked: BTreeSet<u64>,
    /// The peers whose ack was counted, according to its verdict.
    counted: u32,
    completed: u32,
    /// Whether the recount found a quorum.
    committed: bool,
}

impl Checker {
    fn read(&mut self, kernel: &Kernel) -> Result<(), String> {
        while self.last_read < kernel.gate().op.0 {
            let first = OpNumber(self.last_read + 1);
            let found = read_logged(kernel, OLD_VIEW, first)?;
            if found != payload(first.0) {
                return Err(format!("C6: the log has {found:?} as op {first}"));
            }
            self.last_read += 1;
        }
        Ok(())
    }

    fn holders(kernel: &Kernel) -> u32 {
        let epoch = kernel.gate().epoch;
        let holds =
            |peer: &&u8| words::op_in_epoch(kernel.control.acked[usize::from(**peer)], epoch).0 >= ROUND_OP;
        PEERS.iter().filter(holds).map(|peer| 1 << peer).sum()
    }
}

impl UserSpace for Checker {
    fn next(&self) -> Option<&(impl Debug + ?Sized)> {
        self.script.last()
    }

    fn needs_idle_gate(&self) -> bool {
        matches!(self.script.last(), Some(WaitIdle))
    }

    fn step(&mut self, kernel: &mut Kernel) -> Result<(), String> {
        let (gate, threshold) = (kernel.gate(), self.threshold);
        let (epoch, batch) = (gate.epoch.next(), new_batch());
        let round = kernel.round_mut(OpNumber(ROUND_OP));
        match self.script.pop().expect("an action is left") {
            Poll => self.read(kernel)?,
            Freeze => assert!(kernel.swap_gate(gate, GateWord { state: GateState::Frozen, ..gate })),
            Drain => {
                self.read(kernel)?;
                self.drained = Some(self.last_read);
            }
            SetView => kernel.config.view = NEW_VIEW,
            SetLeader => kernel.config.leader = ME.into(),
            ResetAcks => {
                PEERS.iter().for_each(|peer| kernel.control.acked[usize::from(*peer)] = 0);
                kernel.rounds.iter_mut().for_each(|round| round.vote = 0);
            }
            WaitIdle => (),
            Lead => {
                let opened =
                    GateWord { state: GateState::Lead, busy: false, epoch, op: OpNumber(self.last_read) };
                assert!(kernel.swap_gate(gate, opened));
            }
            Invalidate => round.vote = 0,
            WriteOp => {
                let (view, round_tag) = (NEW_VIEW, batch.round_tag);
                *round = Round { op: ROUND_OP, view, round_tag, ..round.clone() };
            }
            WriteVoters => *round = Round { voters: VOTERS, threshold, ..round.clone() },
            Publish => round.vote = words::ack_word(gate.epoch, OpNumber(ROUND_OP)),
            Recount => self.committed = Self::holders(kernel).count_ones() >= self.threshold,
        }
        Ok(())
    }

    fn on_outcome(&mut self, run: &Run, outcome: &Outcome) -> Result<(), String> {
        // These are the verdicts of a counted ack. `PassQuorum` and `DropQuorumQuiet` complete the quorum,
        // with and without a wake-up.
        use Verdict::{DropQuorumQuiet, DropVote, DropVoteRepeated, PassQuorum};
        let header = run.header();
        if let Action::Reply(_) = &outcome.action {
            self.acked.insert(header.last().0);
        }
        if matches!(outcome.verdict, DropQuorumQuiet | DropVote | DropVoteRepeated | PassQuorum) {
            self.counted |= 1 << header.sender;
        }
        self.completed += u32::from(matches!(outcome.verdict, DropQuorumQuiet | PassQuorum));
        Ok(())
    }

    fn finish(&self, kernel: &Kernel) -> Result<(), String> {
        let drained = self.drained.expect("the script drains");
        if let Some(op) = self.acked.iter().find(|op| **op > drained) {
            return Err(format!("C8: op {op} was acked, the drain ends at {drained}"));
        }
        let ack_word = kernel.rounds[ROUND_OP as usize & 3].vote;
        let bits = if words::ack_word_is_for(ack_word, EPOCH.next(), OpNumber(ROUND_OP)) {
            ack_word as u32
        } else {
            0
        };
        let holders = Self::holders(kernel);
        if bits & !self.sent != 0 || holders & !self.sent != 0 {
            return Err(format!(
                "C4: ack bits of {bits:#b}, match indexes of {holders:#b}, acks of {:#b}",
                self.sent
            ));
        }
        if bits != self.counted || self.counted & !holders != 0 {
            return Err(format!(
                "L2: ack bits of {bits:#b}, match indexes of {holders:#b}, counted {:#b}",
                self.counted
            ));
        }
        if self.completed != u32::from(bits.count_ones() >= self.threshold) {
            return Err(format!("L3: ack bits of {bits:#b} completed the round {} times", self.completed));
        }
        if self.committed && holders.count_ones() < self.threshold {
            return Err(format!("L4: a recount found a quorum, but the op is held by {holders:#b}"));
        }
        let gate = kernel.gate();
        if gate.op.0 != drained || rules::admit_gate(crate::abi::Kind::PrepareOk, gate.state).is_err() {
            return Err(format!("C6: the drain ended at {drained}, the gate is {gate:?}"));
        }
        Ok(())
    }
}

/// Explores every triple of packets on two CPUs.
fn search(script: &[UserStep], bugs: PlantedBugs) -> Result<Coverage, String> {
    let packets = [Prepare(2), Prepare(3), Prepare(4), Ack(0), Ack(2)];
    let mut coverage = Coverage::default();
    for a in packets {
        for b in packets {
            for c in packets {
                let acks = [a, b, c].iter().filter(|packet| matches!(packet, Ack(_))).count() as u32;
                for threshold in 1..=acks.clamp(1, 2) {
                    let world = world(script, [&[a, b], &[c]], threshold, bugs);
                    explore(world, &mut coverage).map_err(|trace| format!("{a:?} {b:?}, {c:?}\n{trace}"))?;
                }
            }
        }
    }
    Ok(coverage)
}

fn world(script: &[UserStep], queues: [&[Packet]; 2], threshold: u32, bugs: PlantedBugs) -> World<Checker> {
    let mut kernel = tests::kernel(ME, false);
    kernel.params.busy_tries = 1;
    set_up_follower(&mut kernel, bugs, |op| Prepare(op).frame());
    let sent = queues.iter().flat_map(|queue| queue.iter()).fold(0, |sent, packet| match packet {
        Ack(peer) => sent | 1 << peer,
        Prepare(_) => sent,
    });
    let mut script = script.to_vec();
    script.reverse();
    let checker = Checker {
        script,
        threshold,
        sent,
        last_read: 0,
        drained: None,
        acked: BTreeSet::new(),
        counted: 0,
        completed: 0,
        committed: false,
    };
    let frames = queues.map(|queue| queue.iter().map(|packet| packet.frame()).collect::<Vec<_>>());
    World::queued(kernel, &[&frames[0], &frames[1]], checker)
}

#[test]
fn gate_append_publish_drain_and_quorum_on_two_cpus() {
    let coverage = search(&SCRIPT, PlantedBugs::default()).unwrap_or_else(|trace| panic!("{trace}"));
    println!("a follower becomes the leader: {} states", coverage.states);
    use Verdict::*;
    coverage.assert_reached(&[
        TxAck,
        TxAckRepeated,
        PassRaced,
        PassFrozen,
        PassBusy,
        PassGap,
        DropViewOld,
        DropVote,
        DropVoteStale,
        DropQuorumQuiet,
    ]);
}

#[test]
fn a1_publish_before_fill_is_detected() {
    assert_caught(
        search(&SCRIPT, PlantedBugs { publish_before_fill: true, ..PlantedBugs::default() }),
        "C6:",
    );
}

#[test]
fn a8_ack_without_cas_is_detected() {
    assert_caught(search(&SCRIPT, PlantedBugs { vote_by_or: true, ..PlantedBugs::default() }), "L3:");
}

#[test]
fn u2_drain_before_freeze_is_detected() {
    let mut script = SCRIPT.to_vec();
    script.swap(1, 2);
    assert_caught(search(&script, PlantedBugs::default()), "C8:");
}

#[test]
fn l1_publish_before_voters_is_detected() {
    let mut script = SCRIPT.to_vec();
    script.swap(10, 11);
    assert_caught(search(&script, PlantedBugs::default()), "L2:");
}
