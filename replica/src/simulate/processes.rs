//! Lives of a process: it starts, takes steps, is stopped, dies.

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
use super::kernel_path::SimKernel;
use super::keys;
use super::machine::{ANSWERS, Driver, Fate, File, Process, Replica, memory};
use super::panics::panic_message;
use super::storage::SimStorage;
use super::transport::SimTransport;
use super::votes;
use super::watched_path::WatchedPath;
use super::weather::{MS, PAYLOAD_BYTES, Times, US};
use super::world::{Happening, Shared, World, lock};
use crate::config::Durability;
use crate::core::batcher::Batching;
use crate::core::identity::Entropy;
use crate::core::plant::{Plant, Plants};
use crate::core::{Action, Fatal, GateRole, Memory, News, ReplicaConfig, Warning};
use crate::node::driver::{DriverError, Observer};
use crate::storage::StorageError;

/// Shows the boundary of a replica to the checkers.
struct Witnessed {
    shared: Shared,
    node: usize,
}

impl Observer for Witnessed {
    fn event(&mut self, event: &Event<'_>) {
        let mut world = lock(&self.shared);
        let World { checker, nodes, .. } = &mut *world;
        let gate = nodes[self.node].kernel.gate().state;
        let checked = match event {
            Event::Logged { first, last, payload, .. } => {
                checker.logged(self.node, *first, *last, payload, gate)
            }
            Event::Quorum { last, .. } => checker.has_quorum(self.node, *last),
            _ => Ok(()),
        };
        world.violate(checked);
    }

    fn action(&mut self, action: &Action) {
        let mut world = lock(&self.shared);
        // A leader counts on from what it heard last of a clock, with its own, which may be fast.
        let true_time_ms = Clock::Virtual(world.clock()).unix_ms() + world.weather.gained_ms(world.now);
        let node = self.node;
        if let Action::OpenGate { role: GateRole::Lead, view, .. } = action {
            let alone = leads_alone(&world, node, *view);
            world.violate(alone);
        }
        world.nodes[node].awaits_operator |= matches!(action, Action::Say(News::AwaitsOperator { .. }));
        let World { checker, nodes, .. } = &mut *world;
        let disk = &nodes[self.node].disk;
        let checked = match action {
            Action::Prepare { first, payload, .. } => checker
                .prepared(self.node, *first, payload)
                .and_then(|()| times::stamped(self.node, payload, true_time_ms)),
            Action::InstallLog { keep, snapshot, entries, .. } => {
                checker.installs(self.node, *keep, snapshot.as_ref().map(|(op, _)| *op), entries)
            }
            Action::OpenGate { role, view, last_op, .. } => {
                checker.opens(self.node, *role == GateRole::Lead, *view, *last_op, disk)
            }
            Action::Send { message, .. } => checker.says(self.node, message, disk),
            Action::Say(News::ResumesVoting { view, .. }) => checker.resumes(self.node, *view, disk),
            Action::Warn(warning @ Warning::Diverged { .. }) => {
                Err(Violation::new("C9", self.node, warning.to_string()))
            }
            _ => Ok(()),
        };
        if !matches!(action, Action::Prepare { .. } | Action::Send { .. } | Action::Reply { .. }) {
            trace!(world, "r{node} {action:?}");
        }
        world.violate(checked);
    }
}

/// C13, as a view begins.
fn leads_alone(world: &World, node: usize, view: View) -> Result<(), Violation> {
    for (other, machine) in world.nodes.iter().enumerate() {
        // One that is in the middle of a step looks at the clock later.
        let Process::Asleep(driver) = &machine.process else { continue };
        let (before, until) = (driver.replica().view(), driver.replica().lease_until());
        if before < view && until > world.weather.time_of(other, world.now) {
            let what = format!(
                "leads view {view}, and replica {other} reads by itself in view {before} until {until}"
            );
            return Err(Violation::new("C13", node, what));
        }
    }
    Ok(())
}

fn endpoint_plants(plants: Plants) -> EndpointPlants {
    EndpointPlants {
        append_beside_kernel: plants.has(Plant::A5),
        single_vote_commits: plants.has(Plant::A6),
        count_by_bits: plants.has(Plant::A8) || plants.has(Plant::P13),
        no_scan: plants.has(Plant::A9),
        same_epoch: plants.has(Plant::P2),
    }
}

impl World {
    fn endpoint_config(&self, node: usize, incarnation: u32) -> EndpointConfig {
        let config = &self.config;
        let mut endpoint =
            EndpointConfig::new(config.replicas[..self.listed_by(node)].to_vec(), ReplicaId(node as u8));
        endpoint.may_grow = self.weather.grows;
        endpoint.group = config.group;
        endpoint.config_hash = config.config_hash();
        endpoint.keys = self.weather.authenticated.then(|| keys::at_step(self.key_step));
        endpoint.incarnation = incarnation;
        endpoint.peer_incarnation = 0;
        endpoint.offloads = electrode::config::Offloads::ALL;
        endpoint.answers = ANSWERS;
        endpoint.log_slots = config.log_slots;
        endpoint.payload_bytes_max = Some(PAYLOAD_BYTES[1]);
        endpoint.slot_payload_bytes = Some(self.weather.slot_bytes(node, incarnation));
        endpoint.quorum_window = config.quorum_window;
        if self.weather.durability == Durability::Disk {
            endpoint.acks = Acks::ByCaller;
        }
        endpoint
    }

    fn replica_config(&self, node: usize, incarnation: u32) -> ReplicaConfig {
        let hash = self.config.config_hash();
        let mut replica = ReplicaConfig::new(ReplicaId(node as u8), self.weather.voters(), incarnation, hash);
        replica.observers = self.listed_by(node) - self.weather.voters();
        (replica.kernel_answers, replica.takes_trains) = (true, true);
        replica.follower_reads = self.weather.follower_reads;
        replica.payload_bytes_max = self.config.payload_bytes_max as usize;
        replica.jumbo_bytes_max = self.weather.slot_bytes(node, incarnation);
        replica.batching = if self.weather.batch_one { Batching::One } else { Batching::Auto };
        replica.pipeline_batches = self.weather.pipeline_batches;
        replica.window_ops = u64::from(self.config.quorum_window) / 2;
        replica.client_sessions_max = super::workload::CLIENT_SESSIONS_MAX;
        let Times { heartbeat_ns, resend_ns, leader_timeout_ns, view_change_timeout_ns } = self.weather.times;
        (replica.heartbeat_ns, replica.resend_ns) = (heartbeat_ns, resend_ns);
        (replica.leader_timeout_ns, replica.vow_ns, replica.vow_ns_max) =
            (leader_timeout_ns, leader_timeout_ns, leader_timeout_ns);
        replica.view_change_timeout_ns = view_change_timeout_ns;
        replica.resend_max_ns = 40 * MS;
        replica.hello_ns = 5 * MS;
        replica.hello_max_ns = 40 * MS;
        replica.formation_wait_ns = 20 * MS;
        replica.formation_timeout_ns = 100 * MS;
        replica.lost_after_ns = 2000 * MS;
        // Each try takes virtual time.
        replica.save_again_ns = 0;
        replica.clock_step_ns = 0;
        replica.repair_ops = self.weather.repair_ops;
        replica.log_bytes_max = self.weather.log_bytes_max;
        replica.snapshot_bytes = self.weather.log_bytes_max as u64;
        replica.durable = self.weather.durability != Durability::Memory;
        let disk = &self.nodes[node].disk;
        replica.born = disk.born.unwrap_or(incarnation);
        replica.met = disk.met.clone();
        replica.past = disk.past.clone();
        replica.begins_with_all = !self.nodes.iter().any(|machine| machine.fate.is_of_the_past());
        replica.plants = self.plants;
        replica
    }

    /// A process is gone; its programs follow when they have run out.
    pub(super) fn died(&mut self, node: usize) {
        let Self { nodes, rng, plants, .. } = self;
        nodes[node].disk.crash(rng);
        if plants.has(Plant::P9) || plants.has(Plant::A17) {
            let ghost = nodes[node].kernel.clone();
            nodes[node].ghosts.push(ghost);
            nodes[node].attached = false;
        }
        let machine = &mut self.nodes[node];
        machine.process = Process::Dead;
        machine.doomed = false;
        machine.dies_in = None;
        machine.leaves_by = None;
        machine.armed = false;
        machine.wake_at = u64::MAX;
        machine.inbox.clear();
        let life = machine.life;
        trace!(self, "r{node} is dead");
        let detach = self.now + self.rng.u64(0..MS);
        self.plan(detach, Happening::Detach { node, life });
        if self.stage.is_some() {
            // A story says when.
            return;
        }
        if self.nodes[node].fate == Fate::Gone {
            return;
        }
        let away = self.weather.away_ns_max;
        // One that will be turned away is started again and again, but not at once.
        let pause = if self.nodes[node].fate == Fate::Returns { 0 } else { 50 * MS };
        let back = self.now + pause + self.rng.u64(US..away);
        self.plan(back, Happening::Start { node });
    }

    /// A machine loses its power: everything but what is on disk is gone at once.
    pub(super) fn lost_power(&mut self, node: usize) {
        trace!(self, "r{node} loses power");
        let machine = &mut self.nodes[node];
        machine.attached = false;
        machine.lost_power = self.weather.durability == Durability::Process;
        machine.disk.lost_power = self.weather.durability == Durability::Disk;
        for cpu in &mut machine.cpus {
            cpu.queue.clear();
            cpu.run = None;
        }
        if matches!(machine.process, Process::Running) {
            machine.doomed = true;
        }
    }
}

/// Begins the next life of a replica, once nothing of the last one is at work (D4).
#[cfg_attr(not(debug_assertions), inline)]
pub(super) fn start(shared: &Shared, node: usize) {
    let mut world = lock(shared);
    if !matches!(world.nodes[node].process, Process::Dead) {
        return;
    }
    if !world.nodes[node].quiet() {
        let at = world.now + 100 * US;
        return world.plan(at, Happening::Start { node });
    }
    let life = world.nodes[node].life + 1;
    let incarnation = life;
    trace!(world, "r{node} starts, life {life}");
    let mut fresh = memory(node, &world.config, &world.weather, incarnation, world.plants);
    let keeps_log = world.weather.durability == Durability::Process;
    let (key_step, members) = (world.key_step, world.weather.members);
    if world.weather.authenticated {
        fresh.keys = keys::at_step(key_step).slots();
    }
    let machine = &mut world.nodes[node];
    if let Some(object) = machine.object.take() {
        object.fetch(&mut machine.kernel);
    }
    let left = std::mem::replace(&mut machine.kernel, fresh);
    machine.key_step = key_step;
    machine.life = life;
    machine.attached = true;
    if machine.file == File::Doubted {
        machine.file = File::AsAtFirst;
    }
    if machine.fate == (Fate::BeginsAnew { wiped: false }) {
        machine.fate = Fate::BeginsAnew { wiped: true };
        machine.disk = Disk::default();
    }
    if machine.fate == (Fate::IsOfThePast { replaced: false }) {
        machine.fate = Fate::IsOfThePast { replaced: true };
        machine.disk = Disk::of_the_past(node, members);
    }
    let restored = machine.copy.take_if(|copy| copy.is_due);
    if let Some(copy) = &restored {
        machine.disk = copy.disk.clone();
    }
    if keeps_log {
        world.take_kernel_log(node, &left);
    }
    world.damage_tail(node);
    let start_id = Rng::with_seed(world.seed << 24 | u64::from(life) << 8 | node as u64).u64(..);
    // In every fifth seed, the members move from the legacy handshake to the current one as they restart.
    let is_legacy = world.seed % 5 == 4 && life as usize <= 2 * node && !world.has_bad_disk();
    let machine = &mut world.nodes[node];
    machine.disk.begin_life(incarnation);
    if !is_legacy {
        machine.disk.past.starts.begin(Entropy { unix_ms: 0, random: start_id });
    }
    machine.carriers = 0;
    machine.inbox.clear();
    machine.process = Process::Running;
    let memory = world.remembered(node);
    let World { checker, nodes, .. } = &mut *world;
    // What the group ordered before it was founded again is forgotten, so that log is compared with nothing.
    let is_of_the_past = nodes[node].fate.is_of_the_past();
    let checked = checker.born(node, life, &nodes[node].disk, restored.is_some() || is_of_the_past);
    if !is_of_the_past {
        world.violate(checked);
    }
    let (endpoint, replica) =
        (world.endpoint_config(node, incarnation), world.replica_config(node, incarnation));
    let (plants, log_slots) = (world.plants, world.config.log_slots);
    let clock = match world.weather.wrong_clock {
        Some((wrong, ahead_ms)) if wrong == node => Clock::Wrong { now: world.clock(), ahead_ms },
        _ => Clock::Virtual(world.clock()),
    };
    let clock = Clock::Drifting { of: Box::new(clock), per_mille: world.weather.speed_of(node) };
    let path = match fast_path(shared, &mut world, &endpoint) {
        Ok(path) => path,
        Err(error) => {
            world.violate(Err(Violation::new("start", node, error.to_string())));
            return world.died(node);
        }
    };
    let (machines, state_bytes_max) =
        (world.clients.workload.machines(), world.clients.workload.state_bytes_max());
    drop(world);

    let transport = SimTransport { shared: shared.clone(), node };
    let driver = catch_unwind(AssertUnwindSafe(|| {
        let mut endpoint =
            Endpoint::open_simulated(endpoint, Box::new(transport), path, clock, endpoint_plants(plants))?;
        if keeps_log {
            endpoint.keep_log(Path::new("kept"))?;
        }
        let now = endpoint.now_ns();
        let mut replica =
            Replica::start_with(now, replica, memory, machines).expect("a sound configuration and memory");
        replica.seed_address_validation(now);
        if let Some(bytes) = state_bytes_max {
            replica.set_state_bytes_max(bytes);
        }
        let storage = SimStorage { shared: shared.clone(), node };
        let mut driver = Driver::new(endpoint, replica, Box::new(storage), log_slots)?;
        driver.encode_with(Box::new(SimEncoder::new(shared.clone())));
        driver.observe(Box::new(Witnessed { shared: shared.clone(), node }));
        let world = shared.clone();
        driver.tell(move |notice| lock(&world).hear(node, notice));
        Ok::<_, DriverError>(Box::new(driver))
    }));
    let mut world = lock(shared);
    match driver {
        Ok(Ok(driver)) => {
            world.nodes[node].process = Process::Asleep(driver);
            let now = world.now;
            world.wake(node, now);
            world.play_to_newcomer(node);
        }
        Ok(Err(error)) => {
            world.violate(Err(Violation::new("start", node, error.to_string())));
        }
        Err(payload) => world.unwound(node, payload),
    }
}

/// The fast path of a new life, and where programs are bytecode, these.
fn fast_path(
    shared: &Shared,
    world: &mut World,
    config: &EndpointConfig,
) -> electrode::Result<Box<dyn FastPath>> {
    let node = config.me.index();
    let whole = world.programs != Programs::Stepped;
    let mut members = config.members.clone();
    if config.may_grow {
        // As in the programs' table, where those that are not there yet are zeros.
        members.resize(electrode::abi::MEMBERS_MAX, ([0u8; 16], 0).into());
    }
    world.nodes[node].kernel.config.members.clone_from(&members);
    let inner: Box<dyn FastPath> = if world.programs == Programs::Bytecode {
        let (object, path) = bytecode::load(world.seed, config, world.weather.time_of(node, world.now))?;
        world.nodes[node].object = Some(object);
        path
    } else {
        Box::new(SimKernel { shared: shared.clone(), node, members, stepped: !whole })
    };
    Ok(Box::new(WatchedPath { shared: shared.clone(), node, inner, whole }))
}

/// The process takes one step of its driver and goes to sleep.
#[cfg_attr(not(debug_assertions), inline)]
pub(super) fn step(shared: &Shared, node: usize) {
    let (mut driver, keys, leaves_by, wish, newcomers) = {
        let mut world = lock(shared);
        let keys = world.unread_keys(node);
        let (wish, newcomers) = (world.wished(), world.newcomers());
        let machine = &mut world.nodes[node];
        let Process::Asleep(driver) = std::mem::replace(&mut machine.process, Process::Running) else {
            unreachable!("only sleepers are woken")
        };
        machine.wake_at = u64::MAX;
        (driver, keys, machine.leaves_by, wish, newcomers)
    };
    let stepped = catch_unwind(AssertUnwindSafe(|| {
        driver.endpoint_mut().disarm();
        if let Some((step, keys)) = keys {
            driver.endpoint_mut().set_keys(&keys)?;
            lock(shared).nodes[node].key_step = step;
        }
        let leaves = leaves_by.is_some_and(|at| driver.hand_over() || driver.endpoint_mut().now_ns() >= at);
        if leaves {
            lock(shared).nodes[node].dies_in = Some(0);
        }
        let file = lock(shared).new_file(node, driver.replica().config().everybody());
        if let Some(members) = file {
            driver.locate(members)?;
        }
        votes::bring(&mut driver, &newcomers);
        if wish.is_some_and(|wish| wish.ask(&mut driver)) {
            lock(shared).wish = None;
        }
        let job = lock(shared).draw_job();
        let sleep = match job {
            Some((calls, ns)) => driver.step_slowly(calls, ns)?,
            None => driver.step()?,
        };
        driver.replica().check_invariants();
        let sleeps = sleep.filter(|(_, patience)| driver.endpoint_mut().arm(*patience));
        Ok::<_, DriverError>(sleeps.map(|(timeout, _)| timeout.as_nanos() as u64))
    }));
    let mut world = lock(shared);
    match stepped {
        Ok(Ok(sleep)) => {
            if driver.has_acted() {
                world.stepped(node, driver.replica());
            }
            let machine = &mut world.nodes[node];
            machine.process = Process::Asleep(driver);
            let awake = machine.rang || !machine.inbox.is_empty();
            let pause = world.rng.u64(2 * US..20 * US);
            let sleep = (sleep.unwrap_or(0) * 1000).div_ceil(world.weather.speed_of(node));
            let at = world.now + if awake { pause } else { sleep.max(pause) };
            world.wake(node, at);
        }
        Ok(Err(error)) => {
            world.ended(node, &error);
            drop(world);
            drop(driver);
        }
        Err(payload) => {
            world.unwound(node, payload);
            drop(world);
            drop(driver);
        }
    }
}

impl World {
    /// The calls and the duration of a slow state machine's next job. Most jobs are short.
    fn draw_job(&mut self) -> Option<(u32, u64)> {
        let ns = self.weather.job_ns_max? >> self.rng.u32(..12);
        Some((self.rng.u32(1..8), if self.calm || self.rng.bool() { 0 } else { ns }))
    }

    /// What the disk gives back to a new life.
    fn remembered(&self, node: usize) -> Memory {
        let memory_only = self.memory_only();
        let forgets = self.plants.has(Plant::A17);
        let disk = &self.nodes[node].disk;
        let Some((view, last_normal_view)) = disk.state.filter(|_| !forgets) else { return Memory::Nothing };
        if memory_only {
            return Memory::View { view, last_normal_view };
        }
        let (snapshot, log) = (disk.snapshot.clone(), disk.log.clone());
        Memory::Log { view, last_normal_view, snapshot, log }
    }

    /// What a replica shows after each step.
    fn stepped(&mut self, node: usize, replica: &Replica) {
        let commit = replica.commit();
        self.trace.mix(&[node as u64, commit.0, replica.applied().0]);
        self.takes_for_committed(node, commit);
    }

    pub(super) fn takes_for_committed(&mut self, node: usize, op: OpNumber) {
        let durable = self.nodes[node].disk.durable;
        let leads = self.checker.has_led(node).then_some(durable);
        let checked = self.checker.commits(node, op, leads);
        self.violate(checked);
    }

    /// A process ended by itself. Only one that began anew may (it was turned away, D6), and one of another founding (D8).
    fn ended(&mut self, node: usize, error: &DriverError) {
        let may_end = match error {
            DriverError::Fatal(Fatal::TurnedAway { .. }) => self.nodes[node].fate != Fate::Returns,
            // One that began anew may have joined that of the past.
            DriverError::Fatal(Fatal::OtherFounding { .. }) => {
                let is_new = matches!(self.nodes[node].fate, Fate::BeginsAnew { .. });
                let has_past = self.nodes.iter().any(|machine| machine.fate.is_of_the_past());
                self.nodes[node].fate.is_of_the_past() || is_new && has_past
            }
            // A log that could not be written is not written again (D5).
            DriverError::Storage(StorageError::Io { .. }) => !self.memory_only(),
            _ => false,
        };
        if !may_end {
            self.violate(Err(Violation::new("stop", node, error.to_string())));
        }
        trace!(self, "r{node} stops: {error}");
        self.died(node);
    }

    /// A process ended by unwinding: it was killed, or it panicked.
    fn unwound(&mut self, node: usize, payload: Box<dyn std::any::Any + Send>) {
        if !payload.is::<Killed>() {
            let what = panic_message(&*payload);
            self.violate(Err(Violation::new("panic", node, what)));
        }
        self.died(node);
    }
}
