//! Detects path MTU black holes: paths that drop large packets without an ICMP error, as misconfigured tunnels do.
//! A member sends a large and a small probe to each peer whose path is suspect.

use electrode::Endpoint;
use electrode::abi::{HEADER_BYTES, MEMBERS_MAX};
use electrode::types::{ReplicaId, ReplicaSet};

use super::events::Events;
use super::send_to;
use crate::client::session::SHORT_BYTES;
use crate::core::{About, Replica};
use crate::machine::StateMachine;
use crate::wire::message::encode_status_request;

/// Probe intervals. A black hole must be found before a leader without acknowledgements steps down.
const SOON_NS: u64 = 100_000_000;
const PAUSE_NS: u64 = 500_000_000;
/// What an operator may try first.
const FIRST_MTU: usize = 1300;
/// A path is a black hole after this many rounds in which only the small probe gets a response.
const LOSSES: u8 = 4;
/// Nonces of the probes.
const SHORT: u64 = 0;
const LONG: u64 = 1;

/// The state of the paths to the peers.
#[derive(Debug, Default)]
pub(super) struct PathMtu {
    /// Peers that have not responded to a large probe since they became suspect.
    doubted: ReplicaSet,
    /// Whether a peer became suspect since the last round.
    is_news: bool,
    narrow: ReplicaSet,
    ask_at: u64,
    /// Peers that responded in this round, by nonce.
    heard: [ReplicaSet; 2],
    losses: [u8; MEMBERS_MAX],
}

impl PathMtu {
    /// Schedules probes: at startup, when a view ends, and after a retransmission.
    pub fn doubt(&mut self, members: ReplicaSet) {
        self.is_news |= !members.difference(self.doubted).is_empty();
        self.doubted = ReplicaSet::from_mask(self.doubted.mask() | members.mask());
    }

    /// Forgets the members that are no longer among `peers`.
    pub fn retain(&mut self, peers: ReplicaSet) {
        (self.doubted, self.narrow) = (self.doubted.intersection(peers), self.narrow.intersection(peers));
    }

    /// Records the response to a probe.
    pub fn hear(&mut self, from: ReplicaId, nonce: u64) {
        if let SHORT | LONG = nonce {
            let heard = &mut self.heard[nonce as usize];
            *heard = heard.with(from);
        }
    }

    /// Peers behind a black hole.
    pub fn narrow(&self) -> ReplicaSet {
        self.narrow
    }

    fn is_due(&self, now: u64) -> bool {
        now >= self.ask_at && !self.doubted.is_empty()
    }

    /// Evaluates a round and starts the next. Returns the peers whose state has changed.
    fn turn(&mut self, now: u64) -> ReplicaSet {
        let before = self.narrow;
        let [short, long] = std::mem::take(&mut self.heard);
        self.doubted = self.doubted.difference(long);
        self.narrow = self.narrow.difference(long);
        long.iter().for_each(|member| self.losses[member.index()] = 0);
        for member in short.difference(long).iter() {
            let losses = &mut self.losses[member.index()];
            *losses = LOSSES.min(*losses + 1);
            if *losses == LOSSES {
                self.narrow = self.narrow.with(member);
            }
        }
        let is_news = std::mem::take(&mut self.is_news);
        let is_urgent = is_news || !short.difference(long).difference(before).is_empty();
        self.ask_at = now + if is_urgent { SOON_NS } else { PAUSE_NS };
        ReplicaSet::from_mask(before.mask() ^ self.narrow.mask())
    }

    /// Sends the probes that are due, and limits the packet size on the paths that need it.
    pub fn poll(
        &mut self,
        endpoint: &mut Endpoint,
        replica: &Replica<impl StateMachine>,
        events: &mut Events,
        now: u64,
    ) -> electrode::Result<()> {
        // A simulated network has no length.
        if !self.is_due(now) || endpoint.choice().backend == "simulated" {
            return Ok(());
        }
        let changed = self.turn(now);
        let narrow = self.narrow;
        for member in changed.iter() {
            let address = endpoint.members()[member.index()];
            let about = About::member(member).at(address);
            // Of IP and ICMP.
            let (ip, headers) = (address.ip(), if address.is_ipv4() { 28 } else { 48 });
            let config = replica.config();
            if narrow.contains(member) && config.jumbo_bytes_max > config.payload_bytes_max {
                let text = format!(
                    "path MTU black hole: large packets are lost between this replica and replica \
                     {member} at {address}. The group continues with small packets, which is slower. \
                     Check that every switch supports jumbo frames (`ping -M do -s {} {ip}`); if not, \
                     remove `mtu` from cluster.toml and set the hosts' interfaces to an MTU of 1500",
                    config.jumbo_bytes_max + HEADER_BYTES,
                );
                events.warn_always(about, &text);
            } else if narrow.contains(member) {
                let text = format!(
                    "path MTU black hole: large packets are lost between this replica and replica \
                     {member} at {address}, because the path MTU is below this host's MTU. The group \
                     continues with small packets, which is slower. Find the largest size that arrives \
                     (start with `ping -M do -s {} {ip}`), add {headers} bytes, and set that MTU on the \
                     hosts' interfaces (`ip link set dev IF mtu {}`)",
                    FIRST_MTU - headers,
                    FIRST_MTU,
                );
                events.warn_always(about, &text);
            } else {
                events.say(about, &format!("large packets reach replica {member} again"));
            }
        }
        // The probe itself must not go in pieces.
        endpoint.set_narrow(ReplicaSet::EMPTY, 0);
        // The long one first: a member that is asked by many at once leaves the last ones out.
        for (nonce, bytes) in [(LONG, replica.datagram_bytes_max()), (SHORT, SHORT_BYTES)] {
            let mut probe = Vec::new();
            encode_status_request(nonce, bytes, &mut probe);
            for member in self.doubted.iter() {
                send_to(endpoint, events, member, &probe)?;
            }
            // Otherwise the two would travel joined, and be lost together.
            endpoint.flush()?;
        }
        endpoint.set_narrow(narrow, SHORT_BYTES);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_is_narrow_if_only_short_probes_are_answered() {
        let [one, two] = [1, 2].map(ReplicaId);
        let mut path_mtu = PathMtu::default();
        assert!(!path_mtu.is_due(u64::MAX), "nobody doubts");
        path_mtu.doubt(ReplicaSet::EMPTY.with(one).with(two));
        // Member 2 is silent.
        let turn = |path_mtu: &mut PathMtu, answered: &[u64]| {
            answered.iter().for_each(|nonce| path_mtu.hear(one, *nonce));
            path_mtu.turn(0)
        };
        for _ in 0..2 {
            for _ in 1..LOSSES {
                assert!(turn(&mut path_mtu, &[SHORT]).is_empty());
            }
            assert!(turn(&mut path_mtu, &[SHORT, LONG]).is_empty(), "one got through");
        }
        for _ in 1..LOSSES {
            assert!(turn(&mut path_mtu, &[SHORT]).is_empty() && turn(&mut path_mtu, &[]).is_empty());
        }
        let one = ReplicaSet::EMPTY.with(one);
        assert_eq!((turn(&mut path_mtu, &[SHORT]), path_mtu.narrow), (one, one));
        assert_eq!((turn(&mut path_mtu, &[LONG]), path_mtu.narrow), (one, ReplicaSet::EMPTY), "it is mended");
        assert_eq!(path_mtu.doubted, ReplicaSet::EMPTY.with(two));
    }
}
