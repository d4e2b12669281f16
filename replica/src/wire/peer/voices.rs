//! What only members with a vote have to say, or to hear.

use super::{PeerMessage, Refusal};

impl PeerMessage {
    /// Whether it counts only by a member with a vote, and whether it is only for one.
    pub(crate) fn among_voters(&self) -> [bool; 2] {
        match self {
            // A removed member may know none of the current voters.
            Self::Refused { reason: Refusal::REMOVED | Refusal::REPEATED, .. } => [false; 2],
            Self::Suspect { .. }
            | Self::StartViewChange { .. }
            | Self::DoViewChange { .. }
            | Self::DoViewChangeAmong { .. } => [true; 2],
            Self::RecoveryResponse { .. }
            | Self::NotNormal { .. }
            | Self::LogReport { .. }
            | Self::Refused { .. } => [true, false],
            Self::Recovery { .. } => [false, true],
            _ => [false; 2],
        }
    }
}
