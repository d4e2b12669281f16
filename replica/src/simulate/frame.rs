//! Ethernet frames of the simulated network.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::wire::{codec, message::Packet, peer::PeerMessage};
use electrode::internal::abi::Header;
use electrode::internal::model::frame;
use electrode::internal::model::frame::Checksum;
use electrode::internal::wire;

pub(super) type Frame = Arc<[u8]>;

/// The MAC address of every host. The simulated network routes by IP address only.
pub(super) const MAC: frame::Mac = [2, 0, 0, 0, 0, 1];

/// Wraps a datagram in a frame.
pub(super) fn build(from: SocketAddr, to: SocketAddr, datagram: &[u8]) -> Frame {
    frame::build([MAC; 2], from, to, datagram, Checksum::Full).into()
}

/// Returns the UDP payload. Simulated frames are always IPv4 without options.
pub(super) fn datagram(frame: &[u8]) -> Option<&[u8]> {
    frame.get(42..)
}

pub(super) fn header(frame: &[u8]) -> Option<Header> {
    wire::parse(datagram(frame)?).ok().map(|(header, _)| *header)
}

/// Parses a decrypted datagram.
pub(super) fn peer_message(datagram: &[u8]) -> Option<PeerMessage> {
    let (_, body) = wire::parse(datagram).ok()?;
    let Packet::Peer(bytes) = Packet::parse(body).ok()? else { return None };
    codec::decode(bytes).ok()
}
