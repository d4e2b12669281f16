//! One seed from its first to its last event.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use electrode::abi::Verdict;
use fastrand::Rng;

use super::bytecode::Programs;
use super::check::{Coverage, Violation};
use super::machine::{Fate, Process};
use super::panics::quietly;
use super::pump::pump;
use super::trace::Trace;
use super::weather::{MS, US, Weather};
use super::workload::Workload;
use super::world::{Happening, Shared, World, lock};
use crate::config::Durability;
use crate::core::plant::Plants;

/// What a run is asked for.
#[derive(Copy, Clone, Debug, Default)]
pub struct Setting {
    /// Number of replicas; drawn by the seed if not given.
    pub replicas: Option<usize>,
    /// Durability; drawn by the seed if not given.
    pub durability: Option<Durability>,
    /// Faults end after so many milliseconds of virtual time, or earlier if the seed says so.
    pub storm_ms: Option<u64>,
    /// Rules broken on purpose.
    pub plants: Plants,
    /// How kernel programs run.
    pub programs: Programs,
    /// Keep the trace as text.
    pub trace: bool,
}

/// What became of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The rule that was broken, if one was.
    pub violation: Option<Violation>,
    /// Equal for equal runs.
    pub trace_hash: u64,
    /// Events in the trace.
    pub events: u64,
    /// Ops committed.
    pub ops: u64,
    /// How often kernel programs came to each verdict.
    pub verdicts: BTreeMap<Verdict, u64>,
    /// How much happened of what is seldom.
    pub coverage: Coverage,
    /// Requests answered.
    pub answers: u64,
    /// Virtual time that passed, in nanoseconds.
    pub virtual_ns: u64,
    /// The trace, if it was asked for.
    pub lines: Vec<String>,
}

/// Runs a workload under a fault profile.
#[cfg_attr(not(debug_assertions), inline)]
pub fn run_in(
    mut weather: Weather,
    rng: Rng,
    seed: u64,
    setting: &Setting,
    workload: Box<dyn Workload>,
) -> Outcome {
    weather.storm_ns = setting.storm_ms.map_or(weather.storm_ns, |ms| weather.storm_ns.min(ms * MS));
    let mut trace = Trace::new(setting.trace);
    trace.line(0, || format!("seed {seed}: {weather:?}"));
    let mut world = World::new(rng, weather, setting.plants, setting.programs, workload, trace, pump);
    world.seed = seed;
    for node in 0..world.nodes.len() {
        let at = world.rng.u64(0..5 * MS);
        world.plan(at, Happening::Start { node });
    }
    for client in 0..world.clients.len() {
        let at = world.rng.u64(US..20 * MS);
        world.plan(at, Happening::ClientTimer { client });
    }
    world.plan_faults();
    let shared: Shared = Arc::new(Mutex::new(world));
    quietly(|| settle(&shared));

    let mut world = lock(&shared);
    if setting.programs != Programs::Stepped {
        world.trace_all_memory();
    }
    let processes = world.take_processes();
    let World { checker, clients, violation, .. } = &mut *world;
    if let Some(found) = violation.take() {
        *violation = Some(clients.workload.diagnose(checker.committed_ops(), found));
    } else {
        let checked = clients.workload.finish(checker.committed_ops());
        let checked = world.check_not_applied().and(checked);
        world.violate(checked);
    }
    let outcome = Outcome {
        seed,
        violation: world.violation.take(),
        trace_hash: world.trace.hash(),
        events: world.trace.events(),
        ops: world.checker.committed_ops().len() as u64,
        verdicts: std::mem::take(&mut world.verdicts),
        coverage: world.checker.coverage,
        answers: world.clients.answers,
        virtual_ns: world.now,
        lines: world.trace.take_lines(),
    };
    drop(world);
    drop(processes);
    outcome
}

/// Runs until everything has settled after the faults, or something is wrong.
#[cfg_attr(not(debug_assertions), inline)]
fn settle(shared: &Shared) {
    loop {
        let until = lock(shared).now + MS;
        pump(shared, until);
        let mut world = lock(shared);
        world.change_keys();
        world.recover_if_asked();
        world.tick_workload();
        if world.violation.is_some() || world.calm && world.settled().is_ok() {
            world.done = true;
            return;
        }
    }
}

impl World {
    /// C10: all clients are served and all replicas that are left have applied the same; otherwise what is missing.
    pub(super) fn settled(&self) -> Result<(), String> {
        if !self.clients.done() {
            return Err(format!("clients wait for answers; {}", self.roles()));
        }
        let ops = self.checker.committed_ops().len() as u64;
        let mut digest = None;
        let left = self.nodes.iter().enumerate().filter(|(_, machine)| machine.fate == Fate::Returns);
        for (node, machine) in left {
            let Process::Asleep(driver) = &machine.process else {
                return Err(format!("replica {node} does not run"));
            };
            let status = driver.replica().status();
            if status.applied.0 != ops || driver.replica().is_job_running() {
                return Err(format!("replica {node} applied {} of {ops} ops: {status:?}", status.applied));
            }
            if let Some(work) = self.clients.workload.pending_work(driver.replica().service().machine()) {
                return Err(format!("replica {node} has yet to {work}"));
            }
            if *digest.get_or_insert(status.digest) != status.digest {
                return Err(format!("replica {node} has another state: {status:?}"));
            }
        }
        Ok(())
    }

    /// The drivers hold the world: taken out, or neither would ever go. Not to be dropped under the lock.
    pub(super) fn take_processes(&mut self) -> Vec<Process> {
        self.nodes.iter_mut().map(|m| std::mem::replace(&mut m.process, Process::Dead)).collect()
    }

    /// What each replica is, in a few words.
    fn roles(&self) -> String {
        let role = |(node, machine): (usize, &super::machine::Machine)| match &machine.process {
            Process::Asleep(driver) => {
                let status = driver.replica().status();
                let (role, view, commit, last) = (status.role, status.view, status.commit, status.last_op);
                format!("r{node} {role:?} in view {view}, committed {commit} of {last}")
            }
            _ => format!("r{node} does not run"),
        };
        self.nodes.iter().enumerate().map(role).collect::<Vec<_>>().join("; ")
    }
}
