//! Tracks which members this one reaches. It has no I/O and no clock.
//!
//! Followers do not talk to each other until the leader fails, so without this check a broken path between them would
//! show only then. Every member sends every other a [`Beacon`] several times per second. A beacon that echoes a recent
//! nonce confirms the path in both directions.
//!
//! A beacon never changes an address, because a copy of a member can send the same beacons as the member (M11).

use std::net::{Ipv4Addr, SocketAddr};

use electrode::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};

use crate::wire::beacon::Beacon;

/// The number of beacons per second. The following times are multiples of their interval.
const RATE: u64 = 4;
/// After this silence, a member is no longer reported to peers.
const SILENT: u64 = 3;
/// After this silence, a member is not reached. It is longer than `SILENT`, so that peers stop reporting a failed member first.
const TIMEOUT: u64 = 8;
/// A member is reported to peers only after this time, in which they can reach it too.
const STEADY: u64 = 4;
const ECHO_AGE_MAX: u64 = 12;
/// Two responses confirm the path for both sides.
const RESPONSES: u8 = 2;
/// Beacons name no address, so that a member of release 0.1.3 cannot learn one from them.
const NO_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

#[derive(Clone, Debug, Default)]
struct Peer {
    /// The address in use, if one is known.
    address: Option<SocketAddr>,
    /// When the current series of confirmations began, and the latest one.
    confirmed: Option<(u64, u64)>,
    nonce: u64,
    /// The members that it reaches, if it is reached itself.
    reports: ReplicaSet,
}

impl Peer {
    fn is_confirmed_within(&self, now: u64, ns: u64) -> bool {
        self.confirmed.is_some_and(|(_, at)| now.saturating_sub(at) < ns)
    }
}

#[derive(Debug)]
pub(super) struct Reachability {
    interval_ns: u64,
    /// A nonce is the time plus this random number.
    nonce_offset: u64,
    send_at: u64,
    peers: [Peer; MEMBERS_MAX],
}

impl Reachability {
    /// `second_ns` is shorter in a simulation.
    pub(crate) fn new(random: u64, second_ns: u64) -> Self {
        Self { interval_ns: second_ns / RATE, nonce_offset: random, send_at: 0, peers: Default::default() }
    }

    /// Sets the addresses in use, which are unspecified if unknown. The path to a new address is tested at once.
    pub(crate) fn set_addresses(&mut self, addresses: &[SocketAddr]) {
        for (peer, address) in self.peers.iter_mut().zip(addresses) {
            let address = Some(*address).filter(|address| !address.ip().is_unspecified());
            if peer.address != address {
                (*peer, self.send_at) = (Peer { address, ..Peer::default() }, 0);
            }
        }
    }

    pub(crate) fn is_due(&self, now: u64) -> bool {
        now >= self.send_at
    }

    /// Returns the periodic beacons for `members`.
    pub(crate) fn tick(&mut self, now: u64, members: ReplicaSet) -> Vec<(ReplicaId, Beacon)> {
        self.send_at = now + self.interval_ns;
        let (addressed, responding) = (self.matching(|peer| peer.address.is_some()), self.responding(now));
        let beacon = |member: ReplicaId| {
            let responses = if responding.contains(member) { 0 } else { RESPONSES };
            (member, self.beacon(now, self.peers[member.index()].nonce, responses))
        };
        members.intersection(addressed).iter().map(beacon).collect()
    }

    fn beacon(&self, now: u64, echo: u64, responses: u8) -> Beacon {
        let is_steady =
            |peer: &Peer| peer.confirmed.is_some_and(|(since, _)| now >= since + STEADY * self.interval_ns);
        let steady = self.matching(is_steady).intersection(self.responding(now));
        let peers = steady.iter().map(|member| (member, NO_ADDRESS)).collect();
        Beacon { address: NO_ADDRESS, nonce: now.wrapping_add(self.nonce_offset), echo, responses, peers }
    }

    /// Handles a beacon from the address in use for `member`, and returns the response.
    pub(crate) fn on_beacon(&mut self, now: u64, member: ReplicaId, beacon: &Beacon) -> Option<Beacon> {
        let peer = self.peers.get_mut(member.index())?;
        if now.wrapping_add(self.nonce_offset).wrapping_sub(beacon.echo) <= ECHO_AGE_MAX * self.interval_ns {
            let continues = peer.is_confirmed_within(now, SILENT * self.interval_ns);
            let since = peer.confirmed.filter(|_| continues).map_or(now, |(since, _)| since);
            (peer.confirmed, peer.reports) =
                (Some((since, now)), beacon.peers.iter().map(|(id, _)| *id).collect());
        }
        peer.nonce = beacon.nonce;
        let responses = beacon.responses.min(RESPONSES).checked_sub(1)?;
        Some(self.beacon(now, beacon.nonce, responses))
    }

    fn matching(&self, matches: impl Fn(&Peer) -> bool) -> ReplicaSet {
        (0..).map(ReplicaId).zip(&self.peers).filter(|(_, peer)| matches(peer)).map(|(id, _)| id).collect()
    }

    /// Returns the members that have confirmed one of the last few beacons.
    pub(crate) fn responding(&self, now: u64) -> ReplicaSet {
        self.matching(|peer| peer.is_confirmed_within(now, SILENT * self.interval_ns))
    }

    pub(crate) fn reached(&self, now: u64) -> ReplicaSet {
        self.matching(|peer| peer.is_confirmed_within(now, TIMEOUT * self.interval_ns))
    }

    /// Returns the members that a peer reaches and this one does not, possibly including itself. Those that are down
    /// or run an older release are not among them.
    pub(crate) fn unreached(&self, now: u64) -> ReplicaSet {
        let reported = self.responding(now).iter().flat_map(|peer| self.peers[peer.index()].reports.iter());
        reported.collect::<ReplicaSet>().difference(self.reached(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP_NS: u64 = 50_000_000;

    fn host(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 7100).into()
    }

    struct Network {
        members: [Reachability; 3],
        now: u64,
        /// The pairs of members that cannot exchange packets.
        cuts: Vec<[usize; 2]>,
    }

    impl Network {
        fn new() -> Self {
            let mut members = [1, 2, 3].map(|number| Reachability::new(number << 50, 1_000_000_000));
            members.iter_mut().for_each(|member| member.set_addresses(&[0, 1, 2].map(host)));
            let mut network = Self { members, now: 1 << 40, cuts: Vec::new() };
            network.run(3000);
            network
        }

        fn deliver(&mut self, from: usize, to: usize, beacon: &Beacon) {
            if !self.cuts.contains(&[to.min(from), to.max(from)]) {
                let response = self.members[to].on_beacon(self.now, ReplicaId(from as u8), beacon);
                response.iter().for_each(|response| self.deliver(to, from, response));
            }
        }

        /// Returns the members that each one has failed to reach at any time.
        fn run(&mut self, ms: u64) -> [u32; 3] {
            let mut unreached = [0; 3];
            for _ in 0..ms * 1_000_000 / STEP_NS {
                self.now += STEP_NS;
                for (id, unreached) in unreached.iter_mut().enumerate() {
                    let others = ReplicaSet::all(3).without(ReplicaId(id as u8));
                    if self.members[id].is_due(self.now) {
                        let outgoing = self.members[id].tick(self.now, others);
                        outgoing.iter().for_each(|(to, beacon)| self.deliver(id, to.index(), beacon));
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
    fn a_confirmation_does_not_carry_over_to_another_address() {
        let Network { members: [mut member, ..], now, .. } = Network::new();
        assert_eq!(member.reached(now).mask(), 0b110);
        member.set_addresses(&[0, 9, 2].map(host));
        assert_eq!(member.reached(now).mask(), 0b100);
        assert!(member.is_due(now));
    }
}
