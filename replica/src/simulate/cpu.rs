//! Simulated ingress: queues frames on CPUs, steps the kernel programs, and executes their verdicts.

use electrode::GateState;
use electrode::internal::abi::Kind;
use electrode::internal::model::{Action, Outcome, Run, Step, frame};
use electrode::internal::wire;
use electrode::internal::words::GateWord;

use super::bytecode::Programs;
use super::check::{Ack, Violation};
use super::coverage::Case;
use super::fault_profile::{MS, US};
use super::frame::Frame;
use super::keys::Rotation;
use super::machine::{Machine, Process};
use super::world::{SimEvent, World};

impl World {
    /// Handles a frame that arrives at a host.
    pub(super) fn arrive(&mut self, node: usize, frame: Frame) {
        let clock = &self.nodes[node].clock;
        if self.now < clock.halted_until() {
            if !clock.loses_frames {
                self.schedule(clock.halted_until(), SimEvent::Arrive { node, frame });
            }
            return;
        }
        if self.deliver_to_socket(node, &frame) {
            return;
        }
        let machine = &mut self.nodes[node];
        if !machine.leaked_programs.is_empty() && self.run_leaked_programs(node, &frame) {
            return;
        }
        let machine = &mut self.nodes[node];
        if !machine.attached {
            return self.deliver(node, &frame);
        }
        let cpus = machine.cpus.len();
        let cpu = if self.scenario.is_some() { self.scenario_cpu(node) } else { self.rng.usize(0..cpus) };
        // A program that waits for the gate must not hold up the frames that open it.
        let cpu = (cpu + usize::from(self.nodes[node].cpus[cpu].gate_changes_left > 0)) % cpus;
        self.nodes[node].cpus[cpu].queue.push_back(frame);
        self.run_cpu(node, cpu);
    }

    /// Runs the programs that a planted bug (A17, P9) has left attached after their process died. Returns
    /// whether one consumed the frame.
    fn run_leaked_programs(&mut self, node: usize, frame: &Frame) -> bool {
        for index in 0..self.nodes[node].leaked_programs.len() {
            let now = self.local_time(node);
            let kernel = &mut self.nodes[node].leaked_programs[index];
            kernel.control.virtual_now_ns = now;
            let outcome = kernel.process(frame);
            match outcome.action {
                Action::Pass => {}
                Action::Drop => return true,
                Action::Reply(reply) => {
                    trace!(self, "r{node} acknowledges in a leaked program");
                    self.send_frame(node, reply.into(), true);
                    return true;
                }
            }
        }
        false
    }

    /// Runs a CPU until its queue is empty or its program stalls.
    pub(super) fn run_cpu(&mut self, node: usize, cpu: usize) {
        if self.programs != Programs::Stepped {
            return self.run_cpu_atomically(node, cpu);
        }
        while !self.nodes[node].cpus[cpu].is_stalled {
            if !self.ensure_running(node, cpu) {
                return;
            }
            if self.run_to_breakpoint(node, cpu) {
                continue;
            }
            loop {
                if self.maybe_stall(node, cpu) {
                    return;
                }
                if self.step_cpu(node, cpu) {
                    break;
                }
            }
        }
    }

    /// Randomly stalls the program, and returns whether it did. A stall is more likely just before a write to
    /// shared memory, where races matter most.
    fn maybe_stall(&mut self, node: usize, cpu: usize) -> bool {
        let Self { nodes, profile, rng, trace, now, .. } = self;
        let Some(run) = &nodes[node].cpus[cpu].run else { return false };
        if !(run.is_about_to_write() || rng.u8(0..8) == 0) || !profile.stall.hit(rng) {
            return false;
        }
        let max_ns = if rng.bool() { profile.stall_ns_max } else { profile.stall_ns_max.min(300 * US) };
        let at = *now + rng.u64(1..=max_ns);
        trace.line(*now, || {
            format!("r{node} cpu{cpu} stalls before {} until {:.3} ms", run.next_step(), at as f64 / 1e6)
        });
        self.nodes[node].cpus[cpu].is_stalled = true;
        self.schedule(at, SimEvent::Cpu { node, cpu });
        true
    }

    /// Prolongs the stalls of programs that were already running when user space disabled them (froze the
    /// gate), sometimes until it enables them again. This race would rarely occur by chance.
    pub(super) fn prolong_stalls(&mut self, node: usize) {
        let Self { nodes, profile, rng, now, scenario, .. } = self;
        if scenario.is_some() {
            return;
        }
        for cpu in nodes[node].cpus.iter_mut().filter(|cpu| cpu.is_stalled && cpu.run.is_some()) {
            if cpu.gate_changes_left == 0 && rng.bool() {
                cpu.stalled_until = *now + rng.u64(1..=profile.stall_ns_max.max(5 * MS));
            }
        }
    }

    /// Starts a program on the next frame if none is running. Returns whether one runs now.
    fn ensure_running(&mut self, node: usize, cpu: usize) -> bool {
        if self.nodes[node].cpus[cpu].run.is_some() {
            return true;
        }
        let Some(frame) = self.next_frame(node, cpu) else { return false };
        self.nodes[node].cpus[cpu].run = Some(Run::new(&frame, cpu as u32));
        true
    }

    /// Dequeues the next frame for the ingress program.
    pub(super) fn next_frame(&mut self, node: usize, cpu: usize) -> Option<Frame> {
        loop {
            let frame = self.nodes[node].cpus[cpu].queue.pop_front()?;
            if self.nodes[node].attached {
                return Some(frame);
            }
            // The program was detached after the frame was queued.
            self.deliver(node, &frame);
        }
    }

    /// Runs the current program to completion.
    pub(super) fn finish_cpu(&mut self, node: usize, cpu: usize) {
        while self.nodes[node].cpus[cpu].run.is_some() && !self.step_cpu(node, cpu) {}
    }

    /// Executes one step of the current program. Returns whether it has finished.
    pub(super) fn step_cpu(&mut self, node: usize, cpu: usize) -> bool {
        let now = self.local_time(node);
        let machine = &mut self.nodes[node];
        let Some(mut run) = machine.cpus[cpu].run.take() else { return true };
        machine.kernel.control.virtual_now_ns = now;
        let before = machine.kernel.gate();
        let step = run.step(&mut machine.kernel);
        self.trace.mix(&[node as u64, cpu as u64, machine.kernel.control.gate]);
        self.check_tail_advance(node, cpu, run.frame(), before);
        // The program may serve this frame from the kernel read cache.
        if run.may_answer() {
            self.check_cached_read(node);
        }
        let Step::Done(outcome) = step else {
            self.nodes[node].cpus[cpu].run = Some(run);
            return false;
        };
        self.apply_verdict(node, cpu, &run.frame().into(), outcome);
        true
    }

    /// C13: the kernel read cache may serve reads only while no later view has a leader.
    pub(super) fn check_cached_read(&mut self, node: usize) {
        if self.profile.has_operator {
            return;
        }
        let view = self.nodes[node].kernel.config.view;
        let leads = |machine: &Machine| machine.kernel.gate().state == GateState::Lead;
        let later = self.nodes.iter().position(|machine| leads(machine) && machine.kernel.config.view > view);
        if let Some(later) = later {
            let detail = format!("its kernel serves reads in view {view}, and replica {later} leads already");
            self.report(Err(Violation::new("C13", node, detail)));
        }
    }

    /// Checks the ack for `frame` if the program has just advanced the log's tail. From that moment, the ack
    /// counts as given (F7).
    pub(super) fn check_tail_advance(&mut self, node: usize, cpu: usize, frame: &[u8], before: GateWord) {
        let machine = &self.nodes[node];
        let after = machine.kernel.gate();
        if after.op == before.op {
            return;
        }
        trace!(self, "r{node} cpu{cpu} tail {} -> {} in epoch {}", before.op, after.op, after.epoch);
        if let Some(ack) = Ack::for_prepare(frame, machine.addr)
            && !machine.kernel.params.log_only
            && !self.profile.has_operator
        {
            let checked = self.checker.check_ack(node, ack, &machine.kernel);
            self.checker.coverage[Case::EncryptedKernelAck] += u64::from(self.profile.encrypts());
            self.report(checked);
        }
        self.on_gate_change(node);
    }

    /// Executes a program's verdict on a frame.
    pub(super) fn apply_verdict(&mut self, node: usize, cpu: usize, frame: &Frame, outcome: Outcome) {
        *self.verdicts.entry(outcome.verdict).or_default() += 1;
        // The program rang the doorbell, which wakes the process.
        if outcome.rang {
            self.ring_doorbell(node);
        }
        trace!(self, "r{node} cpu{cpu} {}: {}", outcome.verdict.name(), describe(frame, self.keys));
        match outcome.action {
            Action::Pass => self.deliver(node, frame),
            Action::Drop => {}
            Action::Reply(_) if self.vanishes(node, outcome.verdict) => {}
            Action::Reply(reply) => {
                let was_checked = outcome.verdict == electrode::Verdict::TxAck;
                self.send_frame(
                    node,
                    reply.into(),
                    // With this planted bug, CPUs share a scratch buffer, so the sent ack may differ from the checked one.
                    !was_checked || self.nodes[node].kernel.plants.shared_scratch,
                );
            }
        }
    }

    /// Models the network stack: queues a valid datagram in the socket, if there is one and it has room.
    pub(super) fn deliver(&mut self, node: usize, frame: &Frame) {
        let machine = &self.nodes[node];
        if matches!(machine.process, Process::Dead | Process::Starting(_)) {
            return;
        }
        let Ok(datagram) = frame::parse(frame, machine.addr) else { return };
        // Frames from a physical link never have a partial checksum.
        if !datagram.checksum_is_full(frame) {
            return;
        }
        let full = machine.inbox.len() >= self.profile.socket_room || self.scenario_socket_is_full(node);
        if full || self.profile.socket_loses.hit(&mut self.rng) {
            trace!(self, "r{node} socket loses {}", describe(frame, self.keys));
            return;
        }
        let bytes = datagram.payload(frame).to_vec();
        self.nodes[node].inbox.push_back((bytes, datagram.from));
        let at = self.now + self.rng.u64(2 * US..40 * US);
        self.wake(node, at);
    }

    fn ring_doorbell(&mut self, node: usize) {
        if self.profile.bell_lost.hit(&mut self.rng) {
            return;
        }
        self.nodes[node].doorbell_rung = true;
        if self.nodes[node].doorbell_armed {
            let at = self.now + self.rng.u64(2 * US..40 * US);
            self.wake(node, at);
        }
    }

    /// Schedules the process to run at `at`, unless it runs earlier.
    pub(super) fn wake(&mut self, node: usize, at: u64) {
        let machine = &mut self.nodes[node];
        if !matches!(machine.process, Process::Starting(_) | Process::Asleep(_)) {
            return;
        }
        let at = at.max(machine.paused_until);
        if at < machine.wake_at {
            machine.wake_at = at;
            machine.wake_generation += 1;
            let generation = machine.wake_generation;
            self.schedule(at, SimEvent::Wake { node, generation });
        }
    }
}

/// Summarises a frame for the trace.
pub(super) fn describe(bytes: &[u8], keys: Rotation) -> String {
    // Ethernet, IPv4, UDP: the frames of this simulation have no options.
    let Some(payload) = bytes.get(42..) else { return "a short frame".into() };
    let hosts = || (bytes[29], bytes[33]);
    let payload = keys.decrypt(payload);
    let Ok((header, body)) = wire::parse(&payload) else {
        return format!("{:?} a foreign datagram", hosts());
    };
    let (from, to) = hosts();
    let incarnation = header.incarnation.get();
    let detail = match header.kind() {
        Some(Kind::Prepare) => format!(
            "Prepare {}..={} commit {} epoch {}",
            header.first(),
            header.last(),
            header.commit(),
            header.leader_epoch()
        ),
        Some(Kind::PrepareOk) => format!("PrepareOk {} epoch {}", header.last(), header.leader_epoch()),
        Some(Kind::Commit) => format!("Commit {}", header.commit()),
        // A query for a member's last op, and its response.
        Some(Kind::AskTail) => format!("AskTail #{}", header.round_tag),
        Some(Kind::Tail) => format!("Tail #{}: {}", header.round_tag, header.last()),
        _ => super::network::describe_message(body),
    };
    format!(".{from}->.{to} r{} incarnation {incarnation} view {}: {detail}", header.sender, header.view())
}
