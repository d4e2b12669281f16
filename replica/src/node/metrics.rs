//! On-demand metrics for a member's own process. They cost nothing until they are requested.

pub(super) mod negotiation;
mod openmetrics;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::client::node_status::{AckStatus, GroupStatus, NodeStatus};
use crate::core::MachineLoad;
use crate::core::reply_counters::ReplyCounters;
use crate::core::stages::Stages;
use crate::util::lock;


/// A sample of a member's status and metrics.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// The contents of a status reply.
    pub status: NodeStatus,
    /// The latencies of a leader's batches, by stage.
    pub stages: Stages,
    /// The counts of responses to clients.
    pub answers: ReplyCounters,
    /// The number of ops that each member has not acknowledged. It is `None` on a follower, and for the leader itself.
    pub lag_ops: Vec<Option<u64>>,
    /// Whether each member is unreachable.
    pub silent: Vec<bool>,
    /// How busy the state machine is.
    pub machine: MachineLoad,
}

impl Metrics {
    /// Returns whether the member leads or is in contact with its leader, and its state machine is healthy.
    pub fn is_ready(&self) -> bool {
        !self.status.node.cut_off && !self.machine.is_hung && !self.machine.is_failing
    }
}

/// The part of a sample that [`Metrics`] cannot take without breaking its API.
#[derive(Clone, Debug, Default)]
pub(super) struct Details {
    pub acks: Option<AckStatus>,
    /// Why the group cannot rely on this member, although it may be in contact with its leader.
    pub unready_reason: Option<String>,
    /// `None` without a data directory.
    pub volume: Option<VolumeDetails>,
    pub group: Option<GroupDetails>,
}

#[derive(Clone, Debug)]
pub(super) struct GroupDetails {
    pub status: GroupStatus,
    pub voters: u64,
    pub has_quorum: bool,
    pub leader_failures: u64,
}

#[derive(Clone, Debug)]
pub(super) struct VolumeDetails {
    pub is_writable: bool,
    pub is_low: bool,
    pub report: crate::storage::VolumeReport,
}

#[derive(Debug, Default)]
struct Shared {
    requested: AtomicBool,
    latest: Mutex<Option<(Metrics, Details)>>,
    published: Condvar,
}

/// Requests metrics from a member's driver. Clones refer to the same member.
#[derive(Clone, Debug, Default)]
pub struct Monitor(Arc<Shared>);

impl Monitor {
    /// Returns the current metrics, or `None` if the driver hangs or has stopped.
    pub fn sample(&self, timeout: Duration) -> Option<Metrics> {
        self.request(timeout).map(|(metrics, _)| metrics)
    }

    /// Like [`Self::sample`], but returns OpenMetrics text that includes the details.
    pub(super) fn openmetrics(&self, timeout: Duration) -> Option<String> {
        self.request(timeout).map(|(metrics, details)| metrics.render(&details))
    }

    pub(super) fn request(&self, timeout: Duration) -> Option<(Metrics, Details)> {
        let mut latest = lock(&self.0.latest);
        *latest = None;
        self.0.requested.store(true, Ordering::Release);
        #[cfg(feature = "simulation")]
        if crate::ambient::simulated::is_installed() {
            // The driver runs on this thread, while it sleeps.
            drop(latest);
            crate::ambient::sleep(timeout);
            return lock(&self.0.latest).clone();
        }
        let waited = self.0.published.wait_timeout_while(latest, timeout, |latest| latest.is_none());
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Returns whether metrics were requested, and clears the request. The driver responds with [`Self::publish`].
    pub(super) fn take_request(&self) -> bool {
        self.0.requested.load(Ordering::Relaxed) && self.0.requested.swap(false, Ordering::Acquire)
    }

    pub(super) fn publish(&self, metrics: Metrics, details: Details) {
        *lock(&self.0.latest) = Some((metrics, details));
        self.0.published.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_times_out_without_driver() {
        let monitor = Monitor::default();
        assert!(!monitor.take_request());
        assert!(monitor.sample(Duration::from_millis(1)).is_none());
        assert!(monitor.take_request() && !monitor.take_request(), "asked once");
    }
}
