//! The snapshots that a member stores: the application's requests for one, and their statistics.
//!
//! The [space policy](super::space) starts a requested snapshot, because it knows whether one fits (D28).

use std::time::Duration;

use electrode::types::OpNumber;
use tokio::sync::oneshot;

use super::Driver;
use crate::node::metrics::status::SnapshotStatus;

/// Why [`Admin::take_snapshot`](crate::Admin::take_snapshot) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The group's durability is `memory`.
    #[error("a member with durability `memory` stores no snapshots: take a backup instead")]
    NoLog,
    /// The member has restarted or was recovered, and has not applied its log yet, or its state is known to differ.
    #[error("this member has not loaded its state yet, or must repair it: retry once it is ready")]
    NotLoaded,
    /// The member keeps its log, and its previous snapshot.
    #[error("a snapshot does not fit on the volume: free some space, or enlarge the volume")]
    NoSpace,
    /// The state cannot be encoded, or the data directory cannot be written.
    #[error("cannot store a snapshot: {0}")]
    Failed(String),
    /// The node has stopped.
    #[error("this member has stopped")]
    Stopped,
}

type Reply = oneshot::Sender<Result<u64, SnapshotError>>;

#[derive(Default)]
pub(super) struct Snapshots {
    /// The op that each request needs in a snapshot.
    requests: Vec<(OpNumber, Reply)>,
    /// The op of the snapshot that is being stored, and when it began, unless it came from a peer.
    pending: Option<(OpNumber, Option<u64>)>,
    /// When this process stored its last snapshot, and how long that took.
    last: Option<(u64, Option<Duration>)>,
    /// How many snapshots this process has stored.
    pub count: u64,
}

impl Snapshots {
    /// Returns whether a request needs a later snapshot than that of `stored`.
    pub(super) fn is_requested(&self, stored: OpNumber) -> bool {
        self.requests.iter().any(|(op, _)| *op > stored)
    }

    pub(super) fn on_started(&mut self, op: OpNumber, now: Option<u64>) {
        self.pending = Some((op, now));
    }

    pub(super) fn fail_requests(&mut self, error: &SnapshotError) {
        self.requests.drain(..).for_each(|(_, reply)| _ = reply.send(Err(error.clone())));
    }

    /// Handles the ops of the newest snapshot that is stored, and of the newest that is also synced.
    pub(super) fn poll(&mut self, stored: OpNumber, synced: OpNumber, applied: OpNumber, now: u64) {
        if let Some((_, started_at)) = self.pending.take_if(|(op, _)| *op <= stored) {
            self.last = Some((now, started_at.map(|at| Duration::from_nanos(now.saturating_sub(at)))));
            self.count += 1;
        }
        // A recovery can take applied ops back.
        let is_over =
            |(op, reply): &mut (OpNumber, Reply)| *op <= synced || *op > applied || reply.is_closed();
        for (op, reply) in self.requests.extract_if(.., is_over) {
            _ = reply.send(if op <= synced { Ok(synced.0) } else { Err(SnapshotError::NotLoaded) });
        }
    }
}

impl Driver {
    pub(crate) fn request_snapshot(&mut self, reply: Reply) {
        if !self.replica.config().durable {
            _ = reply.send(Err(SnapshotError::NoLog));
        } else if !self.replica.is_state_loaded() || self.persistence.is_replaying(&self.replica) {
            _ = reply.send(Err(SnapshotError::NotLoaded));
        } else {
            self.persistence.snapshots.requests.push((self.replica.applied(), reply));
        }
    }

    pub(crate) fn set_snapshot_log_bytes(&mut self, bytes: Option<u64>) {
        self.persistence.snapshot_log_bytes =
            bytes.map(|bytes| bytes.max(crate::config::SNAPSHOT_LOG_BYTES_MIN));
    }

    pub(super) fn snapshot_status(&self) -> Option<SnapshotStatus> {
        let (persistence, now) = (&self.persistence, self.timer.start_ns);
        let last = persistence.snapshots.last;
        let age_of_file = || self.volume.as_ref()?.report.snapshot_age;
        (persistence.status.snapshot > OpNumber(0)).then(|| SnapshotStatus {
            op: persistence.status.snapshot.0,
            bytes: persistence.status.snapshot_bytes,
            age: last.map(|(at, _)| Duration::from_nanos(now.saturating_sub(at))).or_else(age_of_file),
            duration: last.and_then(|(_, duration)| duration),
        })
    }
}
