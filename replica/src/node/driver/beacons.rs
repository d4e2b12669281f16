//! Exchanges the beacons of [`Reachability`](crate::node::reachability::Reachability).

use electrode::types::ReplicaSet;

use super::{Driver, send_to};

impl Driver {
    pub(super) fn poll_beacons(&mut self) -> electrode::Result<()> {
        let (now, reachability) = (self.timer.start_ns, &mut self.reachability);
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
        let Self { endpoint, events, .. } = self;
        outgoing.iter().try_for_each(|(to, beacon)| send_to(endpoint, events, *to, &beacon.encode()))
    }

    /// Returns the other voters that a peer reaches and this member does not.
    pub(super) fn unreached_voters(&self) -> ReplicaSet {
        let voters = self.replica.voters().voters().intersection(self.peers);
        self.reachability.unreached(self.timer.start_ns).intersection(voters)
    }
}
