//! One driver for both backends: the endpoint's events go into the replica, its actions come back out.
//!
//! A single thread polls, acts and sleeps. How long a follower sleeps is what keeps it cheap: while the
//! kernel acknowledges for it, it looks at the log a few hundred times a second whatever the load.

mod actions;
mod answers;
mod around;
mod departure;
mod events;
mod inbox;
mod keeping;
mod narrow;
mod pacing;
mod places;
mod reading;
mod recovery;
mod renewal;
mod repeats;
mod saving;
mod shared;
mod tick;
mod votes;
mod way;

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use electrode::courtesy::Courtesy;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use electrode::{Endpoint, Patience};

use self::around::Around;
pub use self::events::{Notice, Operator};
use self::inbox::Inbox;
pub use self::inbox::Observer;
use self::keeping::Taking;
use self::reading::Slept;
use self::renewal::Renewals;
use self::repeats::Told;
use self::saving::Saving;
use self::tick::{FollowerLoad, until_turn};
use self::way::Way;
use super::hatch::{Hatch, Inside};
use super::reception::Reception;
use crate::client::session;
use crate::core::plant::{Plant, Plants};
use crate::core::{About, Fatal, Replica};
use crate::machine::StateMachine;
use crate::node::key_source::KeySource;
use crate::node::process::Leaving;
use crate::node::settings::SettingsSource;
use crate::node::vitals::Monitor;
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
    /// Known while a state is given away.
    device_paces: Option<bool>,
    /// When the next Prepare is for all of them, however far behind.
    to_all_at: u64,
    log_slots: u64,
    /// L5: a quarter of the resend time.
    scan_interval: Duration,
    quiet: u32,
    /// How often the CPU was [offered](electrode::courtesy).
    offers: u64,
    /// Last ops of the rounds that were queued since the last send.
    broadcast: Vec<OpNumber>,
    storage: Box<dyn Storage>,
    saving: Saving,
    kernel_log: Option<KernelLog>,
    encoder: Box<dyn Encoder>,
    inbox: Inbox,
    around: Around,
    slept: Slept,
    told: Told,
    way: Way,
    /// Somebody in this process looks at the member now and then.
    monitor: Monitor,
    keys: Option<KeySource>,
    settings: Option<Box<SettingsSource>>,
    renewals: Renewals,
    leaving: Arc<Mutex<Leaving>>,
}

impl<M: StateMachine> Driver<M> {
    /// Joins an open endpoint, a fresh replica and its storage.
    pub fn new(
        mut endpoint: Endpoint,
        replica: Replica<M>,
        storage: Box<dyn Storage>,
        log_slots: u32,
    ) -> Result<Self, DriverError> {
        if let Some(fd) = storage.fd() {
            endpoint.wake_on(fd)?;
        }
        let config = replica.config();
        let (me, incarnation) = (config.me, config.incarnation);
        let plants = config.plants;
        let mut inbox = Inbox::default();
        inbox.events.replica = me.0;
        inbox.ways.doubt(config.others());
        Ok(Self {
            listed: endpoint.members().to_vec(),
            clients: Vec::new(),
            device_paces: None,
            endpoint,
            incarnation,
            plants,
            peers: config.others(),
            log_slots: log_slots.into(),
            scan_interval: Duration::from_nanos(config.resend_ns / 4),
            replica,
            quiet: 0,
            offers: 0,
            to_all_at: 0,
            broadcast: Vec::new(),
            storage,
            saving: Saving::default(),
            kernel_log: None,
            encoder: Box::new(ThreadEncoder::default()),
            inbox,
            around: Around::default(),
            slept: Slept::default(),
            told: Told::default(),
            way: Way::default(),
            monitor: Monitor::default(),
            keys: None,
            settings: None,
            renewals: Renewals::default(),
            leaving: Arc::default(),
        })
    }

    /// Runs until `stop` is set.
    pub fn run(&mut self, stop: &Arc<AtomicBool>) -> Result<(), DriverError> {
        while !stop.load(Ordering::Relaxed) {
            if let Some((timeout, patience)) = self.step()? {
                self.rest(timeout, patience, stop)?;
            }
            self.renew();
        }
        Ok(())
    }

    /// Sleeps until there is something to do. Requests of this process wake as well.
    fn rest(&mut self, timeout: Duration, patience: Patience, stop: &AtomicBool) -> Result<(), DriverError> {
        let Self { endpoint, inbox: Inbox { reception, inside, .. }, replica, .. } = self;
        let until_timer = reception.as_ref().and_then(|reception| reception.calls.deadline());
        let until_timer = until_timer.map(|at| at.saturating_duration_since(Instant::now()));
        let wanted = reception.as_mut().map_or(0, |reception| reception.lie_down(replica));
        endpoint.count_events(wanted);
        let waits = inside.as_mut().is_some_and(Inside::lie_down);
        if wanted == 0 && !waits && !stop.load(Ordering::Relaxed) {
            endpoint.wait(until_timer.map_or(timeout, |time| time.min(timeout)), patience)?;
        }
        reception.iter_mut().for_each(Reception::get_up);
        inside.iter_mut().for_each(Inside::get_up);
        Ok(())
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

    /// From now on this process has requests of its own.
    pub(super) fn serve(&mut self, reception: Reception) -> Result<(), DriverError> {
        self.endpoint.wake_on(reception.counter.bell.as_fd())?;
        self.inbox.reception = Some(reception);
        Ok(())
    }

    /// A way in for clients of this process that have sessions of their own. Where there is little to do they look out for replies for
    /// so long before they sleep.
    pub fn open_hatch(&mut self, look_for: Duration) -> Result<Hatch, DriverError> {
        let inside = Inside::open().map_err(|source| electrode::Error::Io { what: "eventfd", source })?;
        inside.look_for(look_for);
        self.endpoint.wake_on(inside.bell().as_fd())?;
        Ok(self.inbox.inside.insert(inside).hatch().clone())
    }

    /// No more of them.
    pub(super) fn leave(&mut self) -> Option<Reception> {
        self.inbox.reception.take()
    }

    /// Whoever decides when this process ends tells the others through this.
    pub fn leaves_as(&mut self, leaving: Arc<Mutex<Leaving>>) {
        self.leaving = leaving;
    }

    /// One round of all that there is to do. How long to sleep then, and what to be woken for; `None`: not at all.
    pub fn step(&mut self) -> Result<Option<(Duration, Patience)>, DriverError> {
        if self.saving.next.is_some() {
            self.act()?;
            if self.saving.next.is_some() {
                std::thread::sleep(Duration::from_nanos(self.replica.config().save_again_ns));
                return Ok(None);
            }
        }
        let mut events = self.poll()?;
        self.tick();
        self.attend();
        self.grant_wishes()?;
        self.look_at_ways()?;
        self.pace_transfer();
        self.act()?;
        self.send()?;
        if self.kernel_log.is_some() {
            // This thread writes the log: here it does so while the others' answers are on their way.
            self.look_at_storage(self.endpoint.now_ns())?;
        }
        if self.has_acted() && self.endpoint.has_quorum() {
            // More requests would only make it wait, and its clients' next ones may share their batch.
            events += self.answer_at_once()?;
        }
        if self.plants.has(Plant::P23) {
            self.renew_answers();
        }
        self.answer_status()?;
        self.answer_monitor()?;
        if let Some(reception) = &mut self.inbox.reception {
            reception.tell(&self.replica);
        }
        self.inbox.inside.iter_mut().for_each(Inside::tell);
        Ok(self.sleep(events))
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

    /// Whether all that the replica decided has been done: nothing waits for a disk that is full.
    pub fn has_acted(&self) -> bool {
        self.saving.next.is_none()
    }

    /// Shows everything that crosses the boundary of the replica to `observer`.
    pub fn observe(&mut self, observer: Box<dyn Observer>) {
        self.inbox.observer = Some(observer);
    }

    /// Looks after the requests of this process.
    fn attend(&mut self) {
        if let Some(reception) = &mut self.inbox.reception {
            self.endpoint.count_events(reception.take_jobs(&self.replica));
            reception.look_after_calls(&self.replica);
            if let Some(warning) = reception.probe_snapshots(&self.replica) {
                self.inbox.events.warn(About::default(), &warning);
            }
        }
        let inside = self.inbox.take_inside(&mut self.replica, self.way.since);
        if inside > 0 {
            self.endpoint.count_events(inside);
            self.read();
        }
    }

    /// Sends the requests of this process: to its own replica without a detour. Whether that got any.
    fn carry(&mut self) -> Result<bool, DriverError> {
        let Some(outgoing) = self.inbox.reception.as_mut().and_then(|r| r.calls.take_outgoing()) else {
            return Ok(false);
        };
        let (now, me) = (self.endpoint.now_ns(), self.replica.config().me.index());
        let mut own = false;
        for (member, payload) in outgoing.iter() {
            if member == me {
                own = true;
                self.inbox.take_own(&mut self.replica, now, payload);
            } else {
                self.send_to(ReplicaId(member as u8), payload)?;
            }
        }
        if let Some(reception) = &mut self.inbox.reception {
            reception.calls.sent(outgoing);
        }
        if own {
            self.read();
        }
        Ok(own)
    }

    fn poll(&mut self) -> Result<usize, DriverError> {
        if let Some(reception) = &mut self.inbox.reception {
            reception.look_at_clock();
        }
        let now = self.endpoint.now_ns();
        self.way.since = now;
        self.replica.set_wall_clock(self.endpoint.unix_ms());
        self.look_around();
        let events = self.take_events(now, POLL_BUDGET)?;
        self.look_at_storage(now)?;
        if let Some((op, bytes)) = self.encoder.take() {
            self.replica.on_snapshot(now, op, bytes);
        }
        if let Some((op, stream)) = self.encoder.take_stream() {
            self.replica.on_snapshot_stream(now, op, stream);
        }
        if let Some(reason) = self.encoder.failure().or_else(|| self.storage.snapshot_failure()) {
            self.replica.on_snapshot_failed(now);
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
        let kernel_acks = endpoint.logs_in_kernel() && (!replica.config().durable || endpoint.keeps_log());
        let mut courtesy = (kernel_acks && !replica.is_leading()).then(Courtesy::default);
        let mut taking = Taking { replica, storage: &mut **storage, inbox, now, kept: Ok(()) };
        let polled = endpoint.elec_poll_message(datagrams, &mut |event| match &mut courtesy {
            Some(courtesy) => taking.take_in_steps(&event, || courtesy.after_step()),
            None => taking.take(&event),
        });
        self.offers += courtesy.map_or(0, |courtesy| courtesy.offers());
        taking.kept?;
        Ok(polled?)
    }

    fn look_at_storage(&mut self, now: u64) -> Result<(), DriverError> {
        if self.replica.config().durable {
            let progress = self.storage.poll()?;
            self.replica.on_durable(now, progress.durable);
            self.replica.on_snapshot_stored(progress.snapshot);
            self.look_at_disk(now, progress.durable);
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
            for peer in self.peers.iter() {
                self.replica.on_acked(peer, self.endpoint.acked(peer));
            }
        }
    }

    /// Sends what is queued, and once more what did not leave for somebody (L7).
    fn send(&mut self) -> Result<(), DriverError> {
        self.endpoint.flush()?;
        self.note_way();
        while let Some(op) = self.broadcast.pop() {
            let missed = self.endpoint.take_missed(op);
            if !missed.is_empty() {
                self.replica.on_missed(op, missed);
            }
        }
        self.act()
    }

    /// Answers what has its quorum by now, without a look at the socket. How many events that were.
    fn answer_at_once(&mut self) -> Result<usize, DriverError> {
        self.way.since = self.endpoint.now_ns();
        self.look_at_storage(self.way.since)?;
        let events = self.take_events(self.way.since, 0)?;
        self.read();
        self.act()?;
        self.send()?;
        Ok(events)
    }

    fn sleep(&mut self, events: usize) -> Option<(Duration, Patience)> {
        let now = self.endpoint.now_ns();
        let until_deadline = self
            .replica
            .next_deadline()
            .map_or(SLEEP_MAX, |at| Duration::from_nanos(at.saturating_sub(now)).min(SLEEP_MAX));
        // L5: a wake-up that got lost costs one look.
        let until_deadline = if self.endpoint.rounds_in_flight() > 0 {
            until_deadline.min(self.scan_interval)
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
        (!timeout.is_zero()).then_some((timeout, patience))
    }
}
