//! The driver, which feeds the endpoint's events to the replica and executes the replica's actions.
//!
//! One thread polls, acts and sleeps. While the kernel acknowledges for a follower, its driver polls the log
//! only a few hundred times per second at any load, which keeps followers cheap.

mod actions;
mod addresses;
mod background;
mod diagnostics;
mod events;
mod inbox;
pub(super) mod leadership_transfer;
pub(super) mod local;
mod membership;
mod pacing;
mod path_mtu;
mod persistence;
mod read_cache;
mod recovery;
mod reload;
mod run;
#[cfg(feature = "simulation")]
mod slow_machine;
pub(super) mod standby;
mod status;
mod tick;
mod timer;
mod work;

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use electrode::{Endpoint, WakePolicy};

use self::diagnostics::Diagnostics;
use self::events::Events;
pub(super) use self::events::Hints;
pub use self::events::{Notice, NoticeCallback, Remedy};
use self::inbox::Inbox;
pub use self::inbox::Observer;
use self::local::Local;
use self::pacing::SnapshotPacer;
use self::persistence::{EventSink, MetadataWrites};
use self::read_cache::ReadCache;
use self::reload::Reloader;
use self::tick::{FollowerLoad, until_next_poll};
use self::timer::StepTimer;
use self::work::{Host, Tasks, run_work, work_and_send};
use super::local::LocalTransport;
use crate::client::calls::Calls;
use crate::client::queue::lock;
use crate::client::session;
use crate::core::plant::{Plant, Plants};
use crate::core::{EventFields, Fatal, Replica};
use crate::machine::StateMachine;
use crate::machine::on_disk::Directories;
use crate::node::metrics::Monitor;
use crate::node::process::Leaving;
use crate::storage::encoder::{Encoder, ThreadEncoder};
use crate::storage::{KernelLog, Storage, StorageError};

#[doc(hidden)]
pub use crate::compat::node_driver::*;

/// The maximum number of datagrams received before the replica's actions are executed.
const POLL_BUDGET: usize = 256;
/// The longest sleep, which bounds the time to notice a signal.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// A follower is woken before its tick once 1/n of the kernel log is full.
const LOG_WAKE_DIVISOR: u64 = 4;

/// An error that stops a replica.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The endpoint failed.
    #[error(transparent)]
    Endpoint(#[from] electrode::Error),
    /// The protocol hit a fatal condition.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// A write to storage failed (D5).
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
    bugs: Plants,
    peers: ReplicaSet,
    /// The members' addresses according to cluster.toml.
    configured: Vec<SocketAddr>,
    clients: Vec<session::Group>,
    /// The current addresses as other hosts know them. Those of unresolved members are unspecified.
    advertised: Vec<SocketAddr>,
    /// Whether a later start may ask if the group has run before (D16). It would ask only the members in cluster.toml.
    pub(super) joins: bool,
    pacer: SnapshotPacer,
    log_slots: u64,
    idle_polls: u32,
    /// The number of [CPU yields](electrode::cpu_yield).
    cpu_yields: u64,
    /// Last ops of the rounds that were queued since the last send.
    broadcast: Vec<OpNumber>,
    storage: Box<dyn Storage>,
    saving: MetadataWrites,
    /// The minimum log size between two snapshots, if their interval grows with the state.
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
    /// Health and metrics requests from this process.
    monitor: Monitor,
    pub(super) reloader: Reloader,
    leaving: Arc<Mutex<Leaving>>,
}

impl<M: StateMachine> Driver<M> {
    /// Creates a driver from an open endpoint, a new replica and its storage.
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
        let bugs = config.plants;
        let mut inbox = Inbox::default();
        inbox.events.replica = me.0;
        inbox.path_mtu.suspect(replica.peers());
        Ok(Self {
            configured: endpoint.members().to_vec(),
            advertised: endpoint.members().to_vec(),
            clients: Vec::new(),
            joins: false,
            pacer: SnapshotPacer::default(),
            endpoint,
            incarnation,
            bugs,
            peers: replica.peers(),
            log_slots: log_slots.into(),
            replica,
            idle_polls: 0,
            cpu_yields: 0,
            broadcast: Vec::new(),
            storage,
            saving: MetadataWrites::default(),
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

    /// Sets the monitor whose requests the driver serves.
    pub fn set_monitor(&mut self, monitor: Monitor) {
        self.monitor = monitor;
    }

    /// Sets the callback for log messages.
    pub fn set_notice_callback(&mut self, callback: impl FnMut(Notice<'_>) + Send + 'static) {
        self.inbox.events.callback = Some(Box::new(callback));
    }

    /// Logs a warning.
    pub fn warn(&mut self, warning: &str) {
        self.inbox.events.warn(EventFields::default(), warning);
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
        self.endpoint.wake_on(local.consumer.queue.doorbell.as_fd())?;
        Ok(self.inbox.local.insert(local))
    }

    /// Opens the local transport. Under light load, its clients poll for responses for `busy_poll` before they sleep.
    pub fn open_local_transport(&mut self, busy_poll: Duration) -> Result<LocalTransport, DriverError> {
        Ok(self.open_local(0, busy_poll)?.transport.clone())
    }

    /// Takes the pending local calls and tasks, so that they can be failed once the cause of the stop is known.
    pub(super) fn take_callers(&mut self) -> (Option<Local>, Tasks) {
        self.inbox.events.callback = None;
        (self.inbox.local.take(), std::mem::take(&mut self.tasks))
    }

    pub(super) fn on_read_failed(&mut self, cause: &str) {
        self.replica.on_read_failed(cause);
    }

    /// Sets the stop announcement that status replies carry.
    pub fn set_leaving(&mut self, leaving: Arc<Mutex<Leaving>>) {
        self.leaving = leaving;
    }

    /// Runs one iteration of the event loop. Returns the sleep time and wake policy, or `None` if the next step is due at once.
    #[inline(never)] // Lets crates share one instance.
    pub fn step(&mut self) -> Result<Option<(Duration, WakePolicy)>, DriverError> {
        step(self)
    }

    /// Takes the inputs of a step. Returns the number of events, or `None` if the disk is still full.
    fn take_inputs(&mut self) -> Result<Option<usize>, DriverError> {
        if self.saving.pending.is_some() {
            self.execute_actions()?;
            if self.saving.pending.is_some() {
                std::thread::sleep(Duration::from_nanos(self.replica.config().save_again_ns));
                return Ok(None);
            }
        }
        let events = self.poll()?;
        self.tick();
        self.poll_local();
        self.serve_admin_requests()?;
        self.inbox.path_mtu.poll(
            &mut self.endpoint,
            &self.replica,
            &mut self.inbox.events,
            self.timer.start_ns,
        )?;
        self.pacer.poll(&mut self.endpoint, &mut self.replica, &mut self.inbox.events);
        Ok(Some(events))
    }

    /// Runs only the part of a step that local requests need: sends them, and replies if the kernel has
    /// already counted their quorum.
    fn local_step(&mut self) -> Result<Option<(Duration, WakePolicy)>, DriverError> {
        self.begin_step();
        self.poll_local();
        work_and_send(self)?;
        let is_pending = self.endpoint.rounds_in_flight() > 0 || self.replica.is_storing();
        let events = if self.has_acted() && is_pending { reply_to_committed(self)? } else { 0 };
        Ok(self.end_step(events).filter(|_| self.has_acted()))
    }

    /// Replaces the threaded snapshot encoder, so that a simulation stays deterministic.
    pub fn encode_with(&mut self, encoder: Box<dyn Encoder>) {
        self.encoder = encoder;
    }

    /// Returns the endpoint.
    pub fn endpoint_mut(&mut self) -> &mut Endpoint {
        &mut self.endpoint
    }

    /// Returns the replica.
    pub fn replica(&self) -> &Replica<M> {
        &self.replica
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn replica_mut(&mut self) -> &mut Replica<M> {
        &mut self.replica
    }

    /// Returns whether all of the replica's actions were executed. A full disk can block them.
    pub fn has_acted(&self) -> bool {
        self.saving.pending.is_none()
    }

    /// Passes all of the replica's events and actions to `observer`.
    pub fn observe(&mut self, observer: Box<dyn Observer>) {
        self.inbox.observer = Some(observer);
    }

    fn poll_local(&mut self) {
        let Some(local) = &mut self.inbox.local else { return };
        let (requests, packets) = local.poll(&mut self.replica, self.timer.start_ns);
        self.endpoint.count_events(requests + packets);
        if packets > 0 {
            self.serve_reads();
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
            self.serve_reads();
        }
        self.calls().expect("the packets came from these calls").recycle(outgoing);
        Ok(())
    }

    /// Serves the waiting reads if the lease allows it (L12). The clock must be read after they arrived.
    fn serve_reads(&mut self) {
        self.read_cache.poll_hits(&mut self.endpoint, &mut self.replica, self.timer.start_ns);
        if !self.replica.has_reads() && !self.replica.awaits_acks() {
            return;
        }
        if self.read_cache.suspended.has_grown(self.endpoint.slept_ns()) {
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

    fn end_step(&mut self, events: usize) -> Option<(Duration, WakePolicy)> {
        self.save_history_if_due();
        self.storage.start_writing();
        self.publish();
        self.plan_sleep(events).filter(|_| !self.has_work())
    }

    fn poll(&mut self) -> Result<usize, DriverError> {
        let now = self.begin_step();
        self.replica.set_path_payload_bytes(self.endpoint.path_payload_bytes());
        self.endpoint.set_gso(self.replica.sends_gso());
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
        let failure = self.encoder.failure().inspect(|_| self.replica.on_outgoing_snapshot_failed(now, None));
        if let Some(reason) = failure
            .or_else(|| self.storage.snapshot_failure().inspect(|_| self.replica.on_snapshot_failed(now)))
        {
            self.inbox.events.warn(EventFields::default(), &format!(
                "cannot create a snapshot: {reason}; this replica cannot serve state transfers or compact \
                 its log on disk"
            ));
        }
        Ok(events)
    }

    /// Passes the kernel's events, and at most `datagrams` datagrams, to the replica.
    fn take_events(&mut self, now: u64, datagrams: usize) -> Result<usize, DriverError> {
        let Self { endpoint, replica, inbox, storage, .. } = self;
        let mut sink = EventSink { replica, storage: &mut **storage, inbox, now, result: Ok(()) };
        let polled = endpoint.elec_poll_message(datagrams, &mut |event| sink.dispatch(&event));
        sink.result?;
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
        // U9: the kernel may have received packets from the leader that this process has not seen.
        self.replica.on_leader_heard(self.endpoint.last_leader_ns());
        if self.replica.next_deadline().is_some_and(|at| at <= now) {
            self.count_acks();
            self.replica.on_tick(now);
        }
        self.serve_reads();
    }

    /// Updates a leader with the peers' match indexes.
    fn count_acks(&mut self) {
        if self.replica.is_leading() {
            self.replica.on_acks(self.timer.start_ns, self.peers, |peer| self.endpoint.acked(peer));
        }
    }

    /// Flushes the send queue, and resends to the peers that a broadcast missed (L7).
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
        self.execute_actions()
    }

    fn plan_sleep(&mut self, events: usize) -> Option<(Duration, WakePolicy)> {
        let now = self.endpoint.now_ns();
        let until_deadline = self
            .replica
            .next_deadline()
            .map_or(SLEEP_MAX, |at| Duration::from_nanos(at.saturating_sub(now)).min(SLEEP_MAX));
        // L5: polls periodically, in case a wake-up is lost.
        let until_deadline = if self.endpoint.rounds_in_flight() > 0 {
            until_deadline.min(Duration::from_nanos(self.replica.config().resend_ns / 4))
        } else {
            until_deadline
        };
        self.idle_polls = if events > 0 { 0 } else { self.idle_polls.saturating_add(1) };
        let config = self.replica.config();
        let load = FollowerLoad {
            empty_polls: self.idle_polls,
            durable: config.durable && !self.endpoint.is_log_pinned(),
            storing: self.replica.is_storing(),
        };
        let follows_log = !self.replica.is_leading() && self.endpoint.logs_in_kernel();
        let (timeout, wake_policy) = if follows_log && load.polls_on_timer() && !self.replica.awaits_commit()
        {
            let until_poll = until_next_poll(
                now,
                config.me.index(),
                config.member_count(),
                self.endpoint.local_addr().port(),
            );
            let ops = self.replica.requested_ops().unwrap_or(u64::MAX).min(self.log_slots / LOG_WAKE_DIVISOR);
            (until_deadline.min(until_poll), WakePolicy::Batch(ops))
        } else {
            (until_deadline, WakePolicy::Eager)
        };
        let retry_at = self.inbox.local.as_ref().and_then(Local::deadline);
        let timeout =
            retry_at.map_or(timeout, |at| timeout.min(at.saturating_duration_since(Instant::now())));
        (!timeout.is_zero()).then_some((timeout, wake_policy))
    }
}

/// Implements [`Driver::step`]. Another thread may take steps while `host` runs application code.
fn step<M: StateMachine, H: Host<M>>(host: &mut H) -> Result<Option<(Duration, WakePolicy)>, H::Error> {
    let Some(mut events) = host.driver().take_inputs()? else {
        // Local reads need no disk.
        return run_work(host).map(|_| None);
    };
    work_and_send(host)?;
    let driver = host.driver();
    if driver.kernel_log.is_some() {
        // Writes the log while the acks are in flight.
        driver.poll_storage(driver.endpoint.now_ns())?;
    }
    if driver.has_acted() && driver.endpoint.has_quorum() {
        // More requests would only delay these replies, and the next requests of their clients may share a batch.
        events += reply_to_committed(host)?;
    }
    let driver = host.driver();
    if driver.bugs.has(Plant::P23) {
        driver.read_cache.update(&mut driver.endpoint, &mut driver.replica, driver.timer.start_ns);
    }
    driver.serve_status_requests()?;
    driver.serve_monitor()?;
    Ok(driver.end_step(events))
}

/// Replies to the requests that already have a quorum, without polling the socket. Returns the number of events.
fn reply_to_committed<M: StateMachine, H: Host<M>>(host: &mut H) -> Result<usize, H::Error> {
    let driver = host.driver();
    driver.timer.start_ns = driver.endpoint.now_ns();
    driver.poll_storage(driver.timer.start_ns)?;
    let events = driver.take_events(driver.timer.start_ns, 0)?;
    driver.serve_reads();
    work_and_send(host)?;
    Ok(events)
}

/// Sends to a member. An oversized message, which a faulty leader can cause, is dropped with a warning.
fn send_to(
    endpoint: &mut Endpoint,
    events: &mut Events,
    to: ReplicaId,
    payload: &[u8],
) -> electrode::Result<()> {
    if to.index() >= endpoint.members().len() {
        // The local configuration lacks this voter. The operator has been warned.
        return Ok(());
    }
    match endpoint.send_to_member(to, payload) {
        Err(error @ electrode::Error::TooLarge { .. }) => {
            events.warn(EventFields::member(to), &error.to_string())
        }
        sent => sent?,
    }
    Ok(())
}
