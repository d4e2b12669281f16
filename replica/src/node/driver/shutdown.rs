//! A graceful shutdown. The node's own calls complete first (W5), and then a leader transfers its leadership.

use std::time::{Duration, Instant};

use super::Driver;
use crate::ambient;
use crate::core::plant::PlantedBug;
use crate::util::lock;

/// The reason of the calls that a stopping node refuses or gives up.
pub(crate) const STOP_REQUESTED: &str = "shutdown was requested";
/// The calls have this many leader timeouts to complete, which allows for several elections.
const DRAIN_TIMEOUTS: u32 = 10;
/// How long a former leader keeps running, to redirect requests that are already in flight.
const LINGER: Duration = Duration::from_millis(100);

pub(crate) enum Shutdown {
    Draining {
        since: Instant,
    },
    /// The transfer ends after `leader_timeout_ms`, by when the followers would have elected a leader anyway.
    Transferring {
        deadline: Instant,
        was_leader: bool,
    },
}

impl Shutdown {
    pub(crate) fn new() -> Self {
        Self::Draining { since: ambient::now() }
    }

    /// Advances the shutdown. Returns whether the driver may stop.
    pub(crate) fn poll(&mut self, driver: &mut Driver) -> bool {
        match self {
            Self::Draining { since } if !driver.drain(ambient::elapsed(*since)) => false,
            Self::Draining { .. } => {
                let deadline = ambient::now() + driver.leader_timeout();
                *self = Self::Transferring { deadline, was_leader: false };
                self.poll(driver)
            }
            Self::Transferring { deadline, was_leader } => {
                if driver.transfer_leadership() {
                    *deadline = (*deadline).min(ambient::now() + LINGER);
                } else {
                    *was_leader = true;
                }
                !*was_leader || ambient::now() >= *deadline
            }
        }
    }
}

impl Driver {
    /// Returns whether the shutdown, which has lasted for `elapsed`, has waited enough for the node's calls.
    fn drain(&mut self, elapsed: Duration) -> bool {
        let limit = DRAIN_TIMEOUTS * self.leader_timeout();
        // A write that is sent just before the limit would end as unknown, so the second half sends no further ones.
        if let Some(local) = self.local.as_ref().filter(|_| elapsed >= limit / 2) {
            let queue = &local.consumer.queue;
            local.calls.iter().for_each(|calls| lock(calls).refuse_queued(queue.steal(), STOP_REQUESTED));
        }
        elapsed >= limit || !self.has_open_calls() || self.bugs.has(PlantedBug::StopAbandonsCalls)
    }

    /// Returns whether a call that the node has accepted still needs its outcome.
    pub(crate) fn has_open_calls(&self) -> bool {
        let Some(local) = &self.local else { return false };
        // The lock keeps the watchdog from moving requests between the two places.
        local
            .calls
            .as_deref()
            .map(lock)
            .is_some_and(|calls| calls.has_open() || local.consumer.queue.has_requests())
    }
}
