//! Exchanges the beacons of [`Reachability`], and applies the addresses that they confirm.

use std::net::SocketAddr;

use electrode::types::{ReplicaId, ReplicaSet};

use super::Driver;
use crate::machine::StateMachine;
use crate::node::reachability::Reachability;
use crate::util::random_id;
use crate::wire::beacon::Beacon;

/// A received beacon with its sender, and whether it came from that member's address in use.
pub(super) type Received = ((ReplicaId, SocketAddr), bool, Beacon);

impl<M: StateMachine> Driver<M> {
    /// Starts to exchange beacons. `last_addresses` are where members were before this start.
    pub(in crate::node) fn start_beacons(&mut self, last_addresses: &[(ReplicaId, SocketAddr)]) {
        self.reachability =
            Some(Box::new(Reachability::new(self.endpoint.local_addr(), random_id(), last_addresses)));
    }

    pub(super) fn poll_beacons(&mut self) -> electrode::Result<()> {
        let now = self.timer.start_ns;
        let Some(reachability) = &mut self.reachability else {
            self.inbox.beacons.clear();
            return Ok(());
        };
        if !reachability.is_due(now) && self.inbox.beacons.is_empty() {
            return Ok(());
        }
        let named = self.reloader.named_members().intersection(self.peers);
        reachability.movable = if self.reloader.has_keys() { named } else { ReplicaSet::EMPTY };
        let received = self.inbox.beacons.drain(..).filter(|((member, _), ..)| self.peers.contains(*member));
        let mut outgoing: Vec<_> = received
            .filter_map(|(sender, is_expected, beacon)| {
                reachability.on_beacon(now, sender, is_expected, beacon)
            })
            .collect();
        if reachability.is_due(now) {
            outgoing.extend(reachability.tick(now, self.peers, self.addresses.advertised()));
        }
        let confirmed = reachability.confirmed_addresses(now);
        self.set_confirmed_addresses(confirmed);
        outgoing.into_iter().try_for_each(|(member, to, beacon)| {
            self.endpoint.send_to_member_at(member, to, &beacon.encode())
        })
    }

    /// Returns the other voters that a peer reaches and this member does not.
    pub(super) fn unreached_voters(&self) -> ReplicaSet {
        let voters = self.replica.voters().voters().intersection(self.peers);
        let unreached =
            self.reachability.as_ref().map(|reachability| reachability.unreached(self.timer.start_ns));
        unreached.unwrap_or(ReplicaSet::EMPTY).intersection(voters)
    }
}
