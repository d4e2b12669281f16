//! Ethernet frames of the simulated network.

use std::net::SocketAddr;
use std::sync::Arc;

use electrode::model::frame::{self, Checksum};

/// A frame on its way.
pub(super) type Frame = Arc<[u8]>;

/// Everybody's hardware address: there is no switch in this world.
pub(super) const MAC: frame::Mac = [2, 0, 0, 0, 0, 1];

/// A frame with a datagram.
pub(super) fn build(from: SocketAddr, to: SocketAddr, datagram: &[u8]) -> Frame {
    frame::build([MAC; 2], from, to, datagram, Checksum::Full).into()
}

/// The datagram in a frame of this simulation: Ethernet, IPv4 without options, UDP.
pub(super) fn datagram(frame: &[u8]) -> Option<&[u8]> {
    frame.get(42..)
}
