//! The generator's way to the leader: requests leave joined, reads in rows where its kernel takes them.

use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use electrode::abi::HEADER_BYTES;
use electrode_replica::client::rows::Rows;
use electrode_replica::wire::message::{Packet, TAG_ROW_REPLY};

use super::Load;
use super::batch_socket::BatchSocket;
use crate::session::Group;

/// A kernel answers nothing that comes joined: so often a request leaves alone, or rows do, to find out whether it would.
const TRY_EVERY: Duration = Duration::from_millis(10);
/// Joined requests are cheaper than rows that the process answers: after so many of those in a row there are none until the next try.
const VAIN_MAX: usize = 16;

pub(super) struct Link {
    pub socket: BatchSocket,
    /// Only where the reads of several sessions are what is measured.
    rows: Option<Rows>,
    try_at: Instant,
    /// Rows that may still leave without an answer of the kernel.
    credit: usize,
    /// Datagrams of rows back to back, and where each ends.
    datagrams: Vec<u8>,
    ends: Vec<usize>,
}

impl Link {
    pub fn new(socket: UdpSocket, group: &Group, member: usize, load: &Load) -> io::Result<Self> {
        socket.connect(group.members()[member])?;
        // Long enough to sleep in, short enough that a lost packet is noticed soon after its retry time.
        socket.set_read_timeout(Some((group.retry() / 4).max(Duration::from_millis(1))))?;
        let is_large = load.payload_bytes > super::payload_bytes_max(group);
        let socket = if is_large {
            BatchSocket::for_fragments(socket)
        } else {
            BatchSocket::new(socket, load.clients)
        };
        Ok(Self {
            socket: if load.apart { socket.apart() } else { socket },
            rows: (load.reads.is_some_and(|percent| percent > 0) && !load.apart && load.clients > 1)
                .then(Rows::default),
            try_at: Instant::now(),
            credit: 0,
            datagrams: Vec::new(),
            ends: Vec::new(),
        })
    }

    /// Sends packets, the shortest last, to the member that the socket is connected to.
    pub fn send<'p>(
        &mut self,
        group: &Group,
        member: usize,
        packets: impl Iterator<Item = &'p [u8]>,
    ) -> io::Result<()> {
        let Some(rows) = &mut self.rows else { return self.socket.send(packets) };
        let now = Instant::now();
        if now >= self.try_at {
            (self.try_at, self.credit) = (now + TRY_EVERY, self.credit.max(1));
            if !rows.are_for(member, now) {
                let mut packets: Vec<_> = packets.collect();
                self.socket.send(packets.pop().into_iter())?;
                return self.socket.send(packets.into_iter());
            }
        }
        if self.credit == 0 {
            return self.socket.send(packets);
        }
        self.socket.send(packets.filter(|packet| !rows.keep(member, &packet[HEADER_BYTES..], now)))?;
        self.datagrams.clear();
        self.ends.clear();
        rows.send(group, now, |_, datagram| {
            self.datagrams.extend_from_slice(datagram);
            self.ends.push(self.datagrams.len());
        });
        self.credit = self.credit.saturating_sub(self.ends.len());
        let mut start = 0;
        self.socket.send_apart(
            self.ends.iter().map(|end| &self.datagrams[std::mem::replace(&mut start, *end)..*end]),
        )
    }

    /// Hands on the replies in datagram `i` of those last received.
    pub fn replies(&mut self, group: &Group, i: usize, now: Instant, take: impl FnMut(&Packet<'_>)) {
        let datagram = group.decrypt(self.socket.datagram_mut(i));
        let Some(rows) = &mut self.rows else { return group.parse(datagram).iter().for_each(take) };
        if datagram.get(HEADER_BYTES) == Some(&TAG_ROW_REPLY) {
            self.credit = VAIN_MAX;
        }
        rows.receive(group, datagram, now, take);
    }
}
