//! Leadership transfer.

use std::time::{Duration, Instant};

use electrode::types::{ReplicaId, View};

use super::Driver;
use crate::ambient;
use crate::core::{ChangeProgress, WaitReason};

/// The longest sleep of the run loop during a transfer.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Why [`Admin::transfer_leadership`](crate::Admin::transfer_leadership) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// Only the leader can transfer leadership.
    #[error("this replica is not the leader")]
    NotLeader,
    /// The chosen member is a learner or does not exist.
    #[error("replica {0} is not a voter")]
    NotVoter(u8),
    /// An earlier transfer has not finished.
    #[error("another leadership transfer is in progress")]
    InProgress,
    /// This node is still the leader.
    #[error("no successor was reachable and caught up in time")]
    NoSuccessor,
    /// The view ended, but the successor did not take over in time, or this node stopped.
    #[error("the leadership transfer was interrupted, or this node has stopped")]
    Interrupted,
}

/// A requested transfer.
pub(crate) struct Transfer {
    to: Option<ReplicaId>,
    view: View,
    deadline: Instant,
}

impl Transfer {
    pub(crate) fn new(driver: &Driver, to: Option<u8>) -> Result<Self, TransferError> {
        let replica = &driver.replica;
        if !replica.is_leading() {
            return Err(TransferError::NotLeader);
        }
        let voter = |id| replica.voters().voters().iter().find(|voter| voter.0 == id);
        let to = to.map(|id| voter(id).ok_or(TransferError::NotVoter(id))).transpose()?;
        // The deadline allows time to commit the ops in flight, for the lease grants to expire, and for a view change.
        Ok(Self { to, view: replica.view(), deadline: ambient::now() + 4 * driver.leader_timeout() })
    }

    /// Advances the transfer. Once it has ended, returns the new leader.
    pub(crate) fn poll(&self, driver: &mut Driver) -> Option<Result<u8, TransferError>> {
        driver.count_acks();
        let Driver { replica, endpoint, .. } = driver;
        let (me, leader) = (replica.config().me, replica.leader());
        if replica.is_normal() && self.to.map_or(leader != me, |to| leader == to) {
            Some(Ok(leader.0))
        } else if replica.is_leading() && replica.view() == self.view {
            replica
                .transfer_leadership_to(endpoint.now_ns(), self.to)
                .then_some(Err(TransferError::NoSuccessor))
        } else {
            (replica.is_normal() || ambient::now() >= self.deadline)
                .then_some(Err(TransferError::Interrupted))
        }
    }
}

/// The latest transfer that an operator has requested over the network, and its result.
pub(super) struct RemoteTransfer {
    nonce: u64,
    transfer: Transfer,
    result: Option<Result<u8, TransferError>>,
}

impl Driver {
    /// See [`Replica::transfer_leadership`](crate::core::Replica::transfer_leadership).
    pub(crate) fn transfer_leadership(&mut self) -> bool {
        self.count_acks();
        self.replica.transfer_leadership(self.endpoint.now_ns())
    }

    /// Handles an operator's request, at the leader, to transfer the leadership of `view`.
    pub(super) fn on_transfer_request(
        &mut self,
        nonce: u64,
        view: View,
        to: Option<ReplicaId>,
    ) -> Result<ChangeProgress, String> {
        let (me, current) = (self.replica.config().me, self.replica.view());
        if current < view {
            return Ok(ChangeProgress::NotLeader);
        }
        if to.map_or(current > view, |to| to == me) {
            return Ok(ChangeProgress::Done);
        }
        if current > view {
            return Err(format!("replica {me} has become the leader meanwhile: repeat the request"));
        }
        match &self.remote_transfer {
            Some(RemoteTransfer { nonce: known, result: Some(Err(error)), .. }) if *known == nonce => {
                return Err(error.to_string());
            }
            Some(RemoteTransfer { result: None, .. }) => {}
            _ => {
                let transfer = Transfer::new(self, to.map(|to| to.0)).map_err(|error| error.to_string())?;
                self.remote_transfer = Some(RemoteTransfer { nonce, transfer, result: None });
            }
        }
        Ok(ChangeProgress::UnderWay(WaitReason::Successor(me)))
    }

    pub(super) fn poll_remote_transfer(&mut self) {
        if let Some(mut remote) = self.remote_transfer.take_if(|remote| remote.result.is_none()) {
            remote.result = remote.transfer.poll(self);
            self.remote_transfer = Some(remote);
        }
    }

    pub(super) fn leader_timeout(&self) -> Duration {
        Duration::from_nanos(self.replica.config().leader_timeout_ns)
    }
}
