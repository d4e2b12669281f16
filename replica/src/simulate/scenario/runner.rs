//! Executes a scenario, line by line.

use fastrand::Rng;

use super::script::{Command, Expect, Line};
use super::{Failure, Scenario, ScenarioResult};
use crate::config::Durability;
use crate::core::plant::PlantedBugs;
use crate::core::status::{RoleName, Status};
use crate::simulate::bytecode::Programs;
use crate::simulate::check::Checker;
use crate::simulate::event_loop::{Simulator, run_until};
use crate::simulate::fault_profile::{FaultProfile, MS, Odds, Protection, Timeouts, US};
use crate::simulate::machine::{Machine, Process, RestartMode, VolumeBackup};
use crate::simulate::panics::capture_panics;
use crate::simulate::scenario_state::{Application, PacketFilter, ScenarioState};
use crate::simulate::trace::Trace;
use crate::simulate::volume::Volume;
use crate::simulate::world::{Shared, SimEvent, World, lock};
use crate::storage::IfEmpty;

/// How long a group may take to form.
const FORM_NS: u64 = 500 * MS;
/// The time within which the group must converge after the last line (C10).
const SETTLE_NS: u64 = 2_000 * MS;

/// Returns a profile without faults, and with fixed values for everything that a script could depend on.
fn fault_free_profile(rng: &mut Rng, scenario: &Scenario) -> FaultProfile {
    let durability = if scenario.disk { Durability::Disk } else { Durability::Memory };
    let mut profile = FaultProfile::draw(rng, Some(scenario.replicas), Some(durability));
    profile.disable_faults();
    FaultProfile {
        protection: if scenario.keys { Protection::Authentication } else { Protection::None },
        times: TIMEOUTS,
        clients: 0,
        log_slots: scenario.slots,
        quorum_window: scenario.slots.max(8),
        batch_one: true,
        pipeline_batches: 4,
        repair_ops: 16,
        log_bytes_max: 60_000,
        interrupt: Odds::NEVER,
        // A stalled kernel program never advances by chance.
        nudge: Odds::NEVER,
        fsync_ns_max: 100 * US,
        encode_ns_max: 0,
        fast_clocks: scenario.drift.then_some(!1),
        leases: if scenario.drift { u32::MAX } else { profile.leases },
        withheld_grants: 0,
        jumbo: false,
        udp_only: false,
        has_names: false,
        grows: false,
        ..profile
    }
}

/// The timeouts that scripts rely on, as listed in `tests/simulation/scenarios/README.md`.
const TIMEOUTS: Timeouts = Timeouts {
    heartbeat_ns: 10 * MS,
    resend_ns: 4 * MS,
    leader_timeout_ns: 30 * MS,
    view_change_timeout_ns: 30 * MS,
};

pub(super) fn run(
    scenario: &Scenario,
    seed: u64,
    bugs: PlantedBugs,
    application: Application,
) -> ScenarioResult {
    let mut rng = Rng::with_seed(seed);
    let profile = fault_free_profile(&mut rng, scenario);
    let workload = (application.workload)();
    let mut world = World::new(rng, profile, bugs, Programs::Stepped, workload, Trace::new(true), run_until);
    world.scenario = Some(ScenarioState::new(&world.config, scenario.keys, application));
    for node in 0..world.nodes.len() {
        world.schedule(0, SimEvent::Start { node });
    }
    let simulator = Simulator::new(world);
    let failure =
        capture_panics(|| Runner { shared: simulator.shared.clone(), line: 0 }.run(&scenario.lines)).err();
    let trace = lock(&simulator.shared).trace.take_lines();
    ScenarioResult { failure, trace }
}

struct Runner {
    shared: Shared,
    /// The current line number.
    line: usize,
}

impl Runner {
    fn run(&mut self, lines: &[Line]) -> Result<(), Failure> {
        self.wait_until(FORM_NS, "the group forms", World::check_formed)?;
        for line in lines {
            self.line = line.number;
            {
                let mut world = lock(&self.shared);
                trace!(world, "=== {}: {}", line.number, line.text);
            }
            let done = self.execute(&line.command);
            self.check_invariants()?;
            done.map_err(|found| self.failure(&line.text, found))?;
        }
        self.finish()
    }

    fn failure(&self, text: &str, found: String) -> Failure {
        Failure::Line { line: self.line, text: text.to_owned(), found }
    }

    /// Fails if the checker has found a violation.
    fn check_invariants(&self) -> Result<(), Failure> {
        match lock(&self.shared).violation.take() {
            Some(violation) => Err(Failure::Rule { line: self.line, violation }),
            None => Ok(()),
        }
    }

    fn advance(&self, ns: u64) {
        let until = lock(&self.shared).now + ns;
        run_until(&self.shared, until);
    }

    /// Lets time pass until `condition` holds.
    fn wait_until(
        &self,
        timeout_ns: u64,
        description: &str,
        condition: impl Fn(&World) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let deadline = lock(&self.shared).now + timeout_ns;
        loop {
            self.advance(MS);
            self.check_invariants()?;
            let world = lock(&self.shared);
            match condition(&world) {
                Ok(()) => return Ok(()),
                Err(found) if world.now >= deadline => return Err(self.failure(description, found)),
                Err(_) => {}
            }
        }
    }

    fn execute(&self, command: &Command) -> Result<(), String> {
        if let Command::Tick(ms) = command {
            self.advance(ms * MS);
            return Ok(());
        }
        let mut guard = lock(&self.shared);
        let world = &mut *guard;
        match command {
            Command::Propose { to, name } => world.propose(*to, name),
            Command::Retry { to, name } => world.send_named_request(*to, name),
            Command::Read { to } => world.send_read(*to),
            Command::Drop { link, filter } => world.scenario().add_rule(*link, filter, false),
            Command::Hold { link, filter } => world.scenario().add_rule(*link, filter, true),
            Command::Release { link } => world.release(*link),
            Command::Duplicate { from, to, filter } => return world.duplicate_packet(*from, *to, filter),
            Command::Replay { link, filter } => return world.replay(*link, filter),
            Command::Forge { from, to, filter } => return world.scenario_forge(*from, *to, filter),
            Command::Heal { node } => world.heal(*node),
            Command::Pause(node) => world.nodes[*node].paused_until = u64::MAX,
            Command::Unpause(node) => world.unpause(*node),
            Command::FillSocket(node) => world.scenario().socket_full[*node] = true,
            Command::DrainSocket(node) => world.scenario().socket_full[*node] = false,
            Command::Stall { node, filter, step } => world.stall(*node, filter, step),
            Command::Resume { node, filter } => return world.resume(*node, filter),
            Command::Crash(node) => {
                world.status(*node)?;
                world.kill(*node);
            }
            Command::Restart(node) => {
                let (node, now) = (*node, world.now);
                world.schedule(now, SimEvent::Start { node });
            }
            Command::BackUp(node) => {
                let volume = world.stopped_host(*node)?.volume.snapshot();
                world.nodes[*node].backup =
                    Some(VolumeBackup { volume, if_empty: IfEmpty::New, is_due: false });
            }
            Command::Restore(node) => {
                let backup =
                    world.stopped_host(*node)?.backup.as_mut().ok_or("there is no copy of its directory")?;
                backup.is_due = true;
            }
            Command::Replace(node) => {
                let empty = VolumeBackup { volume: Volume::default(), if_empty: IfEmpty::Lost, is_due: true };
                world.stopped_host(*node)?.backup = Some(empty);
            }
            Command::Unmount { node, if_empty } => {
                let host = world.stopped_host(*node)?;
                let volume = host.mount(Volume::default());
                host.backup = Some(VolumeBackup { volume, if_empty: host.if_empty, is_due: false });
                host.if_empty = *if_empty;
            }
            Command::Mount(node) => {
                let host = world.stopped_host(*node)?;
                let own = host.backup.take().ok_or("its volume is mounted")?;
                host.mount(own.volume);
                host.if_empty = own.if_empty;
            }
            Command::CorruptSynced(node) => return world.damage(*node, World::corrupt_last_batch),
            Command::TearLastBatch(node) => return world.damage(*node, World::tear_last_batch),
            Command::SlowDisk { node, ms } => world.nodes[*node].disk.delay_ns = (ms * MS, ms * MS),
            Command::BootstrapAgain(nodes) => return world.bootstrap_again(nodes),
            Command::Demote(node) => world.request_removal(*node, false),
            Command::Remove(node) => {
                world.nodes[*node].restart = RestartMode::Never;
                world.request_removal(*node, true);
            }
            Command::Stop(node) => {
                world.request_stop(*node);
                world.unpause(*node);
            }
            Command::Expect(expect) => return world.expect(expect),
            Command::Tick(_) => {}
        }
        Ok(())
    }

    /// Heals and restarts everything, then checks convergence (C10) and the responses (C9).
    fn finish(&mut self) -> Result<(), Failure> {
        {
            let mut world = lock(&self.shared);
            world.heal(None);
            for node in 0..world.nodes.len() {
                // Ignore the error that no program is stalled.
                let _ = world.resume(node, &PacketFilter::ANY);
                world.unpause(node);
                world.scenario().socket_full[node] = false;
                let now = world.now;
                world.schedule(now, SimEvent::Start { node });
            }
        }
        self.check_invariants()?;
        self.wait_until(SETTLE_NS, "at the end all agree (C10)", World::check_converged)?;
        let mut world = lock(&self.shared);
        let World { checker, clients, .. } = &mut *world;
        let checked = clients.workload.finish(checker.committed_ops());
        checked.map_err(|violation| Failure::Rule { line: self.line, violation })
    }
}

impl World {
    /// Checks that replica 0 leads and all others follow it.
    fn check_formed(&self) -> Result<(), String> {
        for node in 0..self.nodes.len() {
            let status = self.status(node)?;
            let role = if node == 0 { RoleName::Leader } else { RoleName::Follower };
            if status.role != role {
                return Err(format!("replica {node} is {:?}", status.role));
            }
        }
        self.check_converged()
    }

    fn status(&self, node: usize) -> Result<Status, String> {
        match &self.nodes[node].process {
            Process::Asleep(driver) => Ok(driver.replica().status()),
            _ => Err(format!("replica {node} does not run")),
        }
    }

    fn unpause(&mut self, node: usize) {
        let now = self.now;
        self.nodes[node].paused_until = 0;
        self.wake(node, now);
    }

    fn damage(&mut self, node: usize, damage: fn(&mut Self, usize) -> bool) -> Result<(), String> {
        self.stopped_host(node)?;
        if damage(self, node) { Ok(()) } else { Err("its log does not end with two batches".into()) }
    }

    /// Returns a host whose disk can be modified, because its process is not running.
    fn stopped_host(&mut self, node: usize) -> Result<&mut Machine, String> {
        let machine = &mut self.nodes[node];
        if matches!(machine.process, Process::Dead) {
            Ok(machine)
        } else {
            Err(format!("replica {node} runs"))
        }
    }

    /// Wipes these replicas and bootstraps them again. Earlier commits no longer count, so the checker is
    /// reset too. Incarnations keep increasing, as if taken from a clock.
    fn bootstrap_again(&mut self, members: &[usize]) -> Result<(), String> {
        (0..self.nodes.len()).try_for_each(|node| self.stopped_host(node).map(drop))?;
        for (node, machine) in self.nodes.iter_mut().enumerate() {
            if members.contains(&node) {
                machine.mount(Volume::default());
            } else {
                machine.restart = RestartMode::OldCluster { replaced: true };
            }
        }
        self.checker = Checker::new(self.profile.members, self.profile.voters(), self.profile.durability);
        self.clients.workload = (self.scenario().application.workload)();
        Ok(())
    }

    fn expect(&self, expect: &Expect) -> Result<(), String> {
        let (holds, found) = match expect {
            Expect::Role { node, role } => {
                let status = self.status(*node)?;
                (status.role == *role, format!("it is {:?} in view {}", status.role, status.view))
            }
            Expect::Ignores { node, peer } => {
                let admitted = self.nodes[*node].replica().ok_or("it does not run")?.admitted();
                (!admitted.iter().any(|member| member.index() == *peer), "it has admitted that peer".into())
            }
            Expect::View { node, view } => {
                let status = self.status(*node)?;
                (status.view.0 == *view, format!("it is {:?} in view {}", status.role, status.view))
            }
            Expect::Holds { node, name, holds } => {
                let client = self.scenario.as_ref().map_or(0, |scenario| scenario.request(name).client);
                let found = self.checker.holds(*node, client, &self.nodes[*node].kernel);
                (found == *holds, if found { "it holds it" } else { "it lacks it" }.to_owned())
            }
            Expect::Answered { name, answered } => {
                let found = self.scenario.as_ref().is_some_and(|scenario| scenario.request(name).answered);
                (found == *answered, if found { "it was answered" } else { "it is open" }.to_owned())
            }
            Expect::Voter { node, votes } => {
                // `is_learner` marks a learner.
                let found = !self.status(*node)?.is_learner;
                (found == *votes, if found { "it is a voter" } else { "it is a learner" }.to_owned())
            }
            Expect::CommittedOnce { name } => {
                let client = self.scenario.as_ref().map_or(0, |scenario| scenario.request(name).client);
                let times = self.checker.committed.iter().filter(|op| op.client == client).count();
                (times == 1, format!("it is {times} times in the committed log"))
            }
        };
        if holds { Ok(()) } else { Err(found) }
    }
}
