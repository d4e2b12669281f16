//! The status that a node's thread publishes to its handles.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use super::driver::DriverError;
use crate::core::Replica;
pub use crate::core::status::RoleName as Role;
use crate::machine::StateMachine;

/// What a node does.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// Its index.
    pub id: u8,
    /// What it is doing.
    pub role: Role,
    /// Number of the view: a new one for each new leader.
    pub view: u64,
    /// Who leads, if it knows.
    pub leader: Option<u8>,
    /// Whether the group can go on, as far as this member can tell: as the leader it hears a quorum, as a follower its leader.
    pub quorum: bool,
    /// Last command that it has applied, by number in the log.
    pub applied: u64,
    /// Why it ended, if it did.
    pub stopped: Option<Arc<Stopped>>,
}

/// Why a node ended by itself.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// It could not go on.
    #[error(transparent)]
    Failed(#[from] DriverError),
    /// The application panicked.
    #[error("the application panicked at op {op}: {message}")]
    Panicked {
        /// The op that it applied, or would have applied next.
        op: u64,
        /// What it said.
        message: String,
    },
}

/// Follows what a node does.
#[derive(Clone, Debug)]
pub struct Watch {
    status: watch::Receiver<Status>,
    applied: Arc<AtomicU64>,
}

impl Watch {
    /// Waits until role, view, leader or quorum differ from what was seen last. The latest state always comes; those between may be
    /// skipped. `None` once the node is gone.
    pub async fn changed(&mut self) -> Option<Status> {
        self.status.changed().await.ok()?;
        let applied = self.applied.load(Ordering::Relaxed);
        Some(Status { applied, ..self.status.borrow_and_update().clone() })
    }

    pub(super) fn current(&self) -> Status {
        Status { applied: self.applied.load(Ordering::Relaxed), ..self.status.borrow().clone() }
    }
}

pub(crate) struct StatusPublisher {
    pub sender: watch::Sender<Status>,
    applied: Arc<AtomicU64>,
    /// The published view, role and quorum, to compare without locking the channel.
    published: (u64, Role, bool),
}

impl StatusPublisher {
    pub fn new(id: u8) -> (Self, Watch) {
        let published @ (view, role, quorum) = (0, Role::Forming, false);
        let first = Status { id, role, view, leader: None, quorum, applied: 0, stopped: None };
        let ((sender, status), applied) = (watch::channel(first), Arc::default());
        (Self { sender, applied: Arc::clone(&applied), published }, Watch { status, applied })
    }

    pub fn publish(&mut self, replica: &Replica<impl StateMachine>) {
        self.applied.store(replica.applied().0, Ordering::Relaxed);
        let current = (replica.view().0, replica.role(), replica.has_quorum());
        if std::mem::replace(&mut self.published, current) != current {
            self.sender.send_modify(|status| {
                (status.view, status.role, status.quorum) = current;
                status.leader = replica.is_led().then(|| replica.leader().0);
            });
        }
    }
}
