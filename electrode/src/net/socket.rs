//! A UDP socket that sends and receives in batches (sendmmsg, recvmmsg). It can also make one system call per
//! datagram, like the baseline in the Electrode paper.

#[cfg_attr(portable, path = "socket/no_offload.rs")]
pub mod control;
mod gso_backoff;
mod inbox;
mod outbox;
mod port;
#[cfg_attr(portable, path = "socket/no_reuseport.rs")]
mod reuseport;
mod spare;
mod tx_queue;
mod tx_thread;

use std::io;
use std::mem;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use socket2::Socket;

pub(crate) use self::inbox::{Received, Ring};
use self::outbox::GsoGroup;
pub(crate) use self::outbox::{GSO_BYTES_MAX, Outbox};
use self::port::Port;
pub(crate) use self::port::Queue;
use self::tx_queue::TxQueue;
use self::tx_thread::TxThread;
use crate::sys::{PORTABLE, Ready};

/// The most messages per system call. A message is one datagram, or a GSO or GRO batch.
pub(crate) const BATCH: usize = 64;
/// The size limit for received datagrams. Larger ones are dropped and counted.
const DATAGRAM_BYTES_MAX: usize = crate::abi::JUMBO_MTU;

/// Whether system calls are batched.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Default)]
pub(crate) enum SyscallMode {
    /// One system call for many datagrams.
    #[default]
    Batched,
    /// One system call per datagram, like the baseline in the Electrode paper.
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

/// A simulated network.
pub trait Transport: Send {
    /// Sends a datagram.
    fn send(&mut self, to: SocketAddr, datagram: &[u8]);

    /// Copies the next pending datagram into `buffer`, and returns its length and source.
    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)>;
}

enum Io {
    Kernel(Arc<Port>),
    #[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "only the simulator constructs it"))]
    Simulated(Box<dyn Transport>),
}

/// Non-blocking UDP socket with a queue of datagrams to send and a ring of datagrams received.
pub(crate) struct BatchSocket {
    io: Io,
    syscall_mode: SyscallMode,
    tx: TxQueue,
    tx_thread: Option<TxThread>,
    ring: Ring,
    wants_gro: bool,
    /// Whether each queue may still hold batches from before GRO was turned off.
    has_batches: [bool; 2],
    repeated_sources: u64,
}

impl BatchSocket {
    /// Binds a socket with only the members' receive queue, which gets every datagram.
    pub(crate) fn bind(addr: SocketAddr, syscall_mode: SyscallMode) -> io::Result<Self> {
        Ok(Self::new(Io::Kernel(Port::bind(addr)?.into()), syscall_mode))
    }

    /// Like [`Self::bind`], but gives clients a receive queue of their own if the kernel can steer datagrams.
    pub(crate) fn bind_steered(addr: SocketAddr, syscall_mode: SyscallMode) -> io::Result<Self> {
        Ok(Self::new(Io::Kernel(Port::bind(addr)?.steered().into()), syscall_mode))
    }

    /// A socket over a simulated network.
    #[cfg(feature = "simulation")]
    pub(crate) fn simulated(transport: Box<dyn Transport>) -> Self {
        Self::new(Io::Simulated(transport), SyscallMode::Batched)
    }

    fn new(io: Io, syscall_mode: SyscallMode) -> Self {
        Self {
            io,
            syscall_mode,
            tx: TxQueue::new(),
            tx_thread: None,
            ring: Ring::new(false),
            wants_gro: false,
            has_batches: [false; 2],
            repeated_sources: 0,
        }
    }

    /// Returns the [main socket](port).
    ///
    /// # Panics
    /// Panics if the network is simulated.
    pub(crate) fn socket(&self) -> &Socket {
        self.receiver(Queue::Members).expect("a simulated network has no socket")
    }

    pub(crate) fn receiver(&self, queue: Queue) -> Option<&Socket> {
        match &self.io {
            Io::Kernel(port) => port.receiver(queue),
            Io::Simulated(_) => None,
        }
    }

    /// Returns the sockets on which datagrams arrive.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = &Socket> {
        [Queue::Members, Queue::Clients].into_iter().filter_map(|queue| self.receiver(queue))
    }

    /// Returns for each queue whether a wait that another source ended found it empty.
    pub(crate) fn empty_queues(&self, ready: &Ready) -> [bool; 2] {
        let is_empty = |socket: &Socket| ready.any() && ready.excludes(socket.as_raw_fd());
        [Queue::Members, Queue::Clients].map(|queue| self.receiver(queue).is_some_and(is_empty))
    }

    /// Returns the number of packets that the kernel has dropped at a queue.
    pub(crate) fn drops(&self, queue: Queue) -> u64 {
        self.receiver(queue).map_or(0, |socket| crate::sys::socket::drops(socket.as_raw_fd()).into())
    }

    #[cfg(test)]
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket()
            .local_addr()?
            .as_socket()
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an IP address"))
    }

    pub(crate) fn stats(&self) -> SocketStats {
        self.tx.stats
    }

    /// Returns how many datagrams had the same source as their predecessor in one receive call.
    pub(crate) fn repeated_sources(&self) -> u64 {
        self.repeated_sources
    }

    /// Concatenates `parts` into a datagram in the send buffer. Returns its byte range, to pass to [`BatchSocket::queue`].
    pub(crate) fn stage(&mut self, parts: &[&[u8]]) -> Range<usize> {
        self.tx.outbox.stage(parts)
    }

    /// Queues a staged datagram for `to`. It may be queued for several destinations.
    pub(crate) fn queue(&mut self, staged: &Range<usize>, to: SocketAddr) {
        self.tx.outbox.queue(staged, to, GsoGroup::None, Queue::Members);
    }

    /// Like [`Self::queue`], for a message that a member would receive in `queue`. With `may_batch`, it may form a GSO
    /// batch with adjacent messages for the same destination and queue.
    pub(crate) fn queue_message(
        &mut self,
        staged: &Range<usize>,
        to: SocketAddr,
        queue: Queue,
        may_batch: bool,
    ) {
        self.tx.outbox.queue(staged, to, if may_batch { GsoGroup::Messages } else { GsoGroup::None }, queue);
    }

    /// Queues consecutively staged datagrams as a GSO batch of their own. All but the last have `segment_bytes` bytes.
    pub(crate) fn queue_gso_batch(&mut self, staged: &Range<usize>, segment_bytes: usize, to: SocketAddr) {
        for start in staged.clone().step_by(segment_bytes) {
            self.tx.outbox.queue(
                &(start..staged.end.min(start + segment_bytes)),
                to,
                GsoGroup::Batch(staged.start),
                Queue::Members,
            );
        }
    }

    pub(crate) fn staged_mut(&mut self, staged: &Range<usize>) -> &mut [u8] {
        self.tx.outbox.staged_mut(staged)
    }

    /// Visits each staged datagram once, however many destinations it has.
    pub(crate) fn each_staged(&mut self, mut f: impl FnMut(&mut [u8])) {
        self.tx.outbox.each_staged(&mut f);
        self.tx_thread.iter_mut().for_each(|tx_thread| tx_thread.queue().outbox.each_staged(&mut f));
    }

    /// Assigns the queued datagrams for `to` to the main socket, so that the egress program recognises them.
    pub(crate) fn assign_to_main(&mut self, to: SocketAddr) {
        self.tx.outbox.assign_to_main(to);
    }

    pub(crate) fn outbox(&mut self) -> &mut Outbox {
        &mut self.tx.outbox
    }

    /// Returns whether any datagram is queued for sending.
    pub(crate) fn has_queued(&self) -> bool {
        !self.tx.outbox.is_empty()
    }

    /// Sends the queued datagrams. A datagram that the kernel refuses is counted and treated as packet loss.
    /// Fails only if the socket is unusable.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.tx.refused.clear();
        match &mut self.io {
            Io::Kernel(port) => match &mut self.tx_thread {
                Some(tx_thread) => tx_thread.send_parallel(port, self.syscall_mode, &mut self.tx),
                None => self.tx.send(port, self.syscall_mode),
            },
            Io::Simulated(transport) => {
                for (to, datagram) in self.tx.outbox.iter() {
                    transport.send(to, datagram);
                    self.tx.stats.sent += 1;
                }
                self.tx.outbox.clear();
                Ok(())
            }
        }
    }

    /// Starts or stops the TX thread, which sends what [`Self::split`] assigns to it. The queue must be empty.
    pub(crate) fn set_tx_thread(&mut self, enabled: bool) -> io::Result<()> {
        match &self.io {
            Io::Kernel(_) if enabled && self.tx_thread.is_some() => {}
            Io::Kernel(port) if enabled => {
                self.tx_thread = Some(TxThread::start(Arc::clone(port), self.syscall_mode)?)
            }
            _ => self.tx_thread = None,
        }
        Ok(())
    }

    /// Returns whether there is a TX thread, and at least `packets` packets are queued for the selected addresses.
    pub(crate) fn can_split(&self, packets: usize, filter: impl Fn(SocketAddr) -> bool) -> bool {
        self.tx_thread.is_some() && self.tx.outbox.packets().filter(|to| filter(*to)).count() >= packets
    }

    /// Divides the queued datagrams between this thread and the TX thread. `assign` receives each datagram's
    /// destination, the datagram, and a copy for the TX thread. It may modify the datagram and the copy, and
    /// returns for each of them whether to send it.
    pub(crate) fn split(&mut self, assign: impl FnMut(SocketAddr, &mut [u8], &mut [u8]) -> [bool; 2]) {
        if let Some(tx_thread) = &mut self.tx_thread {
            self.tx.outbox.split(&mut tx_thread.queue().outbox, assign);
        }
    }

    /// Returns the destinations that the host refused to send to in the last flush, each with its `errno`.
    pub(crate) fn refused(&self) -> &[(SocketAddr, i32)] {
        &self.tx.refused
    }

    /// Sets UDP_GRO, with which one message can hold many datagrams. Does nothing with [`SyscallMode::Single`].
    ///
    /// Both queues need the same setting. GRO ignores steering, and consults one of the port's sockets by hash.
    pub(crate) fn set_gro(&mut self, enabled: bool) {
        if self.wants_gro {
            self.has_batches = [!enabled; 2];
        }
        if std::mem::replace(&mut self.wants_gro, enabled) != enabled
            && self.syscall_mode == SyscallMode::Batched
            && self.receivers().filter(|socket| control::set_gro(socket.as_raw_fd(), enabled)).count() > 0
            && !self.ring.has_gro()
        {
            self.ring = Ring::new(true);
        }
    }

    /// Receives up to [`BATCH`] messages into the ring, without blocking.
    pub(crate) fn receive(&mut self, queue: Queue) -> io::Result<Received> {
        if queue == Queue::Clients && self.receiver(queue).is_none() {
            return Ok(Received::default());
        }
        let result = self.receive_messages(queue);
        self.has_batches[queue as usize] &= result.as_ref().is_ok_and(|received| received.more);
        self.tx.stats.syscalls += 1;
        match result {
            Ok(received) => {
                self.tx.stats.received += received.datagrams as u64;
                Ok(received)
            }
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                Ok(Received::default())
            }
            // These are delayed error reports for earlier sends. The socket is still usable.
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

    fn receive_messages(&mut self, queue: Queue) -> io::Result<Received> {
        let messages = match &mut self.io {
            Io::Simulated(transport) => {
                self.ring.receive_simulated(&mut **transport, BATCH);
                self.ring.len()
            }
            Io::Kernel(port) => {
                let fd = port.receiver(queue).expect("the queue exists").as_raw_fd();
                let (messages, oversized) = match self.syscall_mode {
                    SyscallMode::Batched => {
                        self.ring.receive::<BATCH>(fd, self.has_batches[queue as usize])?
                    }
                    SyscallMode::Single => self.ring.receive::<1>(fd, false)?,
                };
                if PORTABLE && self.syscall_mode == SyscallMode::Batched {
                    // The portable emulation of recvmmsg makes one system call per message, and a final call
                    // that finds the socket empty.
                    self.tx.stats.syscalls += messages.min(BATCH - 1) as u64;
                }
                self.tx.stats.oversized += oversized;
                self.repeated_sources += (self.ring.len() - self.ring.source_runs(messages)) as u64;
                messages
            }
        };
        Ok(Received { datagrams: self.ring.len(), more: messages == BATCH })
    }

    /// Returns datagram `i` of the last [`BatchSocket::receive`], and its source. An oversized datagram is returned as empty.
    #[cfg(test)]
    pub(crate) fn datagram(&self, i: usize) -> (&[u8], SocketAddr) {
        self.ring.datagram(i)
    }

    /// Takes the received datagrams out of the socket. Call [`BatchSocket::put_ring`] before the next receive.
    pub(crate) fn take_ring(&mut self) -> Ring {
        mem::take(&mut self.ring)
    }

    pub(crate) fn put_ring(&mut self, ring: Ring) {
        self.ring = ring;
    }
}

#[cfg(test)]
mod tests;
