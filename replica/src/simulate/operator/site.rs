//! The deployment as the operator intends it, and the checks that follow every step of a process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use electrode::types::{OpNumber, ReplicaId, View};

use super::callers::{Caller, RemoteClient};
use super::oracle::{Oracle, check_retained};
use super::outcomes::Outcomes;
use super::steering::SnapshotRequests;
use super::typed_calls::TypedCaller;
use super::watchers::Watchers;
use super::writes::{FROM_COPY, NEW_FEATURE, Write, Writes};
use super::{conflicts, disks, space};
use crate::config::group::Group;
use crate::core::status::RoleName;
use crate::core::{Action, LogState, Voters};
use crate::node::StartMode;
use crate::simulate::coverage::Case;
use crate::simulate::fault_profile::MS;
use crate::simulate::machine::{Defect, Machine, Output, Process, Replica};
use crate::simulate::transport::SimSocket;
use crate::simulate::volume::Volume;
use crate::simulate::world::{PORT, Shared, Watcher, World, lock};
use crate::simulate::{Checked, Violation};
use crate::wire::history::Position;
use crate::wire::log_report::LogReport;
use crate::wire::message::{Packet, ReplyStatus};
use crate::wire::peer::Refusal;

/// How often the application beside a leader writes. The other callers write less often.
const WRITE_INTERVAL_MS: u64 = 15;
const READ_INTERVAL_MS: u64 = 40;
/// How often each application starts a writer, and a write with a ticket.
const WRITER_INTERVAL_MS: u64 = 130;
const TICKET_INTERVAL_MS: u64 = 70;
const MEMORY_INTERVAL_MS: u64 = 25;
/// How often every storage syncs, whatever its own schedule is.
const SYNC_INTERVAL_MS: u64 = 40;

/// The strongest kind of recovery that may give up writes.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Allowed {
    Nothing,
    Automatic,
    Operator,
}

/// A member, on the host where the operator wants it to run.
#[derive(Default)]
pub(crate) struct Seat {
    pub host: usize,
    /// The real volume while it is not mounted. The replica then runs on the empty mount point.
    pub unmounted: Option<Volume>,
    /// A copy of the volume and of cluster.toml.
    pub backup: Option<(Volume, Option<Group>)>,
    /// The operator has switched it off for good.
    pub is_retired: bool,
    /// The voters according to the replica's log, as of its last run with an intact log.
    pub voters: Option<Voters>,
    /// The replica's log after the last step that it survived.
    last_log: Option<LogReport>,
    /// The host's count of starts, and the time of the last one.
    started: (u32, u64),
    /// The writes that the process had applied at its last step, and at the last background sync.
    pub applied: Vec<Write>,
    applied_at_sync: Vec<Write>,
    /// The log messages since the process started, except those that a later view has made obsolete.
    messages: Vec<String>,
    /// The error with which a process has exited, unless a later one has served or the operator has acted.
    pub error: Option<String>,
    /// A process has stopped because it drew the incarnation of an earlier one, as a restored copy does once in 4,096 starts.
    pub has_repeated_incarnation: bool,
    /// The view in which the process has last enabled its endpoint.
    view: View,
    /// A reload has failed, for example because DNS did.
    pub needs_reload: bool,
}

impl Seat {
    pub(crate) fn on(host: usize) -> Self {
        Self { host, ..Self::default() }
    }

    pub(crate) fn has_logged(&self, text: &str) -> bool {
        self.messages.iter().chain(&self.error).any(|message| message.contains(text))
    }

    pub(crate) fn forget_process(&mut self) {
        (self.applied, self.applied_at_sync, self.messages) = Default::default();
    }
}

/// A host that runs a member without holding its seat.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stray {
    /// It runs a copy of the member's volume, for a test.
    Copy,
    /// It has lost its seat to a replacement.
    Replaced,
}

pub(crate) struct Site {
    /// By member.
    pub seats: Vec<Seat>,
    /// By host.
    pub strays: BTreeMap<usize, Stray>,
    /// The members start with `--join`.
    pub uses_join: bool,
    /// The number of addresses that have been given out, and those that are free again.
    addresses_used: u16,
    pub free_addresses: Vec<SocketAddr>,
    /// The application of each host, and the start that it belongs to.
    callers: BTreeMap<usize, (u32, Caller)>,
    typed_callers: BTreeMap<usize, TypedCaller>,
    watchers: BTreeMap<usize, Watchers>,
    snapshot_requests: SnapshotRequests,
    pub client: RemoteClient,
    pub oracle: Oracle,
    pub outcomes: Outcomes,
    pub is_writing: bool,
    /// Whether the operator has made states differ.
    pub expects_repairs: bool,
    /// Whether the history hash has restarted since the last write that changed rules would taint. A replay with such rules then only raises an alarm (H2).
    pub has_forgotten_responses: bool,
    /// The remote client writes no more, but still waits for its last writes to be synced.
    pub is_client_finished: bool,
    pub is_reading: bool,
    /// The callers wait for durability at this interval, if at all.
    pub sync_every_ms: Option<u64>,
    /// The recovery that the current faults justify.
    pub allowed: Allowed,
    /// The longest time for which the group may acknowledge no write, during maintenance.
    pub downtime_ms_max: Option<u64>,
    /// Whether a bit has changed on some disk.
    pub has_changed_bit: bool,
    /// Whether the volumes may fill up, which must stop no member.
    pub has_small_volumes: bool,
    /// The member that acknowledged each write, in order, since the list was last cleared.
    pub serving_leaders: Vec<usize>,
    pub healed_at: u64,
}

pub(crate) fn id(member: usize) -> ReplicaId {
    ReplicaId(member as u8)
}

impl Site {
    pub(crate) fn new(shared: &Shared, uses_join: bool) -> Self {
        let mut world = lock(shared);
        let config = world.config.clone();
        world.nodes.iter_mut().for_each(|machine| machine.config = Some(config.clone()));
        let client_host = world.add_host(0, ([10, 1, 0, 1], PORT).into());
        let outcomes = Outcomes::new(world.profile.client_sessions_max.is_some());
        let group = world.client_group(&config);
        drop(world);
        Self {
            seats: (0..config.replicas.len()).map(Seat::on).collect(),
            strays: BTreeMap::new(),
            uses_join,
            addresses_used: config.replicas.len() as u16,
            free_addresses: Vec::new(),
            callers: BTreeMap::new(),
            typed_callers: BTreeMap::new(),
            watchers: BTreeMap::new(),
            snapshot_requests: SnapshotRequests::default(),
            client: RemoteClient::new(client_host, SimSocket::bind(shared, client_host, 0), group),
            oracle: Oracle::default(),
            outcomes,
            expects_repairs: false,
            has_forgotten_responses: false,
            is_writing: true,
            is_client_finished: false,
            is_reading: false,
            sync_every_ms: None,
            allowed: Allowed::Operator,
            downtime_ms_max: None,
            has_changed_bit: false,
            has_small_volumes: false,
            serving_leaders: Vec::new(),
            healed_at: 0,
        }
    }

    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.seats.len()).filter(|member| !self.seats[*member].is_retired).collect()
    }

    pub(crate) fn machine<'a>(&self, world: &'a World, member: usize) -> &'a Machine {
        &world.nodes[self.seats[member].host]
    }

    pub(crate) fn replica<'a>(&self, world: &'a World, member: usize) -> Option<&'a Replica> {
        self.machine(world, member).replica()
    }

    pub(crate) fn leader(&self, world: &World) -> Option<usize> {
        let view =
            |member| self.replica(world, member).filter(|it| it.is_leading()).map(|it| (it.view(), member));
        self.members().into_iter().filter_map(view).max().map(|(_, member)| member)
    }

    /// Returns the voters according to the most advanced log.
    pub(crate) fn voters(&self, world: &World) -> Vec<usize> {
        self.voters_with(world, None)
    }

    /// Like [`Self::voters`], and also considers the log of a replica that no longer runs.
    fn voters_with(&self, world: &World, other: Option<LogReport>) -> Vec<usize> {
        let logs =
            self.members().into_iter().filter_map(|member| Some(self.replica(world, member)?.log_report()));
        let best = other.into_iter().chain(logs).max_by_key(|log| log.position());
        best.map_or(Vec::new(), |log| log.voters.voters().iter().map(ReplicaId::index).collect())
    }

    /// Returns the writes that these members have in their states and logs.
    pub(crate) fn stored_writes(
        &self,
        world: &World,
        members: impl Iterator<Item = usize>,
    ) -> BTreeSet<Write> {
        members.filter_map(|member| self.replica(world, member)).flat_map(Writes::stored_by).collect()
    }

    pub(crate) fn new_address(&mut self) -> SocketAddr {
        self.addresses_used += 1;
        let [high, low] = self.addresses_used.to_be_bytes();
        ([10, 0, high, low], PORT).into()
    }

    /// Returns whether both members run and are connected, and `from` knows the address of `to`.
    pub(crate) fn reaches(&self, world: &World, from: usize, to: usize) -> bool {
        let runs = |machine: &Machine| !machine.is_dead() && machine.paused_until <= world.now;
        let (source, target) = (self.machine(world, from), self.machine(world, to));
        let knows_address = matches!(&source.process, Process::Asleep(driver) if driver.member_addresses().get(to) == Some(&target.addr));
        runs(source)
            && runs(target)
            && knows_address
            && !world.links[self.seats[from].host][self.seats[to].host].blocked
    }

    pub(crate) fn reset_callers(&mut self) {
        self.callers.values_mut().for_each(|(_, caller)| caller.reset_sync());
        self.client.caller.reset_sync();
    }

    fn check_step(&mut self, world: &mut World, member: usize, output: Output) -> Checked {
        let seat = &mut self.seats[member];
        let machine = &world.nodes[seat.host];
        if seat.started.0 != machine.starts {
            seat.started = (machine.starts, world.now);
            seat.forget_process();
        }
        // A start may fail for lack of space. The supervisor repeats it.
        if self.has_small_volumes && output.start_mode.is_none() {
            space::check_exit(member, output.error.as_deref())?;
        }
        if output.start_mode.is_some() {
            disks::check_opened(member, machine)?;
        }
        if output.start_mode == Some(StartMode::Bootstrap) {
            self.on_bootstrap(world, member);
        }
        for message in output.messages {
            if message.contains("recovers the group automatically") {
                self.on_auto_recovery(world, member)?;
            }
            self.seats[member].needs_reload |= message.ends_with("All settings are unchanged");
            world.checker.coverage[Case::View] += u64::from(message.starts_with("leads view"));
            if message.starts_with("leads view") || message.starts_with("follows") {
                self.seats[member].messages.retain(|earlier| earlier.contains("does not respond"));
            }
            self.seats[member].messages.push(message);
        }
        for action in output.actions {
            match action {
                Action::Reply { bytes, .. } => self.on_reply(world, member, &bytes)?,
                Action::ExpectIncarnation { peer, incarnation } => {
                    self.check_admission(world, member, peer, incarnation)?
                }
                Action::OpenGate { view, .. } => self.seats[member].view = view,
                Action::Prepare { payload, .. } => {
                    Writes::in_batch(&payload).try_for_each(|write| {
                        self.outcomes.on_logged(member, self.seats[member].view, write)
                    })?;
                    self.has_forgotten_responses =
                        Writes::ends_with_history_restart(&payload).unwrap_or(self.has_forgotten_responses);
                }
                _ => {}
            }
        }
        self.outcomes.valid_since = self.outcomes.valid_since.max(self.oracle.uncertain_until(world.now));
        let seat = &mut self.seats[member];
        conflicts::check_stays_stopped(member, &mut world.nodes[seat.host], output.error.as_deref())?;
        seat.has_repeated_incarnation |=
            output.error.as_ref().is_some_and(|error| error.contains(&Refusal::Repeated.to_string()));
        seat.error = output.error.or(seat.error.take());
        if world.nodes[seat.host].is_dead() {
            seat.forget_process();
        }
        disks::check_mistyped_bootstrap(member, world, seat.host)?;
        // Kernel programs acknowledge ops before their process has them.
        self.check_state(world, member, world.profile.udp_only || output.start_mode.is_some())
    }

    /// Checks a member's log and state. `is_drained` is true if the log must have every acknowledged op.
    fn check_state(&mut self, world: &mut World, member: usize, is_drained: bool) -> Checked {
        let seat = &mut self.seats[member];
        let Machine { process: Process::Asleep(driver), volume, .. } = &mut world.nodes[seat.host] else {
            return Ok(());
        };
        if driver.is_saving() {
            return Ok(());
        }
        let (replica, log) = (driver.replica(), driver.replica().log_report());
        seat.last_log = Some(log);
        // C11: a log holds the ops that its replica acknowledged, unless the replica knows that it is incomplete.
        if log.state == LogState::Incomplete {
            volume.acked = Position::default();
        }
        if is_drained && log.view == volume.acked.view && log.last_op < volume.acked.op {
            return Err(Violation::new(
                "C11",
                member,
                format!("acknowledged op {}, but has {log:?}", volume.acked.op),
            ));
        }
        if (replica.is_normal() || replica.role() == RoleName::ViewChange) && !replica.has_actions() {
            (volume.has_voted, volume.has_promised, seat.voters) = (true, true, Some(replica.voters()));
        }
        seat.error.take_if(|_| replica.has_quorum());
        if self.expects_repairs && replica.is_leading() && replica.status().state_differs {
            return Err(Violation::new("C26", member, "leads although its state is known to differ"));
        }
        if replica.is_normal() && !replica.is_state_loaded() && driver.unready_reason().is_none() {
            return Err(Violation::new("C27", member, "is ready while it replays its log"));
        }
        let state = Writes::applied_by(replica);
        // The files of a machine on disk are ahead of its replica until that has replayed the log.
        if *state == seat.applied || Writes::is_replaying(replica) {
            return Ok(());
        }
        // A repair goes back to the op of its snapshot, but nobody can read that state.
        if !replica.is_state_loaded() && seat.applied.starts_with(state) {
            return Ok(());
        }
        check_retained(member, &seat.applied, state)?;
        let new = &state[seat.applied.len()..];
        if new.iter().any(|write| write & FROM_COPY != 0) {
            return Err(Violation::new("C22", member, "applies a write that was sent to a copy"));
        }
        self.outcomes.on_applied(member, state, seat.applied.len())?;
        let serves = replica.is_normal() && new.iter().any(|write| write & !NEW_FEATURE > seat.started.1);
        seat.applied.clone_from(state);
        if serves { check_retained(member, &volume.known_committed, state) } else { Ok(()) }
    }

    fn on_reply(&mut self, world: &mut World, member: usize, bytes: &[u8]) -> Checked {
        let Ok(Packet::Reply(reply)) = Packet::parse(bytes) else { return Ok(()) };
        let Some((write, op, is_typed)) =
            Writes::parse_result(reply.result).filter(|_| reply.status == ReplyStatus::Ok)
        else {
            return Ok(());
        };
        if !self.oracle.on_acknowledged(world.now, write, op) {
            return Ok(());
        }
        self.serving_leaders.push(member);
        let is_disk = world.profile.durability == crate::config::Durability::Disk;
        let machine = &mut world.nodes[self.seats[member].host];
        // The reply to an ordered write has no view, and one with a stamp has none either.
        let view = match reply.applied_at(false) {
            crate::wire::message::AppliedAt::View(view) => Some(view),
            _ => machine.replica().filter(|replica| replica.is_leading()).map(|replica| replica.view()),
        };
        if let Some(view) = view.filter(|_| !is_typed) {
            // With `disk`, the followers' syncs may have committed the op (L21).
            let stored = if is_disk { machine.volume.confirmed.durable.0 } else { op };
            machine.volume.acked = Position { view, op: OpNumber(op.min(stored)) }.max(machine.volume.acked);
        }
        machine.replica().map_or(Ok(()), |replica| {
            self.oracle.check_leader(member, write & !NEW_FEATURE, Writes::applied_by(replica))
        })
    }

    /// C22: a member admits no process to which its configuration does not lead.
    fn check_admission(&self, world: &World, member: usize, peer: ReplicaId, incarnation: u32) -> Checked {
        // An outdated cluster.toml, or an address that is cached while DNS fails, still leads to a replaced host.
        let machine = self.machine(world, member);
        let has_name = machine
            .config
            .as_ref()
            .is_some_and(|config| config.host_names.addresses.contains_key(&peer.index()));
        let knows_new_host = has_name && !machine.dns.has_failed;
        let is_admitted = |(host, stray): &(&usize, &Stray)| {
            let machine = &world.nodes[**host];
            (machine.member, machine.incarnation) == (peer, incarnation)
                && incarnation != 0
                && !machine.is_unplugged
                && self
                    .seats
                    .get(peer.index())
                    .is_some_and(|seat| world.nodes[seat.host].incarnation != incarnation)
                && (**stray == Stray::Copy || knows_new_host)
        };
        self.strays.iter().find(is_admitted).map_or(Ok(()), |(host, stray)| {
            Err(Violation::new("C22", member, format!("admits host {host} ({stray:?}) as replica {peer}")))
        })
    }

    /// A member with `--join` cannot detect an existing group that is unable to contact it.
    fn on_bootstrap(&mut self, world: &mut World, member: usize) {
        let since = self.seats[member].started.1;
        let is_contacted = self.members().into_iter().any(|other| {
            self.reaches(world, other, member)
                && self.seats[other]
                    .started
                    .1
                    .max(self.machine(world, other).paused_until)
                    .max(self.healed_at)
                    <= since
                && self
                    .replica(world, other)
                    .is_some_and(|replica| replica.is_leading() && replica.peers().contains(id(member)))
        });
        self.oracle.may_fork |= !is_contacted && self.oracle.acknowledged() > 0;
        trace!(world, "r{member} bootstraps; detectable: {is_contacted}");
    }

    /// Checks that an automatic recovery is justified, and then requires only the writes that a voter still holds.
    fn on_auto_recovery(&mut self, world: &mut World, coordinator: usize) -> Checked {
        // The coordinator may have died in this step, and be the only member that knows of a change of the voters.
        let voters = self.voters_with(world, self.seats[coordinator].last_log);
        world.checker.coverage[Case::RecoveryByDeadCoordinator] +=
            u64::from(self.replica(world, coordinator).is_none());
        // A disk can be lost after its member has responded to the coordinator, which waits for up to a leader timeout.
        let responded_at = world.now - 2 * world.profile.times.leader_timeout_ns;
        let has_lost_disk = |voter: &usize| {
            !self.machine(world, *voter).volume.has_promised && self.seats[*voter].started.1 < responded_at
        };
        if self.allowed < Allowed::Automatic || voters.iter().any(has_lost_disk) {
            return Err(Violation::new(
                "C21",
                coordinator,
                "starts an automatic recovery that is not allowed",
            ));
        }
        let held = self.stored_writes(world, voters.into_iter());
        self.oracle.on_recovery(world.now, 0, &held);
        world
            .nodes
            .iter_mut()
            .for_each(|machine| machine.volume.known_committed.retain(|write| held.contains(write)));
        Ok(())
    }

    /// Syncs a member's files. It then knows for good about the writes that it had applied at the previous sync.
    fn sync_files(&mut self, world: &mut World, member: usize) {
        let seat = &mut self.seats[member];
        let machine = &mut world.nodes[seat.host];
        let runs = machine.replica().is_some() && machine.paused_until <= world.now;
        let is_quick = machine.disk.delay_ns.1 == 0 && machine.disk.stalled_until <= world.now;
        let Some(stepper) = machine.stepper.as_ref().filter(|_| runs && is_quick) else { return };
        stepper.write();
        stepper.sync_background();
        let synced = std::mem::replace(&mut seat.applied_at_sync, seat.applied.clone());
        if synced.len() > machine.volume.known_committed.len() && !machine.volume.files.has_stopped() {
            machine.volume.known_committed = synced;
        }
        world.wake(seat.host, world.now);
    }

    fn run_watchers(&mut self, world: &mut World, host: usize) -> Checked {
        let (now, machine, is_remote) = (world.now, &world.nodes[host], host == self.client.host);
        let admin = machine.admin.as_ref().filter(|_| machine.replica().is_some());
        let queue = if is_remote { Some(&self.client.caller.queue) } else { admin.map(|admin| &admin.queue) };
        let Some(queue) = queue.cloned() else { return Ok(()) };
        let watchers = self.watchers.entry(host).or_insert_with(|| Watchers::new(&queue, now));
        if !watchers.belong_to(&queue) {
            *watchers = Watchers::new(&queue, now);
        }
        watchers.poll(world, (&self.oracle, &self.outcomes), host, is_remote)?;
        if !is_remote && queue.has_requests() {
            world.wake(host, now);
        }
        Ok(())
    }

    /// Does the work of the threads beside a node's event loop, which go on while that is blocked.
    fn run_other_threads(&mut self, world: &mut World, host: usize) -> Checked {
        let (now, machine) = (world.now, &mut world.nodes[host]);
        let is_due = |interval| (now / MS + 7 * host as u64).is_multiple_of(interval);
        let view = machine.replica().map(|replica| replica.view());
        if let Some(watchdog) = machine.watchdog.as_mut().filter(|_| view.is_some()) {
            watchdog.check(Duration::from_nanos(10 * world.profile.times.leader_timeout_ns));
        }
        if is_due(MEMORY_INTERVAL_MS) {
            let is_full = *crate::util::lock(&machine.defect) == Some(Defect::NoFreeMemory);
            machine.free_memory.store(if is_full { 0 } else { 1 << 30 }, Ordering::Relaxed);
        }
        let node_queue = machine.admin.as_ref().filter(|_| view.is_some()).map(|admin| &admin.queue);
        let is_remote = host == self.client.host && !self.is_client_finished;
        let queue = if is_remote { Some(&self.client.caller.queue) } else { node_queue };
        let caller = self.typed_callers.entry(host).or_default();
        if let Some(queue) = queue.filter(|_| self.is_writing) {
            let mark = if self.strays.get(&host) == Some(&Stray::Copy) { FROM_COPY } else { 0 };
            let id = (now + host as u64) | mark;
            if is_due(WRITER_INTERVAL_MS) {
                let fence = view.filter(|_| is_due(2 * WRITER_INTERVAL_MS));
                caller.write_in_order(queue, id, fence, self.sync_every_ms.is_some(), &mut self.outcomes);
            }
            if is_due(TICKET_INTERVAL_MS) {
                caller.write_with_ticket(queue, id, &mut self.outcomes);
            }
        }
        caller.poll(&mut self.oracle, &mut self.outcomes)?;
        if node_queue.is_some_and(|queue| queue.has_requests()) {
            world.wake(host, now);
        }
        Ok(())
    }
}

impl Watcher for Site {
    fn after_step(&mut self, world: &mut World, node: usize) {
        let output = std::mem::take(&mut world.nodes[node].output);
        if let Some(member) = self.seats.iter().position(|seat| seat.host == node) {
            let checked = self.check_step(world, member, output);
            world.report(checked);
        }
    }

    fn on_tick(&mut self, world: &mut World) {
        let (now, ms) = (world.now, world.now / MS);
        let (is_writing, is_reading, sync_every_ms) = (self.is_writing, self.is_reading, self.sync_every_ms);
        // Returns whether it has made a call.
        let call = |caller: &mut Caller, host: usize, write_interval_ms: u64, mark: Write| {
            let is_due = |interval| (ms + host as u64).is_multiple_of(interval);
            let writes = is_writing && is_due(write_interval_ms);
            let (reads, syncs) = (is_reading && is_due(READ_INTERVAL_MS), sync_every_ms.is_some_and(is_due));
            writes.then(|| caller.write((now + host as u64) | mark));
            reads.then(|| caller.read());
            syncs.then(|| caller.sync());
            writes || reads || syncs
        };
        self.outcomes.valid_since = self.outcomes.valid_since.max(self.oracle.uncertain_until(now));
        world.checker.coverage[Case::ReadOfGivenUpWrite] = self.outcomes.given_up_reads;
        for host in 0..world.nodes.len() {
            if world.profile.tests_applications {
                let checked = self.run_other_threads(world, host);
                world.report(checked);
            }
            if super::has_watchers(world.seed) {
                let checked = self.run_watchers(world, host);
                world.report(checked);
            }
            let checked = self.snapshot_requests.poll(world, host);
            world.report(checked);
            let machine = &world.nodes[host];
            let (Some(admin), Some(replica)) = (&machine.admin, machine.replica()) else { continue };
            let new_caller = || (machine.starts, Caller::new(admin.queue.clone()));
            let (start, caller) = self.callers.entry(host).or_insert_with(new_caller);
            if *start != machine.starts {
                (*start, *caller) = new_caller();
            }
            let checked = caller.poll(&mut self.oracle, &mut self.outcomes);
            let mark = if self.strays.get(&host) == Some(&Stray::Copy) { FROM_COPY } else { 0 };
            let interval = if replica.is_leading() { WRITE_INTERVAL_MS } else { 7 * WRITE_INTERVAL_MS };
            if machine.paused_until <= now && call(caller, host, interval, mark) {
                world.wake(host, now);
            }
            world.report(checked);
        }
        world.report(self.client.caller.poll(&mut self.oracle, &mut self.outcomes));
        let interval = if self.is_client_finished { u64::MAX } else { 3 * WRITE_INTERVAL_MS };
        call(&mut self.client.caller, world.nodes.len(), interval, 0);
        self.client.step(world);
        for member in
            (0..self.seats.len()).filter(|member| (ms + *member as u64).is_multiple_of(SYNC_INTERVAL_MS))
        {
            self.sync_files(world, member);
        }
        if self.downtime_ms_max.is_some_and(|max| now > self.oracle.last_ack_at + max * MS) {
            world.report(Err(Violation::new("C23", 0, "a planned stop has cost the group its quorum")));
        }
    }
}
