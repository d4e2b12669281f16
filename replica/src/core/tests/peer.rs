//! Plays a peer's part of the handshake, for the tests of a single replica.

use super::*;
use crate::StateMachine;
use crate::wire::identity::{Expectation, Identity, Introduction, Phase, Step};
use crate::wire::info::{PeerInfo, Version};

impl<M: StateMachine> crate::core::Replica<M> {
    /// Returns the identity of a peer of this replica's cluster, which knows of no commit.
    pub(super) fn identity_of(&self, member: ReplicaId, incarnation: u32, storage_id: u32) -> Identity {
        let own = self.identity();
        let voters = Voters::initial(self.config().members);
        Identity {
            member,
            start_id: incarnation.into(),
            storage_id,
            is_replacement: is_replacement(storage_id),
            history: Default::default(),
            log: LogReport { state: LogState::Intact, view: View(0), last_op: op(0), voters },
            phase: Phase::Normal,
            ..own
        }
    }

    /// Returns the message with which a peer accepts this replica's current challenge.
    pub(super) fn introduction(&self, identity: Identity, expects: Option<Expectation>) -> PeerMessage {
        let (echo, info) = (self.peers[identity.member].challenge(&self.ctx), info());
        let step = Step::Second;
        PeerMessage::Introduction(
            Introduction {
                step,
                echo,
                challenge: 1,
                accepts: true,
                identity,
                info,
                expects,
                application: None,
            }
            .into(),
        )
    }

    /// Completes the handshake with a process of a peer.
    pub(crate) fn introduce(&mut self, now: u64, from: ReplicaId, incarnation: u32, storage_id: u32) {
        let introduction = self.introduction(self.identity_of(from, incarnation, storage_id), None);
        self.on_member_heard(now, from, incarnation);
        self.on_peer_message(now, from, incarnation, introduction);
    }
}

/// Returns the info of a peer that reports nothing but its release.
pub(super) fn info() -> PeerInfo {
    PeerInfo { supported: Version::LATEST, ..PeerInfo::default() }
}
