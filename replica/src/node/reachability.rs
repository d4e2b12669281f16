//! Tracks which members this one reaches, and finds those that have moved. It has no I/O and no clock.
//!
//! Followers do not talk to each other until the leader fails, so without this check a broken path between them would
//! show only then. Every member sends every other a [`Beacon`] several times per second. A beacon that echoes a recent
//! nonce confirms the path in both directions.
//!
//! In a group with keys, a member that is configured by host name may also be confirmed at a new address. Beacons for a silent member go to its last
//! confirmed address and to those that peers report, too. That cannot affect safety, because an address decides only
//! where packets go, and the handshake admits a member (D18).

use std::net::SocketAddr;

use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};

use crate::wire::beacon::Beacon;

const INTERVAL_NS: u64 = 250_000_000;
/// After this silence, a member is no longer reported to peers, and may be found at another address.
const SILENT_NS: u64 = 3 * INTERVAL_NS;
/// After this silence, a member is not reached. It is longer than `SILENT_NS`, so that peers stop reporting a failed member first.
const TIMEOUT_NS: u64 = 8 * INTERVAL_NS;
/// A member is reported to peers only after this time, in which they can reach it too.
const STEADY_NS: u64 = 4 * INTERVAL_NS;
const ECHO_AGE_NS_MAX: u64 = 3_000_000_000;
/// Two responses confirm the path for both sides.
const RESPONSES: u8 = 2;

#[derive(Clone, Debug, Default)]
struct Peer {
    /// Where it was last confirmed, possibly before this start.
    address: Option<SocketAddr>,
    /// When the current series of confirmations began, and the latest one.
    confirmed: Option<(u64, u64)>,
    nonce: u64,
    /// The members that it reaches, if it is reached itself.
    reports: Vec<(ReplicaId, SocketAddr)>,
}

impl Peer {
    fn is_confirmed_within(&self, now: u64, ns: u64) -> bool {
        self.confirmed.is_some_and(|(_, at)| now.saturating_sub(at) < ns)
    }
}

/// A beacon for a member, and the address to send it to.
pub(super) type Outgoing = (ReplicaId, SocketAddr, Beacon);

#[derive(Debug)]
pub(super) struct Reachability {
    bound: SocketAddr,
    /// A nonce is the time plus this random number.
    nonce_offset: u64,
    send_at: u64,
    peers: [Peer; MEMBERS_MAX],
    /// The members whose address may change.
    pub movable: ReplicaSet,
}

impl Reachability {
    /// `last_addresses` are where members were before this start.
    pub fn new(bound: SocketAddr, random: u64, last_addresses: &[(ReplicaId, SocketAddr)]) -> Self {
        let mut peers: [Peer; MEMBERS_MAX] = Default::default();
        last_addresses.iter().for_each(|(member, address)| peers[member.index()].address = Some(*address));
        Self { bound, nonce_offset: random, send_at: 0, peers, movable: ReplicaSet::EMPTY }
    }

    pub fn is_due(&self, now: u64) -> bool {
        now >= self.send_at
    }

    /// Returns the periodic beacons for `members`. `addresses` are those in use, and are unspecified if unknown.
    pub fn tick(&mut self, now: u64, members: ReplicaSet, addresses: &[SocketAddr]) -> Vec<Outgoing> {
        self.send_at = now + INTERVAL_NS;
        let mut outgoing = Vec::new();
        for (member, current) in (0..).map(ReplicaId).zip(addresses).filter(|(id, _)| members.contains(*id)) {
            let peer = &self.peers[member.index()];
            let is_silent = !peer.is_confirmed_within(now, SILENT_NS);
            let mut targets = vec![*current];
            if is_silent && self.movable.contains(member) {
                let reported = self.reports(now).filter(|(id, _)| *id == member).map(|(_, address)| address);
                targets.extend(reported.chain(peer.address));
                targets.sort_unstable();
                targets.dedup();
            }
            let beacon = self.beacon(now, peer.nonce, if is_silent { RESPONSES } else { 0 });
            targets.retain(|to| !to.ip().is_unspecified() && to.is_ipv4() == self.bound.is_ipv4());
            outgoing.extend(targets.into_iter().map(|to| (member, to, beacon.clone())));
        }
        outgoing
    }

    fn beacon(&self, now: u64, echo: u64, responses: u8) -> Beacon {
        let is_steady = |peer: &Peer| {
            peer.is_confirmed_within(now, SILENT_NS)
                && peer.confirmed.is_some_and(|(since, _)| now >= since + STEADY_NS)
        };
        let peers = (0..).map(ReplicaId).zip(&self.peers).filter(|(_, peer)| is_steady(peer));
        let peers = peers.filter_map(|(id, peer)| Some((id, peer.address?))).collect();
        Beacon { address: self.bound, nonce: now.wrapping_add(self.nonce_offset), echo, responses, peers }
    }

    /// Handles a beacon, and returns the response. `is_expected` is false if `from` is not the member's address in use.
    pub fn on_beacon(
        &mut self,
        now: u64,
        (member, from): (ReplicaId, SocketAddr),
        is_expected: bool,
        beacon: Beacon,
    ) -> Option<Outgoing> {
        let peer = self.peers.get_mut(member.index())?;
        // The key does not cover the source address, so a copy of a beacon could come from anywhere.
        let is_own_address = (from.ip(), from.port()) == (beacon.address.ip(), beacon.address.port());
        let has_moved =
            self.movable.contains(member) && is_own_address && !peer.is_confirmed_within(now, SILENT_NS);
        if !is_expected && !has_moved {
            return None;
        }
        if now.wrapping_add(self.nonce_offset).wrapping_sub(beacon.echo) <= ECHO_AGE_NS_MAX {
            let continues = peer.address == Some(from) && peer.is_confirmed_within(now, SILENT_NS);
            let since = peer.confirmed.filter(|_| continues).map_or(now, |(since, _)| since);
            (peer.address, peer.confirmed, peer.reports) = (Some(from), Some((since, now)), beacon.peers);
        }
        peer.nonce = beacon.nonce;
        let responses = beacon.responses.min(RESPONSES).checked_sub(1)?;
        Some((member, from, self.beacon(now, beacon.nonce, responses)))
    }

    fn reached(&self, now: u64) -> impl Iterator<Item = (ReplicaId, &Peer)> {
        (0..)
            .map(ReplicaId)
            .zip(&self.peers)
            .filter(move |(_, peer)| peer.is_confirmed_within(now, TIMEOUT_NS))
    }

    fn reports(&self, now: u64) -> impl Iterator<Item = (ReplicaId, SocketAddr)> {
        let current = self.peers.iter().filter(move |peer| peer.is_confirmed_within(now, SILENT_NS));
        current.flat_map(|peer| peer.reports.iter().copied())
    }

    /// Returns the members that a peer reaches and this one does not, possibly including itself. Those that are down
    /// or run an older release are not among them.
    pub fn unreached(&self, now: u64) -> ReplicaSet {
        let reported: ReplicaSet = self.reports(now).map(|(id, _)| id).collect();
        reported.difference(self.reached(now).map(|(id, _)| id).collect())
    }

    /// Returns the addresses at which the movable members are reached. They take precedence over DNS. If a member has
    /// taken over the address of another, only the later confirmation counts.
    pub fn confirmed_addresses(&self, now: u64) -> Vec<(ReplicaId, SocketAddr)> {
        let latest = |peer: &Peer| peer.confirmed.map(|(_, at)| at);
        let is_replaced = |peer: &Peer| {
            self.peers.iter().any(|other| other.address == peer.address && latest(other) > latest(peer))
        };
        let current = self.reached(now).filter(|(id, peer)| self.movable.contains(*id) && !is_replaced(peer));
        current.filter_map(|(id, peer)| Some((id, peer.address?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP_NS: u64 = 50_000_000;

    fn host(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 7100).into()
    }

    /// Three members, whose DNS always returns hosts 0 to 2.
    struct Network {
        members: [Reachability; 3],
        now: u64,
        /// The pairs of members that cannot exchange packets.
        cuts: Vec<[usize; 2]>,
    }

    impl Network {
        fn new() -> Self {
            let mut network =
                Self { members: [0, 1, 2].map(|id| Self::member(id, &[])), now: 1 << 40, cuts: Vec::new() };
            network.run(3000);
            network
        }

        fn member(number: u8, last_addresses: &[(ReplicaId, SocketAddr)]) -> Reachability {
            let member = Reachability::new(host(number), u64::from(number + 1) << 50, last_addresses);
            Reachability { movable: ReplicaSet::all(3), ..member }
        }

        fn addresses(&self, id: usize) -> [SocketAddr; 3] {
            let mut addresses = [0, 1, 2].map(host);
            let confirmed = self.members[id].confirmed_addresses(self.now);
            confirmed.into_iter().for_each(|(member, address)| addresses[member.index()] = address);
            addresses
        }

        fn deliver(&mut self, sender: usize, (member, to, beacon): Outgoing) {
            let (id, from) = (member.index(), self.members[sender].bound);
            if self.members[id].bound == to && !self.cuts.contains(&[id.min(sender), id.max(sender)]) {
                let is_expected = self.addresses(id)[sender] == from;
                let response = self.members[id].on_beacon(
                    self.now,
                    (ReplicaId(sender as u8), from),
                    is_expected,
                    beacon,
                );
                response.into_iter().for_each(|response| self.deliver(id, response));
            }
        }

        /// Returns the members that each one has failed to reach at any time.
        fn run(&mut self, ms: u64) -> [u32; 3] {
            let mut unreached = [0; 3];
            for _ in 0..ms * 1_000_000 / STEP_NS {
                self.now += STEP_NS;
                for (id, unreached) in unreached.iter_mut().enumerate() {
                    let (others, addresses) =
                        (ReplicaSet::all(3).without(ReplicaId(id as u8)), self.addresses(id));
                    if self.members[id].is_due(self.now) {
                        let outgoing = self.members[id].tick(self.now, others, &addresses);
                        outgoing.into_iter().for_each(|outgoing| self.deliver(id, outgoing));
                    }
                    *unreached |= self.members[id].unreached(self.now).intersection(others).mask();
                }
            }
            unreached
        }
    }

    #[test]
    fn only_a_broken_path_is_reported() {
        let mut network = Network::new();
        network.cuts = vec![[0, 2], [1, 2]];
        assert_eq!(network.run(5000), [0; 3], "member 2 is down");
        network.cuts.clear();
        assert_eq!(network.run(5000), [0; 3], "member 2 returns");
        network.cuts = vec![[1, 2]];
        assert_eq!(network.run(5000), [0, 0b100, 0b010]);
        network.cuts.clear();
        network.run(500);
        assert_eq!(network.run(500), [0; 3]);
    }

    #[test]
    fn members_follow_a_rolling_update_without_dns() {
        let mut network = Network::new();
        for id in [2, 1, 0] {
            // The last one has saved only one of its peers' addresses, and learns the other from that peer.
            let saved = network.members[id].confirmed_addresses(network.now);
            network.members[id] = Network::member(10 + id as u8, &saved[..1]);
            network.run(3000);
        }
        for (id, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            assert_eq!(network.addresses(id)[other], host(10 + other as u8), "{id} looks for {other}");
        }
    }

    #[test]
    fn a_copied_beacon_moves_no_member() {
        let mut network = Network::new();
        let (now, sender) = (network.now, ReplicaId(1));
        let beacon = network.members[1].beacon(now, network.members[1].peers[0].nonce, 0);
        let mut deliver = |now, from, beacon| {
            network.members[0].on_beacon(now, (sender, from), false, beacon);
            network.members[0].peers[1].address
        };
        let moved = Beacon { address: host(9), ..beacon.clone() };
        assert_eq!(deliver(now, host(9), moved.clone()), Some(host(1)), "it still responds at its address");
        assert_eq!(deliver(now + SILENT_NS, host(9), beacon), Some(host(1)), "the source is another");
        assert_eq!(
            deliver(now + 2 * ECHO_AGE_NS_MAX, host(9), moved.clone()),
            Some(host(1)),
            "the echo is old"
        );
        assert_eq!(deliver(now + SILENT_NS, host(9), moved), Some(host(9)));
    }
}
