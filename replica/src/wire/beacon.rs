//! The beacon, with which two members confirm that they reach each other.

use std::net::SocketAddr;

use electrode::MEMBERS_MAX;
use electrode::types::ReplicaId;
use serde::{Deserialize, Serialize};

use super::fields::at_most;
use super::message::TAG_BEACON as TAG;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beacon {
    /// Unused, like the addresses in `peers`, but part of the encoding.
    pub address: SocketAddr,
    pub nonce: u64,
    /// The latest nonce that the sender has received from the receiver.
    pub echo: u64,
    /// How many responses may still follow, in turns.
    pub responses: u8,
    /// The members that the sender reaches steadily.
    #[serde(deserialize_with = "at_most::<MEMBERS_MAX, _, _>")]
    pub peers: Vec<(ReplicaId, SocketAddr)>,
}

impl Beacon {
    pub fn encode(&self) -> Vec<u8> {
        bincode::serde::encode_to_vec((TAG, self), bincode::config::legacy()).expect("the fields serialise")
    }

    pub(super) fn parse(datagram: &[u8]) -> Option<Self> {
        let body = datagram.strip_prefix(&[TAG])?;
        let (beacon, length): (Self, _) =
            bincode::serde::decode_from_slice(body, bincode::config::legacy()).ok()?;
        let is_valid = length == body.len() && beacon.peers.iter().all(|(id, _)| id.index() < MEMBERS_MAX);
        is_valid.then_some(beacon)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_beacon_parses() {
        let address = "[fd00::1]:7100".parse().unwrap();
        let peers = (0..MEMBERS_MAX as u8).map(|id| (ReplicaId(id), address)).collect();
        let mut beacon = Beacon { address, nonce: 1, echo: 2, responses: 2, peers };
        let datagram = beacon.encode();
        assert!(datagram.len() < 1000, "it fits the minimum MTU");
        assert_eq!(Beacon::parse(&datagram), Some(beacon.clone()));
        assert!((0..datagram.len()).all(|length| Beacon::parse(&datagram[..length]).is_none()));
        beacon.peers[0].0 = ReplicaId(u8::MAX);
        assert_eq!(Beacon::parse(&beacon.encode()), None);
    }
}
