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
    /// neighbour. Use this for rounds broadcast since the gate was opened: inherited and skipped ops are sent too, but
    /// have no round that could complete. The endpoint keeps no payloads, so it cannot detect a changed one.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not leading; [`Error::TooLarge`] if the payload is too large;
    /// [`Error::Round`] if the ops or the commit number are invalid, or if an op has yet to be broadcast.
    #[doc(alias = "retransmit")]
    pub fn resend(&mut self, round: &Round, targets: ReplicaSet, payload: &[u8]) -> Result<()> {
        self.check_round(round, payload)?;
        if !self.leader.may_resend(round) {
            return Err(round.error("only a batch that was broadcast or inherited can be resent (duty 4)"));
        }
        self.queue_retransmission(round, targets, payload);
        Ok(())
    }

    /// Like [`Endpoint::elec_broadcast`], for a batch that the leader is still writing to its disk.
    ///
    /// The round completes once `round.threshold + 1` members hold the batch, among `round.voters` and the leader. The
    /// leader counts only after [`Endpoint::confirm_sync`], so one more follower can take the place of a slow disk (L21).
    ///
    /// # Errors
    ///
    /// Those of [`Endpoint::elec_broadcast`], and [`Error::Round`] if the round is independent or its sync was confirmed already.
    pub fn broadcast_unsynced(&mut self, round: &Round, payload: &[u8]) -> Result<()> {
        self.check_round(round, payload)?;
        self.check_threshold(round)?;
        if round.independent || round.last <= self.acked(self.config.me) {
            return Err(round.error("an unsynced batch needs a cumulative round, after the last synced op"));
        }
        let (voters, threshold) = (round.voters.with(self.config.me), round.threshold + 1);
        self.begin_round(&Round { voters, threshold, ..*round }, payload)
    }

    /// Counts the leader in the rounds of [`Endpoint::broadcast_unsynced`] that end at or before `op`. The next poll
    /// reports those that this completes. It does nothing unless the endpoint is leading.
    pub fn confirm_sync(&mut self, op: OpNumber) {
        if self.gate.state() == GateState::Lead {
            let me = self.config.me;
            self.leader.on_synced(me, op, |last| self.fast_path.add_own_ack(last, me));
        }
    }

    /// Returns the highest op that `peer` has acknowledged since the gate was opened. [`Gate::lead`](crate::endpoint::Gate::lead) resets
    /// it to 0. Acks are cumulative, so the peer's first ack restores it. It is 0 for a non-member.
    #[doc(alias = "match_index")]
    pub fn acked(&self, peer: ReplicaId) -> OpNumber {
        if peer.index() >= self.config.members.len() {
            return OpNumber(0);
        }
        self.leader.acked(&*self.fast_path, peer)
    }

    /// Queues a Commit, with which an idle leader announces its commit number to `targets` (F10).
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not leading; [`Error::Config`] if `commit` exceeds 48 bits.
    #[doc(alias = "heartbeat")]
    pub fn send_commit(&mut self, commit: OpNumber, targets: ReplicaSet) -> Result<()> {
        self.gate.require(GateState::Lead, "a Commit")?;
        if commit > OpNumber::MAX {
            return Err(Error::Config(format!("commit number {commit} must fit in 48 bits")));
        }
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
        if round.last < round.first {
            return Err(round.error("the first op is after the last"));
        }
        if round.first.0 == 0 || round.last > OpNumber::MAX {
            return Err(round.error("op numbers start at 1 and must fit in 48 bits"));
        }
        if round.commit > OpNumber::MAX {
            return Err(round.error("the commit number must fit in 48 bits"));
        }
        Ok(())
    }

    pub(in crate::endpoint) fn check_threshold(&self, round: &Round) -> Result<()> {
        let acks_max = self.acks_max(round.voters);
        if round.threshold > acks_max {
            return Err(round
                .error("the threshold exceeds the number of other voters: count only followers (duty 3)"));
        }
        if round.threshold == 0 && acks_max > 0 {
            return Err(
                round.error("a threshold of 0 needs no ack, so the round must have no other voters (duty 3)")
            );
        }
        Ok(())
    }

    /// Returns the maximum payload length.
    pub fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }
}
