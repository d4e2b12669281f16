//! Starts, steps and kills simulated replica processes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use electrode::config::{Acks, EndpointConfig};
use electrode::simulation::{Clock, EndpointPlants, FastPath};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Event};
use fastrand::Rng;

use super::bytecode::{self, Programs};
use super::check::{Violation, times};
use super::disk::Disk;
use super::effect::Killed;
use super::encoder::SimEncoder;
use super::fault_profile::{MS, PAYLOAD_BYTES, Timeouts, US};
use super::kernel_path::SimKernel;
use super::keys;
use super::machine::{ConfigFile, Driver, Process, READ_CACHE_ENTRIES, Replica, RestartMode, new_kernel};
use super::membership;
use super::panics::panic_message;
use super::storage::SimStorage;
use super::transport::SimTransport;
use super::watched_path::WatchedPath;
use super::world::{Shared, SimEvent, World, lock};
use crate::config::Durability;
use crate::core::batcher::Batching;
use crate::core::identity::Entropy;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::{Action, Fatal, GateRole, ReplicaConfig, ReplicaEvent, StoredState, Warning};
use crate::node::driver::{DriverError, Observer};
use crate::storage::StorageError;

/// Reports a replica's events and actions to the checker.
struct CheckerObserver {
    shared: Shared,
    node: usize,
}

impl Observer for CheckerObserver {
    fn event(&mut self, event: &Event<'_>) {
        let mut world = lock(&self.shared);
        let World { checker, nodes, .. } = &mut *world;
        let gate = nodes[self.node].kernel.gate().state;
        let checked = match event {
            Event::Logged { first, last, payload, .. } => {
                checker.on_logged(self.node, *first, *last, payload, gate)
            }
            Event::Quorum { last, .. } => checker.on_quorum(self.node, *last),
            _ => Ok(()),
        };
        world.report(checked);
    }

    fn action(&mut self, action: &Action) {
        let mut world = lock(&self.shared);
        // A leader extrapolates clock reports with its own clock, which may run fast.
        let true_time_ms = Clock::Virtual(world.clock()).unix_ms() + world.profile.gained_ms(world.now);
        let node = self.node;
        // `OpenGate` enables the kernel programs, which starts normal operation in a view.
        if let Action::OpenGate { role: GateRole::Lead, view, .. } = action {
            let lease_check = check_no_older_lease(&world, node, *view);
            world.report(lease_check);
        }
        // `Say` reports an event to the operator.
        world.nodes[node].awaits_operator |=
            matches!(action, Action::Say(ReplicaEvent::AwaitsOperator { .. }));
        let World { checker, nodes, .. } = &mut *world;
        let disk = &nodes[self.node].disk;
        let checked = match action {
            Action::Prepare { first, payload, .. } => checker
                .on_prepare(self.node, *first, payload)
                .and_then(|()| times::check_timestamp(self.node, payload, true_time_ms)),
            Action::InstallLog { keep, snapshot, entries, .. } => {
                checker.on_install_log(self.node, *keep, snapshot.as_ref().map(|(op, _)| *op), entries)
            }
            Action::OpenGate { role, view, last_op, .. } => {
                checker.on_open_gate(self.node, *role == GateRole::Lead, *view, *last_op, disk)
            }
            Action::Send { message, .. } => checker.on_send(self.node, message, disk),
            Action::Say(ReplicaEvent::ResumesVoting { view, .. }) => {
                checker.on_resume_voting(self.node, *view, disk)
            }
            Action::Warn(warning @ Warning::Diverged { .. }) => {
                Err(Violation::new("C9", self.node, warning.to_string()))
            }
            _ => Ok(()),
        };
        if !matches!(action, Action::Prepare { .. } | Action::Send { .. } | Action::Reply { .. }) {
            trace!(world, "r{node} {action:?}");
        }
        world.report(checked);
    }
}

/// C13: when a view starts, no earlier leader still holds a lease.
fn check_no_older_lease(world: &World, node: usize, view: View) -> Result<(), Violation> {
    for (other, machine) in world.nodes.iter().enumerate() {
        // A process in the middle of a step reads the clock again before it serves a read.
        let Process::Asleep(driver) = &machine.process else { continue };
        let (before, until) = (driver.replica().view(), driver.replica().lease_until());
        if before < view && until > world.profile.local_time(other, world.now) {
            let detail = format!(
                "leads view {view}, and replica {other} holds a lease in view {before} until {until}"
            );
            return Err(Violation::new("C13", node, detail));
        }
    }
    Ok(())
}

/// Selects the endpoint's planted bugs. Each field names the defect that the bug's ID stands for.
fn endpoint_bugs(bugs: PlantedBugs) -> EndpointPlants {
    EndpointPlants {
        append_beside_kernel: bugs.has(PlantedBug::A5),
        single_vote_commits: bugs.has(PlantedBug::A6),
        count_by_bits: bugs.has(PlantedBug::A8) || bugs.has(PlantedBug::P13),
        no_scan: bugs.has(PlantedBug::A9),
        same_epoch: bugs.has(PlantedBug::P2),
    }
}

impl World {
    fn endpoint_config(&self, node: usize, incarnation: u32) -> EndpointConfig {
        let config = &self.config;
        let mut endpoint = EndpointConfig::new(
            config.replicas[..self.configured_members(node)].to_vec(),
            ReplicaId(node as u8),
        );
        endpoint.may_grow = self.profile.grows;
        endpoint.group = config.group;
        endpoint.config_hash = config.config_hash();
        endpoint.keys = self.profile.authenticated.then(|| keys::at_step(self.key_step));
        endpoint.incarnation = incarnation;
        endpoint.peer_incarnation = 0;
        endpoint.offloads = electrode::config::Offloads::ALL;
        // The size of the kernel read cache.
        endpoint.answers = READ_CACHE_ENTRIES;
        endpoint.log_slots = config.log_slots;
        endpoint.payload_bytes_max = Some(PAYLOAD_BYTES[1]);
        endpoint.slot_payload_bytes = Some(self.profile.slot_bytes(node, incarnation));
        endpoint.quorum_window = config.quorum_window;
        if self.profile.durability == Durability::Disk {
            endpoint.acks = Acks::ByCaller;
        }
        endpoint
    }

    fn replica_config(&self, node: usize, incarnation: u32) -> ReplicaConfig {
        let hash = self.config.config_hash();
        let mut replica = ReplicaConfig::new(ReplicaId(node as u8), self.profile.voters(), incarnation, hash);
        // `observers` is the number of learners.
        replica.observers = self.configured_members(node) - self.profile.voters();
        // Enable the kernel read cache and GSO batches.
        (replica.kernel_answers, replica.takes_trains) = (true, true);
        replica.follower_reads = self.profile.follower_reads;
        replica.payload_bytes_max = self.config.payload_bytes_max as usize;
        replica.jumbo_bytes_max = self.profile.slot_bytes(node, incarnation);
        replica.batching = if self.profile.batch_one { Batching::One } else { Batching::Auto };
        replica.pipeline_batches = self.profile.pipeline_batches;
        replica.window_ops = u64::from(self.config.quorum_window) / 2;
        replica.client_sessions_max = super::workload::CLIENT_SESSIONS_MAX;
        let Timeouts { heartbeat_ns, resend_ns, leader_timeout_ns, view_change_timeout_ns } =
            self.profile.times;
        (replica.heartbeat_ns, replica.resend_ns) = (heartbeat_ns, resend_ns);
        // `vow_ns` is the duration of a lease grant.
        (replica.leader_timeout_ns, replica.vow_ns, replica.vow_ns_max) =
            (leader_timeout_ns, leader_timeout_ns, leader_timeout_ns);
        replica.view_change_timeout_ns = view_change_timeout_ns;
        replica.resend_max_ns = 40 * MS;
        replica.hello_ns = 5 * MS;
        replica.hello_max_ns = 40 * MS;
        replica.formation_wait_ns = 20 * MS;
        replica.formation_timeout_ns = 100 * MS;
        replica.lost_after_ns = 2000 * MS;
        // Retry a failed save without delay, because each attempt already takes virtual time.
        replica.save_again_ns = 0;
        replica.clock_step_ns = 0;
        replica.repair_ops = self.profile.repair_ops;
        replica.log_bytes_max = self.profile.log_bytes_max;
        replica.snapshot_bytes = self.profile.log_bytes_max as u64;
        replica.durable = self.profile.durability != Durability::Memory;
        let disk = &self.nodes[node].disk;
        // `born` is this member's storage ID, `met` those of its peers, and `past` its persisted metadata.
        replica.born = disk.storage_id.unwrap_or(incarnation);
        replica.met = disk.peer_storage_ids.clone();
        replica.past = disk.identity.clone();
        // Whether a bootstrap waits for all initial voters.
        replica.begins_with_all = !self.nodes.iter().any(|machine| machine.restart.is_old_cluster());
        // The deliberately planted bugs.
        replica.plants = self.bugs;
        replica
    }

    /// Cleans up after a dead process, and schedules the detachment of its programs and its restart.
    pub(super) fn on_death(&mut self, node: usize) {
        let Self { nodes, rng, bugs, .. } = self;
        nodes[node].disk.crash(rng);
        // Planted bugs P9 and A17 leave the dead process's programs running.
        if bugs.has(PlantedBug::P9) || bugs.has(PlantedBug::A17) {
            let leaked = nodes[node].kernel.clone();
            nodes[node].leaked_programs.push(leaked);
            nodes[node].attached = false;
        }
        let machine = &mut self.nodes[node];
        machine.process = Process::Dead;
        machine.kill_pending = false;
        machine.kill_countdown = None;
        machine.shutdown_deadline = None;
        machine.doorbell_armed = false;
        machine.wake_at = u64::MAX;
        machine.inbox.clear();
        let incarnation = machine.incarnation;
        trace!(self, "r{node} is dead");
        let detach = self.now + self.rng.u64(0..MS);
        self.schedule(detach, SimEvent::Detach { node, incarnation });
        if self.scenario.is_some() {
            // Scenarios restart processes explicitly.
            return;
        }
        if self.nodes[node].restart == RestartMode::Never {
            return;
        }
        let downtime_max = self.profile.away_ns_max;
        // Slow down the restart loop of a member that its peers will reject.
        let pause = if self.nodes[node].restart == RestartMode::Normal { 0 } else { 50 * MS };
        let restart_at = self.now + pause + self.rng.u64(US..downtime_max);
        self.schedule(restart_at, SimEvent::Start { node });
    }

    /// Cuts a host's power, which also stops its kernel programs at once.
    pub(super) fn cut_power(&mut self, node: usize) {
        trace!(self, "r{node} loses power");
        let machine = &mut self.nodes[node];
        machine.attached = false;
        machine.lost_power = self.profile.durability == Durability::Process;
        machine.disk.lost_power = self.profile.durability == Durability::Disk;
        for cpu in &mut machine.cpus {
            cpu.queue.clear();
            cpu.run = None;
        }
        if matches!(machine.process, Process::Running) {
            machine.kill_pending = true;
        }
    }
}

/// Starts a replica's next incarnation, once the programs of the previous one have finished (D4).
pub(super) fn start(shared: &Shared, node: usize) {
    let mut world = lock(shared);
    if !matches!(world.nodes[node].process, Process::Dead) {
        return;
    }
    if !world.nodes[node].is_quiescent() {
        let at = world.now + 100 * US;
        return world.schedule(at, SimEvent::Start { node });
    }
    let incarnation = world.nodes[node].incarnation + 1;
    trace!(world, "r{node} starts, incarnation {incarnation}");
    let mut fresh = new_kernel(node, &world.config, &world.profile, incarnation, world.bugs);
    let pins_log = world.profile.durability == Durability::Process;
    let (key_step, members) = (world.key_step, world.profile.members);
    if world.profile.authenticated {
        fresh.keys = keys::at_step(key_step).slots();
    }
    let machine = &mut world.nodes[node];
    if let Some(object) = machine.object.take() {
        object.fetch(&mut machine.kernel);
    }
    let old_kernel = std::mem::replace(&mut machine.kernel, fresh);
    machine.key_step = key_step;
    machine.incarnation = incarnation;
    machine.attached = true;
    if machine.config_file == ConfigFile::UpdateRequested {
        machine.config_file = ConfigFile::Initial;
    }
    if machine.restart == (RestartMode::Wiped { replaced: false }) {
        machine.restart = RestartMode::Wiped { replaced: true };
        machine.disk = Disk::default();
    }
    if machine.restart == (RestartMode::OldCluster { replaced: false }) {
        machine.restart = RestartMode::OldCluster { replaced: true };
        machine.disk = Disk::from_old_cluster(node, members);
    }
    let restored = machine.backup.take_if(|backup| backup.is_due);
    if let Some(backup) = &restored {
        machine.disk = backup.disk.clone();
    }
    if pins_log {
        world.take_kernel_log(node, &old_kernel);
    }
    world.damage_tail(node);
    let is_adaptive = pins_log && world.scenario.is_none() && !world.seed.is_multiple_of(3);
    if is_adaptive {
        world.nodes[node].disk.background = Some(Default::default());
        world.nodes[node].disk.sync_all();
    }
    let start_id = Rng::with_seed(world.seed << 24 | u64::from(incarnation) << 8 | node as u64).u64(..);
    // In every fifth seed, the members move from the legacy handshake to the current one as they restart.
    let is_legacy = world.seed % 5 == 4 && incarnation as usize <= 2 * node && !world.has_bad_disk();
    let machine = &mut world.nodes[node];
    machine.disk.begin_incarnation(incarnation);
    if !is_legacy {
        machine.disk.identity.starts.record_start(Entropy { unix_ms: 0, random: start_id });
    }
    machine.templates = 0;
    machine.inbox.clear();
    machine.process = Process::Running;
    let stored = world.load_state(node);
    let World { checker, nodes, .. } = &mut *world;
    // The checker has no record of the old cluster's log.
    let is_old_cluster = nodes[node].restart.is_old_cluster();
    let checked =
        checker.on_start(node, incarnation, &nodes[node].disk, restored.is_some() || is_old_cluster);
    if !is_old_cluster {
        world.report(checked);
    }
    let (endpoint, replica) =
        (world.endpoint_config(node, incarnation), world.replica_config(node, incarnation));
    let (bugs, log_slots) = (world.bugs, world.config.log_slots);
    let clock = match world.profile.wrong_clock {
        Some((wrong, ahead_ms)) if wrong == node => Clock::Wrong { now: world.clock(), ahead_ms },
        _ => Clock::Virtual(world.clock()),
    };
    let clock = Clock::Drifting { of: Box::new(clock), per_mille: world.profile.clock_rate(node) };
    let path = match fast_path(shared, &mut world, &endpoint) {
        Ok(path) => path,
        Err(error) => {
            world.report(Err(Violation::new("start", node, error.to_string())));
            return world.on_death(node);
        }
    };
    let (factory, state_bytes_max) =
        (world.clients.workload.machines(), world.clients.workload.state_bytes_max());
    drop(world);

    let transport = SimTransport { shared: shared.clone(), node };
    let driver = catch_unwind(AssertUnwindSafe(|| {
        let mut endpoint =
            Endpoint::open_simulated(endpoint, Box::new(transport), path, clock, endpoint_bugs(bugs))?;
        if pins_log {
            endpoint.pin_log(Path::new("pinned"))?;
        }
        let now = endpoint.now_ns();
        let mut replica = Replica::start_with(now, replica, stored, factory)
            .expect("the configuration and stored state are valid");
        replica.seed_address_validation(now);
        replica.configure_syncs(is_adaptive, false);
        if let Some(bytes) = state_bytes_max {
            replica.set_state_bytes_max(bytes);
        }
        let storage = SimStorage { shared: shared.clone(), node };
        let mut driver = Driver::new(endpoint, replica, Box::new(storage), log_slots)?;
        driver.encode_with(Box::new(SimEncoder::new(shared.clone())));
        driver.observe(Box::new(CheckerObserver { shared: shared.clone(), node }));
        let world = shared.clone();
        driver.set_notice_callback(move |notice| lock(&world).on_notice(node, notice));
        Ok::<_, DriverError>(Box::new(driver))
    }));
    let mut world = lock(shared);
    match driver {
        Ok(Ok(driver)) => {
            world.nodes[node].process = Process::Asleep(driver);
            let now = world.now;
            world.wake(node, now);
            world.replay_after_start(node);
        }
        Ok(Err(error)) => {
            world.report(Err(Violation::new("start", node, error.to_string())));
        }
        Err(payload) => world.on_unwind(node, payload),
    }
}

/// Creates the fast path of a new incarnation, and loads the bytecode if it is used.
fn fast_path(
    shared: &Shared,
    world: &mut World,
    config: &EndpointConfig,
) -> electrode::Result<Box<dyn FastPath>> {
    let node = config.me.index();
    let is_atomic = world.programs != Programs::Stepped;
    let mut members = config.members.clone();
    if config.may_grow {
        // The programs' member table has zeros for members that have not joined.
        members.resize(electrode::abi::MEMBERS_MAX, ([0u8; 16], 0).into());
    }
    world.nodes[node].kernel.config.members.clone_from(&members);
    let inner: Box<dyn FastPath> = if world.programs == Programs::Bytecode {
        let (object, path) = bytecode::load(world.seed, config, world.profile.local_time(node, world.now))?;
        world.nodes[node].object = Some(object);
        path
    } else {
        Box::new(SimKernel { shared: shared.clone(), node, members, stepped: !is_atomic })
    };
    Ok(Box::new(WatchedPath { shared: shared.clone(), node, inner, is_atomic }))
}

/// Runs one driver step and schedules the next.
pub(super) fn step(shared: &Shared, node: usize) {
    let (mut driver, keys, shutdown_deadline, change, learners) = {
        let mut world = lock(shared);
        let keys = world.unread_keys(node);
        let (change, learners) = (world.pending_change(), world.new_learners());
        let machine = &mut world.nodes[node];
        let Process::Asleep(driver) = std::mem::replace(&mut machine.process, Process::Running) else {
            unreachable!("only a sleeping process is woken")
        };
        machine.wake_at = u64::MAX;
        (driver, keys, machine.shutdown_deadline, change, learners)
    };
    let stepped = catch_unwind(AssertUnwindSafe(|| {
        driver.endpoint_mut().disarm();
        if let Some((step, keys)) = keys {
            driver.endpoint_mut().set_keys(&keys)?;
            lock(shared).nodes[node].key_step = step;
        }
        let shuts_down = shutdown_deadline
            .is_some_and(|at| driver.transfer_leadership() || driver.endpoint_mut().now_ns() >= at);
        if shuts_down {
            lock(shared).nodes[node].kill_countdown = Some(0);
        }
        let file = lock(shared).updated_config(node, driver.replica().config().member_count());
        if let Some(members) = file {
            driver.set_addresses(members)?;
        }
        membership::add_next_learner(&mut driver, &learners);
        if change.is_some_and(|change| change.submit(&mut driver)) {
            lock(shared).requested_change = None;
        }
        let job = lock(shared).draw_job();
        let sleep = match job {
            Some((calls, ns)) => driver.step_slowly(calls, ns)?,
            None => driver.step()?,
        };
        driver.replica().check_invariants();
        let sleeps = sleep.filter(|(_, policy)| driver.endpoint_mut().arm(*policy));
        Ok::<_, DriverError>(sleeps.map(|(timeout, _)| timeout.as_nanos() as u64))
    }));
    let mut world = lock(shared);
    match stepped {
        Ok(Ok(sleep)) => {
            if driver.all_actions_executed() {
                world.after_step(node, driver.replica());
            }
            let machine = &mut world.nodes[node];
            machine.process = Process::Asleep(driver);
            let awake = machine.doorbell_rung || !machine.inbox.is_empty();
            let pause = world.rng.u64(2 * US..20 * US);
            let sleep = (sleep.unwrap_or(0) * 1000).div_ceil(world.profile.clock_rate(node));
            let at = world.now + if awake { pause } else { sleep.max(pause) };
            world.wake(node, at);
        }
        Ok(Err(error)) => {
            world.on_exit(node, &error);
            drop(world);
            drop(driver);
        }
        Err(payload) => {
            world.on_unwind(node, payload);
            drop(world);
            drop(driver);
        }
    }
}

impl World {
    /// For a slow state machine, draws how many calls its next run (job) makes and how long it takes. Most jobs are short.
    fn draw_job(&mut self) -> Option<(u32, u64)> {
        let ns = self.profile.job_ns_max? >> self.rng.u32(..12);
        Some((self.rng.u32(1..8), if self.faults_ended || self.rng.bool() { 0 } else { ns }))
    }

    /// Returns the state that a new incarnation loads from disk.
    fn load_state(&self, node: usize) -> StoredState {
        let memory_only = self.memory_only();
        // Planted bug A17 also makes a restarted process start at op 0.
        let ignores_disk = self.bugs.has(PlantedBug::A17);
        let disk = &self.nodes[node].disk;
        let Some((view, last_normal_view)) = disk.state.filter(|_| !ignores_disk) else {
            return StoredState::Nothing;
        };
        if memory_only {
            return StoredState::View { view, last_normal_view };
        }
        let (snapshot, log) = (disk.snapshot.clone(), disk.log.clone());
        StoredState::Log { view, last_normal_view, snapshot, log }
    }

    /// Traces and checks a replica after a step.
    fn after_step(&mut self, node: usize, replica: &Replica) {
        let commit = replica.commit();
        self.trace.mix(&[node as u64, commit.0, replica.applied().0]);
        self.check_commit(node, commit);
    }

    pub(super) fn check_commit(&mut self, node: usize, op: OpNumber) {
        let durable = self.nodes[node].disk.durable;
        let leader_durable = self.checker.has_led(node).then_some(durable);
        let checked = self.checker.on_commit(node, op, leader_durable);
        self.report(checked);
    }

    /// Handles a driver error. It is a violation unless a wiped disk (D6), an old cluster's disk (D8) or a full disk explains it.
    fn on_exit(&mut self, node: usize, error: &DriverError) {
        let is_expected = match error {
            // A peer has rejected this member.
            DriverError::Fatal(Fatal::TurnedAway { .. }) => self.nodes[node].restart != RestartMode::Normal,
            // The cluster IDs differ. That is also expected of a wiped member, which may have joined the old cluster.
            DriverError::Fatal(Fatal::OtherFounding { .. }) => {
                let is_new = matches!(self.nodes[node].restart, RestartMode::Wiped { .. });
                let has_old_cluster = self.nodes.iter().any(|machine| machine.restart.is_old_cluster());
                self.nodes[node].restart.is_old_cluster() || is_new && has_old_cluster
            }
            // A failed log write is never retried (D5).
            DriverError::Storage(StorageError::Io { .. }) => !self.memory_only(),
            _ => false,
        };
        if !is_expected {
            self.report(Err(Violation::new("stop", node, error.to_string())));
        }
        trace!(self, "r{node} stops: {error}");
        self.on_death(node);
    }

    /// Handles a process that was killed or has panicked.
    fn on_unwind(&mut self, node: usize, payload: Box<dyn std::any::Any + Send>) {
        if !payload.is::<Killed>() {
            let detail = panic_message(&*payload);
            self.report(Err(Violation::new("panic", node, detail)));
        }
        self.on_death(node);
    }
}
