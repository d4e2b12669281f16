//! Detects path MTU black holes: paths that drop large packets without an ICMP error, as misconfigured tunnels do.
//! A member sends a large and a small probe to each peer whose path may be affected.

use std::net::SocketAddr;

use crate::abi::{HEADER_BYTES, MEMBERS_MAX};
use crate::types::{ReplicaId, ReplicaSet};
use crate::{Endpoint, Result};

/// The payload size at the minimum MTU. IPv6 guarantees 1280 bytes, and nearly all IPv4 paths carry as much.
pub const MIN_MTU_PAYLOAD_BYTES: usize = 1280 - 40 - 8 - HEADER_BYTES;
/// Probe intervals. A black hole must be found before a leader without acknowledgements steps down.
const FAST_INTERVAL_NS: u64 = 100_000_000;
const SLOW_INTERVAL_NS: u64 = 500_000_000;
/// The MTU that the warning suggests trying first.
const SUGGESTED_MTU: usize = 1300;
/// A path is a black hole after this many rounds in which only the small probe gets a response.
const LOSS_THRESHOLD: u8 = 4;

/// The size of a probe. The discriminant is its value on the wire.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Probe {
    /// A payload of [`MIN_MTU_PAYLOAD_BYTES`].
    Small = 0,
    /// The largest payload that the caller sends.
    Large = 1,
}

impl Probe {
    /// Decodes the value on the wire.
    pub fn from_wire(value: u64) -> Option<Self> {
        [Self::Small, Self::Large].into_iter().find(|probe| *probe as u64 == value)
    }
}

/// The state of the paths to the peers.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct PathProber {
    /// Peers that are probed until they respond to a large probe.
    to_probe: ReplicaSet,
    /// Whether a peer was added to `to_probe` since the last round.
    has_new_target: bool,
    black_holes: ReplicaSet,
    probe_at: u64,
    /// Peers that responded in this round, by probe size.
    responded: [ReplicaSet; 2],
    losses: [u8; MEMBERS_MAX],
}

impl PathProber {
    /// Marks the paths to `members` for probing. Call this at startup and after a retransmission.
    pub fn schedule_probe(&mut self, members: ReplicaSet) {
        self.has_new_target |= !members.difference(self.to_probe).is_empty();
        self.to_probe = ReplicaSet::from_mask(self.to_probe.mask() | members.mask());
    }

    /// Forgets the members that are no longer among `peers`.
    pub fn retain(&mut self, peers: ReplicaSet) {
        (self.to_probe, self.black_holes) =
            (self.to_probe.intersection(peers), self.black_holes.intersection(peers));
    }

    /// Records the response to a probe.
    pub fn on_response(&mut self, from: ReplicaId, probe: Probe) {
        self.responded[probe as usize] = self.responded[probe as usize].with(from);
    }

    /// Peers behind a black hole.
    pub fn black_holes(&self) -> ReplicaSet {
        self.black_holes
    }

    /// Returns when the next probes are due.
    pub fn deadline(&self) -> Option<u64> {
        (!self.to_probe.is_empty()).then_some(self.probe_at)
    }

    /// Evaluates a round and starts the next. Returns the peers whose state has changed.
    fn next_round(&mut self, now: u64) -> ReplicaSet {
        let before = self.black_holes;
        let [small, large] = std::mem::take(&mut self.responded);
        self.to_probe = self.to_probe.difference(large);
        self.black_holes = self.black_holes.difference(large);
        large.iter().for_each(|member| self.losses[member.index()] = 0);
        for member in small.difference(large).iter() {
            let losses = &mut self.losses[member.index()];
            *losses = LOSS_THRESHOLD.min(*losses + 1);
            if *losses == LOSS_THRESHOLD {
                self.black_holes = self.black_holes.with(member);
            }
        }
        let has_new_target = std::mem::take(&mut self.has_new_target);
        let is_urgent = has_new_target || !small.difference(large).difference(before).is_empty();
        self.probe_at = now + if is_urgent { FAST_INTERVAL_NS } else { SLOW_INTERVAL_NS };
        ReplicaSet::from_mask(before.mask() ^ self.black_holes.mask())
    }

    /// Queues the probes that are due with `send`, and limits the packet size on the paths that need it.
    /// Returns the peers that have joined or left [`Self::black_holes`].
    pub fn poll(
        &mut self,
        endpoint: &mut Endpoint,
        now: u64,
        mut send: impl FnMut(&mut Endpoint, ReplicaId, Probe) -> Result<()>,
    ) -> Result<ReplicaSet> {
        if self.deadline().is_none_or(|at| at > now) {
            return Ok(ReplicaSet::EMPTY);
        }
        let changed = self.next_round(now);
        // Lift the size limits while probing, because the large probe must not be fragmented.
        endpoint.flush()?;
        endpoint.set_mtu_black_holes(ReplicaSet::EMPTY, 0);
        // The large probe goes first, because a member with many requests drops the last ones.
        for probe in [Probe::Large, Probe::Small] {
            self.to_probe.iter().try_for_each(|member| send(endpoint, member, probe))?;
            // Flush each probe separately. Otherwise GSO would combine the two, and both would be lost.
            endpoint.flush()?;
        }
        endpoint.set_mtu_black_holes(self.black_holes, MIN_MTU_PAYLOAD_BYTES);
        Ok(changed)
    }

    /// Returns the warning about a black hole on the path to the member `name`. If the group sends jumbo
    /// frames, `jumbo_bytes` is their payload size.
    pub fn warning(name: &str, address: SocketAddr, jumbo_bytes: Option<usize>) -> String {
        // The sizes of the IP and ICMP headers.
        let (ip, headers) = (address.ip(), if address.is_ipv4() { 28 } else { 48 });
        let advice = match jumbo_bytes {
            Some(bytes) => format!(
                "Check that every switch supports jumbo frames (`ping -M do -s {} {ip}`); if not, remove `mtu` \
                 from cluster.toml and set the hosts' interfaces to an MTU of 1500",
                bytes + HEADER_BYTES
            ),
            None => format!(
                "The path MTU is below this host's MTU. Find the largest size that arrives (start with \
                 `ping -M do -s {} {ip}`), add {headers} bytes, and set that MTU on the hosts' interfaces \
                 (`ip link set dev IF mtu {SUGGESTED_MTU}`)",
                SUGGESTED_MTU - headers
            ),
        };
        format!(
            "path MTU black hole: large packets are lost between this host and {name} at {address}. The group \
             continues with small packets, which is slower. {advice}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn black_hole_is_detected_when_only_small_probes_return() {
        let [peer1, peer2] = [1, 2].map(ReplicaId);
        let mut path_mtu = PathProber::default();
        assert_eq!(path_mtu.deadline(), None, "no probe is scheduled");
        path_mtu.schedule_probe(ReplicaSet::EMPTY.with(peer1).with(peer2));
        // Member 2 is unreachable.
        let next_round = |path_mtu: &mut PathProber, responses: &[Probe]| {
            responses.iter().for_each(|probe| path_mtu.on_response(peer1, *probe));
            path_mtu.next_round(0)
        };
        for _ in 0..2 {
            for _ in 1..LOSS_THRESHOLD {
                assert!(next_round(&mut path_mtu, &[Probe::Small]).is_empty());
            }
            assert!(
                next_round(&mut path_mtu, &[Probe::Small, Probe::Large]).is_empty(),
                "a large probe arrived"
            );
        }
        for _ in 1..LOSS_THRESHOLD {
            assert!(
                next_round(&mut path_mtu, &[Probe::Small]).is_empty()
                    && next_round(&mut path_mtu, &[]).is_empty()
            );
        }
        let peer1 = ReplicaSet::EMPTY.with(peer1);
        assert_eq!((next_round(&mut path_mtu, &[Probe::Small]), path_mtu.black_holes), (peer1, peer1));
        assert_eq!(
            (next_round(&mut path_mtu, &[Probe::Large]), path_mtu.black_holes),
            (peer1, ReplicaSet::EMPTY),
            "the path recovered"
        );
        assert_eq!(path_mtu.to_probe, ReplicaSet::EMPTY.with(peer2));
    }
}
