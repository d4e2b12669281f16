//! Allocates UDP ports on 127.0.0.1, which is the only IPv4 loopback address on macOS.
//!
//! A member's port is unbound before it starts and while it restarts. To keep concurrent tests apart, each process therefore
//! reserves blocks of ports, by binding the first port of a block for TCP.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

/// The ports to allocate from, which are below the ephemeral range.
const PORTS: Range<u16> = 16_384..32_768;
const BLOCK_PORTS: u16 = 128;
/// The maximum number of blocks per process. Reserving another releases the oldest.
const BLOCKS_MAX: usize = 8;

/// Returns `count` addresses that no other caller has received recently, in any running process.
pub(crate) fn loopback_ports(count: u8) -> io::Result<Vec<SocketAddr>> {
    static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    (0..count).map(|_| allocator.allocate()).collect()
}

struct Allocator {
    reservations: VecDeque<Socket>,
    unused: Range<u16>,
}

impl Allocator {
    const fn new() -> Self {
        Self { reservations: VecDeque::new(), unused: 0..0 }
    }

    fn allocate(&mut self) -> io::Result<SocketAddr> {
        loop {
            match self.unused.next() {
                Some(port) => return Ok(address(port)),
                None => self.reserve_block()?,
            }
        }
    }

    fn reserve_block(&mut self) -> io::Result<()> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        for first in PORTS.step_by(BLOCK_PORTS.into()) {
            match socket.bind(&address(first).into()) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
                result => result?,
            }
            self.reservations.push_front(socket);
            self.reservations.truncate(BLOCKS_MAX);
            self.unused = first + 1..first + BLOCK_PORTS;
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("other processes have reserved the loopback ports {PORTS:?}"),
        ))
    }
}

fn address(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn allocators_share_no_port_and_never_run_out() {
        let (mut first, mut second) = (Allocator::new(), Allocator::new());
        let taken: HashSet<_> = (0..300).map(|_| first.allocate().unwrap()).collect();
        assert_eq!(taken.len(), 300);
        assert!((0..2 * PORTS.len()).all(|_| !taken.contains(&second.allocate().unwrap())));
    }
}
