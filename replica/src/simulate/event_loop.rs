//! The simulator's event loop.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use electrode::internal::simulation::SimulatedSalts;

use super::coverage::Case;
use super::dns::finish_lookup;
use super::fault_profile::MS;
use super::machine::{Cpu, Process};
use super::processes::{start, step};
use super::world::{Shared, SimEvent, World, lock};
use crate::ambient::simulated::{Installed, Sources, Work, install};

/// A world that runs on this thread, which has its time and random numbers until this is dropped.
pub(super) struct Simulator {
    pub shared: Shared,
    _sources: Installed,
    _salts: SimulatedSalts,
}

impl Simulator {
    pub(super) fn new(mut world: World) -> Self {
        // Storage salts its checksums from the global generator.
        fastrand::seed(world.rng.u64(..));
        let (origin, now, rng) = (world.clients.origin, world.clock(), world.rng.fork().into());
        let shared = Arc::new(Mutex::new(world));
        let sources = VirtualSources { shared: shared.clone(), origin, now, rng };
        Self { shared, _sources: install(sources), _salts: SimulatedSalts::install() }
    }
}

impl Drop for Simulator {
    /// Ends the processes, which refer to the world that holds them.
    fn drop(&mut self) {
        let mut world = lock(&self.shared);
        world.nodes.iter_mut().for_each(|machine| machine.close_files());
        let held = (std::mem::take(&mut world.nodes), world.watcher.take());
        drop(world);
        drop(held);
    }
}

struct VirtualSources {
    shared: Shared,
    origin: Instant,
    now: Arc<AtomicU64>,
    rng: std::cell::RefCell<fastrand::Rng>,
}

impl Sources for VirtualSources {
    fn now(&self) -> Instant {
        self.origin + Duration::from_nanos(self.now.load(Ordering::Relaxed))
    }

    fn sleep(&self, duration: Duration) {
        run_until(&self.shared, self.now.load(Ordering::Relaxed) + duration.as_nanos() as u64);
    }

    fn random(&self) -> u64 {
        self.rng.borrow_mut().u64(..)
    }

    fn spawn(&self, work: Work) {
        if let Some(hung) = &mut lock(&self.shared).hung_work {
            return hung.push(work);
        }
        work();
    }

    fn consumer_delay(&self) -> Duration {
        lock(&self.shared).checker.coverage[Case::RestoreThread] += 1;
        Duration::from_nanos(self.rng.borrow_mut().u64(..3 * MS))
    }
}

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
                world.nodes[node].cpus[cpu].gate_changes_left = 0;
                world.run_cpu(node, cpu);
            }
            SimEvent::ClientTimer { client } => world.client_timer(client),
            SimEvent::Detach { node, start } => {
                let machine = &mut world.nodes[node];
                if machine.starts == start {
                    machine.attached = false;
                    for cpu in 0..2 {
                        world.run_cpu(node, cpu);
                    }
                }
            }
            SimEvent::Fault(fault) => world.inject_fault(fault),
            SimEvent::Heal { from, to } => world.links[from][to].blocked = false,
            SimEvent::Background { node, start, work, due_at } => {
                if world.nodes[node].starts == start {
                    world.run_background(node, work, due_at);
                }
            }
            SimEvent::Resolved { name, answer, results } => finish_lookup(name, answer, &results),
            SimEvent::Tick => {
                let (next, watcher) = ((world.now / MS + 1) * MS, world.watcher.clone());
                world.schedule(next, SimEvent::Tick);
                world.rotate_keys();
                watcher.iter().for_each(|watcher| crate::util::lock(watcher).on_tick(&mut world));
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
        if machine.wake_generation != generation
            || !matches!(machine.process, Process::Starting(_) | Process::Asleep(_))
        {
            return false;
        }
        machine.wake_at = u64::MAX;
        let at = machine.paused_until.max(machine.clock.halted_until());
        if at > self.now {
            self.wake(node, at);
            return false;
        }
        true
    }
}
