//! A driver that the clients of its [hatch](super::Hatch) may drive while its own thread sleeps.
//!
//! Waking that thread, and being woken by it, takes longer than a round over the fast path. So the thread that brings requests to a
//! leader takes the turn for them itself. It holds the driver for that turn only: whatever else keeps it busy, timers and packets
//! are looked after.

use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use electrode::Patience;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{Driver, DriverError, Inside};
use crate::machine::StateMachine;

/// Steps in one turn of a guest, which has clients to look after.
const STEPS_MAX: usize = 16;
/// After a guest's turn the driver's own thread does not look on before it sleeps for so long: it would keep the next guest out.
const GUEST_TIME: Duration = Duration::from_millis(10);
/// A deadline that is sooner by no more than this is the same one, by another look at the clock.
const LATENESS: Duration = Duration::from_micros(100);

struct Seat<M> {
    driver: Driver<M>,
    /// When the driver's own thread wakes by itself, if it sleeps.
    wakes_at: Option<Instant>,
    /// What ended a guest's turn, and so the driver.
    failure: Option<DriverError>,
}

/// Empty once the driver's own thread has it back.
type Shared<M> = Mutex<Option<Seat<M>>>;

fn lock<M>(shared: &Shared<M>) -> MutexGuard<'_, Option<Seat<M>>> {
    shared.lock().expect("a panic in a guest's turn is one of the driver")
}

fn failed(what: &'static str) -> impl FnOnce(std::io::Error) -> DriverError {
    move |source| electrode::Error::Io { what, source }.into()
}

impl<M: StateMachine + Send + 'static> Driver<M> {
    /// [`Self::run`], and whoever [rings](super::Hatch::ring) at the hatch meanwhile may take a turn.
    pub fn run_shared(mut self, stop: &Arc<AtomicBool>) -> Result<Self, DriverError> {
        let Some(hatch) = self.inbox.inside.as_ref().map(|inside| inside.hatch().clone()) else {
            return self.run(stop).map(|()| self);
        };
        let ready = self.endpoint.fd().try_clone_to_owned().map_err(failed("dup"))?;
        let shared = Arc::new(Mutex::new(Some(Seat { driver: self, wakes_at: None, failure: None })));
        let lent = Arc::downgrade(&shared);
        hatch.lend(move || {
            let Some(shared) = lent.upgrade() else { return false };
            shared.try_lock().is_ok_and(|mut seat| seat.as_mut().is_some_and(Seat::guest_turn))
        });
        let mut guest_at = None;
        loop {
            let mut held = lock(&shared);
            let seat = held.as_mut().expect("only this thread takes it");
            if hatch.was_rung() {
                guest_at = Some(Instant::now());
            }
            match seat.own_turn(guest_at.is_none_or(|at| at.elapsed() > GUEST_TIME), stop) {
                Ok(Some(timeout)) => {
                    drop(held);
                    sleep(&ready, timeout)?;
                }
                end => {
                    let seat = held.take().expect("it was there");
                    return end.map(|_| seat.driver);
                }
            }
        }
    }
}

impl<M: StateMachine> Driver<M> {
    /// Of a [step](Self::step) only what a guest's requests need: they are sent, and answered if the kernel has their quorum by then.
    /// Datagrams and timers wake the driver's own thread.
    fn serve_guest(&mut self) -> Result<Option<(Duration, Patience)>, DriverError> {
        self.way.since = self.endpoint.now_ns();
        self.replica.set_wall_clock(self.endpoint.unix_ms());
        self.attend();
        self.act()?;
        self.send()?;
        let waits = self.endpoint.rounds_in_flight() > 0 || self.replica.is_storing();
        let events = if self.has_acted() && waits { self.answer_at_once()? } else { 0 };
        self.inbox.inside.iter_mut().for_each(Inside::tell);
        Ok(self.sleep(events).filter(|_| self.has_acted()))
    }
}

fn sleep(ready: &OwnedFd, timeout: Duration) -> Result<(), DriverError> {
    if timeout.is_zero() {
        return Ok(());
    }
    let timeout = Timespec::try_from(timeout).expect("less than a second");
    match poll(&mut [PollFd::new(ready, PollFlags::IN)], Some(&timeout)) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(failed("poll")(error.into())),
    }
}

impl<M: StateMachine> Seat<M> {
    /// How long to sleep after it; `None`: it is to stop.
    fn own_turn(&mut self, may_look: bool, stop: &AtomicBool) -> Result<Option<Duration>, DriverError> {
        let Self { driver, wakes_at, failure } = self;
        if wakes_at.take().is_some() {
            driver.endpoint.wake_up();
            driver.inbox.inside.iter_mut().for_each(Inside::get_up);
        }
        failure.take().map_or(Ok(()), Err)?;
        if stop.load(Ordering::Relaxed) {
            return Ok(None);
        }
        driver.renew();
        let Some((timeout, patience)) = driver.step()? else { return Ok(Some(Duration::ZERO)) };
        let look_max = if may_look { timeout } else { Duration::ZERO };
        let sleeps = !driver.inbox.inside.as_mut().is_some_and(Inside::lie_down)
            && driver.endpoint.prepare_to_sleep(look_max, patience)?;
        let timeout = if sleeps { timeout } else { Duration::ZERO };
        *wakes_at = Some(Instant::now() + timeout);
        Ok(Some(timeout))
    }

    /// Whether the driver's own thread may sleep on after it.
    fn guest_turn(&mut self) -> bool {
        let Some(wakes_at) = self.wakes_at.filter(|_| self.failure.is_none()) else { return false };
        self.steps(wakes_at).unwrap_or_else(|failure| {
            self.failure = Some(failure);
            false
        })
    }

    fn steps(&mut self, wakes_at: Instant) -> Result<bool, DriverError> {
        let driver = &mut self.driver;
        for step in 0..STEPS_MAX {
            if !driver.has_acted() || !driver.replica.is_leading() {
                break;
            }
            driver.endpoint.disarm();
            let sleep = if step == 0 { driver.serve_guest()? } else { driver.step()? };
            let Some((timeout, patience)) = sleep else { continue };
            let look_max = if driver.endpoint.rounds_in_flight() > 0 { timeout } else { Duration::ZERO };
            if driver.endpoint.prepare_to_sleep(look_max, patience)? {
                return Ok(wakes_at <= Instant::now() + timeout + LATENESS);
            }
        }
        Ok(false)
    }
}
