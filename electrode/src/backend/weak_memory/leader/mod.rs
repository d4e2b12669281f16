//! Races three acks on two CPUs against a leader that starts rounds, reuses their slots and steps down (C4, L1 to L4, L8).

mod scenarios;

use std::collections::BTreeMap;
use std::sync::Arc;

use loom::sync::atomic::{AtomicU64, Ordering};

use super::memory::{LoomMemory, MEMBERS};
use super::program::{self, AckOutcome, AckPacket};
use super::{ExplorationStats, PlantedBug, Results, assert_sound, explore};
use crate::abi::Verdict;
use crate::backend::{RoundSlot, Wake, shared};
use crate::endpoint::leader::Leader;
use crate::endpoint::{PlantedBugs, Round};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::wire::{self, Batch, Origin};
use crate::words::{self, GateState, GateWord};

const VIEW: View = View(3);
const ORIGIN: Origin = Origin { group: 7, config_hash: 0xfeed, sender: Some(ReplicaId(0)), incarnation: 20 };
const FIRST_EPOCH: Epoch = Epoch(1);

/// A step of user space.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Publishes a round (L1) and sends its Prepare, unless the window is full.
    Begin { op: u64, threshold: u32 },
    /// Checks the match indexes once for rounds that have reached a quorum (L4).
    Recount,
    /// Arms the doorbell and polls once more.
    Sleep,
    /// Freezes, and leads again in a new epoch (L8).
    LeadAgain,
}

use Step::{Begin, LeadAgain, Recount, Sleep};

/// An ack in flight. Rounds are numbered from 1, in the order in which they start.
#[derive(Copy, Clone, Debug)]
struct Ack {
    sender: u8,
    round: u64,
    /// The ack is forged, and may arrive before the Prepare is sent.
    early: bool,
}

const fn ack(sender: u8, round: u64) -> Ack {
    Ack { sender, round, early: false }
}

const fn forged_ack(sender: u8, round: u64) -> Ack {
    Ack { sender, round, early: true }
}

#[derive(Copy, Clone, Debug)]
struct StartedRound {
    epoch: Epoch,
    op: OpNumber,
    threshold: u32,
}

struct UserSpace {
    memory: Arc<LoomMemory>,
    leader: Leader,
    epoch: Epoch,
    /// The number of Prepares sent. A CPU skips an ack whose Prepare has not been sent yet.
    prepares_sent: Arc<AtomicU64>,
    started: Vec<StartedRound>,
    completed: Vec<(Epoch, OpNumber)>,
    asleep: bool,
}

fn voters() -> ReplicaSet {
    ReplicaSet::all(MEMBERS).without(ReplicaId(0))
}

impl UserSpace {
    fn step(&mut self, step: Step) {
        match step {
            Begin { op, threshold } => self.begin(OpNumber(op), threshold),
            Recount => self.recount(),
            Sleep => {
                shared::arm(&*self.memory, Wake { on_quorum: true, ..Wake::default() });
                self.asleep = !self.leader.would_complete(&*self.memory);
            }
            LeadAgain => self.lead_again(),
        }
    }

    fn begin(&mut self, op: OpNumber, threshold: u32) {
        let round = Round { threshold, ..Round::majority(MEMBERS, ReplicaId(0), op..=op, OpNumber(0)) };
        if self.leader.reject_reason(&round, self.memory.rounds.len() as u32).is_some() {
            return;
        }
        self.leader.begin(round);
        let (epoch, view) = (self.epoch, VIEW);
        shared::begin_round(
            &*self.memory,
            &RoundSlot { epoch, view, op, tag: 0, voters: voters(), threshold },
        );
        self.started.push(StartedRound { epoch, op, threshold });
        self.prepares_sent.store(self.started.len() as u64, Ordering::Release);
    }

    fn recount(&mut self) {
        let (epoch, completed) = (self.epoch, &mut self.completed);
        self.leader.recount(&*self.memory, MEMBERS, PlantedBugs::default(), |done| {
            completed.push((epoch, done.last))
        });
    }

    fn lead_again(&mut self) {
        shared::freeze(&*self.memory);
        self.epoch = self.memory.open(GateState::Lead, VIEW, OpNumber(0));
        self.leader = Leader::new(self.epoch);
    }

    /// Checks the invariants at the end of an execution, given every ack and its outcome.
    fn check(&mut self, results: &[(Ack, AckOutcome)]) {
        self.recount();
        let round_of = |ack: &Ack| self.started.get(ack.round as usize - 1).copied();
        let refused =
            |outcome: &AckOutcome| matches!(outcome.verdict, Verdict::DropVoteStale | Verdict::PassFrozen);
        let spurious = results.iter().find(|(ack, outcome)| round_of(ack).is_none() && !refused(outcome));
        assert!(
            spurious.is_none(),
            "L2: counted for a round that never began: {:?}",
            spurious.map(|(ack, _)| ack)
        );
        for round in &self.started {
            let acks = || {
                results.iter().filter(|(ack, _)| {
                    round_of(ack).is_some_and(|acked_round| {
                        (acked_round.epoch, acked_round.op) == (round.epoch, round.op)
                    })
                })
            };
            let ack_senders: ReplicaSet = acks().map(|(ack, _)| ReplicaId(ack.sender)).collect();
            // The ack that completes a quorum is passed on to wake user space, or dropped quietly if no wake-up was requested.
            let completes = |v: &Verdict| matches!(v, Verdict::PassQuorum | Verdict::DropQuorumQuiet);
            let quorum_reached = acks().filter(|(_, outcome)| completes(&outcome.verdict)).count();
            assert!(
                quorum_reached <= usize::from(ack_senders.len() >= round.threshold as usize),
                "L3: {round:?} with acks of {ack_senders:?} was completed {quorum_reached} times"
            );
            let ack_word = self.memory.round(round.op).ack_word.cell.load(Ordering::Acquire);
            if !words::ack_word_is_for(ack_word, round.epoch, round.op) {
                continue;
            }
            let bits = words::ack_senders(ack_word);
            assert!(
                bits.difference(ack_senders).is_empty(),
                "C4: {round:?} has ack bits of {bits:?}, sent were {ack_senders:?}"
            );
            for (ack, outcome) in acks() {
                assert!(
                    bits.contains(ReplicaId(ack.sender)) || !counted(outcome.verdict),
                    "L2: the ack bit of {ack:?} ({:?}) is lost: {bits:?}",
                    outcome.verdict
                );
            }
            assert_eq!(
                quorum_reached,
                usize::from(bits.len() >= round.threshold as usize),
                "L3: {round:?} has ack bits of {bits:?}"
            );
        }
        self.check_match_indexes(results);
        let wake_ups = results.iter().filter(|(_, outcome)| outcome.woke).count();
        assert!(wake_ups <= 1, "one doorbell was claimed {wake_ups} times");
        let quorum_reached = results
            .iter()
            .any(|(_, outcome)| matches!(outcome.verdict, Verdict::PassQuorum | Verdict::DropQuorumQuiet));
        assert!(!self.asleep || !quorum_reached || wake_ups == 1, "a wake-up was lost");
    }

    /// Checks that the match indexes reflect this epoch's counted acks (L2), and that they determine which rounds complete (L4).
    fn check_match_indexes(&self, results: &[(Ack, AckOutcome)]) {
        let mut acked = BTreeMap::new();
        for peer in voters().iter() {
            let ops = |only_counted: bool| {
                let from_peer = results.iter().filter(move |(ack, outcome)| {
                    ack.sender == peer.0 && (!only_counted || counted(outcome.verdict))
                });
                let rounds = from_peer.filter_map(|(ack, _)| self.started.get(ack.round as usize - 1));
                rounds.filter(|round| round.epoch == self.epoch).map(|round| round.op).max()
            };
            let match_index = shared::acked(&*self.memory, self.epoch, peer);
            let (max, min) = (ops(false).unwrap_or_default(), ops(true).unwrap_or_default());
            assert!(
                (min..=max).contains(&match_index),
                "L2: {peer} acked {min} to {max}, its match index is {match_index}"
            );
            acked.insert(peer, match_index);
        }
        for (i, round) in self.started.iter().enumerate().filter(|(_, round)| round.epoch == self.epoch) {
            let holders = acked.values().filter(|op| **op >= round.op).count();
            let complete = self.completed.iter().filter(|done| **done == (round.epoch, round.op)).count();
            let earlier = self.started[..i].iter().filter(|before| before.epoch == self.epoch);
            let earlier_completed = earlier.clone().all(|b| self.completed.contains(&(b.epoch, b.op)));
            let should_complete = holders >= round.threshold as usize && earlier_completed;
            assert_eq!(complete, usize::from(should_complete), "L4: {round:?}, acked up to {acked:?}");
        }
    }
}

/// Returns whether an ack with this verdict was counted.
fn counted(verdict: Verdict) -> bool {
    use Verdict::{DropQuorumQuiet, DropVote, DropVoteRepeated, PassQuorum};
    matches!(verdict, DropVote | DropVoteRepeated | PassQuorum | DropQuorumQuiet)
}

fn run(bug: PlantedBug, scenario: &Scenario) -> Vec<Verdict> {
    let gate = GateWord { state: GateState::Lead, busy: false, epoch: FIRST_EPOCH, op: OpNumber(0) };
    let memory = Arc::new(LoomMemory::new(bug, gate, VIEW, 0, scenario.window));
    let mut user = UserSpace {
        memory: Arc::clone(&memory),
        leader: Leader::new(FIRST_EPOCH),
        epoch: FIRST_EPOCH,
        prepares_sent: Arc::new(AtomicU64::new(0)),
        started: Vec::new(),
        completed: Vec::new(),
        asleep: false,
    };
    scenario.setup.iter().for_each(|step| user.step(*step));
    let results = Results::default();
    let rounds = scenario.rounds();
    let cpus = scenario.acks.clone().map(|acks| {
        let (memory, results, rounds) = (Arc::clone(&memory), Arc::clone(&results), rounds.clone());
        let (prepares_sent, sent_before) = (Arc::clone(&user.prepares_sent), user.started.len() as u64);
        loom::thread::spawn(move || {
            for ack in acks {
                if !ack.early && ack.round > sent_before && ack.round > prepares_sent.load(Ordering::Acquire)
                {
                    continue;
                }
                let (epoch, op) = rounds[ack.round as usize - 1];
                let epoch = if bug == PlantedBug::SameEpoch { FIRST_EPOCH } else { epoch };
                let outcome = program::process_ack(&memory, &ack_packet(ack.sender, epoch, op));
                results.lock().unwrap().push((ack, outcome));
            }
        })
    });
    scenario.script.iter().for_each(|step| user.step(*step));
    cpus.into_iter().for_each(|cpu| cpu.join().expect("loom aborts if a thread panics"));
    let results = results.lock().unwrap();
    user.check(&results);
    results.iter().map(|(_, outcome)| outcome.verdict).collect()
}

fn ack_packet(sender: u8, leader_epoch: Epoch, op: OpNumber) -> AckPacket {
    let batch = Batch { view: VIEW, first: op, last: op, round_tag: 0, leader_epoch };
    let prepare = ORIGIN.prepare(&batch, OpNumber(0), voters(), 0);
    let sender = ReplicaId(sender);
    AckPacket { sender, header: wire::prepare_ok(&prepare, sender, 20 + u32::from(sender.0), op) }
}

#[derive(Clone)]
struct Scenario {
    name: &'static str,
    window: usize,
    /// Rounds that begin before any program runs.
    setup: &'static [Step],
    acks: [Vec<Ack>; 2],
    script: &'static [Step],
    preemptions: Option<usize>,
    expected: &'static [Verdict],
}

impl Scenario {
    /// Returns the epoch and op of each round, in order.
    fn rounds(&self) -> Vec<(Epoch, OpNumber)> {
        let mut epoch = FIRST_EPOCH;
        let mut rounds = Vec::new();
        for step in self.setup.iter().chain(self.script) {
            match step {
                Begin { op, .. } => rounds.push((epoch, OpNumber(*op))),
                LeadAgain => epoch = epoch.next(),
                _ => {}
            }
        }
        rounds
    }

    fn explore(&self, bug: PlantedBug) -> Result<ExplorationStats, String> {
        let scenario = self.clone();
        explore(self.preemptions, self.expected, move || run(bug, &scenario))
    }

    #[track_caller]
    fn assert_sound(&self) {
        assert_sound(self.name, self.explore(PlantedBug::None));
    }
}
