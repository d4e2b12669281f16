//! The status that a node's thread publishes to its handles.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use electrode::types::ReplicaSet;
use tokio::sync::watch;

use super::DriverError;
use crate::core::Replica;
pub use crate::core::status::RoleName as Role;
use crate::machine::StateMachine;

/// A node's status, which is available at once, even from a node that hangs or has stopped. For the commit number, the members and
/// the last snapshot, ask [`Probes::status`](crate::Probes::status).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The member's index.
    pub id: u8,
    /// The member's current role.
    pub role: Role,
    /// The view number, which increases with each new leader.
    #[doc(alias = "term")]
    pub view: u64,
    /// The leader's index, if known.
    pub leader: Option<u8>,
    /// Whether the group appears able to make progress: a leader is in contact with a quorum, or a follower
    /// with its leader.
    pub quorum: bool,
    /// The op number of the last applied command.
    pub applied: u64,
    /// Identifies the history that this member follows, or is 0 until it knows its cluster ID. It changes when the group is recovered, restored
    /// or created again. Op numbers and cursors of another history mean nothing in this one.
    pub history: u64,
    /// The group's [protocol version](crate::Membership::upgrade).
    pub protocol_version: u8,
    /// Whether no quorum of voters has room on its volumes for a large write. If a write fails with
    /// [`Reason::Full`](crate::Reason::Full) while this is false, the state has reached its limit in memory.
    pub volumes_full: bool,
    /// The members that have not announced the highest [feature level](crate::App::FEATURE_LEVEL) that this member knows of.
    pub not_upgraded: Vec<u8>,
    /// The error that stopped the node, if any.
    pub stopped: Option<Arc<Stopped>>,
}

/// The error that stopped a node.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// The replica hit a fatal error.
    #[error(transparent)]
    Failed(#[from] DriverError),
    /// The application panicked.
    #[error("the application panicked at op {op}: {message}")]
    Panicked {
        /// The op being applied, or the next one to apply.
        op: u64,
        /// The panic message.
        message: String,
    },
    /// Shutdown timed out after 100 leader timeouts. The node's files and address may stay in use until the blocked call returns.
    #[error("the application or the disk hangs, so the node could not release everything")]
    Hung,
}

/// A subscription to a node's status changes.
#[derive(Clone, Debug)]
pub struct Watch {
    status: watch::Receiver<Status>,
    applied: Arc<AtomicU64>,
}

impl Watch {
    /// Waits until the role, view, leader, quorum contact, history, protocol version, `volumes_full` or `not_upgraded` changes. It always
    /// delivers the latest status, but may skip intermediate ones. Returns `None` once the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: dropping the future does not mark a change as seen.
    pub async fn changed(&mut self) -> Option<Status> {
        self.status.changed().await.ok()?;
        let applied = self.applied.load(Ordering::Relaxed);
        Some(Status { applied, ..self.status.borrow_and_update().clone() })
    }

    /// Returns a subscription that reports only later changes.
    pub(crate) fn subscribe(&self) -> Self {
        let mut watch = self.clone();
        watch.status.mark_unchanged();
        watch
    }

    /// Returns the current status without waiting.
    pub fn current(&self) -> Status {
        Status { applied: self.applied.load(Ordering::Relaxed), ..self.status.borrow().clone() }
    }
}

pub(crate) struct StatusPublisher {
    /// A weak reference, so that subscriptions end when the node's thread exits, even if a hung driver still
    /// holds this publisher.
    sender: Weak<watch::Sender<Status>>,
    applied: Arc<AtomicU64>,
    /// The published fields, to compare without locking the channel.
    published: ((u64, Role, bool, u8, bool, u64), ReplicaSet),
}

impl StatusPublisher {
    pub(crate) fn new(id: u8) -> (Self, Arc<watch::Sender<Status>>, Watch) {
        let published @ (view, role, quorum, protocol_version, volumes_full, history) =
            (0, Role::Forming, false, 1, false, 0);
        let first = Status {
            id,
            role,
            view,
            leader: None,
            quorum,
            applied: 0,
            history,
            protocol_version,
            volumes_full,
            not_upgraded: Vec::new(),
            stopped: None,
        };
        let ((sender, status), applied) = (watch::channel(first), Arc::default());
        let sender = Arc::new(sender);
        (
            Self {
                sender: Arc::downgrade(&sender),
                applied: Arc::clone(&applied),
                published: (published, ReplicaSet::default()),
            },
            sender,
            Watch { status, applied },
        )
    }

    pub(crate) fn publish(&mut self, replica: &Replica<impl StateMachine>) {
        self.applied.store(replica.applied().0, Ordering::Relaxed);
        let current = (
            replica.view().0,
            replica.role(),
            replica.has_quorum(),
            replica.protocol_version(),
            replica.has_full_volumes(),
            replica.history_id(),
        );
        let not_upgraded = replica.not_upgraded();
        if std::mem::replace(&mut self.published, (current, not_upgraded)) != (current, not_upgraded)
            && let Some(sender) = self.sender.upgrade()
        {
            sender.send_modify(|status| {
                (
                    status.view,
                    status.role,
                    status.quorum,
                    status.protocol_version,
                    status.volumes_full,
                    status.history,
                ) = current;
                status.not_upgraded = not_upgraded.iter().map(|member| member.0).collect();
                status.leader = replica.is_normal().then(|| replica.leader().0);
            });
        }
    }
}
