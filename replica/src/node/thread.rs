//! The thread of a node: it runs the driver, and executes the commands of the handles between its steps.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::driver::Driver;
use super::driver::handover::{POLL_INTERVAL, Shutdown, Transfer, TransferError};
use super::settings::ReloadError;
use super::snapshot_probe::SnapshotProbe;
use super::status::{Role, Status, Stopped};
use crate::client::Reason;
use crate::machine::{StateMachine, message_of};

/// Commands that are executed between two steps.
const BURST: usize = 64;

/// Sending fails only if the caller has stopped waiting.
type Reply<T, E> = oneshot::Sender<Result<T, E>>;

pub(super) enum Command {
    ReadLocal(Vec<u8>, Reply<Vec<u8>, Reason>),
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
) {
    let mut control = Control { commands, probe: SnapshotProbe::new(), transfer: None, shutdown: None };
    let mut closed = Ok(());
    let (driver, outcome) = driver.run_with(|driver| {
        let sleep_max = control.poll(driver);
        if sleep_max.is_none() {
            closed = driver.close();
        }
        sleep_max
    });
    let stopped = match outcome {
        Ok(result) => result.and(closed).err().map(Stopped::Failed),
        Err(panic) => {
            Some(Stopped::Panicked { op: driver.replica().applied().0 + 1, message: message_of(&*panic) })
        }
    };
    let reason = stopped.as_ref().map_or_else(|| "shutdown was requested".to_owned(), ToString::to_string);
    // The endpoint closes first, so that the kernel acknowledges nothing for a node that is reported as stopped.
    let local = driver.into_local();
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
                Command::ReadLocal(query, reply) => _ = reply.send(read_local(driver, &query)),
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
        if let Some(warning) = self.probe.poll(driver.replica()) {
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

fn read_local<M: StateMachine>(driver: &Driver<M>, query: &[u8]) -> Result<Vec<u8>, Reason> {
    if !driver.replica().is_state_loaded() {
        return Err(Reason::NotLoaded);
    }
    let mut response = Vec::new();
    driver.replica().service().try_read(query, &mut response).then_some(response).ok_or(Reason::Refused)
}
