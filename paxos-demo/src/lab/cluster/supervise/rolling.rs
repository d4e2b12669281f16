//! Rolling restart: restarts one replica at a time, when that is safe, with the executable now on disk.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::request::{Event, Requester, RestartListener};
use super::{Down, POLL_INTERVAL, Supervisor};
use crate::lab::cluster::ClusterError;
use crate::lab::cluster::process::read_log_tail;
use crate::lab::stop::Stop;
use crate::store::client::Client;
use electrode_replica::Durability;
use electrode_replica::internal::client::leader;
use electrode_replica::internal::node::StopCheck;

/// How long a replica may take to stop or to rejoin, which may include a large state transfer.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// The reason for a wait is reported after this delay.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// The restart is aborted if a replica crashes this often without becoming ready.
const CRASHES_MAX: u32 = 2;

impl Supervisor {
    /// Performs a rolling restart if one was requested. The group keeps running if it fails.
    pub(super) fn handle_restart_request(&mut self, stop: &Stop) {
        let Some(mut requester) = self.requests.as_ref().and_then(RestartListener::accept) else { return };
        println!("Restarting the replicas one by one ...");
        self.restarting = true;
        let outcome = self.restart_all(&mut requester, stop);
        self.restarting = false;
        let event = match outcome {
            Ok(()) => Event::Done,
            Err(error) => {
                eprintln!("Rolling restart incomplete: {error}");
                Event::Failed(error.to_string())
            }
        };
        // The requester may have disconnected.
        let _ = requester.send(&event);
    }

    fn restart_all(&mut self, requester: &mut Requester, stop: &Stop) -> Result<(), ClusterError> {
        let spec = &self.cluster.spec;
        if (spec.replicas, spec.durability) == (1, Durability::Memory) {
            // `Needed` means that no replica can be stopped safely.
            return Err(ClusterError::Needed(
                "it is the only replica and holds the data only in memory".into(),
            ));
        }
        check_executable(&spec.program)?;
        let mut todo: Vec<usize> = (0..spec.replicas).filter(|id| self.down[*id].is_none()).collect();
        // Also start the replicas that are down.
        self.down.iter_mut().flatten().for_each(|down| *down = Down::Until(Instant::now()));
        self.crashes.fill(0);
        let mut client = self.cluster.client()?;
        loop {
            let leader = self.await_safe_to_stop(&mut client, requester, stop)?;
            let Some(id) = take_next(&mut todo, leader) else { return Ok(()) };
            report_progress(requester, format!("Restarting replica {id} ..."))?;
            if let Some(process) = &self.cluster.replicas[id] {
                process.request_graceful_stop();
                self.stopping = Some(id);
            }
        }
    }

    /// Waits until all replicas are ready and any one can be stopped. Returns the leader.
    fn await_safe_to_stop(
        &mut self,
        client: &mut Client,
        requester: &mut Requester,
        stop: &Stop,
    ) -> Result<usize, ClusterError> {
        let started = Instant::now();
        let mut check = StopCheck::default();
        let mut reported = None;
        loop {
            self.poll_replicas()?;
            if let Some(mut other) = self.requests.as_ref().and_then(RestartListener::accept) {
                let _ = other.send(&Event::Failed("another rolling restart is in progress".into()));
            }
            if let Some(id) = self.crashes.iter().position(|crashes| *crashes >= CRASHES_MAX) {
                return Err(ClusterError::KeepsEnding { id, log: read_log_tail(&self.cluster.log_path(id)) });
            }
            let blocker = if let Some(id) = self.unavailable_replica() {
                format!("replica {id} is not ready")
            } else if self.cluster.spec.replicas == 1 {
                return Ok(0);
            } else {
                let result = client
                    .status_client()
                    .and_then(|client| check.wait(&client, None, POLL_INTERVAL))
                    .map_err(ClusterError::system("query the status"))?;
                match result {
                    (statuses, None) => return Ok(leader(&statuses).map_or(0, |replica| replica.id.index())),
                    (_, Some(blocker)) => blocker.to_string(),
                }
            };
            if started.elapsed() > STEP_TIMEOUT {
                return Err(ClusterError::Needed(blocker));
            }
            if started.elapsed() > REPORT_DELAY && reported.as_ref() != Some(&blocker) {
                report_progress(requester, format!("Waiting, because {blocker}"))?;
                reported = Some(blocker);
            }
            stop.pause(POLL_INTERVAL)?;
        }
    }

    /// Returns a replica that is stopping, down or rejoining.
    fn unavailable_replica(&self) -> Option<usize> {
        (0..self.down.len())
            .find(|id| self.stopping == Some(*id) || self.down[*id].is_some() || self.joining[*id])
    }
}

/// Removes and returns the next replica to restart. Followers go first, so that leadership is transferred only once.
fn take_next(todo: &mut Vec<usize>, leader: usize) -> Option<usize> {
    let follower = todo.iter().position(|id| *id != leader);
    (!todo.is_empty()).then(|| todo.remove(follower.unwrap_or(0)))
}

/// Fails if the requester has disconnected, which cancels the rest of the restart.
fn report_progress(requester: &mut Requester, progress: String) -> Result<(), ClusterError> {
    requester
        .send(&Event::Progress(progress))
        .map_err(ClusterError::system("reach the process that requested the restart"))
}

/// Checks that the executable runs, so that a broken or half-copied file does not replace a working replica.
fn check_executable(program: &Path) -> Result<(), ClusterError> {
    let failed = || ClusterError::system(format!("use {}", program.display()));
    let mut command = Command::new(program);
    let output = command.arg("--version").stdin(Stdio::null()).output().map_err(failed())?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed()(std::io::Error::other(format!("--version exited with {}", output.status))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_restarts_last() {
        let mut todo = vec![0, 1, 2];
        assert_eq!(take_next(&mut todo, 0), Some(1));
        assert_eq!(take_next(&mut todo, 2), Some(0), "the leader has changed");
        assert_eq!(take_next(&mut todo, 2), Some(2));
        assert_eq!(take_next(&mut todo, 1), None);
    }
}
