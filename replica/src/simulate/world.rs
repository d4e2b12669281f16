//! The state of a simulation, and its event queue.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use electrode::Verdict;
use electrode::types::ReplicaId;
use fastrand::Rng;

use super::bytecode::Programs;
use super::check::{Checker, Violation};
use super::clients::Clients;
use super::coverage::Case;
use super::dns::name_of;
use super::fault_profile::{FaultProfile, MS, Protection};
use super::frame::Frame;
use super::keys::Rotation;
use super::links::LinkState;
use super::machine::{Background, Machine};
use super::scenario_state::ScenarioState;
use super::trace::Trace;
use super::workload::Workload;
use crate::config::Batching;
use crate::config::group::Group;
use crate::config::lookups::Lookups;
use crate::core::plant::PlantedBugs;

/// The shared world. The lock is never held while replica code runs.
pub(super) type Shared = Arc<Mutex<World>>;

/// Locks the world. A killed process unwinds, but never while it holds the lock.
pub(super) fn lock(shared: &Shared) -> MutexGuard<'_, World> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The port of every member.
pub(super) const PORT: u16 = 7000;

/// The receive queue of a socket.
pub(super) type Inbox = Mutex<VecDeque<(Vec<u8>, SocketAddr)>>;

/// Follows a run from outside, between the steps of its processes.
pub(super) trait Watcher: Send {
    fn after_step(&mut self, world: &mut World, node: usize);
    /// Called every millisecond.
    fn on_tick(&mut self, world: &mut World);
}

/// A scheduled event.
#[derive(Clone, Debug)]
pub(super) enum SimEvent {
    /// A frame reaches a machine.
    Arrive { node: usize, frame: Frame },
    /// A frame reaches a client.
    ToClient { client: usize, frame: Frame },
    /// A stalled CPU resumes.
    Cpu { node: usize, cpu: usize },
    /// A process wakes up, unless another wake-up has superseded this one.
    Wake { node: usize, generation: u64 },
    /// A client's timer.
    ClientTimer { client: usize },
    /// The programs of a dead process are detached.
    Detach { node: usize, start: u32 },
    /// A process starts, as soon as the previous one's programs have finished.
    Start { node: usize },
    /// A fault is injected, and the next one of its kind is scheduled.
    Fault(Fault),
    /// A link works again.
    Heal { from: usize, to: usize },
    /// A thread of the storage completes its work.
    Background { node: usize, start: u32, work: Background, due_at: u64 },
    /// A lookup completes.
    Resolved { name: String, answer: Option<IpAddr>, results: Lookups },
    /// The watcher's timer.
    Tick,
    /// The faults are over.
    EndFaults,
    /// The time for convergence has run out.
    Deadline,
}

/// The kinds of scheduled faults.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Partition,
    /// A link holds back its frames for a while.
    Clog,
    Kill,
    PowerLoss,
    Pause,
    HostLoss,
    /// Frames of earlier incarnations are replayed.
    Playback,
    Shutdown,
    Restore,
    DiskFull,
    VoterChange,
    SlowDisk,
}

impl Fault {
    pub(super) const ALL: [Self; 12] = [
        Self::Partition,
        Self::Clog,
        Self::Kill,
        Self::PowerLoss,
        Self::Pause,
        Self::HostLoss,
        Self::Playback,
        Self::Shutdown,
        Self::Restore,
        Self::DiskFull,
        Self::VoterChange,
        Self::SlowDisk,
    ];
}

/// A membership change that the operator keeps requesting.
#[derive(Copy, Clone, Debug)]
pub(super) struct RequestedChange {
    pub member: ReplicaId,
    pub votes: bool,
    pub is_permanent: bool,
    pub until: u64,
}

/// The entire state of a simulation.
pub(super) struct World {
    pub now: u64,
    pub seed: u64,
    clock: Arc<AtomicU64>,
    pub rng: Rng,
    pub profile: FaultProfile,
    pub bugs: PlantedBugs,
    pub programs: Programs,
    /// The operator's current cluster.toml, with the addresses that DNS has.
    pub config: Group,
    /// Ordered by time, then by sequence number.
    queue: BTreeMap<(u64, u64), SimEvent>,
    sequence: u64,
    pub nodes: Vec<Machine>,
    /// By sender, then by receiver.
    pub links: Vec<Vec<LinkState>>,
    /// The sockets other than the endpoints', and how many have been opened.
    pub sockets: BTreeMap<SocketAddr, Weak<Inbox>>,
    pub sockets_opened: u16,
    pub watcher: Option<Arc<Mutex<dyn Watcher>>>,
    /// How many more processes are killed just after they have logged a step of a recovery.
    pub kills_in_recovery: u32,
    /// While background threads hang, the work that they were given.
    pub hung_work: Option<Vec<crate::ambient::simulated::Work>>,
    /// Recent frames, for replay and forgery.
    pub recent_frames: VecDeque<(usize, Frame)>,
    pub clients: Clients,
    pub checker: Checker,
    /// How many packets ended in each verdict (outcome) of the kernel programs.
    pub verdicts: BTreeMap<Verdict, u64>,
    /// `None` in a run with random faults.
    pub scenario: Option<ScenarioState>,
    pub trace: Trace,
    /// The number of processes that are currently preempted.
    pub interrupted: u32,
    /// The event loop, which an interrupted process re-enters until the given time.
    pub event_loop: fn(&Shared, u64),
    pub keys: Rotation,
    pub keys_change_at: u64,
    pub requested_change: Option<RequestedChange>,
    pub faults_ended: bool,
    pub done: bool,
    pub violation: Option<Violation>,
}

impl World {
    pub(super) fn new(
        mut rng: Rng,
        profile: FaultProfile,
        bugs: PlantedBugs,
        programs: Programs,
        workload: Box<dyn Workload>,
        trace: Trace,
        event_loop: fn(&Shared, u64),
    ) -> Self {
        let config = cluster_config(&profile);
        let nodes = (0..profile.members)
            .map(|id| Machine::new(id, config.replicas[id], profile.quorum_window))
            .collect();
        let clients = Clients::new(&profile, &config, &mut rng, workload);
        let keys = Rotation { protection: profile.protection, step: 0 };
        keys.set_client_key(&clients.group);
        let mut checker = Checker::new(profile.members, profile.voters(), profile.durability);
        checker.coverage[match profile.protection {
            Protection::None => Case::GroupWithoutKeys,
            Protection::Authentication => Case::AuthenticatingGroup,
            Protection::Encryption => Case::EncryptingGroup,
        }] += 1;
        Self {
            now: 0,
            seed: 0,
            clock: Arc::default(),
            rng,
            links: vec![vec![LinkState::default(); profile.members]; profile.members],
            checker,
            verdicts: BTreeMap::new(),
            profile,
            bugs,
            programs,
            config,
            queue: BTreeMap::new(),
            sequence: 0,
            nodes,
            sockets: BTreeMap::new(),
            sockets_opened: 0,
            watcher: None,
            kills_in_recovery: 0,
            hung_work: None,
            recent_frames: VecDeque::new(),
            scenario: None,
            clients,
            trace,
            interrupted: 0,
            event_loop,
            keys,
            keys_change_at: 0,
            requested_change: None,
            faults_ended: false,
            done: false,
            violation: None,
        }
    }

    /// Returns the clock of true time.
    pub(super) fn clock(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.clock)
    }

    /// Returns the reading of a host's monotonic clock.
    pub(super) fn local_time(&self, node: usize) -> u64 {
        self.nodes[node].clock.running_ns(self.now) * self.profile.clock_rate(node) / 1000
    }

    pub(super) fn set_now(&mut self, now: u64) {
        if now > self.now {
            self.now = now;
            self.clock.store(now, Ordering::Relaxed);
            self.nodes.iter().for_each(|machine| machine.clock.advance(now));
        }
    }

    pub(super) fn schedule(&mut self, at: u64, event: SimEvent) {
        self.sequence += 1;
        self.queue.insert((at.max(self.now), self.sequence), event);
    }

    /// Takes the next event up to `until`, and advances the clock to it.
    pub(super) fn next(&mut self, until: u64) -> Option<SimEvent> {
        let ((at, _), event) = self.queue.first_entry().filter(|next| next.key().0 <= until)?.remove_entry();
        self.set_now(at);
        Some(event)
    }

    /// Draws a future time, with an exponentially distributed delay.
    pub(super) fn draw_time(&mut self, mean: u64) -> u64 {
        let uniform = (self.rng.u32(1..=1 << 20) as f64) / f64::from(1 << 20);
        self.now + ((-uniform.ln()) * mean as f64).min(mean as f64 * 8.0) as u64
    }

    /// Returns the index of the host with this address.
    pub(super) fn node_at(&self, addr: SocketAddr) -> Option<usize> {
        self.nodes.iter().position(|machine| machine.addr.ip() == addr.ip())
    }

    /// Adds a host for `member`, and returns its index.
    pub(super) fn add_host(&mut self, member: usize, addr: SocketAddr) -> usize {
        self.nodes.push(Machine::new(member, addr, self.profile.quorum_window));
        self.links.resize(self.nodes.len(), Vec::new());
        self.links.iter_mut().for_each(|links| links.resize(self.nodes.len(), LinkState::default()));
        self.nodes.len() - 1
    }

    pub(super) fn notify_watcher(&mut self, node: usize) {
        if let Some(watcher) = self.watcher.clone() {
            crate::util::lock(&watcher).after_step(self, node);
        }
    }

    /// Records the result of a check. Only the first violation is kept.
    pub(super) fn report(&mut self, violation: Result<(), Violation>) {
        if let Err(violation) = violation
            && self.violation.is_none()
        {
            trace!(self, "VIOLATION {violation}");
            self.violation = Some(violation);
        }
    }
}

/// Returns a configuration with small limits, so that log slots and rounds wrap around often.
fn cluster_config(profile: &FaultProfile) -> Group {
    let replicas = (1..=profile.members).map(|host| SocketAddr::from(([10, 0, 0, host as u8], PORT)));
    let mut config = Group::new(1, replicas.collect());
    // The number of learners.
    config.observers = profile.learners;
    config.set_durability(profile.durability);
    config.protected = profile.encrypts();
    config.key_file = profile.has_keys().then(|| "keys".into());
    config.client_key_file = profile.encrypts().then(|| "client-keys".into());
    if profile.has_names {
        config.host_names.addresses =
            (0..profile.members).map(|member| (member, format!("{}:{PORT}", name_of(member)))).collect();
    }
    config.batching = if profile.batch_one { Batching::One } else { Batching::Auto };
    config.follower_reads = profile.follower_reads;
    config.log_slots = profile.log_slots;
    config.quorum_window = profile.quorum_window;
    if !profile.has_operator {
        config.payload_bytes_max = super::fault_profile::PAYLOAD_BYTES[0] as u32;
    }
    let (timeouts, times) = (&mut config.timeouts, profile.times);
    timeouts.heartbeat_interval_ms = times.heartbeat_ns / MS;
    timeouts.resend_timeout_ms = times.resend_ns / MS;
    timeouts.leader_timeout_ms = times.leader_timeout_ns / MS;
    timeouts.client_retry_ms = 10;
    timeouts.request_timeout_ms = profile.patience_ms;
    config
}
