//! The thread of a node: it runs the driver, and executes the commands of the handles between its steps.

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::app_thread::AppThread;
use super::driver::handover::{POLL_INTERVAL, Shutdown, Transfer, TransferError};
use super::driver::{Driver, DriverError};
use super::inspect::Task;
use super::settings::ReloadError;
use super::snapshot_probe::SnapshotProbe;
use super::status::{Role, Status, Stopped};
use crate::client::queue::lock;
use crate::core::MachineCall;
use crate::machine::{StateMachine, message_of};

/// Commands that are executed between two steps.
const BURST: usize = 64;
/// How long a stopping node waits for the callback to take the last notices.
const NOTICES_TIMEOUT: Duration = Duration::from_secs(1);

/// Sending fails only if the caller has stopped waiting.
type Reply<T, E> = oneshot::Sender<Result<T, E>>;

pub(super) enum Command {
    Task(Task),
    Reload(Reply<Vec<String>, Arc<ReloadError>>),
    ReloadKeys,
    Transfer(Option<u8>, Reply<u8, TransferError>),
    Stop,
    Abort,
}

struct Control {
    commands: Receiver<Command>,
    probe: SnapshotProbe,
    transfer: Option<(Transfer, Reply<u8, TransferError>)>,
    shutdown: Option<Shutdown>,
}

/// Runs a node to its end. A panic of the application stops this node and nothing else.
pub(super) fn run<M: StateMachine>(
    driver: Driver<M>,
    commands: Receiver<Command>,
    status: &watch::Sender<Status>,
    notices: Option<AppThread<()>>,
) {
    let control = Control { commands, probe: SnapshotProbe::new(), transfer: None, shutdown: None };
    let control = Arc::new(Mutex::new(Some(control)));
    let shared = Arc::clone(&control);
    driver.run_with_standby(
        move |driver| lock(&shared).as_mut()?.poll(driver),
        |driver, outcome| {
            close(driver, outcome, status);
            // This fails the queued commands, even if the driver's thread never ends.
            drop(lock(&control).take());
        },
    );
    notices.into_iter().for_each(|mut thread| _ = thread.join_within(NOTICES_TIMEOUT));
}

fn close<M: StateMachine>(
    mut driver: Driver<M>,
    outcome: std::thread::Result<Result<(), DriverError>>,
    status: &watch::Sender<Status>,
) {
    let stopped = match outcome {
        Ok(result) => result.and_then(|()| driver.close()).err().map(Stopped::Failed),
        Err(panic) => {
            Some(Stopped::Panicked { op: driver.replica().applied().0 + 1, message: message_of(&*panic) })
        }
    };
    let reason = stopped.as_ref().map_or_else(|| "shutdown was requested".to_owned(), ToString::to_string);
    // The endpoint closes first, so that the kernel acknowledges nothing for a node that is reported as stopped.
    let (local, _tasks) = driver.into_callers();
    status.send_modify(|status| {
        (status.role, status.leader, status.quorum) = (Role::Stopped, None, false);
        status.stopped = stopped.map(Arc::new);
    });
    local.into_iter().for_each(|local| local.close(&reason));
}

impl Control {
    /// Returns the longest sleep after the next step, or `None` to stop.
    fn poll<M: StateMachine>(&mut self, driver: &mut Driver<M>) -> Option<Duration> {
        let mut count = 0;
        for command in self.commands.try_iter().take(BURST) {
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
                Command::Stop => _ = self.shutdown.get_or_insert(Shutdown::new(driver)),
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
            _ if count == BURST => Duration::ZERO,
            (None, None) => Duration::MAX,
            _ => POLL_INTERVAL,
        })
    }
}
