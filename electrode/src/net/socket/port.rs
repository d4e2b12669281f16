//! The kernel sockets behind one UDP address.
//!
//! | socket | receives | sends |
//! |---|---|---|
//! | main | members' packets | multicast, broadcast templates and paced packets |
//! | second | all other packets | all other packets |
//! | [spare](super::spare) | nothing | what does not fit in the second socket's send buffer |
//!
//! The egress program recognises only the main socket, so no spare can stand in for it. It therefore sends nothing
//! that waits for neighbour resolution. Where the kernel cannot steer datagrams, the main socket does everything.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};

use super::reuseport;
use crate::sys::socket::Buffer;

/// The buffer size requested for each direction. An unprivileged process may get less.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// A receive queue. Its value is its socket's index, which the kernel assigns in the order of binding.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Queue {
    Members = 0,
    Clients = 1,
}

pub(super) struct Port {
    pub main: Socket,
    second: Option<Socket>,
}

impl Port {
    /// Binds the main socket. Fails if any other socket has the address.
    pub(crate) fn bind(addr: SocketAddr) -> io::Result<Self> {
        let main = unbound(Domain::for_address(addr))?;
        main.bind(&addr.into())?;
        Ok(Self { main, second: None })
    }

    /// Adds the second socket, if the kernel can steer datagrams.
    pub(crate) fn steered(self) -> Self {
        Self { second: reuseport::open_for_clients(&self.main).ok(), ..self }
    }

    pub(crate) fn receiver(&self, queue: Queue) -> Option<&Socket> {
        match queue {
            Queue::Members => Some(&self.main),
            Queue::Clients => self.second.as_ref(),
        }
    }

    pub(crate) fn sender(&self, needs_main: bool) -> &Socket {
        self.second.as_ref().filter(|_| !needs_main).unwrap_or(&self.main)
    }

    /// Opens a socket that only sends. That needs steering, because the socket would otherwise receive too.
    pub(crate) fn open_spare(&self) -> Option<Socket> {
        reuseport::join(self.second.as_ref()?).ok()
    }
}

pub(super) fn unbound(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    if domain == Domain::IPV6 {
        socket.set_only_v6(true)?;
    }
    Buffer::Receive.force(&socket, SOCKET_BUFFER_BYTES);
    Buffer::Send.force(&socket, SOCKET_BUFFER_BYTES);
    Ok(socket)
}
