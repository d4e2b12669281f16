//! The sockets of a simulated host: that of its endpoint, and those of clients and bootstrap probes.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use std::{fmt, io};

use electrode::internal::simulation::Transport;

use super::effect::effect;
use super::fault_profile::MS;
use super::frame::build;
use super::kernel_path::TEMPLATE_ADDRESS;
use super::send_buffer::SendBuffer;
use super::world::{Inbox, Shared, lock};
use crate::client::socket::{Receive, SocketSet, Transmit};
use crate::core::plant::PlantedBug;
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

pub(super) type SimSocket = SocketSet<SimUdp>;

pub(super) struct SimUdp {
    shared: AssertUnwindSafe<Shared>,
    node: usize,
    pub address: SocketAddr,
    pub inbox: Arc<Inbox>,
    send_buffer: Mutex<SendBuffer>,
}

impl SimSocket {
    /// Binds a port of the host's address, or any port if it is 0.
    pub(super) fn bind(shared: &Shared, node: usize, port: u16) -> Arc<Self> {
        Arc::new(Self::new(SimUdp::bind(shared, node, port)))
    }
}

impl SimUdp {
    fn bind(shared: &Shared, node: usize, port: u16) -> Self {
        let mut world = lock(shared);
        world.sockets.retain(|_, inbox| inbox.strong_count() > 0);
        world.sockets_opened += 1;
        let port = if port == 0 { EPHEMERAL_PORT + world.sockets_opened % EPHEMERAL_PORT } else { port };
        let (address, inbox) =
            ((world.nodes[node].addr.ip(), port).into(), Arc::new(Mutex::new(VecDeque::new())));
        world.sockets.insert(address, Arc::downgrade(&inbox));
        Self { shared: AssertUnwindSafe(shared.clone()), node, address, inbox, send_buffer: Mutex::default() }
    }
}

impl fmt::Debug for SimUdp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

impl Transmit for SimUdp {
    fn transmit(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut world = lock(&self.shared);
        let answers_arp =
            world.node_at(to).is_some_and(|host| host == self.node || !world.nodes[host].is_unplugged);
        util::lock(&self.send_buffer).charge(world.now, datagram.len(), answers_arp)?;
        world.route(self.node, build(self.address, to, datagram));
        Ok(())
    }

    fn open_dedicated(&self) -> io::Result<Self> {
        if lock(&self.shared).bugs.has(PlantedBug::OneSocketForAllMembers) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Self::bind(&self.shared, self.node, 0))
    }
}

impl Receive for SimUdp {
    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (bytes, from) = util::lock(&self.inbox).pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok((bytes.len(), from))
    }

    /// While this waits, the rest of the simulation runs. Only an operator's commands wait.
    fn wait(sockets: &[&Self], deadline: Instant) -> io::Result<()> {
        loop {
            let left = deadline.saturating_duration_since(ambient::now());
            if left.is_zero() || sockets.iter().any(|socket| !util::lock(&socket.inbox).is_empty()) {
                return Ok(());
            }
            if lock(&sockets[0].shared).violation.is_some() {
                return Err(io::Error::other("the simulation has ended"));
            }
            ambient::sleep(left.min(std::time::Duration::from_nanos(MS)));
        }
    }
}
