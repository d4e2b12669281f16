//! The kernel half of a replica: how a follower's eBPF program handles a Prepare.
//!
//! The *gate* is the word in shared memory through which user space enables (opens) and disables (freezes)
//! the program. It also holds the tail of the kernel log. IDs such as F7 refer to `paper-notes/rules.md`.

use crate::bounds::{Bounds, Durability};
use crate::network::{Ack, Prepare};
use crate::planted_bugs::Bug;
use crate::state::{Gate, GateState, Id, Kernel, Op, Slot, State};

/// A program that was preempted during an append (only with [`Bounds::cpus`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Program {
    pub prepare: Prepare,
    /// The value of the gate that the program read when it started (F0).
    pub observed_gate: Gate,
    pub phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The program has decided to append.
    Validated,
    /// The program has set the gate's `busy` bit, which keeps other programs from appending.
    Busy,
    /// The program has written the slot.
    Filled,
}

/// Delivers a Prepare to a follower's kernel.
pub fn on_prepare(bounds: &Bounds, state: &mut State, at: Id, prepare: Prepare) {
    let leader = state.leader(prepare.view);
    let bug = bounds.bug;
    let durable = state.at(at).disk.log.last_op();
    let kernel = &mut state.at_mut(at).kernel;
    // F2, F3, F4: the gate must be open, the view must match, and the sender must be that view's leader.
    // Other packets are dropped, or passed to user space, which the model handles in a separate step.
    let from_leader = prepare.from == leader || bug == Some(Bug::A7SourceUnchecked);
    if kernel.gate.state != GateState::Follow || prepare.view != kernel.view || !from_leader {
        return;
    }
    if prepare.op <= kernel.gate.tail {
        // F8: ack a duplicate. In `disk` mode, do so only if the op is durable. The real program reads the
        // gate again before it acks, so the model can treat this as one atomic step.
        let limit = match bounds.durability {
            Durability::Disk if bug != Some(Bug::P10AcksUnsynced) => durable,
            _ => kernel.gate.tail,
        };
        if prepare.op <= limit {
            let op = if bug == Some(Bug::A2StaleScratch) { kernel.scratch } else { prepare.op };
            acknowledge(state, at, prepare, op);
        }
        return;
    }
    if matches!(bug, Some(Bug::A2StaleScratch | Bug::A3SharedScratch)) {
        kernel.scratch = prepare.op;
    }
    // The op must follow the tail (F5), and its slot must be free (F6).
    if prepare.op != kernel.gate.tail + 1 || !has_room(bounds, kernel, prepare.op) {
        return;
    }
    let program = Program { prepare, observed_gate: kernel.gate, phase: Phase::Validated };
    if bounds.cpus == 0 {
        run_atomically(bounds, state, at, program);
    } else if let Some(cpu) = kernel.programs[..bounds.cpus].iter_mut().find(|cpu| cpu.is_none()) {
        *cpu = Some(program);
    }
}

/// Executes all steps of an append (F7) atomically.
fn run_atomically(bounds: &Bounds, state: &mut State, at: Id, program: Program) {
    if bounds.bug == Some(Bug::A1TailBeforeSlot) {
        // The tail advances first, and then writing the slot fails.
        state.at_mut(at).kernel.gate.tail = program.prepare.op;
        return;
    }
    let mut program = Some(program);
    while let Some(running) = program {
        program = step(bounds, state, at, running);
    }
}

/// Executes the next step of the program on a CPU.
pub fn run(bounds: &Bounds, state: &mut State, at: Id, cpu: usize) {
    if let Some(program) = state.at_mut(at).kernel.programs[cpu].take() {
        let program = step(bounds, state, at, program);
        state.at_mut(at).kernel.programs[cpu] = program;
    }
}

/// Executes one step of an append (F7): set the gate's `busy` lock bit, write the slot, then advance the tail and ack.
fn step(bounds: &Bounds, state: &mut State, at: Id, program: Program) -> Option<Program> {
    let Program { prepare, observed_gate, phase } = program;
    let kernel = &mut state.at_mut(at).kernel;
    match phase {
        Phase::Validated => {
            if kernel.gate != observed_gate || kernel.gate.busy {
                return None;
            }
            kernel.gate.busy = true;
            Some(Program { phase: Phase::Busy, ..program })
        }
        Phase::Busy => {
            let slot = slot_of(bounds, prepare.op);
            kernel.slots[slot] = Some(Slot { epoch: observed_gate.epoch, value: prepare.value });
            Some(Program { phase: Phase::Filled, ..program })
        }
        Phase::Filled => {
            let expected = Gate { busy: true, ..observed_gate };
            let published = kernel.gate == expected;
            // If the gate was frozen meanwhile, only `busy` is cleared and the slot is never published.
            kernel.gate.busy = false;
            if published {
                kernel.gate.tail = prepare.op;
                if bounds.durability == Durability::Memory {
                    let op =
                        if bounds.bug == Some(Bug::A3SharedScratch) { kernel.scratch } else { prepare.op };
                    acknowledge(state, at, prepare, op);
                }
            }
            None
        }
    }
}

/// F9: the Prepare is rewritten into its ack.
fn acknowledge(state: &mut State, at: Id, prepare: Prepare, op: Op) {
    let incarnation = state.at(at).kernel.incarnation;
    let Prepare { view, leader_epoch, .. } = prepare;
    state.network.send_ack(Ack { from: at, incarnation, view, leader_epoch, op, genuine: true });
}

/// Returns whether the slot for `op` is free. An op that user space has not drained must not be overwritten (F6).
fn has_room(bounds: &Bounds, kernel: &Kernel, op: Op) -> bool {
    let older = |slot: Slot| slot.epoch != kernel.gate.epoch;
    bounds.bug == Some(Bug::A11EarlySlotReuse) || kernel.slots[slot_of(bounds, op)].is_none_or(older)
}

fn slot_of(bounds: &Bounds, op: Op) -> usize {
    (op as usize - 1) % bounds.slots
}

/// Freezes the gate, so that no program's compare-and-swap can succeed afterwards (U1). `busy` may stay set.
pub fn freeze(kernel: &mut Kernel) {
    kernel.gate.state = GateState::Frozen;
}

/// U2: moves published ops into the process's log, and stops at an invalid slot.
pub fn drain(bounds: &Bounds, state: &mut State, at: Id) {
    let replica = state.at_mut(at);
    let Kernel { gate, slots, .. } = &mut replica.kernel;
    let log = &mut replica.process.log;
    let last = if bounds.bug == Some(Bug::P1ShortDrain) { gate.tail.saturating_sub(1) } else { gate.tail };
    let first = if bounds.bug == Some(Bug::A5AppendWithoutFreeze) { 1 } else { log.last_op() + 1 };
    for op in first..=last {
        let slot = &mut slots[slot_of(bounds, op)];
        match *slot {
            Some(Slot { epoch, value }) if epoch == gate.epoch && value.op == op => {
                log.append(value);
                *slot = None;
            }
            _ if bounds.bug == Some(Bug::A5AppendWithoutFreeze) => {}
            _ => break,
        }
    }
}

/// Returns whether the gate may be reopened (U1). `busy` must be clear, or a stalled program could overwrite
/// a slot of the next epoch.
pub fn may_open(bounds: &Bounds, kernel: &Kernel) -> bool {
    !kernel.gate.busy || bounds.bug == Some(Bug::P12OpensWhileBusy)
}

/// U6: writes the configuration of the process's view and opens the gate with a new epoch.
pub fn open(bounds: &Bounds, state: &mut State, at: Id, gate: GateState) {
    let replica = state.at_mut(at);
    let kernel = &mut replica.kernel;
    // Only preempted programs can observe the epoch. Without preemption it stays constant, to keep the state space small.
    let increment = u8::from(bounds.cpus > 0 && bounds.bug != Some(Bug::P2EpochReused));
    kernel.view = replica.process.view;
    kernel.incarnation = replica.process.incarnation;
    // Remaining slots belong to older epochs and are invalid (F6).
    kernel.slots = Default::default();
    let tail = replica.process.log.last_op();
    kernel.gate = Gate { state: gate, busy: false, epoch: kernel.gate.epoch + increment, tail };
}
