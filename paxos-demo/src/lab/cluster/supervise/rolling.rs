//! A rolling restart: one replica after the other, each when the group can spare it, with the program as it is on disk now.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::request::{Asker, News, Requests};
use super::{Down, LOOK, Supervisor};
use crate::cli::stop::Stop;
use crate::lab::cluster::ClusterError;
use crate::lab::cluster::process::last_words;
use crate::store::client::Client;
use electrode_replica::node::config::Durability;
use electrode_replica::node::safe_to_stop::StopCheck;
use electrode_replica::node::status_client::leader;

/// How long a replica may take to leave, or to come back: a large state has to be fetched.
const PATIENCE: Duration = Duration::from_secs(600);
/// What stands in the way for longer than this is told.
const GLANCE: Duration = Duration::from_secs(1);
/// A replica that has ended so often without having served does not come back.
const DEATHS_MAX: u32 = 2;

impl Supervisor {
    /// Restarts the group if somebody has asked for it. Whatever stands in the way, the group stays up.
    pub(super) fn answer(&mut self, stop: &Stop) {
        let Some(mut asker) = self.requests.as_ref().and_then(Requests::next) else { return };
        println!("Restarting the replicas one by one ...");
        self.restarting = true;
        let outcome = self.restart_all(&mut asker, stop);
        self.restarting = false;
        let news = match outcome {
            Ok(()) => News::Done,
            Err(error) => {
                eprintln!("Rolling restart incomplete: {error}");
                News::Failed(error.to_string())
            }
        };
        // Whoever asked may be gone.
        let _ = asker.tell(&news);
    }

    fn restart_all(&mut self, asker: &mut Asker, stop: &Stop) -> Result<(), ClusterError> {
        let spec = &self.cluster.spec;
        if (spec.replicas, spec.durability) == (1, Durability::Memory) {
            return Err(ClusterError::Needed(
                "it is the only replica and holds the data only in memory".into(),
            ));
        }
        try_out(&spec.program)?;
        let mut todo: Vec<usize> = (0..spec.replicas).filter(|id| self.down[*id].is_none()).collect();
        // Who is down is started, too.
        self.down.iter_mut().flatten().for_each(|down| *down = Down::Until(Instant::now()));
        self.deaths.fill(0);
        let mut client = self.cluster.client()?;
        loop {
            let leader = self.await_spare(&mut client, asker, stop)?;
            let Some(id) = take_next(&mut todo, leader) else { return Ok(()) };
            tell(asker, format!("Restarting replica {id} ..."))?;
            if let Some(process) = &self.cluster.replicas[id] {
                process.dismiss();
                self.leaving = Some(id);
            }
        }
    }

    /// Waits until all replicas serve and any one of them may leave; returns who leads then.
    fn await_spare(
        &mut self,
        client: &mut Client,
        asker: &mut Asker,
        stop: &Stop,
    ) -> Result<usize, ClusterError> {
        let since = Instant::now();
        let mut check = StopCheck::default();
        let mut told = None;
        loop {
            self.tend()?;
            if let Some(mut other) = self.requests.as_ref().and_then(Requests::next) {
                let _ = other.tell(&News::Failed("another rolling restart is in progress".into()));
            }
            if let Some(id) = self.deaths.iter().position(|deaths| *deaths >= DEATHS_MAX) {
                return Err(ClusterError::KeepsEnding { id, log: last_words(&self.cluster.log_path(id)) });
            }
            let obstacle = if let Some(id) = self.absent() {
                format!("replica {id} is not ready")
            } else if self.cluster.spec.replicas == 1 {
                return Ok(0);
            } else {
                let look = client
                    .status_client()
                    .and_then(|client| check.wait(&client, None, LOOK))
                    .map_err(ClusterError::system("query the status"))?;
                match look {
                    (statuses, None) => return Ok(leader(&statuses).map_or(0, |replica| replica.id.index())),
                    (_, Some(obstacle)) => obstacle.to_string(),
                }
            };
            if since.elapsed() > PATIENCE {
                return Err(ClusterError::Needed(obstacle));
            }
            if since.elapsed() > GLANCE && told.as_ref() != Some(&obstacle) {
                tell(asker, format!("Waiting, because {obstacle}"))?;
                told = Some(obstacle);
            }
            stop.pause(LOOK)?;
        }
    }

    /// A replica that is leaving, down or on its way back.
    fn absent(&self) -> Option<usize> {
        (0..self.down.len())
            .find(|id| self.leaving == Some(*id) || self.down[*id].is_some() || self.joining[*id])
    }
}

/// Followers first: a leader that leaves gives its place away, and would give it to one that has to leave, too.
fn take_next(todo: &mut Vec<usize>, leader: usize) -> Option<usize> {
    let follower = todo.iter().position(|id| *id != leader);
    (!todo.is_empty()).then(|| todo.remove(follower.unwrap_or(0)))
}

/// Whoever stops listening stops the rest of it.
fn tell(asker: &mut Asker, progress: String) -> Result<(), ClusterError> {
    asker
        .tell(&News::Progress(progress))
        .map_err(ClusterError::system("reach the process that requested the restart"))
}

/// A file that is no program, or half of one, must not take the place of one that runs.
fn try_out(program: &Path) -> Result<(), ClusterError> {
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
    fn whoever_leads_is_the_last() {
        let mut todo = vec![0, 1, 2];
        assert_eq!(take_next(&mut todo, 0), Some(1));
        assert_eq!(take_next(&mut todo, 2), Some(0), "another one leads by now");
        assert_eq!(take_next(&mut todo, 2), Some(2));
        assert_eq!(take_next(&mut todo, 1), None);
    }
}
