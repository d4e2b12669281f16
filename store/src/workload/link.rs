//! The load generator's connection to the leader.
//!
//! It normally sends requests with GSO. While the leader's kernel read cache is answering, it instead packs
//! several reads into each datagram (a read batch).

use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use electrode::internal::abi::HEADER_BYTES;
use electrode::internal::sys::socket::Buffer;
use electrode_replica::internal::client::ReadBatcher;
use electrode_replica::internal::client::udp::{SEND_BUFFER_BYTES, open_dedicated};
use electrode_replica::internal::wire::message::{Packet, TAG_READ_BATCH_REPLY};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::Load;
use super::batch_socket::BatchSocket;
use crate::session::Group;

/// How often to probe whether the kernel read cache is answering. The cache ignores GSO batches, so a probe
/// is a single request or a read batch.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// GSO is cheaper than read batches that miss the cache. After this many consecutive misses, read batching
/// pauses until the next probe.
const MISSES_MAX: usize = 16;

pub(super) struct Link {
    pub socket: BatchSocket,
    /// Used only for read workloads with several sessions.
    read_batches: Option<ReadBatcher>,
    probe_at: Instant,
    /// How many more read batches may be sent without a cache hit.
    credit: usize,
    /// The concatenated datagrams of read batches, and the end offset of each.
    datagrams: Vec<u8>,
    ends: Vec<usize>,
}

impl Link {
    pub(crate) fn new(socket: UdpSocket, group: &Group, member: usize, load: &Load) -> io::Result<Self> {
        socket.connect(group.members()[member])?;
        // With the default size, sends to a dead host would block until ARP gives up.
        Buffer::Send.force(&socket, SEND_BUFFER_BYTES);
        // Short enough that a lost packet is noticed soon after its retry time.
        socket.set_read_timeout(Some((group.retry() / 4).max(Duration::from_millis(1))))?;
        let is_large = load.payload_bytes > super::payload_bytes_max(group);
        let socket = if is_large {
            BatchSocket::for_fragments(socket)
        } else {
            BatchSocket::new(socket, load.clients)
        };
        Ok(Self {
            socket: if load.no_gso { socket.without_gso() } else { socket },
            read_batches: (load.reads.is_some_and(|percent| percent > 0) && !load.no_gso && load.clients > 1)
                .then(ReadBatcher::default),
            probe_at: Instant::now(),
            credit: 0,
            datagrams: Vec::new(),
            ends: Vec::new(),
        })
    }

    /// Connects to another member. It takes a new socket only if datagrams for dead hosts fill the old one, because the
    /// replies to the old port are then lost.
    pub(crate) fn reconnect(&mut self, group: &Group, member: usize, load: &Load) -> io::Result<()> {
        let old = self.socket.udp_socket();
        let is_full = poll(&mut [PollFd::new(old, PollFlags::OUT)], Some(&Timespec::default())) == Ok(0);
        match is_full.then(|| open_dedicated(old)) {
            Some(Ok(socket)) => Self::new(socket, group, member, load).map(|link| *self = link),
            _ => self.socket.connect(group.members()[member]),
        }
    }

    /// Sends packets to `member`, which the socket is connected to. The caller must sort them by descending length.
    pub(crate) fn send<'p>(
        &mut self,
        group: &Group,
        member: usize,
        packets: impl Iterator<Item = &'p [u8]>,
    ) -> io::Result<()> {
        let Some(read_batches) = &mut self.read_batches else { return self.socket.send(packets) };
        let now = Instant::now();
        if now >= self.probe_at {
            (self.probe_at, self.credit) = (now + PROBE_INTERVAL, self.credit.max(1));
            if !read_batches.is_enabled_for(member, now) {
                let mut packets: Vec<_> = packets.collect();
                self.socket.send(packets.pop().into_iter())?;
                return self.socket.send(packets.into_iter());
            }
        }
        if self.credit == 0 {
            return self.socket.send(packets);
        }
        self.socket
            .send(packets.filter(|packet| !read_batches.try_buffer(member, &packet[HEADER_BYTES..], now)))?;
        self.datagrams.clear();
        self.ends.clear();
        read_batches.send(group, now, |_, datagram| {
            self.datagrams.extend_from_slice(datagram);
            self.ends.push(self.datagrams.len());
        });
        self.credit = self.credit.saturating_sub(self.ends.len());
        let mut start = 0;
        self.socket.send_without_gso(
            self.ends.iter().map(|end| &self.datagrams[std::mem::replace(&mut start, *end)..*end]),
        )
    }

    /// Passes each reply in received datagram `i` to `on_reply`.
    pub(crate) fn replies(
        &mut self,
        group: &Group,
        i: usize,
        now: Instant,
        on_reply: impl FnMut(&Packet<'_>),
    ) {
        let datagram = group.decrypt(self.socket.datagram_mut(i));
        let Some(read_batches) = &mut self.read_batches else {
            return group.parse(datagram).iter().for_each(on_reply);
        };
        if datagram.get(HEADER_BYTES) == Some(&TAG_READ_BATCH_REPLY) {
            self.credit = MISSES_MAX;
        }
        read_batches.receive(group, datagram, now, on_reply);
    }
}
