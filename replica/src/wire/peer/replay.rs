//! Decides which peer messages need replay protection.
//!
//! Datagrams can be duplicated, reordered or replayed, and their authentication tags stay valid. Most
//! messages are harmless then, because they stay true for the view, incarnation or nonce that they name. But
//! a replayed request would cause a much larger response, and a replayed heartbeat would hide a failure. Such
//! messages are accepted only once (U9), and their senders repeat them as needed. `paper-notes/safety.md` has
//! the table.

use super::PeerMessage;

impl PeerMessage {
    /// Returns whether the message is accepted only if it is the sender's newest.
    pub fn needs_replay_protection(&self) -> bool {
        // In standard terms, `Reach` is the path MTU, `Vow` a lease grant, `Place(s)` member addresses,
        // `Founding` the cluster ID (a request if `asks`), and `Trains` GSO support. `Met` and `Remembers` detect rollbacks.
        match self {
            Self::Suspect { .. }
            | Self::StartViewChange { .. }
            | Self::Fetching { .. }
            | Self::StartView { .. }
            | Self::AskStartView { .. }
            | Self::Recovery { .. }
            | Self::NotNormal { .. }
            | Self::LogReport { .. }
            | Self::SyncedLogReport { .. }
            | Self::Sync { .. }
            | Self::Synced { .. }
            | Self::AutoRecovery(_)
            | Self::NeedPrepares { .. }
            | Self::Backlog { .. }
            | Self::Room { .. }
            | Self::LogLow { .. }
            | Self::FeatureLevel { .. }
            | Self::Nack { .. }
            | Self::GetState { .. }
            | Self::GetSnapshot { .. }
            | Self::GetSnapshotRange { .. }
            | Self::AskFingerprint { .. }
            | Self::CheckState { .. }
            | Self::StateReport(_)
            | Self::Info(_)
            | Self::Identity(_)
            | Self::Host { .. }
            | Self::Reach { .. }
            | Self::Vow { .. }
            | Self::Places { .. }
            | Self::Founding { asks: true, .. } => true,
            // An empty chunk is a keepalive.
            Self::SnapshotChunk { total_bytes, .. } => *total_bytes == 0,
            Self::Hello { .. }
            | Self::Welcome { .. }
            | Self::Refused { .. }
            | Self::Stable { .. }
            | Self::DoViewChange { .. }
            | Self::DoViewChangeAmong { .. }
            | Self::RecoveryResponse { .. }
            | Self::NewState { .. }
            | Self::StateGone { .. }
            | Self::Fingerprint { .. }
            | Self::Met { .. }
            | Self::Remembers { .. }
            | Self::Voters { .. }
            | Self::Place(_)
            | Self::Trains
            | Self::Stopped
            | Self::Challenge { .. }
            | Self::Introduction(_)
            | Self::Founding { asks: false, .. } => false,
        }
    }
}
