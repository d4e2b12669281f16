//! Keeps the protocol running during a long call of the application.
//!
//! A hand-off to an apply thread would cost more than a round over the fast path. So the driver's thread runs
//! application code itself, but unlocks the driver for that time. The standby thread checks periodically, and
//! takes over the event loop if the same job (a run of state machine calls) is in progress for a whole check interval.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::time::Duration;

use super::relay::Relay;
use super::run::{Outcome, Shared, sleep};
use super::{Driver, DriverError, io_error};
use crate::client::queue::set_owner_thread;
use crate::node::app_thread::AppThread;
use crate::node::clock::Clock;

/// The standby thread does not request wake-ups, so it polls at least this often while it runs the event loop.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The maximum time between checks, even with a long heartbeat interval, because a reload may shorten that interval.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(25);

/// The result of the event loop, with the driver that ran it.
pub(crate) struct LoopExit {
    pub driver: Driver,
    pub outcome: Outcome,
    /// The loop's threads, which may still be in a job or a sync.
    pub(in crate::node) threads: Vec<AppThread<()>>,
}

impl Driver {
    /// Runs the event loop on a new thread, with the calling thread as its standby. Returns `None` as soon as
    /// `should_abandon` returns true; the driver is then released in the background when the loop ends.
    pub(crate) fn run_with_standby(
        self,
        clock: &dyn Clock,
        control: impl Fn(&mut Self) -> Option<Duration> + Clone + Send + 'static,
        should_abandon: &mut dyn FnMut() -> bool,
    ) -> Option<LoopExit> {
        let config = self.replica.config();
        let name = format!("electrode-node-{}", config.me);
        let interval = Duration::from_nanos(config.heartbeat_ns / 2).clamp(POLL_INTERVAL, CHECK_INTERVAL_MAX);
        let failed = |error| Ok(Err(io_error("starting the node's threads")(error)));
        let shared = match self.open_wake_ups() {
            Ok(wake_ups) => self.share(wake_ups),
            Err(error) => {
                return Some(LoopExit { driver: self, outcome: failed(error), threads: Vec::new() });
            }
        };
        let ((sender, outcomes), standby, mut threads) = (channel(), std::thread::current().id(), Vec::new());
        // The spare thread starts first, so that no thread has the loop if either fails to start.
        for is_spare in [true, false].into_iter().skip(shared.relay.is_none().into()) {
            let (shared, mut control, ended) = (Arc::clone(&shared), control.clone(), sender.clone());
            let run = move || {
                set_owner_thread(standby);
                let outcome = catch_unwind(AssertUnwindSafe(|| shared.run(is_spare, &mut control)));
                outcome.transpose().into_iter().for_each(|outcome| _ = ended.send(outcome));
            };
            match AppThread::spawn(name.clone(), run) {
                Ok(thread) => threads.push(thread),
                Err(error) => {
                    _ = sender.send(failed(error));
                    break;
                }
            }
        }
        let (mut last_job, mut seen_at) = (0, clock.now());
        let (driver, outcome) = loop {
            if let Ok(outcome) = outcomes.recv_timeout(interval) {
                break (shared.take(), outcome);
            }
            if should_abandon() {
                let release = move || {
                    _ = outcomes.recv();
                    shared.relay.iter().for_each(Relay::end);
                    shared.take().release(())
                };
                let _ = AppThread::spawn("electrode-release".into(), release);
                return None;
            }
            let (job, now) = (shared.running_job.load(Ordering::Relaxed), clock.now());
            if job != last_job {
                (last_job, seen_at) = (job, now);
            } else if job != 0
                && now - seen_at >= interval
                && let Some(ended) = drive_during_job(&shared, job, &mut |driver| {
                    should_abandon();
                    control(driver)
                })
            {
                break ended;
            }
        };
        shared.relay.iter().for_each(Relay::end);
        Some(LoopExit { driver, outcome, threads })
    }

    /// Returns how long to sleep, or `None` to stop.
    fn standby_step(
        &mut self,
        control: &mut dyn FnMut(&mut Self) -> Option<Duration>,
    ) -> Result<Option<Duration>, DriverError> {
        // Consumes a late doorbell signal, which would keep the descriptor readable.
        self.local.iter_mut().for_each(|local| _ = local.consumer.park());
        self.unpark();
        self.endpoint.wake_up();
        _ = self.persistence.end_wait_for_loop(false);
        let Some(sleep_max) = control(self) else { return Ok(None) };
        self.poll_reload();
        let timeout = self.step()?.map_or(Duration::ZERO, |(timeout, _)| timeout);
        self.endpoint.flush()?;
        Ok(Some(timeout.min(sleep_max).min(POLL_INTERVAL)))
    }
}

/// Runs the event loop until `job` ends. Returns the driver and the outcome if the loop stops first.
fn drive_during_job(
    shared: &Shared,
    job: u64,
    control: &mut dyn FnMut(&mut Driver) -> Option<Duration>,
) -> Option<(Driver, Outcome)> {
    shared.overdue_job.store(job, Ordering::Relaxed);
    let is_running = || shared.running_job.load(Ordering::Relaxed) == job;
    // Use `try_lock`, because after the job the driver's thread may sleep while it holds the lock.
    while is_running() {
        let mut slot = shared.slot.try_lock().ok().filter(|_| is_running())?;
        let driver = slot.driver.as_mut()?;
        let timeout = match catch_unwind(AssertUnwindSafe(|| driver.standby_step(control))) {
            Ok(Ok(Some(timeout))) => timeout,
            outcome => return slot.driver.take().zip(Some(outcome.map(|result| result.map(drop)))),
        };
        // During a save, packets stay in the socket and keep it readable.
        let reads_socket = driver.all_actions_executed();
        drop(slot);
        if reads_socket { sleep(&shared.readiness, timeout).ok()? } else { std::thread::sleep(timeout) }
    }
    None
}
