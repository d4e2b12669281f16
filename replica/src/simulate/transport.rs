//! The socket of a simulated endpoint.

use std::net::SocketAddr;

use electrode::simulation::Transport;

use super::effect::effect;
use super::frame::build;
use super::kernel_path::TEMPLATE_ADDRESS;
use super::world::{Shared, lock};

pub(super) struct SimTransport {
    pub shared: Shared,
    pub node: usize,
}

impl Transport for SimTransport {
    fn send(&mut self, to: SocketAddr, datagram: &[u8]) {
        // The process may be preempted or killed here.
        effect(&self.shared, self.node, "a send");
        let mut world = lock(&self.shared);
        // A datagram sent to this address is a broadcast: the egress program clones it for each peer.
        if to == TEMPLATE_ADDRESS {
            return world.broadcast(self.node, datagram);
        }
        let frame = build(world.nodes[self.node].addr, to, datagram);
        world.send_frame(self.node, frame, true);
    }

    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let mut world = lock(&self.shared);
        let (bytes, from) = world.nodes[self.node].inbox.pop_front()?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Some((bytes.len(), from))
    }
}
