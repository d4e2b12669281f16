//! The generator's way to the leader: requests leave joined, reads in rows where its kernel takes them.

use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use electrode::abi::HEADER_BYTES;
use electrode_replica::client::rows::Rows;
use electrode_replica::wire::message::{ClientReply, Packet};

use super::Load;
use super::batch_socket::BatchSocket;
use crate::store::session::Group;

/// A kernel answers nothing that comes joined: so often a request leaves alone, to find out whether it would.
const ALONE_EVERY: Duration = Duration::from_millis(10);

pub(super) struct Link {
    pub socket: BatchSocket,
    /// Only where reads are what is measured.
    rows: Option<Rows>,
    alone_at: Instant,
    /// Datagrams of rows back to back, and where each ends.
    datagrams: Vec<u8>,
    ends: Vec<usize>,
}

impl Link {
    pub fn new(socket: UdpSocket, group: &Group, member: usize, load: &Load) -> io::Result<Self> {
        socket.connect(group.members()[member])?;
        // Long enough to sleep in, short enough that a lost packet is noticed soon after its retry time.
        socket.set_read_timeout(Some((group.retry() / 4).max(Duration::from_millis(1))))?;
        let socket = BatchSocket::new(socket, load.clients);
        Ok(Self {
            socket: if load.apart { socket.apart() } else { socket },
            rows: (load.reads.is_some_and(|percent| percent > 0) && !load.apart).then(Rows::default),
            alone_at: Instant::now(),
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
        if now >= self.alone_at && !rows.are_for(member, now) {
            self.alone_at = now + ALONE_EVERY;
            let mut packets: Vec<_> = packets.collect();
            self.socket.send(packets.pop().into_iter())?;
            return self.socket.send(packets.into_iter());
        }
        self.socket.send(packets.filter(|packet| !rows.keep(member, &packet[HEADER_BYTES..], now)))?;
        self.datagrams.clear();
        self.ends.clear();
        rows.send(group, now, |_, datagram| {
            self.datagrams.extend_from_slice(datagram);
            self.ends.push(self.datagrams.len());
        });
        let mut start = 0;
        self.socket.send_apart(
            self.ends.iter().map(|end| &self.datagrams[std::mem::replace(&mut start, *end)..*end]),
        )
    }

    /// Hands on the replies in datagram `i` of those last received.
    pub fn replies(&mut self, group: &Group, i: usize, now: Instant, mut take: impl FnMut(&ClientReply<'_>)) {
        let datagram = self.socket.datagram(i);
        let Some(rows) = &mut self.rows else { return group.parse_reply(datagram).iter().for_each(take) };
        rows.receive(group, datagram, now, |packet| {
            if let Packet::Reply(reply) = packet {
                take(reply);
            }
        });
    }
}
