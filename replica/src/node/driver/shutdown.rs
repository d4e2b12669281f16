//! A graceful shutdown. The node's own calls complete first (W5), and then a leader transfers its leadership. Last, the
//! node stores a snapshot, so that the next release of the application does not apply the same ops again (H2).

use std::time::{Duration, Instant};

use electrode::types::OpNumber;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::Driver;
use super::snapshots::SnapshotError;
use crate::ambient;
use crate::core::plant::PlantedBug;
use crate::util::lock;

/// The reason of the calls that a stopping node refuses or gives up.
pub(crate) const STOP_REQUESTED: &str = "shutdown was requested";
/// The calls have this many leader timeouts to complete, which allows for several elections.
const DRAIN_TIMEOUTS: u32 = 10;
/// How long a former leader keeps running, to redirect requests that are already in flight.
const LINGER: Duration = Duration::from_millis(100);
/// A follower waits this many heartbeats to learn that its last ops are committed.
const COMMIT_HEARTBEATS: u32 = 2;
/// The snapshot has this many leader timeouts. With the defaults, a whole stop then fits the systemd unit's time limit.
const SNAPSHOT_TIMEOUTS: u32 = 30;

pub(crate) enum Shutdown {
    Draining {
        since: Instant,
    },
    /// The transfer ends after `leader_timeout_ms`, by when the followers would have elected a leader anyway.
    Transferring {
        deadline: Instant,
        was_leader: bool,
    },
    AwaitingCommit {
        deadline: Instant,
        op: OpNumber,
    },
    /// The snapshot is requested once `op` is applied.
    StoringSnapshot {
        deadline: Instant,
        op: OpNumber,
        result: Option<oneshot::Receiver<Result<u64, SnapshotError>>>,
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
                if *was_leader && ambient::now() < *deadline {
                    return false;
                }
                let heartbeat = Duration::from_nanos(driver.replica.config().heartbeat_ns);
                let deadline = ambient::now() + COMMIT_HEARTBEATS * heartbeat;
                *self = Self::AwaitingCommit { deadline, op: driver.replica.log().last_op() };
                !driver.can_store_final_snapshot() || self.poll(driver)
            }
            Self::AwaitingCommit { deadline, op } => {
                if driver.replica.commit() < *op && ambient::now() < *deadline {
                    return false;
                }
                driver.replica.stop_applying();
                let deadline = ambient::now() + SNAPSHOT_TIMEOUTS * driver.leader_timeout();
                *self = Self::StoringSnapshot { deadline, op: driver.replica.commit(), result: None };
                self.poll(driver)
            }
            Self::StoringSnapshot { deadline, op, result } => {
                // The member may have been elected while it waited for the commit.
                driver.transfer_leadership();
                if result.is_none() && driver.replica.applied() >= *op {
                    if !driver.replica.has_changed_after(driver.persistence.status.snapshot) {
                        return true;
                    }
                    let (reply, receiver) = oneshot::channel();
                    driver.request_snapshot(reply);
                    *result = Some(receiver);
                }
                let cause = match result.as_mut().map_or(Err(TryRecvError::Empty), |result| result.try_recv())
                {
                    Ok(Ok(_)) => return true,
                    Ok(Err(error)) => error.to_string(),
                    Err(_) if !driver.can_store_final_snapshot() => "its state machine is unfit".into(),
                    Err(_) if ambient::now() >= *deadline => "it would take too long".into(),
                    Err(_) => return false,
                };
                driver.warn(&format!("stops without a snapshot, so the next start replays the log: {cause}"));
                true
            }
        }
    }
}

impl Driver {
    fn can_store_final_snapshot(&self) -> bool {
        self.replica.config().durable
            && self.replica.is_state_loaded()
            && !self.replica.machine_load().is_hung
            && self.all_actions_executed()
            && !self.bugs.has(PlantedBug::StopStoresNoSnapshot)
    }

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
