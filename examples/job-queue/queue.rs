//! The replicated state: queued jobs, and leases that expire by the leader's timestamps in the log.

use electrode_replica::{App, At};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub const PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// Estimated memory overhead of a job, excluding its payload.
const JOB_BYTES: u64 = 256;

#[derive(Clone, Serialize, Deserialize)]
pub struct Job {
    id: u64,
    payload: String,
    /// The number of times the job has been leased. It is also the current lease's fencing token.
    attempt: u64,
    expires_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    Push { payload: String },
    Lease { lease_ms: u64 },
    Extend { id: u64, attempt: u64, lease_ms: u64 },
    Complete { id: u64, attempt: u64 },
}

#[derive(Serialize, Deserialize)]
pub enum Outcome {
    Pushed { id: u64 },
    Leased(Job),
    Done,
    Empty,
    LeaseLost,
    Counts { ready: usize, leased: usize, completed: u64 },
}

/// Persistent collections make the clone for a snapshot cheap.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Queue {
    jobs: OrdMap<u64, Job>,
    ready: OrdSet<u64>,
    /// The expiry time and job of each lease.
    leases: OrdSet<(u64, u64)>,
    completed: u64,
    bytes: u64,
}

impl Queue {
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn start_lease(&mut self, id: u64, lease_ms: u64, at: At) -> &mut Job {
        let (job, expires_ms) = (&mut self.jobs[&id], at.time_ms().saturating_add(lease_ms));
        self.leases.insert((expires_ms, id));
        job.expires_ms = Some(expires_ms);
        job
    }

    /// Returns `None` unless `attempt` holds the lease.
    fn end_lease(&mut self, id: u64, attempt: u64) -> Option<(u64, u64)> {
        let job = self.jobs.get_mut(&id).filter(|job| job.attempt == attempt)?;
        self.leases.remove(&(job.expires_ms.take()?, id))
    }
}

impl App for Queue {
    type Command = Command;
    type Query = ();
    type Answer = Outcome;
    const MACHINE_ID: &'static str = "job-queue-example";
    const RESPONSE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + 1024;

    fn apply(&mut self, command: Command, at: At) -> Outcome {
        match command {
            Command::Push { payload } => {
                let id = at.op();
                self.bytes += JOB_BYTES + payload.len() as u64;
                self.jobs.insert(id, Job { id, payload, attempt: 0, expires_ms: None });
                self.ready.insert(id);
                Outcome::Pushed { id }
            }
            Command::Lease { lease_ms } => self.ready.remove_min().map_or(Outcome::Empty, |id| {
                let job = self.start_lease(id, lease_ms, at);
                job.attempt += 1;
                Outcome::Leased(job.clone())
            }),
            Command::Extend { id, attempt, lease_ms } => {
                self.end_lease(id, attempt).map_or(Outcome::LeaseLost, |_| {
                    self.start_lease(id, lease_ms, at);
                    Outcome::Done
                })
            }
            Command::Complete { id, attempt } => {
                self.end_lease(id, attempt).map_or(Outcome::LeaseLost, |_| {
                    self.bytes -= self.jobs.remove(&id).map_or(0, |job| JOB_BYTES + job.payload.len() as u64);
                    self.completed += 1;
                    Outcome::Done
                })
            }
        }
    }

    fn read(&self, (): ()) -> Outcome {
        Outcome::Counts { ready: self.ready.len(), leased: self.leases.len(), completed: self.completed }
    }

    fn next_timer_ms(&self) -> Option<u64> {
        self.leases.get_min().map(|(expires_ms, _)| *expires_ms)
    }

    fn on_timer(&mut self, at: At) {
        while let Some(&(_, id)) = self.leases.get_min().filter(|(expires_ms, _)| *expires_ms <= at.time_ms())
        {
            self.end_lease(id, self.jobs[&id].attempt);
            self.ready.insert(id);
        }
    }

    fn state_bytes(&self) -> Option<u64> {
        Some(self.bytes)
    }

    fn grows(command: &Command) -> bool {
        matches!(command, Command::Push { .. })
    }
}
