//! The run loop.
//!
//! Waking the driver's thread, and being woken by it, takes longer than a replication round over the fast
//! path. So while a leader's thread is parked, a client thread that [rings the
//! doorbell](crate::node::local::LocalTransport::ring) of the local transport runs a few driver steps itself,
//! which is called an *inline turn*. It locks the driver only for that turn, so a busy client thread delays
//! neither timers nor packets.
//!
//! With durability `disk`, *the driver's thread* is whichever of [two threads](super::relay) has the loop.

use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::relay::Relay;
use super::sleep::NAP_MAX;
use super::work::{Host, Work};
use super::{Driver, DriverError, POLL_BUDGET, io_error, step};
use crate::platform::Alarm;
use crate::util::lock;

/// The maximum number of steps in one inline turn. It is limited because the calling thread has its own clients to serve.
const INLINE_STEPS_MAX: usize = 16;
/// For this long after a client rings the doorbell, the driver's thread parks without busy-polling, so that
/// it does not block the next inline turn.
const INLINE_PRIORITY: Duration = Duration::from_millis(10);
/// Deadlines that differ by at most this much count as equal, because they are computed from separate clock readings.
const CLOCK_SLACK: Duration = Duration::from_micros(100);
/// The result of running the driver, or its panic.
pub(super) type Outcome = std::thread::Result<Result<(), DriverError>>;

/// A driver, shared between its own thread, client threads that run it inline, and the
/// [standby](super::standby) thread.
pub(super) struct Shared {
    pub slot: Mutex<Slot>,
    /// The sequence number of the job (a run of state machine calls) that the driver's thread is executing
    /// with `slot` unlocked, or 0 if there is none.
    pub running_job: AtomicU64,
    /// The sequence number of a job that has run too long. That job must end after its current state machine call.
    pub overdue_job: AtomicU64,
    /// A copy of the endpoint's descriptor.
    pub readiness: OwnedFd,
    pub relay: Option<Relay>,
}

pub(super) struct Slot {
    /// `None` once the loop has ended.
    pub driver: Option<Driver>,
    /// The wake-up deadline of the driver's thread, if it is parked.
    parked_until: Option<Instant>,
    /// The error or panic of an inline turn. The driver's thread ends the loop with it.
    inline_failure: Option<Outcome>,
    /// When a client thread last tried to run the driver inline.
    rung_at: Option<Instant>,
    is_napping: bool,
    jobs: u64,
}

impl Shared {
    pub(crate) fn take(&self) -> Driver {
        lock(&self.slot).driver.take().expect("taken once")
    }

    /// Runs the event loop whenever this thread has it. `control` is called before each step, and returns the maximum sleep after that
    /// step, or `None` to stop. Returns `None` if another thread has ended the loop.
    pub(crate) fn run(
        &self,
        mut is_spare: bool,
        control: &mut dyn FnMut(&mut Driver) -> Option<Duration>,
    ) -> Option<Result<(), DriverError>> {
        loop {
            // Only a closed descriptor makes the wait fail, and this thread must not end a loop that it does not have.
            if is_spare && !self.relay.as_ref()?.wait().expect("the alarm is open") {
                return None;
            }
            match run_loop(DriverLock { shared: self, guard: None }, control) {
                Ok(TurnEnd::Relayed) => is_spare = true,
                Ok(TurnEnd::Stopped) => return Some(Ok(())),
                Err(error) => return error.map(Err),
            }
        }
    }
}

enum TurnEnd {
    Stopped,
    /// The spare thread has taken the loop.
    Relayed,
}

/// The lock that the driver's thread holds on the driver. It is released while application code runs.
struct DriverLock<'a> {
    shared: &'a Shared,
    guard: Option<MutexGuard<'a, Slot>>,
}

impl DriverLock<'_> {
    fn slot(&mut self) -> &mut Slot {
        self.guard.get_or_insert_with(|| lock(&self.shared.slot))
    }

    /// Runs `job` with the driver unlocked, and passes it a check for whether it is overdue. Fails if the standby
    /// has ended the loop meanwhile.
    fn run_unlocked(&mut self, job: impl FnOnce(&dyn Fn() -> bool)) -> Result<(), Option<DriverError>> {
        self.slot().jobs += 1;
        let number = self.slot().jobs;
        self.shared.running_job.store(number, Ordering::Relaxed);
        self.guard = None;
        job(&|| self.shared.overdue_job.load(Ordering::Relaxed) == number);
        self.shared.running_job.store(0, Ordering::Relaxed);
        if self.slot().driver.is_some() { Ok(()) } else { Err(None) }
    }
}

impl Host for DriverLock<'_> {
    /// `None` if the standby has ended the loop.
    type Error = Option<DriverError>;

    fn driver(&mut self) -> &mut Driver {
        self.slot().driver.as_mut().expect("only taken during a job or after the loop")
    }

    fn run(&mut self, mut work: Work) -> Result<Option<Work>, Self::Error> {
        self.run_unlocked(|is_overdue| work.run_slice(is_overdue))?;
        Ok(Some(work))
    }
}

fn run_loop(
    mut host: DriverLock<'_>,
    control: &mut dyn FnMut(&mut Driver) -> Option<Duration>,
) -> Result<TurnEnd, Option<DriverError>> {
    let Shared { readiness, relay, .. } = host.shared;
    loop {
        let slot = host.slot();
        let (was_parked, inline_failure) = (slot.parked_until.take().is_some(), slot.inline_failure.take());
        let has_napped = std::mem::take(&mut slot.is_napping);
        let driver = host.driver();
        if was_parked {
            driver.endpoint.wake_up();
            driver.unpark();
        }
        if let Some(outcome) = inline_failure {
            return Ok(outcome.unwrap_or_else(|panic| resume_unwind(panic)).map(|()| TurnEnd::Stopped)?);
        }
        if has_napped {
            driver.endpoint.mute_clients(false).map_err(DriverError::from)?;
        }
        if has_napped && driver.all_actions_executed() {
            // The size of the next group is derived from the writes that had arrived when the sync ended.
            let now = driver.begin_step();
            driver.take_events(now, POLL_BUDGET)?;
        }
        let Some(sleep_max) = control(driver) else { return Ok(TurnEnd::Stopped) };
        driver.poll_reload();
        driver.persistence.waits_for_loop = relay.as_ref().is_some_and(Relay::has_spare);
        let plan = step(&mut host)?;
        let Slot { driver: Some(driver), parked_until, rung_at, is_napping, .. } = host.slot() else {
            return Err(None);
        };
        let Some((mut timeout, wake_policy)) = plan.map(|(timeout, policy)| (timeout.min(sleep_max), policy))
        else {
            _ = driver.persistence.end_wait_for_loop(false);
            continue;
        };
        if !driver.all_actions_executed() {
            _ = driver.persistence.end_wait_for_loop(false);
            if let Some(storage) = driver.persistence.storage.fd() {
                // Packets and local requests stay queued during a save, so they must not end this sleep.
                driver.endpoint.flush().map_err(DriverError::from)?;
                sleep(storage, timeout)?;
                continue;
            }
        }
        *is_napping = driver.sleep.is_nap;
        if *is_napping {
            driver.endpoint.mute_clients(true).map_err(DriverError::from)?;
            timeout = timeout.min(NAP_MAX);
        }
        if driver.local.as_ref().is_some_and(|local| local.transport.was_rung()) {
            *rung_at = Some(Instant::now());
        }
        let is_idle = driver.local.as_mut().is_none_or(|local| local.consumer.park());
        let write = driver.persistence.end_wait_for_loop(is_idle && !driver.replica.has_reads());
        if let Some((write, relay)) = write.zip(relay.as_ref()) {
            *parked_until = Some(Instant::now() + timeout);
            let may_sleep = driver.endpoint.prepare_to_sleep(Duration::ZERO, wake_policy);
            let timeout = if may_sleep.map_err(DriverError::from)? { timeout } else { Duration::ZERO };
            host.guard = None;
            relay.offer(timeout);
            if !write.run(|| relay.reclaim()) {
                return Ok(TurnEnd::Relayed);
            }
        } else if let Some(rung_at) = rung_at {
            let busy_poll = if rung_at.elapsed() > INLINE_PRIORITY { timeout } else { Duration::ZERO };
            *parked_until = Some(Instant::now() + timeout);
            if is_idle
                && driver.endpoint.prepare_to_sleep(busy_poll, wake_policy).map_err(DriverError::from)?
            {
                host.guard = None;
                sleep(readiness, timeout)?;
            }
        } else {
            // No client thread has tried to run the driver inline yet, so sleep without releasing the lock.
            if is_idle {
                driver.endpoint.wait(timeout, wake_policy).map_err(DriverError::from)?;
            }
            driver.unpark();
        }
    }
}

pub(super) fn sleep(readiness: impl AsFd, timeout: Duration) -> Result<(), DriverError> {
    let timeout = Timespec::try_from(timeout).expect("the timeout is short");
    match poll(&mut [PollFd::new(&readiness, PollFlags::IN)], Some(&timeout)) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(io_error("poll")(error.into())),
    }
}

/// Runs a parked driver on this thread. Returns whether the driver's thread can stay parked.
fn inline_turn(slot: &mut Slot) -> bool {
    let Slot { driver: Some(driver), parked_until: Some(until), inline_failure: None, .. } = slot else {
        return false;
    };
    match catch_unwind(AssertUnwindSafe(|| driver.inline_steps(*until))) {
        Ok(Ok(is_done)) => return is_done,
        failure => slot.inline_failure = Some(failure.map(|result| result.map(drop))),
    }
    false
}

impl Driver {
    /// Opens the descriptors that [`Self::share`] needs.
    pub(super) fn open_wake_ups(&self) -> std::io::Result<(OwnedFd, Option<Alarm>)> {
        let has_log_thread = self.replica.config().durable && self.persistence.status.sync.is_none();
        let alarm = if has_log_thread { Alarm::new(self.endpoint.fd())? } else { None };
        Ok((self.endpoint.fd().try_clone_to_owned()?, alarm))
    }

    /// Makes the driver shareable, and lets client threads run it inline.
    pub(super) fn share(self, (readiness, alarm): (OwnedFd, Option<Alarm>)) -> Arc<Shared> {
        let transport = self.local.as_ref().map(|local| local.transport.clone());
        let slot = Slot {
            driver: Some(self),
            parked_until: None,
            inline_failure: None,
            rung_at: None,
            is_napping: false,
            jobs: 0,
        };
        let shared = Arc::new(Shared {
            slot: Mutex::new(slot),
            running_job: AtomicU64::new(0),
            overdue_job: AtomicU64::new(0),
            readiness,
            relay: alarm.map(Relay::new),
        });
        if let Some(transport) = transport {
            // The transport can outlive the node, and must not keep its descriptors open.
            let shared = Arc::downgrade(&shared);
            transport.set_inline_runner(move || {
                shared
                    .upgrade()
                    .is_some_and(|shared| shared.slot.try_lock().is_ok_and(|mut slot| inline_turn(&mut slot)))
            });
        }
        shared
    }

    fn inline_steps(&mut self, parked_until: Instant) -> Result<bool, DriverError> {
        for step in 0..INLINE_STEPS_MAX {
            if !self.all_actions_executed() || !self.replica.is_leading() {
                break;
            }
            self.endpoint.disarm();
            let sleep = if step == 0 { self.local_step()? } else { self.step()? };
            let Some((timeout, wake_policy)) = sleep else { continue };
            let awaits_quorum = self.endpoint.rounds_in_flight() > 0 || self.replica.has_reads();
            let busy_poll = if awaits_quorum { timeout } else { Duration::ZERO };
            if self.endpoint.prepare_to_sleep(busy_poll, wake_policy)? {
                return Ok(parked_until <= Instant::now() + timeout + CLOCK_SLACK);
            }
        }
        Ok(false)
    }

    pub(super) fn unpark(&mut self) {
        self.local.iter_mut().for_each(|local| local.consumer.unpark());
    }
}
