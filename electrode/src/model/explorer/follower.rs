//! Explores Prepares that race with freeze, drain and open (C2, C6, C8).
//!
//! The checker records what each drain returned and which acks were sent. At the end, every ack must be
//! covered by the drain of its epoch and by the log of its view.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use super::super::tests;
use super::super::{Action, Kernel, Outcome, PlantedBugs, Run};
use super::{Coverage, UserSpace, World, assert_caught, explore, read_logged, set_up_follower};
use crate::abi::Verdict;
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet};
use crate::wire::{self, Origin};
use crate::words::{GateState, GateWord};

/// One atomic step of user space.
#[derive(Copy, Clone, Debug, Hash)]
enum UserStep {
    Freeze,
    Drain,
    /// Planted bug P1: drains all ops except the last.
    DrainShort,
    /// Reads what is logged while the gate is open.
    Poll,
    /// F6: slots of ops up to here may be reused.
    Release(u64),
    /// U8: appends an op that did not go through the kernel.
    Append,
    /// U6: installs the new view's log, the first `keep` ops of the old one.
    Install {
        view: u64,
        keep: usize,
    },
    SetView(u64),
    SetLeader(u32),
    /// U1: `busy` must be clear before reopening.
    WaitIdle,
    /// U6: opens with the next epoch. Without a preceding [`WaitIdle`], a program may still be appending (planted bug P12).
    Open,
    /// Planted bug P2: reopens with the same epoch.
    OpenSameEpoch,
}

use UserStep::*;

/// In view 3, replica 0 leads; in view 4, replica 2 does, with a shorter log.
fn view_change(keep: usize) -> Vec<UserStep> {
    vec![Freeze, Drain, SetView(4), Install { view: 4, keep }, SetLeader(2), WaitIdle, Open, Freeze, Drain]
}

fn user_append() -> Vec<UserStep> {
    vec![Freeze, Drain, Append, WaitIdle, Open, Freeze, Drain]
}

fn steady_state() -> Vec<UserStep> {
    vec![Poll, Release(2), Poll, Release(3), Freeze, Drain]
}

#[derive(Clone, Hash)]
struct Checker {
    script: Vec<UserStep>,
    /// Our log, from op 1 on.
    log: Vec<Vec<u8>>,
    /// View of the log.
    view: u64,
    /// The number of view 3's ops that view 4 keeps.
    retained_ops: usize,
    drained_epochs: BTreeMap<u16, usize>,
    drained_views: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The view, epoch and op of each ack.
    acks: BTreeSet<(u64, u16, u64)>,
}

/// Returns the payload of `op` in the log of `view`.
fn expected_payload(view: u64, retained_ops: usize, op: u64) -> Vec<u8> {
    let origin = if op <= retained_ops as u64 { 3 } else { view };
    format!("v{origin} op{op}").into_bytes()
}

impl Checker {
    fn new(script: Vec<UserStep>) -> Self {
        let retained_ops = script.iter().find_map(|step| match step {
            Install { keep, .. } => Some(*keep),
            _ => None,
        });
        let mut script = script;
        script.reverse();
        Self {
            script,
            log: Vec::new(),
            view: 3,
            retained_ops: retained_ops.unwrap_or(usize::MAX),
            drained_epochs: BTreeMap::new(),
            drained_views: BTreeMap::new(),
            acks: BTreeSet::new(),
        }
    }

    /// Appends the kernel log's ops up to `up_to` to our log (U2).
    fn read(&mut self, kernel: &Kernel, up_to: u64) -> Result<(), String> {
        while (self.log.len() as u64) < up_to {
            let first = OpNumber(self.log.len() as u64 + 1);
            self.log.push(read_logged(kernel, self.view, first)?.to_vec());
        }
        Ok(())
    }

    fn drain(&mut self, kernel: &Kernel, up_to: u64) -> Result<(), String> {
        self.read(kernel, up_to)?;
        let drained_ops = self.drained_epochs.entry(kernel.gate().epoch.0).or_default();
        *drained_ops = self.log.len().max(*drained_ops);
        self.drained_views.insert(self.view, self.log.clone());
        Ok(())
    }

    fn open(&self, kernel: &mut Kernel, epoch: Epoch) {
        let frozen = kernel.gate();
        let op = OpNumber(self.log.len() as u64);
        let opened = GateWord { state: GateState::Follow, busy: false, epoch, op };
        assert!(kernel.swap_gate(frozen, opened));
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
        let gate = kernel.gate();
        match self.script.pop().expect("an action is left") {
            Freeze => assert!(kernel.swap_gate(gate, GateWord { state: GateState::Frozen, ..gate })),
            Drain => self.drain(kernel, gate.op.0)?,
            DrainShort => self.drain(kernel, gate.op.0 - 1)?,
            Poll => self.read(kernel, gate.op.0)?,
            Release(op) => kernel.control.released = op.min(self.log.len() as u64),
            Append => {
                self.log.push(expected_payload(self.view, self.retained_ops, self.log.len() as u64 + 1))
            }
            Install { view, keep } => {
                self.view = view;
                self.log.truncate(keep);
            }
            SetView(view) => kernel.config.view = view,
            SetLeader(leader) => kernel.config.leader = leader,
            WaitIdle => (),
            Open => self.open(kernel, gate.epoch.next()),
            OpenSameEpoch => self.open(kernel, gate.epoch),
        }
        Ok(())
    }

    fn on_outcome(&mut self, run: &Run, outcome: &Outcome) -> Result<(), String> {
        if let Action::Reply(reply) = &outcome.action {
            let (ack, _) = wire::parse(&reply[42..]).map_err(|e| format!("ack: {e}"))?;
            self.acks.insert((ack.view.get(), run.gate.epoch.0, ack.last.get()));
        }
        Ok(())
    }

    fn finish(&self, _kernel: &Kernel) -> Result<(), String> {
        for &(view, epoch, op) in &self.acks {
            let drained_ops = self.drained_epochs.get(&epoch).copied().unwrap_or_default() as u64;
            if drained_ops < op {
                return Err(format!(
                    "C8: op {op} was acked in epoch {epoch}, its drain ends at {drained_ops}"
                ));
            }
            let log = self.drained_views.get(&view).map(Vec::as_slice).unwrap_or_default();
            for op in 1..=op {
                let expected = expected_payload(view, self.retained_ops, op);
                if log.get(op as usize - 1) != Some(&expected) {
                    return Err(format!("C2: op {op} was acked in view {view}, whose log is {log:?}"));
                }
            }
        }
        Ok(())
    }
}

/// A Prepare of `op` from the leader of `view`.
fn packet(view: u64, retained_ops: usize, op: u64) -> Vec<u8> {
    let sender = if view == 3 { 0 } else { 2 };
    let leader = Origin {
        group: 7,
        config_hash: 0xfeed,
        sender: Some(ReplicaId(sender)),
        incarnation: 20 + u32::from(sender),
    };
    let payload = expected_payload(view, retained_ops, op);
    let batch = tests::prepare(view, op, op);
    let header = leader.prepare(&batch, OpNumber(0), ReplicaSet::all(3), payload.len() as u16);
    tests::frame_between(false, sender, 1, &header, &payload)
}

/// Creates a follower in view 3 whose kernel log holds ops 1 and 2, not yet drained. `queues` lists each
/// CPU's incoming Prepares as `(view, op)`.
fn world(script: &[UserStep], queues: &[&[(u64, u64)]], bugs: PlantedBugs, slots: u32) -> World<Checker> {
    let checker = Checker::new(script.to_vec());
    let mut kernel = tests::kernel(1, false);
    kernel.params.slots = slots;
    kernel.params.busy_tries = 1;
    let mut kernel = Kernel { config: kernel.config, control: kernel.control, ..Kernel::new(kernel.params) };
    set_up_follower(&mut kernel, bugs, |op| packet(3, checker.retained_ops, op));
    let frames = |queue: &&[(u64, u64)]| -> Vec<_> {
        queue.iter().map(|(view, op)| packet(*view, checker.retained_ops, *op)).collect()
    };
    let queues: Vec<Vec<_>> = queues.iter().map(frames).collect();
    World::queued(kernel, &queues.iter().map(Vec::as_slice).collect::<Vec<_>>(), checker)
}

/// Prepares near the tail, as (view, op).
const PACKETS: [(u64, u64); 5] = [(3, 2), (3, 3), (3, 4), (4, 2), (4, 3)];

/// Explores every pair of [`PACKETS`] against every script.
fn search(scripts: &[Vec<UserStep>], bugs: PlantedBugs, slots: u32) -> Result<Coverage, String> {
    let mut coverage = Coverage::default();
    for script in scripts {
        for (i, a) in PACKETS.iter().enumerate() {
            for b in &PACKETS[i..] {
                explore(world(script, &[&[*a], &[*b]], bugs, slots), &mut coverage)
                    .map_err(|trace| format!("{a:?} {b:?}\n{trace}"))?;
            }
        }
    }
    Ok(coverage)
}

/// Explores every triple of [`PACKETS`] on two CPUs. View 4's packets are included only if the script changes view.
fn search_three(script: &[UserStep], slots: u32) -> Coverage {
    let changes_view = script.iter().any(|step| matches!(step, Install { .. }));
    let packets: Vec<_> = PACKETS.into_iter().filter(|(view, _)| *view == 3 || changes_view).collect();
    let mut coverage = Coverage::default();
    for a in &packets {
        for b in &packets {
            for c in &packets {
                let world = world(script, &[&[*a, *b], &[*c]], PlantedBugs::default(), slots);
                explore(world, &mut coverage).unwrap_or_else(|trace| panic!("{a:?} {b:?}, {c:?}\n{trace}"));
            }
        }
    }
    coverage
}

fn correct_scripts() -> Vec<Vec<UserStep>> {
    vec![view_change(1), view_change(2), user_append(), steady_state()]
}

#[test]
fn every_acked_op_is_drained() {
    let coverage =
        search(&correct_scripts(), PlantedBugs::default(), 4).unwrap_or_else(|trace| panic!("{trace}"));
    assert!(coverage.states > 10_000, "{}", coverage.states);
    use Verdict::*;
    coverage.assert_reached(&[
        TxAck,
        TxAckRepeated,
        PassRaced,
        PassFrozen,
        PassBusy,
        PassGap,
        DropViewOld,
        PassViewNew,
    ]);
}

#[test]
#[ignore = "release tier"]
fn three_packets_on_two_cpus() {
    for (name, script, slots) in [
        ("view change", view_change(1), 4),
        ("user-space append", user_append(), 4),
        ("release", steady_state(), 4),
        ("release, two slots", steady_state(), 2),
    ] {
        let coverage = search_three(&script, slots);
        println!("three packets, {name}: {} states", coverage.states);
        assert!(coverage.states > 20_000, "{name}: {}", coverage.states);
    }
}

#[test]
fn three_packets_on_three_cpus() {
    let mut coverage = Coverage::default();
    let world = world(&user_append(), &[&[(3, 2)], &[(3, 3)], &[(3, 4)]], PlantedBugs::default(), 4);
    explore(world, &mut coverage).unwrap_or_else(|trace| panic!("{trace}"));
}

#[test]
fn slots_are_reused_only_when_released() {
    let coverage =
        search(&[steady_state()], PlantedBugs::default(), 2).unwrap_or_else(|trace| panic!("{trace}"));
    assert!(coverage.verdicts.contains(&Verdict::PassLogFull) && coverage.verdicts.contains(&Verdict::TxAck));
}

#[test]
fn a1_publish_before_fill_is_detected() {
    assert_caught(
        search(&correct_scripts(), PlantedBugs { publish_before_fill: true, ..PlantedBugs::default() }, 4),
        "C6",
    );
}

#[test]
fn a3_shared_scratch_is_detected() {
    assert_caught(
        search(&correct_scripts(), PlantedBugs { shared_scratch: true, ..PlantedBugs::default() }, 4),
        "C8",
    );
}

#[test]
fn p8_duplicate_without_gate_recheck_is_detected() {
    assert_caught(
        search(&[view_change(1)], PlantedBugs { duplicate_unchecked: true, ..PlantedBugs::default() }, 4),
        "C2",
    );
}

#[test]
fn a11_unreleased_slot_reuse_is_detected() {
    assert_caught(
        search(&[steady_state()], PlantedBugs { reuse_unreleased: true, ..PlantedBugs::default() }, 2),
        "C6",
    );
}

#[test]
fn p1_incomplete_drain_is_detected() {
    let script = vec![Freeze, DrainShort, WaitIdle, Open, Freeze, Drain];
    assert_caught(search(&[script], PlantedBugs::default(), 4), "C8");
}

#[test]
fn p2_epoch_reuse_is_detected() {
    let mut script = view_change(1);
    script[6] = OpenSameEpoch;
    assert_caught(search(&[script], PlantedBugs::default(), 4), "C2");
}

#[test]
fn p12_reopen_while_busy_is_detected() {
    let mut script = view_change(2);
    script.retain(|step| !matches!(step, WaitIdle));
    assert_caught(search(&[script], PlantedBugs::default(), 4), "C");
}
