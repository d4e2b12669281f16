//! Preemption and crash points, which precede every side effect of a simulated process.

use super::machine::Cpu;
use super::world::{Shared, World, lock};

/// The panic payload that unwinds a killed process.
pub(super) struct Killed;

/// The limit on simultaneously preempted processes. Each one nests the event loop on the stack.
const INTERRUPTED_MAX: u32 = 3;

/// Runs before each side effect of a process. Its stalled kernel programs may advance, and it may be preempted or killed.
pub(super) fn effect(shared: &Shared, node: usize, label: &'static str) {
    let mut world = lock(shared);
    if world.violation.is_some() {
        // The first violation ends the run.
        drop(world);
        std::panic::resume_unwind(Box::new(Killed));
    }
    world.advance_stalled_programs(node);
    if world.tick_kill_countdown(node) {
        drop(world);
        die(shared, node, label);
    }
    if world.interrupted < INTERRUPTED_MAX && {
        let World { profile, rng, .. } = &mut *world;
        profile.interrupt.hit(rng)
    } {
        let max_ns = world.profile.interrupt_ns_max;
        trace!(world, "r{node} is interrupted at {label}");
        drop(world);
        pass_time(shared, node, max_ns);
    }
}

/// Ends the calling process. Its destructors run, but change no file.
pub(super) fn die(shared: &Shared, node: usize, label: &'static str) -> ! {
    let mut world = lock(shared);
    trace!(world, "r{node} dies at {label}");
    world.nodes[node].close_files();
    drop(world);
    std::panic::resume_unwind(Box::new(Killed))
}

/// Blocks the process for a random time while the rest of the simulation runs.
pub(super) fn pass_time(shared: &Shared, node: usize, max_ns: u64) {
    let mut world = lock(shared);
    if world.interrupted >= INTERRUPTED_MAX {
        return;
    }
    // Draw twice to favour short delays.
    let bound = world.rng.u64(1..=max_ns);
    let until = world.now + world.rng.u64(1..=bound);
    world.interrupted += 1;
    let event_loop = world.event_loop;
    drop(world);
    event_loop(shared, until);
    let mut world = lock(shared);
    world.interrupted -= 1;
    if world.nodes[node].kill_pending {
        drop(world);
        std::panic::resume_unwind(Box::new(Killed));
    }
}

impl World {
    /// Advances each stalled kernel program by a few steps, with the probability `profile.nudge`.
    fn advance_stalled_programs(&mut self, node: usize) {
        for cpu in 0..self.nodes[node].cpus.len() {
            let Cpu { run, stalled_until, .. } = &self.nodes[node].cpus[cpu];
            if run.is_some() && *stalled_until <= self.now && self.profile.nudge.hit(&mut self.rng) {
                for _ in 0..self.rng.u32(1..4) {
                    if self.step_cpu(node, cpu) {
                        break;
                    }
                }
            }
        }
    }

    fn tick_kill_countdown(&mut self, node: usize) -> bool {
        match &mut self.nodes[node].kill_countdown {
            Some(0) => true,
            Some(remaining) => {
                *remaining -= 1;
                false
            }
            None => false,
        }
    }
}
