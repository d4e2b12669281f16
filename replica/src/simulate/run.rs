//! Runs one seed to completion.

use std::collections::BTreeMap;

use electrode::Verdict;
use fastrand::Rng;

use super::bytecode::Programs;
use super::check::Violation;
use super::coverage::Coverage;
use super::event_loop::{Simulator, run_until};
use super::fault_profile::{FaultProfile, MS, US};
use super::machine::{Process, RestartMode};
use super::panics::capture_panics;
use super::trace::Trace;
use super::workload::Workload;
use super::world::{Shared, SimEvent, World, lock};
use crate::config::Durability;
use crate::core::plant::PlantedBugs;

/// The options of a run.
#[derive(Copy, Clone, Debug, Default)]
pub struct Setting {
    /// Number of replicas; drawn by the seed if not given.
    pub replicas: Option<usize>,
    /// Durability; drawn by the seed if not given.
    pub durability: Option<Durability>,
    /// The longest duration of the faults, in virtual milliseconds. The seed may draw a shorter one.
    pub faults_ms: Option<u64>,
    /// The planted bugs.
    pub plants: PlantedBugs,
    /// How kernel programs run.
    pub programs: Programs,
    /// Keep the trace as text.
    pub trace: bool,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// A hash of the trace, which identical runs share.
    pub trace_hash: u64,
    /// Events in the trace.
    pub events: u64,
    /// Ops committed.
    pub ops: u64,
    /// The count of each verdict of the kernel programs.
    pub verdicts: BTreeMap<Verdict, u64>,
    /// Counts of rare events.
    pub coverage: Coverage,
    /// Requests completed.
    pub answers: u64,
    /// Virtual time that passed, in nanoseconds.
    pub virtual_ns: u64,
    /// The trace, if it was asked for.
    pub lines: Vec<String>,
}

/// Runs a workload under a fault profile.
pub fn run_workload(
    mut profile: FaultProfile,
    rng: Rng,
    seed: u64,
    setting: &Setting,
    workload: Box<dyn Workload>,
) -> Outcome {
    // Cap the duration of fault injection.
    profile.faults_ns = setting.faults_ms.map_or(profile.faults_ns, |ms| profile.faults_ns.min(ms * MS));
    // Only the model can be left out, because the other settings ask for kernel programs.
    profile.udp_only &= setting.programs == Programs::Stepped;
    let mut trace = Trace::new(setting.trace);
    trace.line(0, || format!("seed {seed}: {profile:?}"));
    let mut world = World::new(rng, profile, setting.plants, setting.programs, workload, trace, run_until);
    world.seed = seed;
    world.config.adaptive_sync = !seed.is_multiple_of(3);
    for node in 0..world.nodes.len() {
        let at = world.rng.u64(0..5 * MS);
        world.schedule(at, SimEvent::Start { node });
    }
    for client in 0..world.clients.len() {
        let at = world.rng.u64(US..20 * MS);
        world.schedule(at, SimEvent::ClientTimer { client });
    }
    world.schedule_faults();
    let simulator = Simulator::new(world);
    capture_panics(|| run_until_converged(&simulator.shared));

    let mut world = lock(&simulator.shared);
    if setting.programs != Programs::Stepped {
        world.trace_all_memory();
    }
    let World { checker, clients, violation, .. } = &mut *world;
    if let Some(found) = violation.take() {
        *violation = Some(clients.workload.diagnose(checker.committed_ops(), found));
    } else {
        let checked = clients.workload.finish(checker.committed_ops());
        let checked = world.check_not_applied().and(checked);
        world.report(checked);
    }
    let (ops, responses) = (world.checker.committed_ops().len() as u64, world.clients.responses);
    world.take_outcome(ops, responses)
}

/// Runs until the group has converged after the faults, or an invariant is violated.
fn run_until_converged(shared: &Shared) {
    loop {
        let until = lock(shared).now + MS;
        run_until(shared, until);
        let mut world = lock(shared);
        world.rotate_keys();
        world.recover_if_asked();
        world.tick_workload();
        if world.violation.is_some() || world.faults_ended && world.check_converged().is_ok() {
            world.done = true;
            return;
        }
    }
}

impl World {
    /// C10: checks that all requests have completed and all remaining replicas have the same state.
    pub(super) fn check_converged(&self) -> Result<(), String> {
        if !self.clients.done() {
            return Err(format!("clients wait for answers; {}", self.roles()));
        }
        let ops = self.checker.committed_ops().len() as u64;
        let mut digest = None;
        let remaining =
            self.nodes.iter().enumerate().filter(|(_, machine)| machine.restart == RestartMode::Normal);
        for (node, machine) in remaining {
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

    pub(super) fn take_outcome(&mut self, ops: u64, responses: u64) -> Outcome {
        Outcome {
            seed: self.seed,
            violation: self.violation.take(),
            trace_hash: self.trace.hash(),
            events: self.trace.events(),
            ops,
            verdicts: std::mem::take(&mut self.verdicts),
            coverage: self.checker.coverage,
            answers: responses,
            virtual_ns: self.now,
            lines: self.trace.take_lines(),
        }
    }

    /// Summarises each replica's role and progress.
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
