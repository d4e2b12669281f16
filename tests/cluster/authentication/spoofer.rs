//! Packet capture and source address spoofing on the test's virtual network.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use electrode::fabric::NetNs;
use electrode::internal::abi::{HEADER_BYTES, Header};
use electrode::internal::model::frame;
use electrode::internal::model::frame::Checksum;
use electrode::internal::wire;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

const ETHERNET_HEADER_BYTES: usize = 14;

/// A captured datagram between two members.
#[derive(Clone, PartialEq, Eq)]
pub struct Captured {
    pub from: usize,
    pub to: usize,
    /// Header and payload.
    pub bytes: Vec<u8>,
}

impl Captured {
    pub fn header(&self) -> &Header {
        wire::parse(&self.bytes).unwrap().0
    }
}

/// Captures all frames that cross the virtual switch.
pub struct Sniffer {
    socket: Socket,
    members: Vec<SocketAddr>,
}

impl Sniffer {
    /// Listens on all ports of the switch, so a frame may be captured more than once.
    pub fn new(switch: &NetNs, members: &[SocketAddr]) -> Self {
        let all_protocols = Protocol::from(i32::from((libc::ETH_P_ALL as u16).to_be()));
        let open = || Socket::new(Domain::PACKET, Type::RAW, Some(all_protocols));
        let socket = switch.run(open).unwrap().unwrap();
        socket.set_nonblocking(true).unwrap();
        socket.set_recv_buffer_size(4 << 20).unwrap();
        Self { socket, members: members.to_vec() }
    }

    /// A capture whose buffer holds all traffic of a test.
    pub fn lossless(switch: &NetNs) -> Self {
        let (sniffer, bytes) = (Self::new(switch, &[]), 512_i32 << 20);
        // SAFETY: the option takes an int, which outlives the call.
        let result = unsafe {
            libc::setsockopt(
                sniffer.socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_RCVBUFFORCE,
                (&raw const bytes).cast(),
                4,
            )
        };
        assert_eq!(result, 0);
        sniffer
    }

    /// Whether any frame since the last call contains `text`.
    pub fn has_seen(&mut self, text: &[u8]) -> bool {
        let (mut frame, mut found) = (vec![0; 1 << 17], false);
        while let Ok(length) = self.socket.read(&mut frame) {
            found = found || frame[..length].windows(text.len()).any(|window| window == text);
        }
        found
    }

    /// Returns the next datagram between two members, without blocking.
    pub fn next_datagram(&mut self) -> Option<Captured> {
        let mut buffer = [0; 2048];
        loop {
            let n = match self.socket.read(&mut buffer) {
                Ok(n) => n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) => panic!("{error}"),
            };
            let captured = self.members.iter().enumerate().find_map(|(to, address)| {
                let datagram = frame::parse(&buffer[..n], *address).ok()?;
                let from = self.members.iter().position(|member| *member == datagram.from)?;
                let bytes = datagram.payload(&buffer[..n]).to_vec();
                wire::parse(&bytes).is_ok().then_some(Captured { from, to, bytes })
            });
            if captured.is_some() {
                return captured;
            }
        }
    }
}

/// Sends datagrams with arbitrary source addresses.
pub struct Spoofer {
    socket: Socket,
    pub sent: u64,
}

impl Spoofer {
    pub fn new(host: &NetNs) -> Self {
        let open = || Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW)));
        Self { socket: host.run(open).unwrap().unwrap(), sent: 0 }
    }

    /// Sends a datagram with the source address `from`, or drops it if the send queue is full.
    pub fn send(&mut self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        debug_assert!(bytes.len() >= HEADER_BYTES);
        let frame = frame::build([[0; 6]; 2], from, to, bytes, Checksum::Full);
        if self.socket.send_to(&frame[ETHERNET_HEADER_BYTES..], &SockAddr::from(to)).is_ok() {
            self.sent += 1;
        }
    }
}
