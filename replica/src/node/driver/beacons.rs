//! Exchanges the beacons of [`Reachability`].

use electrode::types::ReplicaSet;

use super::{Driver, send_to};
use crate::machine::StateMachine;
use crate::node::reachability::Reachability;
use crate::util::random_id;

impl<M: StateMachine> Driver<M> {
    pub(in crate::node) fn start_beacons(&mut self) {
        let mut reachability = Box::new(Reachability::new(random_id(), self.replica.config().second_ns()));
        reachability.set_addresses(self.addresses.advertised());
        self.reachability = Some(reachability);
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
        let mut outgoing = Vec::new();
        for (sender, beacon) in self.inbox.beacons.drain(..) {
            match sender {
                Some(member) if !self.peers.contains(member) => {}
                Some(member) => {
                    outgoing.extend(reachability.on_beacon(now, member, &beacon).map(|it| (member, it)))
                }
                // A member may have moved. Only DNS can tell (M11).
                None => self.reloader.request_lookups(),
            }
        }
        if reachability.is_due(now) {
            outgoing.extend(reachability.tick(now, self.peers));
        }
        let Self { endpoint, inbox, .. } = self;
        outgoing
            .iter()
            .try_for_each(|(to, beacon)| send_to(endpoint, &mut inbox.events, *to, &beacon.encode()))
    }

    /// Returns the other voters that a peer reaches and this member does not.
    pub(super) fn unreached_voters(&self) -> ReplicaSet {
        let voters = self.replica.voters().voters().intersection(self.peers);
        let unreached =
            self.reachability.as_ref().map(|reachability| reachability.unreached(self.timer.start_ns));
        unreached.unwrap_or(ReplicaSet::EMPTY).intersection(voters)
    }
}
