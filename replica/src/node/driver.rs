//! One driver for both backends: the endpoint's events go into the replica, its actions come back out.
//!
//! A single thread polls, acts and sleeps. How long a follower sleeps is what keeps it cheap: while the
//! kernel acknowledges for it, it looks at the log a few hundred times a second whatever the load.

mod actions;
mod answers;
mod background;
mod diagnostics;
mod events;
pub(super) mod handover;
mod inbox;
pub(super) mod local;
mod pacing;
mod path_mtu;
mod persistence;
mod places;
mod read_cache;
mod recovery;
mod reload;
mod run;
#[cfg(feature = "simulation")]
mod slow_machine;
pub(super) mod standby;
mod tick;
mod timer;
mod votes;
mod work;

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use electrode::{Endpoint, Patience};

use self::diagnostics::Diagnostics;
use self::events::Events;
pub(super) use self::events::Hints;
pub use self::events::{Notice, Operator, Remedy};
use self::inbox::Inbox;
pub use self::inbox::Observer;
use self::local::Local;
use self::pacing::SnapshotPacer;
use self::persistence::{EventSink, Saving};
use self::read_cache::ReadCache;
use self::reload::Reloader;
use self::tick::{FollowerLoad, until_turn};
use self::timer::StepTimer;
use self::work::{Host, Tasks, run_work, work_and_send};
use super::local::LocalTransport;
use crate::client::calls::Calls;
use crate::client::queue::lock;
use crate::client::session;
use crate::core::plant::{Plant, Plants};
use crate::core::{About, Fatal, Replica};
use crate::machine::StateMachine;
use crate::node::process::Leaving;
use crate::node::vitals::Monitor;
use crate::on_disk::Directories;
use crate::storage::encoder::{Encoder, ThreadEncoder};
use crate::storage::{KernelLog, Storage, StorageError};

/// Datagrams taken between two looks at the replica's actions.
const POLL_BUDGET: usize = 256;
/// Longest sleep: signals are noticed within it.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// A follower is woken before its tick when this part of the kernel log is full.
const LOG_PART: u64 = 4;

/// Why a replica ends.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The endpoint failed.
    #[error(transparent)]
    Endpoint(#[from] electrode::Error),
    /// The replica can do no more.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// What must not be lost could not be kept (D5).
    #[error(transparent)]
    Storage(#[from] StorageError),
}

fn io_error(what: &'static str) -> impl FnOnce(std::io::Error) -> DriverError {
    move |source| electrode::Error::Io { what, source }.into()
}

/// A replica with its endpoint.
pub struct Driver<M> {
    endpoint: Endpoint,
    replica: Replica<M>,
    incarnation: u32,
    plants: Plants,
    /// Everybody else.
    peers: ReplicaSet,
    /// Where the configuration has the members, and who in this process wants to know where they are.
    listed: Vec<SocketAddr>,
    clients: Vec<session::Group>,
    /// The current addresses as other hosts know them. Those of unresolved members are unspecified.
    advertised: Vec<SocketAddr>,
    /// A later start may take a census, which asks only the listed members.
    pub(super) joins: bool,
    pacer: SnapshotPacer,
    log_slots: u64,
    quiet: u32,
    /// How often the CPU was [offered](electrode::courtesy).
    offers: u64,
    /// Last ops of the rounds that were queued since the last send.
    broadcast: Vec<OpNumber>,
    storage: Box<dyn Storage>,
    saving: Saving,
    /// The least log between two snapshots, if their interval grows with the state.
    snapshot_bytes_min: Option<u64>,
    kernel_log: Option<KernelLog>,
    pub(super) state_dirs: Option<Arc<Directories>>,
    encoder: Box<dyn Encoder>,
    pub(super) background: background::Background,
    inbox: Inbox,
    diagnostics: Diagnostics,
    read_cache: ReadCache,
    timer: StepTimer,
    tasks: Tasks,
    #[cfg(feature = "simulation")]
    running: slow_machine::Running<M>,
    /// Somebody in this process looks at the member now and then.
    monitor: Monitor,
    pub(super) reloader: Reloader,
    leaving: Arc<Mutex<Leaving>>,
}

impl<M: StateMachine> Driver<M> {
    /// Joins an open endpoint, a fresh replica and its storage.
    pub fn new(
        mut endpoint: Endpoint,
        mut replica: Replica<M>,
        storage: Box<dyn Storage>,
        log_slots: u32,
    ) -> Result<Self, DriverError> {
        if let Some(fd) = storage.fd() {
            endpoint.wake_on(fd)?;
        }
        replica.set_snapshot_staging(storage.snapshot_staging());
        let config = replica.config();
        let (me, incarnation) = (config.me, config.incarnation);
        let plants = config.plants;
        let mut inbox = Inbox::default();
        inbox.events.replica = me.0;
        inbox.path_mtu.doubt(replica.peers());
        Ok(Self {
            listed: endpoint.members().to_vec(),
            advertised: endpoint.members().to_vec(),
            clients: Vec::new(),
            joins: false,
            pacer: SnapshotPacer::default(),
            endpoint,
            incarnation,
            plants,
            peers: replica.peers(),
            log_slots: log_slots.into(),
            replica,
            quiet: 0,
            offers: 0,
            broadcast: Vec::new(),
            storage,
            saving: Saving::default(),
            snapshot_bytes_min: None,
            kernel_log: None,
            state_dirs: None,
            encoder: Box::new(ThreadEncoder::default()),
            background: Default::default(),
            inbox,
            diagnostics: Diagnostics::default(),
            read_cache: ReadCache::default(),
            timer: StepTimer::default(),
            tasks: Tasks::default(),
            #[cfg(feature = "simulation")]
            running: None,
            monitor: Monitor::default(),
            reloader: Reloader::default(),
            leaving: Arc::default(),
        })
    }

    /// Answers whoever looks.
    pub fn show(&mut self, monitor: Monitor) {
        self.monitor = monitor;
    }

    /// Has `operator` called with what an operator should know.
    pub fn tell(&mut self, operator: impl FnMut(Notice<'_>) + Send + 'static) {
        self.inbox.events.operator = Some(Box::new(operator));
    }

    /// Tells the operator that something is wrong.
    pub fn warn(&mut self, warning: &str) {
        self.inbox.events.warn(About::default(), warning);
    }

    pub(crate) fn set_hints(&mut self, hints: Option<Hints>) {
        self.inbox.events.hints = hints;
    }

    pub(super) fn open_local(
        &mut self,
        requests_max: usize,
        busy_poll: Duration,
    ) -> Result<&mut Local, DriverError> {
        let local = Local::new(requests_max).map_err(io_error("eventfd"))?;
        local.transport.set_busy_poll(busy_poll);
        self.endpoint.wake_on(local.consumer.queue.bell.as_fd())?;
        Ok(self.inbox.local.insert(local))
    }

    /// Opens the local transport. Under light load, its clients poll for responses for `busy_poll` before they sleep.
    pub fn open_hatch(&mut self, busy_poll: Duration) -> Result<LocalTransport, DriverError> {
        Ok(self.open_local(0, busy_poll)?.transport.clone())
    }

    /// Takes what local callers wait for, so that they learn of a stop only with its cause.
    pub(super) fn take_callers(&mut self) -> (Option<Local>, Tasks) {
        self.inbox.events.operator = None;
        (self.inbox.local.take(), std::mem::take(&mut self.tasks))
    }

    pub(super) fn on_read_failed(&mut self, cause: &str) {
        self.replica.on_read_failed(cause);
    }

    /// Whoever decides when this process ends tells the others through this.
    pub fn leaves_as(&mut self, leaving: Arc<Mutex<Leaving>>) {
        self.leaving = leaving;
    }

    /// One round of all that there is to do. How long to sleep then, and what to be woken for; `None`: not at all.
    #[inline(never)] // Lets crates share one instance.
    pub fn step(&mut self) -> Result<Option<(Duration, Patience)>, DriverError> {
        step(self)
    }

    /// Takes the inputs of a step. Returns the number of events, or `None` if the disk is still full.
    fn take_inputs(&mut self) -> Result<Option<usize>, DriverError> {
        if self.saving.next.is_some() {
            self.act()?;
            if self.saving.next.is_some() {
                std::thread::sleep(Duration::from_nanos(self.replica.config().save_again_ns));
                return Ok(None);
            }
        }
        let events = self.poll()?;
        self.tick();
        self.poll_local();
        self.grant_wishes()?;
        self.inbox.path_mtu.poll(
            &mut self.endpoint,
            &self.replica,
            &mut self.inbox.events,
            self.timer.start_ns,
        )?;
        self.pacer.poll(&mut self.endpoint, &mut self.replica, &mut self.inbox.events);
        Ok(Some(events))
    }

    /// The part of a step that local requests need. They are sent, and answered if the kernel has counted their quorum by then.
    fn local_step(&mut self) -> Result<Option<(Duration, Patience)>, DriverError> {
        self.begin_step();
        self.poll_local();
        work_and_send(self)?;
        let waits = self.endpoint.rounds_in_flight() > 0 || self.replica.is_storing();
        let events = if self.has_acted() && waits { answer_at_once(self)? } else { 0 };
        Ok(self.end_step(events).filter(|_| self.has_acted()))
    }

    /// Encodes snapshots otherwise than on threads: for a simulation, where every thread but one is a surprise.
    pub fn encode_with(&mut self, encoder: Box<dyn Encoder>) {
        self.encoder = encoder;
    }

    /// The endpoint.
    pub fn endpoint_mut(&mut self) -> &mut Endpoint {
        &mut self.endpoint
    }

    /// The replica.
    pub fn replica(&self) -> &Replica<M> {
        &self.replica
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn replica_mut(&mut self) -> &mut Replica<M> {
        &mut self.replica
    }

    /// Whether all that the replica decided has been done: nothing waits for a disk that is full.
    pub fn has_acted(&self) -> bool {
        self.saving.next.is_none()
    }

    /// Shows everything that crosses the boundary of the replica to `observer`.
    pub fn observe(&mut self, observer: Box<dyn Observer>) {
        self.inbox.observer = Some(observer);
    }

    fn poll_local(&mut self) {
        let Some(local) = &mut self.inbox.local else { return };
        let (requests, packets) = local.poll(&mut self.replica, self.timer.start_ns);
        self.endpoint.count_events(requests + packets);
        if packets > 0 {
            self.read();
        }
    }

    fn calls(&self) -> Option<MutexGuard<'_, Calls>> {
        self.inbox.local.as_ref()?.calls.as_deref().map(lock)
    }

    /// Sends the packets of the node's own sessions.
    fn send_calls(&mut self) -> Result<(), DriverError> {
        let Some(outgoing) = self.calls().and_then(|mut calls| calls.take_outgoing()) else { return Ok(()) };
        let (now, me) = (self.endpoint.now_ns(), self.replica.config().me.index());
        for (member, payload) in outgoing.iter() {
            if member == me {
                local::deliver(&mut self.replica, now, local::NODE, payload);
            } else {
                send_to(&mut self.endpoint, &mut self.inbox.events, ReplicaId(member as u8), payload)?;
            }
        }
        if outgoing.iter().any(|(member, _)| member == me) {
            self.read();
        }
        self.calls().expect("they sent these packets").sent(outgoing);
        Ok(())
    }

    /// Serves the waiting reads if the lease allows it (L12), by a clock that is read after they arrived.
    fn read(&mut self) {
        self.read_cache.poll_hits(&mut self.endpoint, &mut self.replica, self.timer.start_ns);
        if !self.replica.has_reads() && !self.replica.awaits_acks() {
            return;
        }
        if self.read_cache.slept.has_grown(self.endpoint.slept_ns()) {
            self.replica.lose_lease();
        }
        if self.replica.awaits_acks() {
            self.count_acks();
        }
        self.replica.read_by_lease(self.endpoint.now_ns());
    }

    fn begin_step(&mut self) -> u64 {
        self.timer.start_ns = self.endpoint.now_ns();
        self.read_clocks();
        self.timer.start_ns
    }

    fn read_clocks(&mut self) {
        self.inbox.local.iter_mut().for_each(Local::begin_step);
        self.replica.set_wall_clock(self.endpoint.unix_ms());
    }

    /// Updates the status and wakes the local clients that have responses.
    fn publish(&mut self) {
        if let Some(local) = &mut self.inbox.local {
            // A caller that has its response must not see an older status.
            local.status.iter_mut().for_each(|status| status.publish(&self.replica));
            local.flush();
        }
    }

    fn end_step(&mut self, events: usize) -> Option<(Duration, Patience)> {
        self.save_history_if_due();
        self.storage.start_writing();
        self.publish();
        self.sleep(events).filter(|_| !self.has_work())
    }

    fn poll(&mut self) -> Result<usize, DriverError> {
        let now = self.begin_step();
        self.replica.set_reach(self.endpoint.payload_bytes_whole());
        self.endpoint.send_trains(self.replica.sends_trains());
        self.diagnostics.check_network(&self.endpoint, &self.replica, &mut self.inbox.events);
        let events = self.take_events(now, POLL_BUDGET)?;
        self.poll_storage(now)?;
        if let Some((op, bytes)) = self.encoder.take() {
            self.replica.on_snapshot(now, op, bytes);
        }
        if let Some((op, stream)) = self.encoder.take_stream() {
            self.replica.on_snapshot_stream(now, op, stream);
        }
        self.poll_background(now);
        let failure = self.encoder.failure().inspect(|_| self.replica.on_donation_failed(now, None));
        if let Some(reason) = failure
            .or_else(|| self.storage.snapshot_failure().inspect(|_| self.replica.on_snapshot_failed(now)))
        {
            self.inbox.events.warn(About::default(), &format!(
                "cannot create a snapshot: {reason}; this replica cannot serve state transfers or compact \
                 its log on disk"
            ));
        }
        Ok(events)
    }

    /// Hands the replica what the kernel has done, and so many datagrams at most.
    fn take_events(&mut self, now: u64, datagrams: usize) -> Result<usize, DriverError> {
        let Self { endpoint, replica, inbox, storage, .. } = self;
        let mut sink = EventSink { replica, storage: &mut **storage, inbox, now, kept: Ok(()) };
        let polled = endpoint.elec_poll_message(datagrams, &mut |event| sink.take(&event));
        sink.kept?;
        while let Some(gap) = self.endpoint.take_later_gap() {
            self.replica.report_gap(gap);
        }
        self.count_acks();
        Ok(polled?)
    }

    fn poll_storage(&mut self, now: u64) -> Result<(), DriverError> {
        if self.replica.config().durable {
            let progress = self.storage.poll()?;
            self.replica.on_durable(now, progress.durable);
            self.replica.on_snapshot_stored(progress.snapshot);
            self.state_dirs.iter().for_each(|dirs| dirs.on_checkpoint_stored(progress.snapshot.0));
            self.update_snapshot_interval();
            self.diagnostics.check_disk(
                now,
                progress.durable,
                self.replica.is_storing(),
                &mut self.inbox.events,
            );
        } else if let Some(dirs) = self.state_dirs.as_ref().filter(|_| self.replica.is_state_loaded()) {
            // Until now, the files of an earlier run may have been the only copy of the state.
            dirs.on_checkpoint_stored(self.replica.applied().0);
        }
        Ok(())
    }

    fn tick(&mut self) {
        let now = self.endpoint.now_ns();
        // U9: the kernel may have heard the leader where this process did not.
        self.replica.on_leader_heard(self.endpoint.last_leader_ns());
        if self.replica.next_deadline().is_some_and(|at| at <= now) {
            self.count_acks();
            self.replica.on_tick(now);
        }
        self.read();
    }

    /// Tells a leader how far each member is.
    fn count_acks(&mut self) {
        if self.replica.is_leading() {
            self.replica.on_acks(self.timer.start_ns, self.peers, |peer| self.endpoint.acked(peer));
        }
    }

    /// Sends what is queued, and once more what did not leave for somebody (L7).
    fn send(&mut self) -> Result<(), DriverError> {
        self.endpoint.flush()?;
        self.storage.start_writing();
        self.timer.on_flush(&self.endpoint, &self.replica, !self.broadcast.is_empty());
        while let Some(op) = self.broadcast.pop() {
            let missed = self.endpoint.take_missed(op);
            if !missed.is_empty() {
                self.replica.on_missed(op, missed);
            }
        }
        self.act()
    }

    fn sleep(&mut self, events: usize) -> Option<(Duration, Patience)> {
        let now = self.endpoint.now_ns();
        let until_deadline = self
            .replica
            .next_deadline()
            .map_or(SLEEP_MAX, |at| Duration::from_nanos(at.saturating_sub(now)).min(SLEEP_MAX));
        // L5: a wake-up that got lost costs one look.
        let until_deadline = if self.endpoint.rounds_in_flight() > 0 {
            until_deadline.min(Duration::from_nanos(self.replica.config().resend_ns / 4))
        } else {
            until_deadline
        };
        self.quiet = if events > 0 { 0 } else { self.quiet.saturating_add(1) };
        let config = self.replica.config();
        let load = FollowerLoad {
            quiet_looks: self.quiet,
            durable: config.durable && !self.endpoint.keeps_log(),
            storing: self.replica.is_storing(),
        };
        let follows_log = !self.replica.is_leading() && self.endpoint.logs_in_kernel();
        let (timeout, patience) = if follows_log && load.comes_by_itself() && !self.replica.awaits_commit() {
            let turn =
                until_turn(now, config.me.index(), config.everybody(), self.endpoint.local_addr().port());
            let ops = self.replica.ops_asked_for().unwrap_or(u64::MAX).min(self.log_slots / LOG_PART);
            (until_deadline.min(turn), Patience::Batch(ops))
        } else {
            (until_deadline, Patience::Eager)
        };
        let retry_at = self.inbox.local.as_ref().and_then(Local::deadline);
        let timeout =
            retry_at.map_or(timeout, |at| timeout.min(at.saturating_duration_since(Instant::now())));
        (!timeout.is_zero()).then_some((timeout, patience))
    }
}

/// [`Driver::step`]. Another thread may take steps while `host` runs application code.
fn step<M: StateMachine, H: Host<M>>(host: &mut H) -> Result<Option<(Duration, Patience)>, H::Error> {
    let Some(mut events) = host.driver().take_inputs()? else {
        // Local reads need no disk.
        return run_work(host).map(|_| None);
    };
    work_and_send(host)?;
    let driver = host.driver();
    if driver.kernel_log.is_some() {
        // This thread writes the log, while the acks are on their way.
        driver.poll_storage(driver.endpoint.now_ns())?;
    }
    if driver.has_acted() && driver.endpoint.has_quorum() {
        // More requests would only delay these replies, and the next requests of their clients may share a batch.
        events += answer_at_once(host)?;
    }
    let driver = host.driver();
    if driver.plants.has(Plant::P23) {
        driver.read_cache.update(&mut driver.endpoint, &mut driver.replica, driver.timer.start_ns);
    }
    driver.answer_status()?;
    driver.answer_monitor()?;
    Ok(driver.end_step(events))
}

/// Answers what has its quorum by now, without polling the socket. Returns the number of events.
fn answer_at_once<M: StateMachine, H: Host<M>>(host: &mut H) -> Result<usize, H::Error> {
    let driver = host.driver();
    driver.timer.start_ns = driver.endpoint.now_ns();
    driver.poll_storage(driver.timer.start_ns)?;
    let events = driver.take_events(driver.timer.start_ns, 0)?;
    driver.read();
    work_and_send(host)?;
    Ok(events)
}

/// Sends to a member. What is too long, made so by a faulty leader, is lost: who misses it is no reason to stop.
fn send_to(
    endpoint: &mut Endpoint,
    events: &mut Events,
    to: ReplicaId,
    payload: &[u8],
) -> electrode::Result<()> {
    if to.index() >= endpoint.members().len() {
        // It votes, and the configuration here is an older one: the operator knows.
        return Ok(());
    }
    match endpoint.send_to_member(to, payload) {
        Err(error @ electrode::Error::TooLarge { .. }) => events.warn(About::member(to), &error.to_string()),
        sent => sent?,
    }
    Ok(())
}
