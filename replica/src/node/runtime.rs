//! A node's threads. They run the driver, execute the handles' commands between its steps, and shut it down.

pub(super) mod notices;
mod snapshot_probe;
#[cfg(test)]
mod tests;
pub(crate) mod watchdog;

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, TryLockError};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use self::snapshot_probe::SnapshotProbe;
use self::watchdog::{STOP_TIMEOUTS, Watchdog};
use crate::client::queue::set_owner_thread;
use crate::core::{MachineCall, hang_timeout_ns};
use crate::machine::panic_message;
use crate::node::app_thread::AppThread;
use crate::node::driver::Driver;
use crate::node::driver::Task;
use crate::node::driver::leadership_transfer::{POLL_INTERVAL, Transfer, TransferError};
use crate::node::driver::shutdown::{STOP_REQUESTED, Shutdown};
use crate::node::driver::snapshots::SnapshotError;
use crate::node::driver::standby::LoopExit;
use crate::node::driver::watch::{Role, Status, Stopped};
use crate::node::settings::ReloadError;
use crate::util::lock;

/// The maximum number of commands between two steps.
const COMMANDS_PER_STEP_MAX: usize = 64;
/// How long a stopping node waits for the log callback to process the remaining messages.
const NOTICES_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a stopping node checks pending calls for timeouts.
const TIMER_INTERVAL: Duration = Duration::from_millis(25);

/// The channel for a command's result. Sending fails only if the caller has stopped waiting.
type Reply<T, E> = oneshot::Sender<Result<T, E>>;

pub(crate) enum Command {
    Task(Task),
    Reload(Reply<Vec<String>, Arc<ReloadError>>),
    ReloadKeys,
    ReadFailed(String),
    Warn(String),
    Transfer(Option<u8>, Reply<u8, TransferError>),
    Snapshot(Reply<u64, SnapshotError>),
    Stop,
    Abort,
}

/// Executes the commands of the handles, and advances the transfers and the shutdown that they start.
pub(crate) struct Control {
    commands: Receiver<Command>,
    probe: SnapshotProbe,
    transfer: Option<(Transfer, Reply<u8, TransferError>)>,
    shutdown: Option<Shutdown>,
}

/// Runs a node until it stops. A panic of the application stops only this node.
pub(super) fn run(
    driver: Driver,
    commands: Receiver<Command>,
    status: &watch::Sender<Status>,
    mut watchdog: Watchdog,
    notices: Option<AppThread<()>>,
) {
    let control = Control { commands, probe: SnapshotProbe::new(), transfer: None, shutdown: None };
    let control = Arc::new(Mutex::new(Some(control)));
    let (shared, timeout, clock) = (Arc::clone(&control), hang_timeout(&driver), watchdog.clock());
    let poll_control = move |driver: &mut Driver| lock(&shared).as_mut()?.poll(driver);
    let ended = driver.run_with_standby(&*clock, poll_control, &mut || watchdog.check(timeout));
    // Take the control state, so that dropping it fails the queued commands even if the driver's thread never ends.
    let control = match control.try_lock() {
        Ok(mut control) => control.take(),
        Err(TryLockError::Poisoned(control)) => control.into_inner().take(),
        Err(TryLockError::WouldBlock) => None,
    };
    match ended {
        Some(ended) => close(ended, control, status, &mut watchdog),
        None => publish_stop(Some(Stopped::Hung), status, &mut watchdog),
    }
    drop(watchdog);
    notices.into_iter().for_each(|mut thread| _ = thread.join_within(NOTICES_TIMEOUT));
}

fn hang_timeout(driver: &Driver) -> Duration {
    Duration::from_nanos(hang_timeout_ns(driver.replica().config()))
}

/// Closes the log and publishes the stop. The driver is dropped on another thread, because dropping it runs
/// application code, which may hang.
fn close(
    LoopExit { mut driver, outcome, mut threads }: LoopExit,
    mut control: Option<Control>,
    status: &watch::Sender<Status>,
    watchdog: &mut Watchdog,
) {
    let stopped = match outcome {
        Ok(result) => result.and_then(|()| driver.close()).err().map(Stopped::Failed),
        Err(panic) => {
            Some(Stopped::Panicked { op: driver.replica().applied().0 + 1, message: panic_message(&*panic) })
        }
    };
    let (timeout, is_hung, is_in_job) =
        (hang_timeout(&driver), driver.replica().machine_load().is_hung, driver.replica().is_job_running());
    let probe = control.as_mut().map(|control| std::mem::replace(&mut control.probe, SnapshotProbe::Ended));
    let (callers, standby) = (driver.take_pending_calls(), std::thread::current().id());
    let release = move || {
        set_owner_thread(standby);
        driver.release(probe)
    };
    let mut release = AppThread::spawn("electrode-release".into(), release);
    let clock = watchdog.clock();
    let mut wait_for_release = |watchdog: &mut Watchdog, timeout: Duration| {
        let (Ok(release), start) = (&mut release, clock.now()) else { return true };
        while clock.now() - start < timeout {
            if let Some(result) = release.join_within(TIMER_INTERVAL) {
                if let Ok(Err(cause)) = result {
                    watchdog.warn(&format!("cannot drop the state: {cause}"));
                }
                return true;
            }
            watchdog.fire_timeouts();
        }
        false
    };
    // Wait for the endpoint to close before publishing the stop, so that the kernel sends no acks for a node
    // that is reported as stopped.
    let released_in_time = wait_for_release(watchdog, timeout);
    publish_stop(stopped, status, watchdog);
    drop((callers, control));
    if !released_in_time {
        watchdog.warn("the stop is waiting for the application or the disk");
        if !wait_for_release(watchdog, timeout * (STOP_TIMEOUTS - 1)) {
            publish_stop(Some(Stopped::Hung), status, watchdog);
        }
    }
    let wait = if is_hung { Duration::ZERO } else { timeout };
    if threads.iter_mut().any(|thread| thread.join_within(wait).is_none()) && is_in_job {
        watchdog.warn("the state machine hangs, so its thread and its state are left behind");
    }
}

fn publish_stop(stopped: Option<Stopped>, status: &watch::Sender<Status>, watchdog: &mut Watchdog) {
    let reason = stopped.as_ref().map_or_else(|| STOP_REQUESTED.to_owned(), ToString::to_string);
    stopped.iter().for_each(|cause| watchdog.report_stop(cause));
    status.send_modify(|status| {
        (status.role, status.leader, status.quorum) = (Role::Stopped, None, false);
        status.stopped = status.stopped.take().or(stopped.map(Arc::new));
    });
    watchdog.close(&reason);
}

impl Control {
    /// Creates one that takes no trial snapshots, because those run on a thread.
    #[cfg(feature = "simulation")]
    pub(crate) fn simulated(commands: Receiver<Command>) -> Self {
        Self { commands, probe: SnapshotProbe::Ended, transfer: None, shutdown: None }
    }

    /// Executes queued commands. Returns the maximum sleep after the next step, or `None` to stop.
    pub(crate) fn poll(&mut self, driver: &mut Driver) -> Option<Duration> {
        if driver.is_saving() {
            return Some(Duration::MAX);
        }
        let mut count = 0;
        for command in self.commands.try_iter().take(COMMANDS_PER_STEP_MAX) {
            count += 1;
            match command {
                Command::Task(task) => driver.add_task(task, MachineCall::Read),
                Command::Reload(reply) => driver.reloader.request(reply),
                Command::ReloadKeys => driver.reloader.request_keys(),
                Command::Transfer(to, reply) => match Transfer::new(driver, to) {
                    _ if self.transfer.is_some() => _ = reply.send(Err(TransferError::InProgress)),
                    Ok(transfer) => self.transfer = Some((transfer, reply)),
                    Err(error) => _ = reply.send(Err(error)),
                },
                Command::Snapshot(reply) => driver.request_snapshot(reply),
                Command::ReadFailed(cause) => driver.on_read_failed(&cause),
                Command::Warn(text) => driver.warn(&text),
                Command::Stop => _ = self.shutdown.get_or_insert_with(Shutdown::new),
                Command::Abort => return None,
            }
        }
        driver.endpoint_mut().count_events(count);
        if let Some(warning) = self.probe.poll(driver) {
            driver.warn(&warning);
        }
        if let Some(result) = self.transfer.as_ref().and_then(|(transfer, _)| transfer.poll(driver))
            && let Some((_, reply)) = self.transfer.take()
        {
            let _ = reply.send(result);
        }
        if self.shutdown.as_mut().is_some_and(|shutdown| shutdown.poll(driver)) {
            return None;
        }
        Some(match (&self.transfer, &self.shutdown) {
            _ if count == COMMANDS_PER_STEP_MAX => Duration::ZERO,
            (None, None) => Duration::MAX,
            _ => POLL_INTERVAL,
        })
    }
}
