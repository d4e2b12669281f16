//! The sockets of a simulated host: that of its endpoint, and those of clients and bootstrap probes.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use std::{fmt, io};

use electrode::simulation::Transport;

use super::effect::effect;
use super::fault_profile::MS;
use super::frame::build;
use super::kernel_path::TEMPLATE_ADDRESS;
use super::world::{Inbox, Shared, lock};
use crate::client::socket::Socket;
use crate::{ambient, util};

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

/// The first port of the sockets that ask for any port.
const EPHEMERAL_PORT: u16 = 30_000;

pub(super) struct SimSocket {
    shared: AssertUnwindSafe<Shared>,
    node: usize,
    pub address: SocketAddr,
    pub inbox: Arc<Inbox>,
}

impl SimSocket {
    /// Binds a port of the host's address, or any port if it is 0.
    pub(super) fn bind(shared: &Shared, node: usize, port: u16) -> Arc<Self> {
        let mut world = lock(shared);
        world.sockets.retain(|_, inbox| inbox.strong_count() > 0);
        world.sockets_opened += 1;
        let port = if port == 0 { EPHEMERAL_PORT + world.sockets_opened % EPHEMERAL_PORT } else { port };
        let (address, inbox) =
            ((world.nodes[node].addr.ip(), port).into(), Arc::new(Mutex::new(VecDeque::new())));
        world.sockets.insert(address, Arc::downgrade(&inbox));
        Arc::new(Self { shared: AssertUnwindSafe(shared.clone()), node, address, inbox })
    }
}

impl fmt::Debug for SimSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

impl Socket for SimSocket {
    fn send_datagram(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        lock(&self.shared).route(self.node, build(self.address, to, datagram));
        Ok(())
    }

    /// While this waits, the rest of the simulation runs. Only an operator's commands wait.
    fn receive_from(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<(usize, SocketAddr)>> {
        loop {
            if let Some((bytes, from)) = util::lock(&self.inbox).pop_front() {
                buffer[..bytes.len()].copy_from_slice(&bytes);
                return Ok(Some((bytes.len(), from)));
            }
            let left = deadline.saturating_duration_since(ambient::now());
            if left.is_zero() {
                return Ok(None);
            }
            if lock(&self.shared).violation.is_some() {
                return Err(io::Error::other("the simulation has ended"));
            }
            ambient::sleep(left.min(std::time::Duration::from_nanos(MS)));
        }
    }
}
