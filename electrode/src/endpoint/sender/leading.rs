//! The leader's calls besides the broadcast: retransmission, Commits and the followers' progress.

use crate::abi::JUMBO_BYTES_MAX;
use crate::auth::PREPARE_OVERHEAD_BYTES;
use crate::endpoint::{Endpoint, Round};
use crate::error::{Error, Result};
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
        self.queue_retransmission(round, targets, payload);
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
        self.queue_commit(commit, targets);
        Ok(())
    }

    /// Returns the number of rounds that await a quorum. Opening the gate discards them.
    pub fn rounds_in_flight(&self) -> usize {
        self.leader.in_flight()
    }

    pub(in crate::endpoint) fn check_round(&mut self, round: &Round, payload: &[u8]) -> Result<()> {
        self.gate.require(GateState::Lead, "a Prepare")?;
        self.check_size(payload)?;
        let max = JUMBO_BYTES_MAX - PREPARE_OVERHEAD_BYTES;
        if payload.len() > max && self.encryption.for_members().is_some() {
            return Err(Error::TooLarge { bytes: payload.len(), max });
        }
        if round.first.0 == 0 || round.last < round.first || round.last.0 >> crate::abi::OP_BITS != 0 {
            return Err(Error::Round {
                first: round.first.0,
                last: round.last.0,
                reason: "op numbers start at 1 and must fit in 48 bits",
            });
        }
        Ok(())
    }

    /// Returns the maximum payload length.
    pub fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }
}
