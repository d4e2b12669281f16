//! Tests a long series of voter replacements under random faults. Each new voter has a fresh index, and each
//! demoted voter is shut down. Every second demoted voter is also removed permanently.

use electrode::types::ReplicaId;
use electrode_testkit::by_tier;
use fastrand::Rng;

use crate::core::plant::PlantedBugs;
use crate::simulate::bytecode::Programs;
use crate::simulate::event_loop::{Simulator, run_until};
use crate::simulate::fault_profile::{FaultProfile, MS, US};
use crate::simulate::machine::{Process, RestartMode};
use crate::simulate::panics::capture_panics;
use crate::simulate::trace::Trace;
use crate::simulate::world::{Shared, SimEvent, World, lock};
use crate::test_store::{Command, Store};
use crate::testing::{Request, Simulation};

const VOTERS: usize = 3;
/// Faults are injected for this long at the start of each membership change.
const FAULTS_NS: u64 = 60 * MS;
/// Limit for any step of the series.
const STEP_NS: u64 = 4000 * MS;
/// Limit for a failover as the client sees it. A client that retried at removed members would exceed it, at up to 160 ms each.
const FAILOVER_NS: u64 = 150 * MS;

fn request(rng: &mut Rng) -> Request<Vec<u8>, Vec<u8>> {
    let (key, value) = (&[rng.u8(0..3)], &vec![rng.u8(..); rng.usize(0..40)]);
    let command = match rng.u8(0..8) {
        0 | 1 => Command::Get { key },
        2 => Command::Del { key },
        3 | 4 => Command::Append { key, value: b"+" },
        _ => Command::Set { key, value },
    };
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    if matches!(command, Command::Get { .. }) { Request::Read(bytes) } else { Request::Write(bytes) }
}

struct Series {
    shared: Shared,
    faults: FaultProfile,
    _simulator: Simulator,
}

impl Series {
    fn new(seed: u64, replacements: usize) -> Self {
        let mut rng = Rng::with_seed(seed);
        let faults = FaultProfile {
            // The future voters start as learners.
            learners: replacements,
            clients: 1,
            fsync_ns_max: 500 * US,
            // Keep snapshots fast. The load never pauses, so a small log would be compacted past a slow
            // snapshot before it is ready.
            encode_ns_max: MS,
            // The series itself ends the faults (`faults_ns`), changes the voters (`vote_every_ns`, `grows`)
            // and stops members for good (`gone_every_ns`).
            faults_ns: u64::MAX / 2,
            vote_every_ns: 0,
            gone_every_ns: 0,
            restore_every_ns: 0,
            playback_every_ns: 0,
            grows: false,
            watches: false,
            follower_reads: false,
            ..FaultProfile::draw(&mut rng, Some(VOTERS + replacements), None)
        };
        let workload = Simulation::raw(Store::default, request).workload();
        let mut world = World::new(
            rng,
            faults.clone(),
            PlantedBugs::NONE,
            Programs::Stepped,
            workload,
            Trace::new(false),
            run_until,
        );
        world.profile.disable_faults();
        (0..VOTERS).for_each(|node| world.schedule(0, SimEvent::Start { node }));
        world.schedule(MS, SimEvent::ClientTimer { client: 0 });
        let simulator = Simulator::new(world);
        Self { shared: simulator.shared.clone(), faults, _simulator: simulator }
    }

    fn run_until(
        &self,
        description: &str,
        limit_ns: u64,
        mut is_done: impl FnMut(&mut World) -> bool,
    ) -> Result<(), String> {
        let start = lock(&self.shared).now;
        for until in (start..start + limit_ns).step_by(MS as usize) {
            run_until(&self.shared, until);
            let mut world = lock(&self.shared);
            if let Some(violation) = &world.violation {
                return Err(format!("{description}: {violation}"));
            }
            if is_done(&mut world) {
                return Ok(());
            }
        }
        Err(format!(
            "{description} took more than {} ms: {:?}",
            limit_ns / MS,
            lock(&self.shared).check_converged()
        ))
    }

    fn await_responses(&self, description: &str, limit_ns: u64) -> Result<(), String> {
        let before = lock(&self.shared).clients.responses;
        self.run_until(description, limit_ns, |world| world.clients.responses >= before + 5)
    }

    /// Starts the faults, and returns when they should end.
    fn start_faults(&self) -> u64 {
        let mut world = lock(&self.shared);
        world.profile = self.faults.clone();
        world.schedule_faults();
        world.now + FAULTS_NS
    }

    fn set_voter(&self, node: usize, votes: bool) -> Result<(), String> {
        let faults_end_at = self.start_faults();
        self.run_until(&format!("the membership change of replica {node}"), STEP_NS, |world| {
            let is_done = world.checker.voters().contains(ReplicaId(node as u8)) == votes;
            if !is_done {
                world.toggle_voter(node);
            }
            if world.now >= faults_end_at {
                world.profile.disable_faults();
            }
            is_done && world.now >= faults_end_at
        })
    }

    /// Removes a member permanently under faults, and waits until no voter lists it as a peer.
    fn remove_member(&self, node: usize) -> Result<(), String> {
        let faults_end_at = self.start_faults();
        self.run_until(&format!("the removal of replica {node}"), STEP_NS, |world| {
            let is_done = world.checker.voters().iter().all(|voter| {
                matches!(&world.nodes[voter.index()].process, Process::Asleep(driver) if !driver.replica().peers().contains(ReplicaId(node as u8)))
            });
            if !is_done {
                world.request_removal(node, true);
            }
            if world.now >= faults_end_at {
                world.profile.disable_faults();
            }
            is_done && world.now >= faults_end_at
        })
    }

    /// Waits until all voters are healthy, then pauses the leader until the client has found the next one.
    fn fail_over(&self) -> Result<(), String> {
        lock(&self.shared).faults_ended = true;
        lock(&self.shared).nodes.iter_mut().for_each(|machine| machine.disk = Default::default());
        let (mut leader, mut healthy_ms) = (0, 0);
        self.run_until("the recovery of all voters", STEP_NS, |world| {
            let is_healthy = world.checker.voters().iter().all(|voter| {
                let Process::Asleep(driver) = &world.nodes[voter.index()].process else { return false };
                leader = driver.replica().leader().index();
                let lag =
                    (world.checker.committed_ops().len() as u64).saturating_sub(driver.replica().applied().0);
                driver.replica().has_quorum() && lag < 100
            });
            healthy_ms = if is_healthy { healthy_ms + 1 } else { 0 };
            healthy_ms > 100
        })?;
        lock(&self.shared).nodes[leader].paused_until = u64::MAX;
        self.await_responses(&format!("the failover from replica {leader}"), FAILOVER_NS)?;
        let mut world = lock(&self.shared);
        let now = world.now;
        (world.nodes[leader].paused_until, world.faults_ended) = (0, false);
        world.wake(leader, now);
        Ok(())
    }

    fn run(&self) -> Result<(), String> {
        self.await_responses("the first start", STEP_NS)?;
        for (old, new) in (VOTERS..self.faults.members).enumerate() {
            lock(&self.shared).schedule(0, SimEvent::Start { node: new });
            self.set_voter(new, true)?;
            self.set_voter(old, false)?;
            let mut world = lock(&self.shared);
            (world.nodes[old].restart, world.nodes[old].kill_countdown) = (RestartMode::Never, Some(0));
            drop(world);
            if old % 2 == 0 {
                self.remove_member(old)?;
            }
            self.fail_over()?;
        }
        // Every remaining voter leads once, including the one with the last index.
        (0..VOTERS).try_for_each(|_| self.fail_over())?;
        lock(&self.shared).end_faults();
        self.run_until("convergence", STEP_NS, |world| world.check_converged().is_ok())?;
        let World { checker, clients, .. } = &mut *lock(&self.shared);
        clients.workload.finish(checker.committed_ops()).map_err(|violation| violation.to_string())
    }
}

#[test]
fn failover_stays_fast_through_a_long_series_of_replacements() {
    for seed in 0..by_tier(4, 40) {
        let replacements = if seed % 10 == 9 { electrode::MEMBERS_MAX - VOTERS } else { 6 };
        let series = Series::new(seed, replacements);
        let result = capture_panics(|| series.run());
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}
