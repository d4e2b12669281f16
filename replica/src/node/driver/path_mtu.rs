//! Detects path MTU black holes: paths that drop large packets without an ICMP error, as misconfigured tunnels do.
//! A member sends a large and a small probe to each peer whose path may be affected.

use electrode::Endpoint;
use electrode::abi::{HEADER_BYTES, MEMBERS_MAX};
use electrode::types::{ReplicaId, ReplicaSet};

use super::events::Events;
use super::send_to;
use crate::client::session::MIN_MTU_PAYLOAD_BYTES;
use crate::core::{EventFields, Replica};
use crate::machine::StateMachine;
use crate::wire::message::encode_status_request;

/// Probe intervals. A black hole must be found before a leader without acknowledgements steps down.
const FAST_INTERVAL_NS: u64 = 100_000_000;
const SLOW_INTERVAL_NS: u64 = 500_000_000;
/// The MTU that the warning suggests trying first.
const SUGGESTED_MTU: usize = 1300;
/// A path is a black hole after this many rounds in which only the small probe gets a response.
const LOSS_THRESHOLD: u8 = 4;
/// Nonces of the probes.
const SMALL: u64 = 0;
const LARGE: u64 = 1;

/// The state of the paths to the peers.
#[derive(Debug, Default)]
pub(super) struct PathMtu {
    /// Peers that are probed until they respond to a large probe.
    to_probe: ReplicaSet,
    /// Whether a peer was added to `to_probe` since the last round.
    has_new_target: bool,
    black_holes: ReplicaSet,
    probe_at: u64,
    /// Peers that responded in this round, by nonce.
    responded: [ReplicaSet; 2],
    losses: [u8; MEMBERS_MAX],
}

impl PathMtu {
    /// Marks the paths to `members` for probing. The driver calls this at startup, when a view ends, and after a retransmission.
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
    pub fn on_response(&mut self, from: ReplicaId, nonce: u64) {
        if let SMALL | LARGE = nonce {
            let responded = &mut self.responded[nonce as usize];
            *responded = responded.with(from);
        }
    }

    /// Peers behind a black hole.
    pub fn black_holes(&self) -> ReplicaSet {
        self.black_holes
    }

    fn is_due(&self, now: u64) -> bool {
        now >= self.probe_at && !self.to_probe.is_empty()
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

    /// Sends the probes that are due, and limits the packet size on the paths that need it.
    pub fn poll(
        &mut self,
        endpoint: &mut Endpoint,
        replica: &Replica<impl StateMachine>,
        events: &mut Events,
        now: u64,
    ) -> electrode::Result<()> {
        // The simulated network has no MTU.
        if !self.is_due(now) || endpoint.choice().backend == "simulated" {
            return Ok(());
        }
        let changed = self.next_round(now);
        let black_holes = self.black_holes;
        for member in changed.iter() {
            let address = endpoint.members()[member.index()];
            let fields = EventFields::member(member).at(address);
            // The sizes of the IP and ICMP headers.
            let (ip, headers) = (address.ip(), if address.is_ipv4() { 28 } else { 48 });
            let config = replica.config();
            if black_holes.contains(member) && config.jumbo_bytes_max > config.payload_bytes_max {
                let text = format!(
                    "path MTU black hole: large packets are lost between this replica and replica \
                     {member} at {address}. The group continues with small packets, which is slower. \
                     Check that every switch supports jumbo frames (`ping -M do -s {} {ip}`); if not, \
                     remove `mtu` from cluster.toml and set the hosts' interfaces to an MTU of 1500",
                    config.jumbo_bytes_max + HEADER_BYTES,
                );
                events.warn_always(fields, &text);
            } else if black_holes.contains(member) {
                let text = format!(
                    "path MTU black hole: large packets are lost between this replica and replica \
                     {member} at {address}, because the path MTU is below this host's MTU. The group \
                     continues with small packets, which is slower. Find the largest size that arrives \
                     (start with `ping -M do -s {} {ip}`), add {headers} bytes, and set that MTU on the \
                     hosts' interfaces (`ip link set dev IF mtu {}`)",
                    SUGGESTED_MTU - headers,
                    SUGGESTED_MTU,
                );
                events.warn_always(fields, &text);
            } else {
                events.info_about(fields, &format!("large packets reach replica {member} again"));
            }
        }
        // Lift the size limits while probing, because the large probe must not be fragmented.
        endpoint.set_mtu_black_holes(ReplicaSet::EMPTY, 0);
        // The large probe goes first, because a member with many status requests drops the last ones.
        for (nonce, bytes) in [(LARGE, replica.datagram_bytes_max()), (SMALL, MIN_MTU_PAYLOAD_BYTES)] {
            let mut probe = Vec::new();
            encode_status_request(nonce, bytes, &mut probe);
            for member in self.to_probe.iter() {
                send_to(endpoint, events, member, &probe)?;
            }
            // Flush each probe separately. Otherwise GSO would combine the two, and both would be lost.
            endpoint.flush()?;
        }
        endpoint.set_mtu_black_holes(black_holes, MIN_MTU_PAYLOAD_BYTES);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn black_hole_is_detected_when_only_small_probes_return() {
        let [peer1, peer2] = [1, 2].map(ReplicaId);
        let mut path_mtu = PathMtu::default();
        assert!(!path_mtu.is_due(u64::MAX), "no probe is scheduled");
        path_mtu.schedule_probe(ReplicaSet::EMPTY.with(peer1).with(peer2));
        // Member 2 is unreachable.
        let next_round = |path_mtu: &mut PathMtu, responses: &[u64]| {
            responses.iter().for_each(|nonce| path_mtu.on_response(peer1, *nonce));
            path_mtu.next_round(0)
        };
        for _ in 0..2 {
            for _ in 1..LOSS_THRESHOLD {
                assert!(next_round(&mut path_mtu, &[SMALL]).is_empty());
            }
            assert!(next_round(&mut path_mtu, &[SMALL, LARGE]).is_empty(), "a large probe arrived");
        }
        for _ in 1..LOSS_THRESHOLD {
            assert!(
                next_round(&mut path_mtu, &[SMALL]).is_empty() && next_round(&mut path_mtu, &[]).is_empty()
            );
        }
        let peer1 = ReplicaSet::EMPTY.with(peer1);
        assert_eq!((next_round(&mut path_mtu, &[SMALL]), path_mtu.black_holes), (peer1, peer1));
        assert_eq!(
            (next_round(&mut path_mtu, &[LARGE]), path_mtu.black_holes),
            (peer1, ReplicaSet::EMPTY),
            "the path recovered"
        );
        assert_eq!(path_mtu.to_probe, ReplicaSet::EMPTY.with(peer2));
    }
}
