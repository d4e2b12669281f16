//! Starts, steps and kills simulated nodes. This is the simulator's counterpart of a node's threads.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::check::Violation;
use super::effect::{Killed, effect};
use super::environment::SimEnvironment;
use super::fault_profile::{MS, Odds, PAYLOAD_BYTES, US};
use super::machine::{ConfigFile, Driver, Process, RestartMode};
use super::membership;
use super::observer::CheckerObserver;
use super::operator::machines_on;
use super::panics::panic_message;
use super::volume::Volume;
use super::world::{Shared, SimEvent, World, lock};
use crate::client::session;
use crate::config::group::Group;
use crate::core::Fatal;
use crate::core::plant::PlantedBug;
use crate::node::builder::launch::{Assembled, NodeOptions, assemble};
use crate::node::driver::{DriverError, Remedy};
use crate::node::memory::MemoryWatch;
use crate::node::runtime::Control;
use crate::node::startup::open::{OpenError, OpenOptions, Opened};
use crate::node::startup::{POLL_INTERVAL, Progress, StartMode, Startup};
use crate::simulate::coverage::Case;
use crate::storage::files::Files as _;
use crate::storage::layout::{BOOTSTRAP_FILE, RESTORE_MARK_FILE};
use crate::storage::{IfEmpty, StorageError};
use crate::wire::peer::Refusal;

const CONFIG_FILE: &str = "cluster.toml";
const DATA_DIR: &str = "data";

/// Hints that appear in log messages and tell the simulated operator which command to run.
pub(super) const UPDATE_CONFIG: &str = "member save";
pub(super) const RECOVER: &str = "run recover";

fn hint(remedy: Remedy) -> Option<&'static str> {
    match remedy {
        Remedy::UpdateConfig | Remedy::MoveMember => Some(UPDATE_CONFIG),
        Remedy::Recover | Remedy::RecoverWithoutMissing => Some(RECOVER),
        _ => None,
    }
}

impl World {
    /// Kills a process. One that is preempted dies when it would run again, and changes no file meanwhile.
    pub(super) fn kill(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        machine.close_files();
        match machine.process {
            Process::Dead => {}
            Process::Running => machine.kill_pending = true,
            Process::Starting(_) | Process::Asleep(_) => self.on_death(node),
        }
    }

    /// Asks a process to stop, as a signal does.
    pub(super) fn request_stop(&mut self, node: usize) {
        let Some(admin) = &self.nodes[node].admin else { return self.kill(node) };
        admin.request_stop();
        self.nodes[node].stopping_since.get_or_insert(self.now);
        self.wake(node, self.now);
    }

    pub(super) fn request_reload(&mut self, node: usize) {
        self.nodes[node].admin.iter().for_each(|admin| admin.request_reload());
        self.wake(node, self.now);
    }

    /// Cleans up after a dead process, and schedules the detachment of its programs and its restart.
    fn on_death(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        machine.close_files();
        // The planted bugs leave the dead process's programs running.
        if machine.attached
            && (self.bugs.has(PlantedBug::OldProgramsAckDuringRecovery)
                || self.bugs.has(PlantedBug::RestartAsNewMember))
        {
            machine.leaked_programs.push(machine.kernel.clone());
            machine.attached = false;
        }
        (machine.process, machine.control, machine.admin, machine.watchdog) =
            (Process::Dead, None, None, None);
        (machine.kill_pending, machine.kill_countdown, machine.stopping_since) = (false, None, None);
        (machine.doorbell_armed, machine.wake_at, machine.parked_until) = (false, u64::MAX, 0);
        machine.inbox.clear();
        let (start, restart) = (machine.starts, machine.restart);
        trace!(self, "r{node} is dead");
        let detach = self.now + self.rng.u64(0..MS);
        self.schedule(detach, SimEvent::Detach { node, start });
        // Scenarios restart processes explicitly.
        if self.scenario.is_some() || restart == RestartMode::Never || self.profile.away_ns_max == 0 {
            return;
        }
        // Slow down the restart loop of a member that its peers will reject.
        let pause = if restart == RestartMode::Normal { 0 } else { 50 * MS };
        let restart_at = self.now + pause + self.rng.u64(US..self.profile.away_ns_max);
        self.schedule(restart_at, SimEvent::Start { node });
    }

    /// Swaps the volume if a fault has asked for that.
    fn change_volume(&mut self, node: usize) {
        let (settings, machine) = (self.storage_settings(node), &mut self.nodes[node]);
        if machine.restart == (RestartMode::Wiped { replaced: false }) {
            machine.restart = RestartMode::Wiped { replaced: true };
            machine.if_empty = IfEmpty::New;
            machine.mount(Volume::default());
        }
        if machine.restart == (RestartMode::OldCluster { replaced: false }) {
            machine.restart = RestartMode::OldCluster { replaced: true };
            machine.mount(
                Volume::of_old_cluster(settings, self.profile.members).expect("the files have no faults"),
            );
        }
        if let Some(backup) = machine.backup.take_if(|backup| backup.is_due) {
            (machine.is_restored, machine.if_empty) = (true, backup.if_empty);
            machine.mount(backup.volume);
        }
    }
}

/// Starts a process, once the programs of the previous one have finished (D4).
pub(super) fn start(shared: &Shared, node: usize) {
    let mut world = lock(shared);
    let machine = &world.nodes[node];
    let is_switched_off = world.profile.has_operator && machine.restart == RestartMode::Never;
    if !matches!(machine.process, Process::Dead) || is_switched_off {
        return;
    }
    if !machine.is_quiescent() {
        let at = world.now + 100 * US;
        return world.schedule(at, SimEvent::Start { node });
    }
    world.checker.coverage[Case::ProcessStart] += 1;
    let machine = &mut world.nodes[node];
    if let Some(object) = machine.object.take() {
        object.fetch(&mut machine.kernel);
    }
    if std::mem::take(&mut machine.pins_log) {
        machine.pinned_log = Some(machine.kernel.clone());
    }
    if machine.config_file == ConfigFile::UpdateRequested {
        machine.config_file = ConfigFile::Initial;
    }
    (machine.starts, machine.dns.has_failed, machine.process) = (machine.starts + 1, false, Process::Running);
    let (id, joins, starts) = (machine.member.0, machine.joins, machine.starts);
    trace!(world, "r{node} starts, for the {starts}. time");
    world.change_volume(node);
    let gets_mark = std::mem::take(&mut world.nodes[node].gets_mark);
    drop(world);
    let environment = SimEnvironment::of(shared, node);
    if gets_mark && Startup::allow_bootstrap_in(&*environment, DATA_DIR.as_ref()).is_ok() {
        lock(shared).nodes[node].volume.is_marked = true;
    }
    let startup = Startup::in_environment(environment, CONFIG_FILE.into(), id);
    let startup = startup.expect("the simulator writes a valid file").data_dir(DATA_DIR).join(joins);
    step_startup(shared, node, Box::new(startup));
}

fn step_startup(shared: &Shared, node: usize, mut startup: Box<Startup>) {
    let stepped = catch_unwind(AssertUnwindSafe(|| match startup.poll()? {
        Progress::Ready(group, mode) => {
            drop(startup);
            open_node(shared, node, *group, mode).map(Process::Asleep)
        }
        progress => {
            if let Progress::Waiting(reason) = progress {
                lock(shared).on_output(node, reason);
            }
            effect(shared, node, "waiting to start");
            Ok(Process::Starting(startup))
        }
    }));
    let mut world = lock(shared);
    match stepped {
        Ok(Ok(process)) => {
            let is_open = matches!(process, Process::Asleep(_));
            world.nodes[node].process = process;
            let at = world.now + if is_open { 0 } else { POLL_INTERVAL.as_nanos() as u64 };
            world.wake(node, at);
            if is_open {
                world.replay_after_start(node);
            }
        }
        Ok(Err(error)) => {
            // The node takes a kill during its assembly for a panic of the application.
            let is_killed = world.nodes[node].kill_pending || world.nodes[node].kill_countdown == Some(0);
            let is_expected = is_killed || matches!(error, OpenError::Storage(StorageError::Io { .. }));
            world.on_exit(node, (!is_expected).then_some("start"), &error);
        }
        Err(payload) => world.on_unwind(node, payload),
    }
    world.notify_watcher(node);
}

/// Opens a member. If it refuses a leftover bootstrap flag, it is opened again without the flag, as its error advises.
fn open_member(
    shared: &Shared,
    node: usize,
    group: &Group,
    if_empty: IfEmpty,
) -> Result<(Opened, session::Group), OpenError> {
    let world = lock(shared);
    let mut options = OpenOptions::new(group.clone(), world.nodes[node].member.0);
    options.environment = SimEnvironment::of(shared, node);
    options.waits_for_all = !world.nodes.iter().any(|machine| machine.restart.is_old_cluster());
    (options.if_empty, options.is_on_disk) = (if_empty, world.profile.is_on_disk);
    (options.data_dir, options.read_cache) = (Some(DATA_DIR.into()), true);
    let operations = world.nodes[node].volume.files.operations();
    drop(world);
    let clients = options.attach_clients();
    match options.open() {
        Err(OpenError::Storage(StorageError::AlreadyFormed { .. })) => {
            let mut world = lock(shared);
            if world.nodes[node].volume.files.operations() != operations {
                world.report(Err(Violation::new("C31", node, "a refused bootstrap changes the directory")));
            }
            drop(world);
            open_member(shared, node, group, IfEmpty::Wrong)
        }
        opened => Ok((opened?, clients)),
    }
}

/// Does what `Builder::start` does, except for starting threads.
fn open_node(shared: &Shared, node: usize, group: Group, mode: StartMode) -> Result<Box<Driver>, OpenError> {
    let (if_empty, factory) = {
        let mut world = lock(shared);
        if mode == StartMode::Bootstrap && !group.auto_bootstrap && !world.nodes[node].volume.is_marked {
            world.report(Err(Violation::new(
                "C31",
                node,
                "bootstraps although nobody has marked its directory",
            )));
        }
        let machine = &mut world.nodes[node];
        machine.output.start_mode = Some(mode);
        let if_empty = match mode {
            StartMode::Restart => machine.if_empty,
            StartMode::Bootstrap => IfEmpty::New,
            StartMode::Replace => IfEmpty::Lost,
        };
        let factory = match world.profile.has_operator {
            true => machines_on(&world.nodes[node], &world.profile),
            false => world.clients.workload.machines(),
        };
        (if_empty, factory)
    };
    let (opened, clients) = open_member(shared, node, &group, if_empty)?;
    {
        let mut world = lock(shared);
        let volume = &mut world.nodes[node].volume;
        if std::mem::take(&mut volume.is_marked)
            && [BOOTSTRAP_FILE, RESTORE_MARK_FILE].iter().any(|mark| volume.files.read(mark).is_ok())
        {
            world.report(Err(Violation::new("C31", node, "keeps its mark after a start")));
        }
    }
    opened.warnings().iter().for_each(|warning| lock(shared).on_output(node, format!("warning: {warning}")));
    let world = shared.clone();
    let node_options = NodeOptions {
        direct_notices: Some(Box::new(move |notice| lock(&world).on_output(node, notice.to_string()))),
        hints: Some(hint),
        config_file: Some(CONFIG_FILE.into()),
        ..NodeOptions::default()
    };
    let Assembled { mut driver, commands, admin, watchdog, .. } =
        assemble(factory, opened, node_options, clients)?;

    let seed = crate::ambient::random();
    driver.replica_mut().seed_address_validation(seed);
    if seed.is_multiple_of(2) && lock(shared).profile.value_bytes_max > PAYLOAD_BYTES[0] {
        driver.replica_mut().limit_transfers(1);
    }
    // The operator's state machines make this choice themselves.
    if seed.is_multiple_of(3) && !lock(shared).profile.has_operator {
        driver.replica_mut().defer_restores();
    }
    driver.observe(Box::new(CheckerObserver { shared: shared.clone(), node }));
    let World { nodes, profile, .. } = &mut *lock(shared);
    let machine = &mut nodes[node];
    if profile.tests_applications {
        driver.watch_memory(|limit| Ok(MemoryWatch::simulated(limit, machine.free_memory.clone())));
        machine.watchdog = Some(watchdog);
    }
    (machine.control, machine.admin) = (Some(Control::simulated(commands)), Some(admin));
    machine.key_step = machine.key_step_read;
    Ok(driver)
}

/// Runs one step of a process and schedules the next.
pub(super) fn step(shared: &Shared, node: usize) {
    let process = std::mem::replace(&mut lock(shared).nodes[node].process, Process::Running);
    match process {
        Process::Starting(startup) => step_startup(shared, node, startup),
        Process::Asleep(driver) => step_driver(shared, node, driver),
        Process::Dead | Process::Running => unreachable!("only a sleeping process is woken"),
    }
}

fn step_driver(shared: &Shared, node: usize, mut driver: Box<Driver>) {
    let (mut control, change, learners, is_inline) = {
        let mut world = lock(shared);
        if world.has_unread_keys(node) | world.update_config(node, driver.replica().config().member_count()) {
            world.request_reload(node);
        }
        (
            world.nodes[node].control.take().expect("the process is open"),
            world.pending_change(),
            world.new_learners(),
            world.draw_inline_step(node, &driver),
        )
    };
    // The result is the time to sleep, or `None` after a clean shutdown.
    let stepped = catch_unwind(AssertUnwindSafe(|| {
        driver.endpoint_mut().disarm();
        let (sleep, sleep_max) = if is_inline {
            (driver.local_step()?, Duration::MAX)
        } else {
            let Some(sleep_max) = control.poll(&mut driver) else { return driver.close().map(|()| None) };
            driver.poll_reload();
            membership::add_next_learner(&mut driver, &learners);
            if change.is_some_and(|change| change.submit(&mut driver)) {
                lock(shared).requested_change = None;
            }
            let job = lock(shared).draw_job();
            let sleep = match job {
                Some((calls, ns)) => driver.step_slowly(calls, ns)?,
                None => driver.step()?,
            };
            (sleep, sleep_max)
        };
        driver.replica().check_invariants();
        let sleeps = sleep.filter(|(_, policy)| driver.endpoint_mut().arm(*policy));
        Ok(Some(sleeps.map_or(0, |(timeout, _)| timeout.min(sleep_max).as_nanos() as u64)))
    }));
    let mut world = lock(shared);
    match stepped {
        Ok(Ok(Some(sleep))) => {
            if driver.all_actions_executed() {
                let (commit, applied) = (driver.replica().commit(), driver.replica().applied());
                world.trace.mix(&[node as u64, commit.0, applied.0]);
                world.check_commit(node, commit);
            }
            if driver.replica().has_full_volumes() {
                world.clients.all.iter_mut().for_each(|client| client.met_full_volumes = true);
            }
            let (machine, reads_socket) = (&mut world.nodes[node], driver.all_actions_executed());
            (machine.process, machine.control) = (Process::Asleep(driver), Some(control));
            machine.key_step = machine.key_step_read;
            let awake = reads_socket && (machine.doorbell_rung || !machine.inbox.is_empty());
            let save_ends_at = machine.save_ends_at.unwrap_or(u64::MAX);
            let pause = world.rng.u64(2 * US..20 * US);
            let sleep = (sleep * 1000).div_ceil(world.profile.clock_rate(node));
            let sleep = sleep.min(save_ends_at.saturating_sub(world.now));
            // An inline step can only shorten the sleep of the driver's thread.
            let limit = if is_inline { world.nodes[node].parked_until } else { u64::MAX };
            world.nodes[node].parked_until = (world.now + sleep).min(limit);
            let at = (world.now + pause).max(if awake { 0 } else { world.nodes[node].parked_until });
            world.wake(node, at);
            world.schedule_background(node);
        }
        Ok(Ok(None)) => {
            // The storage's threads finish their work before the process exits.
            if let Some(stepper) = &world.nodes[node].stepper {
                stepper.write();
                stepper.sync_background();
            }
            trace!(world, "r{node} has shut down");
            // This is half of the node's limit, because its clock may run fast.
            let patience_ns = 5 * driver.replica().config().leader_timeout_ns;
            if driver.has_open_calls()
                && world.nodes[node].stopping_since > world.now.checked_sub(patience_ns)
            {
                world.report(Err(Violation::new(
                    "C24",
                    node,
                    "stops early, although it has calls in flight",
                )));
            }
            world.nodes[node].watchdog.iter().for_each(|watchdog| watchdog.close("shutdown was requested"));
            world.on_death(node);
        }
        Ok(Err(error)) => {
            let is_expected = world.is_expected_exit(node, &error);
            world.on_exit(node, (!is_expected).then_some("stop"), &error);
        }
        Err(payload) => world.on_unwind(node, payload),
    }
    world.notify_watcher(node);
}

impl World {
    /// Draws whether a client's thread runs this step, as the Redis front end does while the driver's thread sleeps.
    /// It may find the queue empty, because the driver can take a request before the client rings.
    fn draw_inline_step(&mut self, node: usize, driver: &Driver) -> bool {
        let machine = &self.nodes[node];
        let has_requests = machine.admin.as_ref().is_some_and(|admin| admin.queue.has_requests());
        let is_inline = self.now < machine.parked_until
            && driver.all_actions_executed()
            && driver.replica().is_leading()
            // A signal wakes the driver's thread, and a script relies on the order of whole steps.
            && machine.stopping_since.is_none()
            && self.scenario.is_none()
            && Odds(if has_requests { 2 } else { 16 }).hit(&mut self.rng);
        self.checker.coverage[Case::InlineStep] += u64::from(is_inline);
        is_inline
    }

    /// For a slow state machine, draws how many calls its next run (job) makes and how long it takes. Most jobs are short.
    fn draw_job(&mut self) -> Option<(u32, u64)> {
        let ns = self.profile.job_ns_max? >> self.rng.u32(..12);
        Some((self.rng.u32(1..8), if self.faults_ended || self.rng.bool() { 0 } else { ns }))
    }

    /// Handles a log message of a process.
    fn on_output(&mut self, node: usize, message: String) {
        trace!(self, "r{node}: {message}");
        if !self.profile.has_operator {
            return self.on_notice(node, &message);
        }
        // A recovery has many steps, and a crash between any two of them is unlikely by chance.
        if self.kills_in_recovery > 0
            && ["recover", "resumes"].iter().any(|word| message.contains(word))
            && self.rng.u8(..3) == 0
        {
            self.kills_in_recovery -= 1;
            self.nodes[node].kill_countdown = Some(self.rng.u32(..12));
        }
        self.nodes[node].output.messages.push(message);
    }

    /// Returns whether a wiped disk (D6), an old cluster's disk (D8) or a full disk explains a driver error.
    fn is_expected_exit(&self, node: usize, error: &DriverError) -> bool {
        match error {
            // A restored copy can draw an incarnation again (D7). Its next start draws another.
            DriverError::Fatal(Fatal::Refused { reason: Refusal::Repeated, .. })
                if self.profile.restore_every_ns > 0 =>
            {
                true
            }
            // A peer has rejected this member.
            DriverError::Fatal(Fatal::Refused { .. }) => self.nodes[node].restart != RestartMode::Normal,
            // The cluster IDs differ. That is also expected of a wiped member, which may have joined the old cluster.
            DriverError::Fatal(Fatal::OtherFounding { .. }) => {
                let is_new = matches!(self.nodes[node].restart, RestartMode::Wiped { .. });
                let has_old_cluster = self.nodes.iter().any(|machine| machine.restart.is_old_cluster());
                self.nodes[node].restart.is_old_cluster() || is_new && has_old_cluster
            }
            // A failed log write is never retried (D5).
            DriverError::Storage(StorageError::Io { .. }) => !self.memory_only(),
            _ => false,
        }
    }

    /// Handles a process that exits with an error. An operator reads the error instead of counting it as a `violation`.
    fn on_exit(&mut self, node: usize, violation: Option<&'static str>, error: &dyn Display) {
        trace!(self, "r{node} stops: {error}");
        self.nodes[node].volume.has_failed_write = true;
        if self.profile.has_operator {
            let message = error.to_string();
            if message.contains("own log cannot be read") && !message.contains("is damaged at byte") {
                self.report(Err(Violation::new("C27", node, message.clone())));
            }
            self.nodes[node].output.error = Some(message);
        } else if let Some(kind) = violation {
            self.report(Err(Violation::new(kind, node, error.to_string())));
        }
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
