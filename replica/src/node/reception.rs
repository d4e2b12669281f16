//! Requests from inside the process: they reach the replica without leaving it, if it leads.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Instant;

use electrode::types::View;
use tokio::sync::watch;

use super::handle::Status;
use super::snapshot_probe::SnapshotProbe;
use crate::client::Reason;
use crate::client::bell::Listener;
use crate::client::calls::Calls;
use crate::client::desk::{Counter, Job};
use crate::core::Replica;
use crate::machine::StateMachine;

/// Where requests of this process come from and replies to them go. No datagram comes from port 0.
pub(super) const HERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Jobs taken between two looks at the network.
const JOBS_MAX: usize = 64;

/// The serving side of a [`Desk`](crate::client::desk::Desk), in the thread of the driver.
#[derive(Debug)]
pub(crate) struct Reception {
    pub jobs: Receiver<Job>,
    pub counter: Arc<Counter>,
    pub calls: Calls,
    pub status: watch::Sender<Status>,
    pub applied: Arc<AtomicU64>,
    listener: Listener,
    probe: SnapshotProbe,
    /// In which view somebody was last known to lead.
    led: Option<View>,
    /// When the present burst of packets was taken.
    now: Instant,
}

impl Reception {
    pub fn new(
        jobs: Receiver<Job>,
        counter: Arc<Counter>,
        calls: Calls,
        status: watch::Sender<Status>,
        applied: Arc<AtomicU64>,
    ) -> Self {
        let (listener, led, now) = (Listener::default(), None, Instant::now());
        Self { jobs, counter, calls, status, applied, listener, probe: SnapshotProbe::new(), led, now }
    }

    /// A burst begins.
    pub fn look_at_clock(&mut self) {
        self.now = Instant::now();
    }

    /// The moment of the present burst.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Takes what callers want. How much that was.
    pub fn take_jobs<M: StateMachine>(&mut self, replica: &Replica<M>) -> usize {
        let mut taken = 0;
        for job in self.jobs.try_iter().take(JOBS_MAX) {
            taken += 1;
            match job {
                Job::Request(request) => self.calls.begin(request, self.now),
                Job::Look { answer, .. } if !replica.is_state_loaded() => {
                    let _ = answer.send(Err(Reason::NotLoaded));
                }
                Job::Look { query, answer } => {
                    let mut result = Vec::new();
                    let answered = replica.service().try_read(&query, &mut result);
                    // Whoever asked may be gone.
                    let _ = answer.send(answered.then_some(result).ok_or(Reason::Refused));
                }
            }
        }
        taken
    }

    /// Looks at timers, and who leads.
    pub fn look_after_calls<M: StateMachine>(&mut self, replica: &Replica<M>) {
        let led = replica.is_led().then(|| replica.view());
        if led != self.led {
            self.led = led;
            if led.is_some() {
                self.calls.turn_to(replica.leader().index(), self.now);
            }
        }
        self.calls.on_time(self.now);
    }

    /// Returns a warning if a trial snapshot of the application has failed.
    pub fn probe_snapshots<M: StateMachine>(&mut self, replica: &Replica<M>) -> Option<String> {
        self.probe.poll(replica, self.now)
    }

    /// Tells whoever watches what has changed, and wakes whoever has an answer.
    pub fn tell<M: StateMachine>(&mut self, replica: &Replica<M>) {
        self.applied.store(replica.applied().0, Ordering::Relaxed);
        let (view, role, quorum) = (replica.view().0, replica.role(), replica.has_quorum());
        self.status.send_if_modified(|status| {
            let changed = (status.view, status.role, status.quorum) != (view, role, quorum);
            if changed {
                (status.view, status.role, status.quorum) = (view, role, quorum);
                status.leader = replica.is_led().then(|| replica.leader().0);
            }
            changed
        });
        self.calls.wake_callers();
    }

    /// From now on callers wake the thread. What they wanted just before: if that was anything, it must not sleep.
    pub fn lie_down<M: StateMachine>(&mut self, replica: &Replica<M>) -> usize {
        self.listener.arm(&self.counter.bell);
        self.take_jobs(replica)
    }

    /// The thread is awake again.
    pub fn get_up(&mut self) {
        self.listener.disarm(&self.counter.bell);
    }

    /// Nothing will be served any more.
    pub fn close(&mut self, reason: &str) {
        self.counter.close(reason);
        self.calls.stop(reason);
        while let Ok(job) = self.jobs.try_recv() {
            if let Job::Request(request) = job {
                self.calls.refuse(request, reason);
            }
        }
    }
}
