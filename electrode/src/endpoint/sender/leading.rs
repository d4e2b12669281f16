//! The leader's calls besides the broadcast: retransmission, Commits and the followers' progress.

#[cfg(doc)]
use crate::Error;
use crate::endpoint::{Endpoint, Round};
use crate::error::Result;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::words::GateState;

/// # Leading
///
/// The endpoint sends each round once. The leader keeps the payload, and resends it to the followers that do not
/// acknowledge it in time. [`flow`](crate::flow) provides the timers.
impl Endpoint {
    /// Queues a retransmission of a Prepare, which must have the same ops and payload (L6).
    ///
    /// Each target gets a unicast through the network stack, which also resolves an unknown or changed
    /// neighbour. Use this for rounds broadcast since the gate was opened: acks for earlier ops are not
    /// counted.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not leading; [`Error::TooLarge`] if the payload is too large;
    /// [`Error::Round`] if the ops are invalid.
    #[doc(alias = "retransmit")]
    pub fn resend(&mut self, round: &Round, targets: ReplicaSet, payload: &[u8]) -> Result<()> {
        self.check_round(round, payload)?;
        let targets = targets.intersection(self.monitor.peers(&self.config));
        self.queue_gso_batch();
        let staged = self
            .with_prepare(round, payload, |endpoint, prepare| endpoint.queue_unicast(&[prepare], targets));
        self.join_burst(&Round { targets, ..*round }, 1, [0..0, staged]);
        Ok(())
    }

    /// Returns the highest op that `peer` has acknowledged since the gate was opened. [`Gate::lead`](crate::endpoint::Gate::lead) resets
    /// it to 0. Acks are cumulative, so the peer's first ack restores it.
    #[doc(alias = "match_index")]
    pub fn acked(&self, peer: ReplicaId) -> OpNumber {
        self.leader.acked(&*self.fast_path, peer)
    }

    /// Queues a Commit, with which an idle leader announces its commit number to `targets` (F10).
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not leading.
    #[doc(alias = "heartbeat")]
    pub fn send_commit(&mut self, commit: OpNumber, targets: ReplicaSet) -> Result<()> {
        self.gate.require(GateState::Lead, "a Commit")?;
        let header = self.sender.origin.commit(self.gate.view(), self.gate.epoch(), commit, targets);
        let header = self.with_sequence(header);
        self.queue_broadcast(&[(header, &[])], targets);
        Ok(())
    }

    /// Returns the number of rounds that await a quorum. Opening the gate discards them.
    pub fn rounds_in_flight(&self) -> usize {
        self.leader.in_flight()
    }

    /// Returns the maximum payload length.
    pub fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }
}
