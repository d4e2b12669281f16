//! The simulator's event loop.

use super::machine::{Cpu, Process};
use super::processes::{start, step};
use super::world::{Shared, SimEvent, World, lock};

/// Processes events up to the time `until`, or until the run ends.
pub(super) fn run_until(shared: &Shared, until: u64) {
    loop {
        let mut world = lock(shared);
        if world.done || world.violation.is_some() {
            return;
        }
        let Some(event) = world.next(until) else {
            world.set_now(until);
            return;
        };
        match event {
            SimEvent::Wake { node, generation } => {
                if world.may_step(node, generation) {
                    drop(world);
                    step(shared, node);
                }
            }
            SimEvent::Start { node } => {
                drop(world);
                start(shared, node);
            }
            SimEvent::Arrive { node, frame } => world.arrive(node, frame),
            SimEvent::ToClient { client, frame } => world.deliver_to_client(client, &frame),
            SimEvent::Cpu { node, cpu } => {
                let Cpu { run, stalled_until, .. } = &world.nodes[node].cpus[cpu];
                let stalled_until = *stalled_until;
                if run.is_some() && stalled_until > world.now {
                    world.schedule(stalled_until, SimEvent::Cpu { node, cpu });
                    continue;
                }
                world.nodes[node].cpus[cpu].is_stalled = false;
                world.run_cpu(node, cpu);
            }
            SimEvent::ClientTimer { client } => world.client_timer(client),
            SimEvent::Detach { node, incarnation } => {
                let machine = &mut world.nodes[node];
                if machine.incarnation == incarnation {
                    machine.attached = false;
                    for cpu in 0..2 {
                        world.run_cpu(node, cpu);
                    }
                }
            }
            SimEvent::Fault(fault) => world.inject_fault(fault),
            SimEvent::Heal { from, to } => world.links[from][to].blocked = false,
            SimEvent::Synced { node, incarnation } => {
                if world.nodes[node].incarnation == incarnation {
                    world.on_synced(node);
                }
            }
            SimEvent::EndFaults => world.end_faults(),
            SimEvent::Deadline => world.on_deadline(),
        }
    }
}

impl World {
    /// Returns whether this wake-up is still current and the process can run.
    fn may_step(&mut self, node: usize, generation: u64) -> bool {
        let machine = &mut self.nodes[node];
        if machine.wake_generation != generation || !matches!(machine.process, Process::Asleep(_)) {
            return false;
        }
        machine.wake_at = u64::MAX;
        if machine.paused_until > self.now {
            let at = machine.paused_until;
            self.wake(node, at);
            return false;
        }
        true
    }
}
