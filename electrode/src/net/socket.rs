//! A UDP socket that sends and receives in batches (sendmmsg, recvmmsg), or one by one as the paper's
//! baseline does.

#[cfg_attr(portable, path = "socket/no_offload.rs")]
pub mod control;
mod courier;
mod inbox;
mod joining;
mod lane;
mod outbox;

use std::io;
use std::mem;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use socket2::{Domain, Protocol, Socket, Type};

use self::courier::Courier;
pub(crate) use self::inbox::{Received, Ring};
use self::lane::Lane;
pub(crate) use self::outbox::JOINED_BYTES_MAX;
use self::outbox::Joins;
use crate::sys::PORTABLE;
use crate::sys::socket::Buffer;

/// Messages taken from the socket by one call: datagrams, or rows of them that came as one.
pub const BATCH: usize = 64;
/// Room for one datagram; larger ones are dropped and counted.
const DATAGRAM_BYTES_MAX: usize = crate::abi::JUMBO_MTU;
/// Asked of the kernel for each direction; it may grant less to the unprivileged.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// How datagrams cross into the kernel.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Default)]
pub enum Calls {
    /// One system call for many datagrams.
    #[default]
    Batched,
    /// One system call for each: the paper's baseline.
    Single,
}

/// Counters of an endpoint's socket.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct SocketStats {
    /// System calls made.
    pub syscalls: u64,
    /// Datagrams handed to the kernel.
    pub sent: u64,
    /// Datagrams that the kernel refused to send. They are treated as packet loss.
    pub send_failed: u64,
    /// GSO batches that were sent as single datagrams because the kernel did not segment them.
    pub parted: u64,
    /// The datagrams in `sent` that the TX thread sent.
    pub sent_beside: u64,
    /// Datagrams received.
    pub received: u64,
    /// Received datagrams too large to be Electrode packets.
    pub oversized: u64,
}

/// A network that is not the kernel's, for simulation.
pub trait Transport: Send {
    /// A datagram leaves.
    fn send(&mut self, to: SocketAddr, datagram: &[u8]);

    /// Writes the next datagram that has arrived into `buffer`; its length and where it came from.
    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)>;
}

/// What stands behind a [`BatchSocket`].
enum Io {
    Kernel(Socket),
    #[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "nobody makes one"))]
    Simulated(Box<dyn Transport>),
}

/// Non-blocking UDP socket with a queue of datagrams to send and a ring of datagrams received.
pub struct BatchSocket {
    io: Io,
    calls: Calls,
    lane: Lane,
    courier: Option<Courier>,
    ring: Ring,
}

impl BatchSocket {
    /// Binds `addr`.
    pub fn bind(addr: SocketAddr, calls: Calls) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_nonblocking(true)?;
        if addr.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&addr.into())?;
        Buffer::Receive.force(&socket, SOCKET_BUFFER_BYTES);
        Buffer::Send.force(&socket, SOCKET_BUFFER_BYTES);
        Ok(Self::over(Io::Kernel(socket), calls))
    }

    /// A socket over a simulated network.
    #[cfg(feature = "simulation")]
    pub fn simulated(transport: Box<dyn Transport>) -> Self {
        Self::over(Io::Simulated(transport), Calls::Batched)
    }

    fn over(io: Io, calls: Calls) -> Self {
        Self { io, calls, lane: Lane::new(), courier: None, ring: Ring::new(false) }
    }

    /// The socket itself, for options.
    ///
    /// # Panics
    /// If there is none, because it is simulated.
    pub fn socket(&self) -> &Socket {
        match &self.io {
            Io::Kernel(socket) => socket,
            Io::Simulated(_) => panic!("a simulated network has no socket"),
        }
    }

    /// The bound address.
    #[cfg(test)]
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket()
            .local_addr()?
            .as_socket()
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an IP address"))
    }

    /// What happened so far.
    pub fn stats(&self) -> SocketStats {
        self.lane.stats
    }

    /// Copies a datagram, in parts, into the arena; it leaves by [`BatchSocket::queue`].
    pub fn stage(&mut self, parts: &[&[u8]]) -> Range<usize> {
        self.lane.outbox.stage(parts)
    }

    /// Queues a staged datagram for `to`. The same one may go to many.
    pub fn queue(&mut self, staged: &Range<usize>, to: SocketAddr) {
        self.lane.outbox.queue(staged, to, Joins::None);
    }

    /// The same for a datagram that may leave together with others of its kind to the same address: the stack takes
    /// them as one and cuts them apart at the device (UDP_SEGMENT), or hands them over together on the same host.
    pub fn queue_joining(&mut self, staged: &Range<usize>, to: SocketAddr) {
        self.lane.outbox.queue(staged, to, Joins::Messages);
    }

    /// Queues datagrams that were staged one after the other, all but the last of `each` bytes. They leave as one, and with no others.
    pub(crate) fn queue_cut(&mut self, staged: &Range<usize>, each: usize, to: SocketAddr) {
        for start in staged.clone().step_by(each) {
            self.lane.outbox.queue(&(start..staged.end.min(start + each)), to, Joins::Train(staged.start));
        }
    }

    /// A staged datagram, for a change before it leaves.
    pub(crate) fn staged_mut(&mut self, staged: &Range<usize>) -> &mut [u8] {
        self.lane.outbox.staged_mut(staged)
    }

    /// Every staged datagram once, however many it goes to, for a change before it leaves.
    pub(crate) fn each_staged(&mut self, mut f: impl FnMut(&mut [u8])) {
        self.lane.outbox.each_staged(&mut f);
        self.courier.iter_mut().for_each(|courier| courier.lane().outbox.each_staged(&mut f));
    }

    /// Whether anything waits to be sent.
    pub fn has_queued(&self) -> bool {
        !self.lane.outbox.is_empty()
    }

    /// Sends what is queued. A datagram that the kernel refuses is counted and skipped: it is lost like any
    /// other on a network. Only a broken socket is an error.
    pub fn flush(&mut self) -> io::Result<()> {
        self.lane.refused.clear();
        match &mut self.io {
            Io::Kernel(socket) => match &mut self.courier {
                Some(courier) => courier.send_beside(socket, self.calls, &mut self.lane),
                None => self.lane.send(socket.as_raw_fd(), self.calls),
            },
            Io::Simulated(transport) => {
                for (to, datagram) in self.lane.outbox.iter() {
                    transport.send(to, datagram);
                    self.lane.stats.sent += 1;
                }
                self.lane.outbox.clear();
                Ok(())
            }
        }
    }

    /// From now on, or no longer, a second thread sends what [`Self::share`] gives it. Nothing may be queued.
    pub(crate) fn set_courier(&mut self, on: bool) -> io::Result<()> {
        match &self.io {
            Io::Kernel(_) if on && self.courier.is_some() => {}
            Io::Kernel(socket) if on => self.courier = Some(Courier::start(socket.try_clone()?, self.calls)?),
            _ => self.courier = None,
        }
        Ok(())
    }

    /// Whether there is such a thread, and at least so many packets are queued for these addresses.
    pub(crate) fn may_share(&self, packets: usize, counts: impl Fn(SocketAddr) -> bool) -> bool {
        self.courier.is_some() && self.lane.outbox.packets().filter(|to| counts(*to)).count() >= packets
    }

    /// Leaves a part of what is queued to that thread. `part` is given the address of each datagram, the datagram and a copy of it, may
    /// change both, and says which of them leave.
    pub(crate) fn share(&mut self, part: impl FnMut(SocketAddr, &mut [u8], &mut [u8]) -> [bool; 2]) {
        if let Some(courier) = &mut self.courier {
            self.lane.outbox.share(&mut courier.lane().outbox, part);
        }
    }

    /// To whom the last flush could send nothing, because the host will not, and the error.
    pub(crate) fn refused(&self) -> &[(SocketAddr, i32)] {
        &self.lane.refused
    }

    /// Has what arrives together, because it left as one or a device joined it, handed over together (UDP_GRO): one
    /// message of many datagrams. A socket of single calls goes on as before.
    pub fn take_joined(&mut self) {
        if let (Io::Kernel(socket), Calls::Batched) = (&self.io, self.calls)
            && control::take_joined(socket.as_raw_fd(), true)
        {
            self.ring = Ring::new(true);
        }
    }

    /// Has it handed over one by one again. What is joined already comes as one, and is lost, for no header says that it
    /// is so long.
    pub fn take_single(&mut self) {
        if let Io::Kernel(socket) = &self.io {
            control::take_joined(socket.as_raw_fd(), false);
        }
    }

    /// Takes up to [`BATCH`] messages that have arrived, without waiting, into the ring: datagrams, or several of them that
    /// came as one.
    pub(crate) fn receive(&mut self) -> io::Result<Received> {
        let got = self.receive_messages();
        self.lane.stats.syscalls += 1;
        match got {
            Ok(received) => {
                self.lane.stats.received += received.datagrams as u64;
                Ok(received)
            }
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                Ok(Received::default())
            }
            // Errors of earlier sends that the kernel reports late say nothing about this socket.
            Err(e)
                if matches!(
                    e.raw_os_error(),
                    Some(libc::ECONNREFUSED | libc::EHOSTUNREACH | libc::ENETUNREACH | libc::ENETDOWN)
                ) =>
            {
                Ok(Received::default())
            }
            Err(e) => Err(e),
        }
    }

    fn receive_messages(&mut self) -> io::Result<Received> {
        let messages = match &mut self.io {
            Io::Simulated(transport) => {
                self.ring.take(&mut **transport, BATCH);
                self.ring.len()
            }
            Io::Kernel(socket) => {
                let fd = socket.as_raw_fd();
                let (messages, oversized) = match self.calls {
                    Calls::Batched => self.ring.receive::<BATCH>(fd)?,
                    Calls::Single => self.ring.receive::<1>(fd)?,
                };
                if PORTABLE && self.calls == Calls::Batched {
                    // The emulation makes a call per message, and one that finds the socket empty.
                    self.lane.stats.syscalls += messages.min(BATCH - 1) as u64;
                }
                self.lane.stats.oversized += oversized;
                messages
            }
        };
        Ok(Received { datagrams: self.ring.len(), more: messages == BATCH })
    }

    /// Datagram `i` of the last [`BatchSocket::receive`] and where it came from; empty if it was too large.
    #[cfg(test)]
    pub fn datagram(&self, i: usize) -> (&[u8], SocketAddr) {
        self.ring.datagram(i)
    }

    /// Takes what was received out; [`BatchSocket::put_ring`] brings it back before the next receive.
    pub(crate) fn take_ring(&mut self) -> Ring {
        mem::take(&mut self.ring)
    }

    pub(crate) fn put_ring(&mut self, ring: Ring) {
        self.ring = ring;
    }
}

impl AsFd for BatchSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket().as_fd()
    }
}

#[cfg(test)]
mod tests;
