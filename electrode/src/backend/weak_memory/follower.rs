//! Loom tests in which two CPUs process Prepares while user space freezes, drains and reopens the kernel log (C2, C6, C8, F7).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::memory::{LoomMemory, Payload};
use super::program::{self, Prepare, PrepareOutcome};
use super::{ExplorationStats, PlantedBug, Results, assert_caught, assert_sound, explore};
use crate::abi::Verdict;
use crate::backend::{Wake, shared};
use crate::types::{Epoch, OpNumber, View};
use crate::words::{GateState, GateWord};

const OLD: View = View(3);
const NEW: View = View(4);
const FIRST_EPOCH: Epoch = Epoch(1);

/// A step of user space, which calls the production code.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Step {
    Freeze,
    /// Drains the log while the gate is frozen (U2).
    Drain,
    /// Drains the log while the gate is open.
    Poll,
    /// Releases all drained slots (F6).
    Release,
    /// Opens a new epoch with the first `keep` ops of the old log (U6).
    Open {
        view: View,
        keep: usize,
    },
    /// Arms the doorbell for the next op and polls once more.
    Sleep,
}

use Step::{Drain, Freeze, Open, Poll, Release, Sleep};

/// The follower's user-space state.
struct Follower {
    memory: Arc<LoomMemory>,
    view: View,
    epoch: Epoch,
    log: Vec<Payload>,
    /// The view and log at the end of each epoch.
    drained: BTreeMap<u16, (View, Vec<Payload>)>,
    /// The op that user space is waiting for.
    awaited_op: Option<OpNumber>,
}

impl Follower {
    fn last_op(&self) -> OpNumber {
        OpNumber(self.log.len() as u64)
    }

    fn read(&mut self) {
        let (log, view) = (&mut self.log, self.view);
        let from = OpNumber(log.len() as u64);
        let last = shared::drain(&*self.memory, from, &mut |batch| {
            let payload: Payload = batch.payload.try_into().expect("two bytes");
            // F7: the header and payload must come from the same packet.
            assert_eq!((batch.view, payload[0]), (view, view.0 as u8), "F7: torn slot");
            log.push(payload);
        });
        assert_eq!(last, self.last_op());
    }

    fn open(&mut self, view: View, keep: usize) {
        self.log.truncate(keep);
        self.view = view;
        self.epoch = self.memory.open(GateState::Follow, view, self.last_op());
    }

    fn step(&mut self, step: Step) {
        match step {
            Freeze => shared::freeze(&*self.memory),
            Drain => {
                self.read();
                self.drained.insert(self.epoch.0, (self.view, self.log.clone()));
            }
            Poll => self.read(),
            Release => shared::release(&*self.memory, self.last_op()),
            Open { view, keep } => self.open(view, keep),
            Sleep => {
                let at = self.last_op().next();
                shared::arm(&*self.memory, Wake { at_op: Some(at), ..Wake::default() });
                self.awaited_op = (shared::gate(&*self.memory).op < at).then_some(at);
            }
        }
    }

    /// Checks that every acknowledged op was drained (C8) and belongs to the ack's view (C2), and that no wake-up was lost.
    fn check(&self, results: &[PrepareOutcome]) {
        for ack in results.iter().filter_map(|program| program.ack) {
            let (view, log) = &self.drained[&ack.epoch.0];
            assert!(
                log.len() as u64 >= ack.op.0,
                "C8: op {} was acked in epoch {}, its drain ends at {}",
                ack.op,
                ack.epoch.0,
                log.len()
            );
            let is_from_valid_view =
                |payload: &Payload| payload[0] == OLD.0 as u8 || payload[0] == ack.view.0 as u8;
            assert!(
                *view == ack.view && log[..ack.op.0 as usize].iter().all(is_from_valid_view),
                "C2: {ack:?}, the log of {view:?} is {log:?}"
            );
        }
        let appended: usize = results.iter().filter(|program| program.verdict == Verdict::TxAck).count();
        let rang = results.iter().filter(|program| program.rang_doorbell).count();
        assert!(rang <= 1, "a doorbell rang {rang} times");
        if let Some(op) = self.awaited_op {
            let wake_up_due = self.drained.values().any(|(_, log)| log.len() as u64 >= op.0);
            assert!(!wake_up_due || rang == 1, "a wake-up was lost: {appended} ops, asleep for {op}");
        }
    }
}

/// Runs one execution, in which each CPU processes its `packets` while user space follows `script`.
fn run(bug: PlantedBug, slots: usize, packets: [&'static [Prepare]; 2], script: &[Step]) -> Vec<Verdict> {
    let gate = GateWord { state: GateState::Follow, busy: false, epoch: FIRST_EPOCH, op: OpNumber(0) };
    let memory = Arc::new(LoomMemory::new(bug, gate, OLD, slots, 0));
    let results = Results::default();
    let cpus = packets.map(|packets| {
        let (memory, results) = (Arc::clone(&memory), Arc::clone(&results));
        loom::thread::spawn(move || {
            for packet in packets {
                let prepare_outcome = program::prepare(&memory, *packet);
                results.lock().unwrap().push(prepare_outcome);
            }
        })
    });
    let mut user = Follower {
        memory,
        view: OLD,
        epoch: FIRST_EPOCH,
        log: Vec::new(),
        drained: BTreeMap::new(),
        awaited_op: None,
    };
    script.iter().for_each(|step| user.step(*step));
    cpus.into_iter().for_each(|cpu| cpu.join().expect("loom ends the execution first"));
    [Freeze, Drain].into_iter().for_each(|step| user.step(step));
    let results = results.lock().unwrap();
    user.check(&results);
    results.iter().map(|outcome| outcome.verdict).collect()
}

struct Scenario {
    name: &'static str,
    slots: usize,
    packets: [&'static [Prepare]; 2],
    script: Vec<Step>,
    /// The maximum number of preemptions per execution; see [`explore`].
    preemptions: Option<usize>,
    /// Verdicts that must occur, to show that the scenario covers them.
    expected: &'static [Verdict],
}

impl Scenario {
    fn explore(&self, bug: PlantedBug) -> Result<ExplorationStats, String> {
        let (slots, packets, script) = (self.slots, self.packets, self.script.clone());
        explore(self.preemptions, self.expected, move || run(bug, slots, packets, &script))
    }

    #[track_caller]
    fn assert_sound(&self) {
        assert_sound(self.name, self.explore(PlantedBug::None));
    }
}

/// Builds a list of Prepares from `(view, op, packet number)` tuples.
macro_rules! packets {
    ($(($view:expr, $op:expr, $packet:expr)),*) => {{
        const PACKETS: &[Prepare] = &[$(Prepare {
            view: $view,
            op: OpNumber($op),
            payload: [$view.0 as u8, $packet],
        }),*];
        PACKETS
    }};
}

/// A view change that keeps `keep` ops.
fn view_change(keep: usize) -> Vec<Step> {
    vec![Freeze, Drain, Open { view: NEW, keep }]
}

/// Freezes and reopens in the same view, as an append from user space does (U8).
fn reopen() -> Vec<Step> {
    vec![Poll, Freeze, Drain, Open { view: OLD, keep: usize::MAX }]
}

use Verdict::{PassBusy, PassFrozen, PassGap, PassLogFull, PassRaced, PassViewNew, TxAck, TxAckRepeated};

fn in_order_prepares() -> Scenario {
    Scenario {
        name: "two in order, one of them twice; the view changes",
        slots: 4,
        packets: [packets![(OLD, 1, 0), (OLD, 2, 1)], packets![(OLD, 2, 2)]],
        script: view_change(1),
        preemptions: Some(3),
        expected: &[TxAck, TxAckRepeated, PassFrozen, PassRaced, PassGap, Verdict::DropViewOld],
    }
}

fn reordered_prepares() -> Scenario {
    Scenario {
        name: "two out of order, one of them twice; user space reopens",
        slots: 4,
        packets: [packets![(OLD, 2, 0), (OLD, 1, 1)], packets![(OLD, 1, 2)]],
        script: reopen(),
        preemptions: Some(3),
        expected: &[TxAck, TxAckRepeated, PassFrozen, PassRaced, PassGap],
    }
}

fn both_views() -> Scenario {
    Scenario {
        name: "an op of the old view, its successors in both; the view changes",
        slots: 4,
        packets: [packets![(OLD, 1, 0), (NEW, 2, 1)], packets![(OLD, 2, 2)]],
        script: view_change(1),
        preemptions: Some(3),
        expected: &[TxAck, PassFrozen, PassRaced, PassViewNew],
    }
}

/// The new view replaces op 1. An ack for one version must not count for the other.
fn replaced_op() -> Scenario {
    Scenario {
        name: "an op of the old view that the new one replaces",
        slots: 4,
        packets: [packets![(OLD, 1, 0), (NEW, 1, 1)], packets![(OLD, 1, 2)]],
        script: view_change(0),
        preemptions: Some(3),
        expected: &[TxAck, TxAckRepeated, PassFrozen, PassRaced, PassViewNew],
    }
}

fn one_slot() -> Scenario {
    Scenario {
        name: "a log of one slot, used again",
        slots: 1,
        packets: [packets![(OLD, 1, 0), (OLD, 2, 1)], packets![(OLD, 2, 2)]],
        script: vec![Poll, Release],
        preemptions: Some(4),
        expected: &[TxAck, TxAckRepeated, PassLogFull, PassBusy, PassGap],
    }
}

fn asleep() -> Scenario {
    Scenario {
        name: "user space goes to sleep",
        slots: 4,
        packets: [packets![(OLD, 1, 0), (OLD, 2, 1)], packets![(OLD, 1, 2)]],
        script: vec![Sleep],
        preemptions: Some(4),
        expected: &[TxAck, TxAckRepeated],
    }
}

/// Scenarios that are small enough to explore without a preemption bound.
fn unbounded() -> [Scenario; 2] {
    let small = |name, packets, script| Scenario {
        name,
        slots: 4,
        packets,
        script,
        preemptions: None,
        expected: &[TxAck],
    };
    [
        small(
            "three Prepares, user space drains afterwards",
            [packets![(OLD, 1, 0), (OLD, 2, 1)], packets![(OLD, 2, 2)]],
            vec![],
        ),
        small(
            "two Prepares, frozen and drained",
            [packets![(OLD, 1, 0)], packets![(OLD, 2, 1)]],
            vec![Freeze, Drain],
        ),
    ]
}

#[test]
fn every_acked_op_is_drained() {
    [in_order_prepares(), reordered_prepares()].iter().for_each(Scenario::assert_sound);
}

#[test]
fn ack_never_covers_op_of_another_view() {
    [both_views(), replaced_op()].iter().for_each(Scenario::assert_sound);
}

#[test]
fn slot_is_reused_only_after_release() {
    one_slot().assert_sound();
}

#[test]
fn no_wake_up_is_lost() {
    asleep().assert_sound();
}

#[test]
fn small_scenarios_without_preemption_bound() {
    unbounded().iter().for_each(Scenario::assert_sound);
}

/// loom's message for a data race.
const RACE: &str = "Causality violation";

#[test]
fn f7_relaxed_publish_is_detected() {
    assert_caught(in_order_prepares().explore(PlantedBug::PublishRelaxed), RACE);
}

#[test]
fn a1_publish_before_fill_is_detected() {
    assert_caught(in_order_prepares().explore(PlantedBug::PublishBeforeFill), RACE);
}

#[test]
fn u2_relaxed_drain_is_detected() {
    assert_caught(one_slot().explore(PlantedBug::DrainRelaxed), RACE);
}

#[test]
fn p12_reopen_while_busy_is_detected() {
    assert_caught(replaced_op().explore(PlantedBug::BusyIgnored), RACE);
}

#[test]
fn f0_relaxed_gate_load_is_detected() {
    assert_caught(replaced_op().explore(PlantedBug::GateRelaxed), "F7");
}

#[test]
fn p8_duplicate_without_gate_recheck_is_detected() {
    assert_caught(both_views().explore(PlantedBug::DuplicateUnchecked), "C2");
}

#[test]
fn f0_missing_freeze_fence_is_detected() {
    assert_caught(both_views().explore(PlantedBug::MissingFence), "C2");
}

#[test]
fn f6_relaxed_release_is_detected() {
    assert_caught(one_slot().explore(PlantedBug::ReleaseRelaxed), RACE);
}

#[test]
fn a11_unreleased_slot_reuse_is_detected() {
    assert_caught(one_slot().explore(PlantedBug::ReuseUnreleased), "kernel log broken");
}

#[test]
fn p2_epoch_reuse_is_detected() {
    assert_caught(replaced_op().explore(PlantedBug::SameEpoch), "C8:");
}

#[test]
fn lost_wake_up_is_detected() {
    for bug in [PlantedBug::MissingFence, PlantedBug::CasWithoutBarrier] {
        assert_caught(asleep().explore(bug), "a wake-up was lost");
    }
}
