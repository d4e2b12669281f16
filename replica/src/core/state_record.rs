//! What a member remembers about its application's state across a restart (H2).

use electrode::types::OpNumber;
use serde::{Deserialize, Serialize};

use crate::wire::peer::StateReport;

/// The result of the last comparison of states.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateRecord {
    /// The state that a replay of the log has to reach. It is this member's own, or the one that it differs from.
    pub expected: Option<StateReport>,
    /// The op after which this member's state is known to differ.
    pub differs_at: Option<OpNumber>,
}

/// How two states after the same op relate.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    /// The versions differ, or only the hashes do, which can have a harmless cause.
    Inconclusive,
    /// The states are known to differ (H1).
    Different,
}

impl StateReport {
    /// Compares two states after the same op. With `hash_suffices`, no harmless cause can make their hashes differ.
    pub(crate) fn compare(&self, other: &Self, hash_suffices: bool) -> Comparison {
        match self.version == other.version {
            true if self.digest == other.digest => Comparison::Equal,
            true if hash_suffices || self.history != other.history => Comparison::Different,
            _ => Comparison::Inconclusive,
        }
    }
}
