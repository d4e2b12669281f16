//! A member's side of [`Membership::recover`](crate::Membership::recover).

use std::net::SocketAddr;

use electrode::types::{OpNumber, ReplicaSet};

use super::{Driver, DriverError};
use crate::machine::StateMachine;
use crate::wire::recovery::{Datagram, Request, Response, Step};

impl<M: StateMachine> Driver<M> {
    /// The operator accepts the loss of everything after `last_op` (D13).
    #[doc(hidden)]
    pub fn accept_loss(&mut self, last_op: OpNumber) {
        self.replica.accept_loss(last_op);
    }

    pub(super) fn on_recovery_request(
        &mut self,
        from: SocketAddr,
        request: Request,
        authorized: bool,
    ) -> Result<(), DriverError> {
        let (durable, has_quorum) = (self.replica.config().durable, self.replica.has_quorum());
        if authorized
            && durable
            && !has_quorum
            && request.seen == (self.incarnation, self.replica.log().last_op())
        {
            match request.step {
                Step::Inspect | Step::Remove { .. } | Step::Upgrade { .. } => {}
                Step::Fence { members } => self.replica.fence(ReplicaSet::from_mask(members)),
                Step::AcceptLoss { last_op } => self.accept_loss(last_op),
            }
            // The response confirms that the step is on disk.
            self.act()?;
        }
        let replica = &self.replica;
        let response = Response {
            nonce: request.nonce,
            member: replica.config().me,
            incarnation: self.incarnation,
            authorized,
            has_quorum,
            log: durable.then(|| replica.log_report()),
            commit: replica.commit(),
            last_op_time_ms: replica.last_op_time_ms(),
            fenced: replica.fenced().mask(),
            removed: replica.places().removed().mask(),
            protocol_version: replica.protocol_version(),
        };
        Ok(self.endpoint.send_message(from, &response.encode())?)
    }
}
