//! An extension of the status request, with which a client asks the leader how far each voter has acknowledged the log.
//!
//! The client sets a marker in the nonce, and the leader adds one key to the JSON reply. Older releases
//! answer such a request with a plain status, whereas they would reject any other change to its format.

use std::collections::BTreeMap;

use electrode::types::{OpNumber, ReplicaId};

/// What a marked status request asks of the leader. The value is the upper half of the nonce.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u32)]
pub(crate) enum ProgressQuery {
    /// Add a [`ProgressReport`] to the status.
    Report = u32::from_be_bytes(*b"ack?"),
    /// Like `Report`, but an idle leader also appends a no-op, so that the voters have a new op to acknowledge.
    Probe = u32::from_be_bytes(*b"ack!"),
}

impl ProgressQuery {
    /// Marks a nonce, keeping its lower half.
    pub(crate) fn mark(self, nonce: u64) -> u64 {
        ((self as u64) << 32) | (nonce & u64::from(u32::MAX))
    }

    pub(crate) fn from_nonce(nonce: u64) -> Option<Self> {
        [Self::Report, Self::Probe].into_iter().find(|query| query.mark(nonce) == nonce)
    }
}

/// The last op that each voter has acknowledged to the leader in its current incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProgressReport {
    last_op: OpNumber,
    /// Distance from `last_op`, for the voters that are behind.
    unacked: BTreeMap<u8, u64>,
}

impl ProgressReport {
    pub(crate) fn new(last_op: OpNumber, unacked: BTreeMap<u8, u64>) -> Self {
        Self { last_op, unacked }
    }

    /// Returns the voters that have not acknowledged `op`.
    pub(crate) fn behind(&self, op: OpNumber) -> impl Iterator<Item = ReplicaId> {
        let behind = self.unacked.iter().filter(move |(_, ops)| self.last_op.0.saturating_sub(**ops) < op.0);
        behind.map(|(voter, _)| ReplicaId(*voter))
    }
}
