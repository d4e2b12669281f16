//! Stalls a kernel program from just before a freeze until after the gate has opened again. Stalls of random length
//! rarely span both, and rarely hold the Prepare that matters.

use electrode::GateState;
use electrode::internal::abi::Kind;
use electrode::internal::model::Run;

use super::fault_profile::MS;
use super::frame::header;
use super::world::{SimEvent, World};

/// About the number of steps in which a program logs a Prepare.
const STEPS_MAX: u32 = 18;
/// The program resumes after this time, even if the gate is still frozen.
const STALL_NS_MAX: u64 = 60 * MS;

impl World {
    /// Called before a freeze. Delivers a late copy of the Prepare that the log needs next, and stalls its program.
    pub(super) fn start_gate_race(&mut self, node: usize) {
        let (kernel, cpus) = (&self.nodes[node].kernel, &self.nodes[node].cpus);
        let (gate, view) = (kernel.gate(), kernel.config.view);
        if gate.state != GateState::Follow || !self.profile.gate_race.hit(&mut self.rng) {
            return;
        }
        let mut idle = (0..cpus.len()).filter(|cpu| cpus[*cpu].run.is_none() && !cpus[*cpu].is_stalled);
        let (Some(cpu), second_cpu) = (idle.next(), idle.next()) else { return };
        let next = (Some(Kind::Prepare), view, gate.op.next());
        let is_next = |frame| header(frame).is_some_and(|h| (h.kind(), h.view.get(), h.first()) == next);
        let Some((_, frame)) = self.recent_frames.iter().find(|(to, frame)| *to == node && is_next(frame))
        else {
            return;
        };
        let frame = frame.clone();
        // Sometimes another copy holds the log at the freeze, so that the stalled program waits for it.
        if let Some(cpu) = second_cpu.filter(|_| self.rng.bool()) {
            self.nodes[node].cpus[cpu].run = Some(Run::new(&frame, cpu as u32));
            while !self.nodes[node].kernel.gate().busy && !self.step_cpu(node, cpu) {}
            self.schedule(self.now, SimEvent::Cpu { node, cpu });
        }
        self.nodes[node].cpus[cpu].run = Some(Run::new(&frame, cpu as u32));
        if (0..self.rng.u32(2..STEPS_MAX)).any(|_| self.step_cpu(node, cpu)) {
            return;
        }
        trace!(self, "r{node} cpu{cpu} stalls across the freeze");
        // Resume at the opening, or after some appends, which may reuse the program's slot.
        let appends = if self.rng.bool() { 0 } else { self.rng.u32(1..=4) };
        let (until, stalled) = (self.now + STALL_NS_MAX, &mut self.nodes[node].cpus[cpu]);
        (stalled.is_stalled, stalled.stalled_until, stalled.gate_changes_left) = (true, until, 1 + appends);
        self.schedule(until, SimEvent::Cpu { node, cpu });
    }

    /// Called after an opening or an append. Resumes the programs that were waiting for it.
    pub(super) fn on_gate_change(&mut self, node: usize) {
        for cpu in 0..self.nodes[node].cpus.len() {
            let stalled = &mut self.nodes[node].cpus[cpu];
            let is_due = stalled.gate_changes_left == 1;
            stalled.gate_changes_left = stalled.gate_changes_left.saturating_sub(1);
            if is_due {
                stalled.stalled_until = 0;
                self.schedule(self.now, SimEvent::Cpu { node, cpu });
            }
        }
    }
}
