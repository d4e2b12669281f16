//! The incarnations of an endpoint whose caller has configured none (L20).
//!
//! Such an endpoint cannot know whether it has run before. It therefore takes a random incarnation, and expects of each
//! peer the first incarnation that it hears. A peer that restarts is then a stranger until the caller admits it.

use super::Endpoint;
use crate::config::EndpointConfig;
use crate::types::{ReplicaId, ReplicaSet};

#[derive(Debug, Default)]
pub(super) struct Incarnations {
    /// Whether this endpoint has chosen its own incarnation.
    pub is_random: bool,
    /// The peers whose next authentic packet decides which incarnation is expected.
    pub unheard: ReplicaSet,
}

impl Incarnations {
    /// Gives `config` a random incarnation if it has none.
    pub(super) fn complete(config: &mut EndpointConfig) -> Self {
        if config.incarnation != 0 {
            return Self::default();
        }
        // Peers with configured incarnations expect 1 at first, and must not take this start for that one.
        config.incarnation = getrandom::u32().expect("the operating system provides random bytes").max(2);
        let adopts = std::mem::take(&mut config.peer_incarnation) != 0;
        // This includes the members that are added later.
        Self { is_random: true, unheard: ReplicaSet::from_mask(if adopts { u32::MAX } else { 0 }) }
    }
}

impl Endpoint {
    /// Tells the kernel programs which incarnation of `peer` to accept. They pass the packets of an unheard peer to user space.
    pub(super) fn publish_incarnation(&mut self, peer: ReplicaId) {
        self.fast_path.expect_incarnation(peer, self.receiver.expected_incarnation(peer));
        if self.incarnations.unheard.contains(peer) {
            self.fast_path.divert(peer);
        }
    }

    /// Resets what is expected of a member that has just been added.
    pub(super) fn add_peer(&mut self, peer: ReplicaId) {
        match self.incarnations.unheard.contains(peer) {
            true => self.publish_incarnation(peer),
            false => self.expect_incarnation(peer, self.config.peer_incarnation),
        }
    }

    /// Handles the incarnation in an authentic packet from the address of `peer`.
    pub(super) fn adopt_incarnation(&mut self, peer: ReplicaId, incarnation: u32) {
        if self.incarnations.unheard.contains(peer) && incarnation != 0 {
            self.expect_incarnation(peer, incarnation);
        }
    }

    /// Records that an incarnation of `peer` has been chosen, which no packet may replace.
    pub(super) fn stop_adopting(&mut self, peer: ReplicaId) {
        self.incarnations.unheard = self.incarnations.unheard.without(peer);
    }
}
