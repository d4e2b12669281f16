//! Runs each eBPF program to completion without preemption, using either its Rust model or the real bytecode.
//!
//! Both must behave identically. The trace therefore includes each frame's outcome and all kernel memory.

use std::hash::Hash;

use electrode::internal::model::{Action, Control, Kernel, Outcome};
use electrode::{GateState, Verdict};

use super::bytecode;
use super::machine::Machine;
use super::trace::WordHasher;
use super::world::World;

/// All kernel memory is hashed once per this many calls of `trace_memory`.
const FULL_HASH_INTERVAL: u32 = 64;

impl Machine {
    /// Runs the ingress program on a frame.
    fn run_program(&mut self, frame: &[u8], now: u64) -> Result<Outcome, bytecode::TestRunError> {
        self.kernel.control.virtual_now_ns = now;
        match &mut self.object {
            Some(object) => object.run(&mut self.kernel, frame, now),
            None => Ok(self.kernel.process(frame)),
        }
    }
}

impl World {
    /// Runs a CPU until its queue is empty.
    pub(super) fn run_cpu_atomically(&mut self, node: usize, cpu: usize) {
        while let Some(frame) = self.next_frame(node, cpu) {
            let (now, machine) = (self.local_time(node), &mut self.nodes[node]);
            let before = machine.kernel.gate();
            let outcome = match machine.run_program(&frame, now) {
                Ok(outcome) => outcome,
                Err(error) => return self.report(Err(bytecode::to_violation(node, &error))),
            };
            let gate = machine.kernel.control.gate;
            // `TxAnswer` is a hit in the kernel read cache.
            if outcome.verdict == Verdict::TxAnswer && before.state == GateState::Lead {
                self.check_cached_read(node);
            }
            self.check_tail_advance(node, cpu, &frame, before);
            let action = match &outcome.action {
                Action::Pass => 0,
                Action::Drop => 1,
                Action::Reply(_) => 2,
            };
            self.trace.mix(&[
                node as u64,
                cpu as u64,
                gate,
                outcome.verdict as u64,
                action,
                // Whether the program woke the process.
                outcome.rang.into(),
            ]);
            self.trace_memory(node);
            self.apply_verdict(node, cpu, &frame, outcome);
        }
    }

    /// Traces a host's control words and counters. The log and the rounds are large, so they are hashed only
    /// periodically, or always in a text trace.
    pub(super) fn trace_memory(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        if let Some(object) = &mut machine.object {
            object.fetch(&mut machine.kernel);
        }
        let Machine { kernel, memory_trace_count: trace_count, .. } = machine;
        *trace_count += 1;
        self.trace.mix(&words(kernel));
        if *trace_count % FULL_HASH_INTERVAL == 0 {
            self.trace.mix(&[hash(kernel)]);
        }
        trace!(self, "r{node} {}", describe(kernel));
    }

    /// Traces the entire kernel memory of every host.
    pub(super) fn trace_all_memory(&mut self) {
        for node in 0..self.nodes.len() {
            self.nodes[node].memory_trace_count = FULL_HASH_INTERVAL - 1;
            self.trace_memory(node);
        }
    }
}

/// Returns all control words and counters.
fn words(kernel: &Kernel) -> Vec<u64> {
    let Control {
        gate,
        released,
        durable,
        lease_ns,
        virtual_now_ns,
        own_mac,
        // The conditions on which the programs wake the process.
        ring_at_op,
        ring_at_commit,
        ring_on_quorum,
        commit,
        last_leader_ns,
        // The highest op and Commit sequence number received from the leader.
        heard_op,
        heard_count,
        // The read cache's deadline, and whether it has served a read.
        answer_until_ns,
        answered,
        acked,
        incarnation,
    } = &kernel.control;
    let members = kernel.config.members.len();
    let [gate_words, doorbells] =
        [[*gate, *released, *durable, *lease_ns], [*ring_at_op, *ring_at_commit, *ring_on_quorum, *commit]];
    let leader_contact = [*virtual_now_ns, *last_leader_ns, *heard_op, *heard_count];
    let others = [kernel.config.view, kernel.config.leader.into(), *own_mac, *answer_until_ns, *answered];
    [
        &gate_words[..],
        &doorbells,
        &leader_contact,
        &others,
        &acked[..members],
        &incarnation[..members],
        &kernel.counters,
    ]
    .concat()
}

fn hash(kernel: &Kernel) -> u64 {
    let mut hasher = WordHasher(0);
    kernel.hash(&mut hasher);
    hasher.0
}

/// Formats the words in which two runs are most likely to diverge first, and a hash of all memory.
fn describe(kernel: &Kernel) -> String {
    let control = &kernel.control;
    format!(
        "memory {:016x}: {:?} released {} durable {:x} commit {:x} heard {} acked {:x?} bells {} {} {}",
        hash(kernel),
        kernel.gate(),
        control.released,
        control.durable,
        control.commit,
        control.last_leader_ns,
        &control.acked[..kernel.config.members.len()],
        control.ring_at_op,
        control.ring_at_commit,
        control.ring_on_quorum,
    )
}
