//! A member's side of [`Membership::recover`](crate::Membership::recover).

use std::net::SocketAddr;

use super::{Driver, DriverError};
use crate::machine::StateMachine;
use crate::wire::recovery::{Datagram, RecoveryRequest, Request, Response, Step};

impl<M: StateMachine> Driver<M> {
    pub(super) fn on_recovery_request(
        &mut self,
        from: SocketAddr,
        request: RecoveryRequest,
        authorized: bool,
    ) -> Result<(), DriverError> {
        let status = self.replica.on_recovery_request(request, authorized);
        self.execute_actions()?;
        Ok(self.endpoint.send_message(from, &status.encode())?)
    }

    pub(super) fn on_inspection(
        &mut self,
        from: SocketAddr,
        request: Request,
        authorized: bool,
    ) -> Result<(), DriverError> {
        if authorized && matches!(request.step, Step::Fence { .. } | Step::AcceptLoss { .. }) {
            self.warn(
                "ignoring a recovery by an older release, which can lose data: repeat it with this release",
            );
        }
        let replica = &self.replica;
        let response = Response {
            nonce: request.nonce,
            member: replica.config().me,
            incarnation: self.incarnation,
            authorized,
            has_quorum: replica.has_quorum(),
            log: replica.config().durable.then(|| replica.log_report()),
            commit: replica.commit(),
            last_op_time_ms: replica.applied_time_ms(),
            fenced: 0,
            removed: replica.addresses().removed().mask(),
            protocol_version: replica.protocol_version(),
        };
        Ok(self.endpoint.send_message(from, &response.encode())?)
    }
}
