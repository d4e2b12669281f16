//! An exhaustive search over the interleavings of user space and the kernel programs on several CPUs.
//!
//! A [`World`] holds the shared memory, a packet queue per CPU and a script for user space. [`explore`] tries
//! every order of their memory accesses, and reports the trace of the first violation. It assumes sequential
//! consistency; `crate::backend::weak_memory` covers weaker orderings.

mod follower;
mod leader;
mod readers;
mod view_change;

use std::collections::HashSet;
use std::collections::hash_map::DefaultHasher;
use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::{Kernel, Outcome, PlantedBugs, Run, Step};
use crate::abi::Verdict;
use crate::types::OpNumber;

/// A script for user space, with the invariants to check.
pub(super) trait UserSpace: Clone + Hash {
    /// Returns the next step, or `None` at the end of the script.
    fn next(&self) -> Option<&(impl Debug + ?Sized)>;
    /// Returns whether the next step must wait until no program is appending (U1).
    fn needs_idle_gate(&self) -> bool {
        false
    }
    /// Executes the next step.
    fn step(&mut self, kernel: &mut Kernel) -> Result<(), String>;
    /// Called when a program finishes.
    fn on_outcome(&mut self, run: &Run, outcome: &Outcome) -> Result<(), String>;
    /// Checks the final state.
    fn finish(&self, kernel: &Kernel) -> Result<(), String>;
}

/// A CPU's running program and its queued packets, in reverse order.
#[derive(Clone, Hash)]
struct Cpu {
    run: Option<Run>,
    waiting: Vec<Arc<[u8]>>,
}

#[derive(Clone)]
pub(super) struct World<U> {
    pub(super) kernel: Kernel,
    cpus: Vec<Cpu>,
    pub(super) user: U,
}

/// The coverage of a search that found no violation.
#[derive(Default)]
pub(super) struct Coverage {
    pub(super) states: usize,
    pub(super) verdicts: HashSet<Verdict>,
}

impl Coverage {
    /// Fails unless the search reached each of these verdicts.
    #[track_caller]
    fn assert_reached(&self, verdicts: &[Verdict]) {
        for verdict in verdicts {
            assert!(self.verdicts.contains(verdict), "{verdict:?} never happened");
        }
    }
}

impl<U: UserSpace> World<U> {
    /// Creates a world with one CPU per frame.
    pub(super) fn new(kernel: Kernel, frames: &[Vec<u8>], user: U) -> Self {
        let queues: Vec<_> = frames.iter().map(std::slice::from_ref).collect();
        Self::queued(kernel, &queues, user)
    }

    /// Creates a world with one CPU per queue.
    pub(super) fn queued(kernel: Kernel, queues: &[&[Vec<u8>]], user: U) -> Self {
        let waiting =
            |frames: &&[Vec<u8>]| frames.iter().rev().map(|frame| frame.as_slice().into()).collect();
        let cpus = queues.iter().map(|frames| Cpu { run: None, waiting: waiting(frames) }).collect();
        let mut world = Self { kernel, cpus, user };
        (0..queues.len()).for_each(|cpu| world.start_next(cpu));
        world
    }

    /// Runs a CPU's next packet up to its first access to shared memory.
    fn start_next(&mut self, cpu: usize) {
        let Some(frame) = self.cpus[cpu].waiting.pop() else { return };
        let mut run = Run::new(&frame, cpu as u32);
        let step = run.step(&mut self.kernel);
        assert_eq!(step, Step::Continue, "the test packet is malformed");
        self.cpus[cpu].run = Some(run);
    }

    fn step_run(&mut self, cpu: usize, coverage: &mut Coverage) -> Result<(), String> {
        let mut run = self.cpus[cpu].run.take().expect("the CPU has a running program");
        match run.step(&mut self.kernel) {
            Step::Continue => self.cpus[cpu].run = Some(run),
            Step::Done(outcome) => {
                coverage.verdicts.insert(outcome.verdict);
                self.user.on_outcome(&run, &outcome)?;
                self.start_next(cpu);
            }
        }
        Ok(())
    }

    /// Hashes the state, except for constants and counters.
    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let Kernel { config, control, rounds, slots, scratch, answers: cache_entries, .. } = &self.kernel;
        (config.view, config.leader, control, rounds, slots, scratch, cache_entries).hash(&mut hasher);
        self.cpus.hash(&mut hasher);
        self.user.hash(&mut hasher);
        hasher.finish()
    }
}

/// Logs ops 1 and 2, and then enables the planted bugs, so that they cannot affect the setup.
fn set_up_follower(kernel: &mut Kernel, bugs: PlantedBugs, prepare_frame: impl Fn(u64) -> Vec<u8>) {
    for op in 1..=2 {
        assert_eq!(kernel.process(&prepare_frame(op)).verdict, Verdict::TxAck);
    }
    kernel.plants = bugs;
}

/// Reads the payload at `first`, which must start a complete batch of this epoch (C6).
fn read_logged(kernel: &Kernel, view: u64, first: OpNumber) -> Result<&[u8], String> {
    let (gate, slot) = (kernel.gate(), kernel.slot(first));
    if !slot.is_batch(gate.epoch, view, first) {
        return Err(format!("C6: the log has no op {first} below its tail {}: {slot:?}", gate.op));
    }
    Ok(&slot.payload)
}

/// Explores all interleavings. `Err` is the trace of a violation, with one step per line.
pub(super) fn explore<U: UserSpace>(world: World<U>, coverage: &mut Coverage) -> Result<(), String> {
    let mut visited = HashSet::new();
    walk(world, &mut visited, coverage).map_err(|mut trace| {
        trace.reverse();
        trace.join("\n")
    })
}

fn walk<U: UserSpace>(
    world: World<U>,
    visited: &mut HashSet<u64>,
    coverage: &mut Coverage,
) -> Result<(), Vec<String>> {
    if !visited.insert(world.digest()) {
        return Ok(());
    }
    coverage.states += 1;
    let mut stuck = true;
    for index in 0..world.cpus.len() {
        let Some(run) = &world.cpus[index].run else { continue };
        stuck = false;
        let name = || format!("cpu {}: {}", run.cpu(), run.next_step());
        let mut next = world.clone();
        let done = next.step_run(index, coverage).map_err(|violation| vec![violation]);
        done.and_then(|()| walk(next, visited, coverage)).map_err(|trace| with_step(trace, name()))?;
    }
    if let Some(action) = world.user.next()
        && !(world.user.needs_idle_gate() && world.kernel.gate().busy)
    {
        stuck = false;
        let name = || format!("user: {action:?}");
        let mut next = world.clone();
        let done = next.user.step(&mut next.kernel).map_err(|violation| vec![violation]);
        done.and_then(|()| walk(next, visited, coverage)).map_err(|trace| with_step(trace, name()))?;
    }
    if stuck {
        if let Some(action) = world.user.next() {
            return Err(vec![format!("user space waits for ever: {action:?}")]);
        }
        world.user.finish(&world.kernel).map_err(|violation| vec![violation])?;
    }
    Ok(())
}

/// Fails unless the search found a violation of `rule`, which the last line of its trace names.
#[track_caller]
fn assert_caught(result: Result<Coverage, String>, rule: &str) {
    let trace = result.err().expect("the bug was not detected");
    assert!(trace.lines().last().unwrap().starts_with(rule), "another rule fired:\n{trace}");
}

fn with_step(mut trace: Vec<String>, step: String) -> Vec<String> {
    trace.push(step);
    trace
}
