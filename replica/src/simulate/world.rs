//! Everything that is simulated, and the one queue that orders it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use electrode::abi::Verdict;
use electrode::types::ReplicaId;
use fastrand::Rng;

use super::bytecode::Programs;
use super::check::{Checker, Violation};
use super::clients::Clients;
use super::frame::Frame;
use super::links::LinkState;
use super::machine::Machine;
use super::stage::Stage;
use super::trace::Trace;
use super::weather::Weather;
use super::workload::Workload;
use crate::config::ClusterConfig;
use crate::core::plant::Plants;

/// The world as its parts share it. Nobody holds the lock while code of a replica runs.
pub(super) type Shared = Arc<Mutex<World>>;

/// Takes the lock. A process that dies unwinds, but never while it holds it.
pub(super) fn lock(shared: &Shared) -> MutexGuard<'_, World> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Something that happens at its time.
#[derive(Clone, Debug)]
pub(super) enum Happening {
    /// A frame reaches a machine.
    Arrive { node: usize, frame: Frame },
    /// A frame reaches a client.
    ToClient { client: usize, frame: Frame },
    /// A CPU goes on.
    Cpu { node: usize, cpu: usize },
    /// The process looks, unless it has been woken otherwise since.
    Wake { node: usize, ticket: u64 },
    /// A client's timer.
    ClientTimer { client: usize },
    /// The programs of a dead process leave their hooks.
    Detach { node: usize, life: u32 },
    /// The next life begins, as soon as it can.
    Start { node: usize },
    /// A fault of this kind begins, and the next one of it is planned.
    Fault(Fault),
    /// A link works again.
    Mend { from: usize, to: usize },
    /// What was queued at the disk is on disk.
    Synced { node: usize, life: u32 },
    /// The faults are over.
    Calm,
    /// Too late: nothing moved any more.
    Deadline,
}

/// Faults that come by the clock.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Partition,
    Clog,
    Kill,
    PowerLoss,
    Stop,
    Gone,
    Playback,
    Leave,
    Restore,
    Full,
    Vote,
}

impl Fault {
    pub(super) const ALL: [Self; 11] = [
        Self::Partition,
        Self::Clog,
        Self::Kill,
        Self::PowerLoss,
        Self::Stop,
        Self::Gone,
        Self::Playback,
        Self::Leave,
        Self::Restore,
        Self::Full,
        Self::Vote,
    ];
}

/// What somebody asks for, again and again.
#[derive(Copy, Clone, Debug)]
pub(super) struct Wish {
    pub member: ReplicaId,
    pub votes: bool,
    pub for_good: bool,
    pub until: u64,
}

/// All of it.
pub(super) struct World {
    pub now: u64,
    pub seed: u64,
    clock: Arc<AtomicU64>,
    pub rng: Rng,
    pub weather: Weather,
    pub plants: Plants,
    pub programs: Programs,
    pub config: ClusterConfig,
    /// Ordered by time, then by sequence number.
    queue: BTreeMap<(u64, u64), Happening>,
    sequence: u64,
    pub nodes: Vec<Machine>,
    /// By sender, then by receiver.
    pub links: Vec<Vec<LinkState>>,
    /// Frames that were seen on the wire lately, for those who forge and replay.
    pub seen: VecDeque<(usize, Frame)>,
    pub clients: Clients,
    pub checker: Checker,
    /// How often programs came to each verdict.
    pub verdicts: BTreeMap<Verdict, u64>,
    /// What a story does; none in a seed.
    pub stage: Option<Stage>,
    pub trace: Trace,
    /// Processes that are interrupted right now.
    pub interrupted: u32,
    /// The event loop, which an interrupted process re-enters until the given time.
    pub event_loop: fn(&Shared, u64),
    /// Which step of changing its keys the group is at, and when the next one may begin.
    pub key_step: u32,
    pub keys_change_at: u64,
    /// Who is to vote, or not to.
    pub wish: Option<Wish>,
    pub calm: bool,
    pub done: bool,
    pub violation: Option<Violation>,
}

impl World {
    pub(super) fn new(
        mut rng: Rng,
        weather: Weather,
        plants: Plants,
        programs: Programs,
        workload: Box<dyn Workload>,
        trace: Trace,
        event_loop: fn(&Shared, u64),
    ) -> Self {
        let config = cluster_config(&weather);
        let nodes = (0..weather.members).map(|id| Machine::new(id, &config, &weather)).collect();
        let clients = Clients::new(&weather, &config, &mut rng, workload);
        Self {
            now: 0,
            seed: 0,
            clock: Arc::default(),
            rng,
            links: vec![vec![LinkState::default(); weather.members]; weather.members],
            checker: Checker::new(weather.members, weather.voters(), weather.durability),
            verdicts: BTreeMap::new(),
            weather,
            plants,
            programs,
            config,
            queue: BTreeMap::new(),
            sequence: 0,
            nodes,
            seen: VecDeque::new(),
            stage: None,
            clients,
            trace,
            interrupted: 0,
            event_loop,
            key_step: 0,
            keys_change_at: 0,
            wish: None,
            calm: false,
            done: false,
            violation: None,
        }
    }

    /// The clock that endpoints read.
    pub(super) fn clock(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.clock)
    }

    pub(super) fn set_now(&mut self, now: u64) {
        if now > self.now {
            self.now = now;
            self.clock.store(now, Ordering::Relaxed);
        }
    }

    pub(super) fn plan(&mut self, at: u64, what: Happening) {
        self.sequence += 1;
        self.queue.insert((at.max(self.now), self.sequence), what);
    }

    /// The next thing that happens up to `until`; time goes there.
    pub(super) fn next(&mut self, until: u64) -> Option<Happening> {
        let ((at, _), what) = self.queue.first_entry().filter(|next| next.key().0 <= until)?.remove_entry();
        self.set_now(at);
        Some(what)
    }

    /// A time in the future, exponentially distributed around `mean`.
    pub(super) fn after(&mut self, mean: u64) -> u64 {
        let uniform = (self.rng.u32(1..=1 << 20) as f64) / f64::from(1 << 20);
        self.now + ((-uniform.ln()) * mean as f64).min(mean as f64 * 8.0) as u64
    }

    /// Whose machine has this address.
    pub(super) fn node_at(&self, addr: SocketAddr) -> Option<usize> {
        self.config.replicas.iter().position(|member| *member == addr)
    }

    /// Records a violation; the first one counts.
    pub(super) fn violate(&mut self, violation: Result<(), Violation>) {
        if let Err(violation) = violation
            && self.violation.is_none()
        {
            trace!(self, "VIOLATION {violation}");
            self.violation = Some(violation);
        }
    }
}

/// A small group: slots and windows are used again and again.
fn cluster_config(weather: &Weather) -> ClusterConfig {
    let replicas = (1..=weather.members).map(|host| SocketAddr::from(([10, 0, 0, host as u8], 7000)));
    let mut config = ClusterConfig::new(1, replicas.collect());
    config.observers = weather.observers;
    config.durability = weather.durability;
    config.log_slots = weather.log_slots;
    config.quorum_window = weather.quorum_window;
    config.payload_bytes_max = super::weather::PAYLOAD_BYTES[0] as u32;
    config.timeouts.client_retry_ms = 10;
    config.timeouts.request_timeout_ms = weather.patience_ms;
    config
}
