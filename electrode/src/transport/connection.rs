//! A connection to one incarnation of a peer, as a state machine without I/O. It carries frames in a reliable
//! stream in each direction, and in unreliable datagrams.

use std::collections::{BTreeMap, VecDeque};

use super::in_flight::{InFlight, PACKETS_MAX};
use super::wire::{
    self, ACK, DATA, DATA_HEADER_BYTES, FRAME_HEADER_BYTES, Identity, PREFIX_BYTES, UNRELIABLE,
};

pub(super) struct Connection {
    id: u64,
    /// The peer's identity, which is zero until its first datagram arrives. A peer that receives a datagram
    /// addressed to the wrong identity responds with an ack, from which the sender learns the right one.
    peer: Identity,
    payload_bytes: usize,
    /// The datagrams to send.
    output: Vec<Vec<u8>>,
    /// The unacknowledged stream packets, including those not yet sent.
    packets: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    in_flight: InFlight,
    received: u64,
    out_of_order: BTreeMap<u64, Vec<u8>>,
    /// The received bytes of an incomplete frame.
    partial: Vec<u8>,
    must_ack: bool,
}

impl Connection {
    pub fn new(id: u64, payload_bytes: usize) -> Self {
        Self {
            id,
            peer: Identity::default(),
            payload_bytes,
            output: Vec::new(),
            packets: VecDeque::new(),
            queued_bytes: 0,
            in_flight: InFlight::new(0),
            received: 0,
            out_of_order: BTreeMap::new(),
            partial: Vec::new(),
            must_ack: true,
        }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn peer(&self) -> Identity {
        self.peer
    }

    /// Sets the peer's identity. Returns whether the peer has restarted, in which case all frames to and from
    /// its previous incarnation are discarded.
    pub fn set_peer(&mut self, peer: Identity) -> bool {
        let is_restart = self.peer != Identity::default();
        if is_restart {
            *self = Self::new(self.id, self.payload_bytes);
        }
        (self.peer, self.in_flight) = (peer, InFlight::new(0));
        is_restart
    }

    pub fn request_ack(&mut self) {
        self.must_ack = true;
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub fn deadline(&self) -> Option<u64> {
        let is_paced = self.packets.len() > self.packets_in_flight() && self.in_flight.has_room();
        self.in_flight.deadline().into_iter().chain(is_paced.then(|| self.in_flight.paced_until())).min()
    }

    fn packets_in_flight(&self) -> usize {
        (self.in_flight.sent() - self.in_flight.acked()) as usize
    }

    pub fn send(&mut self, kind: u8, body: &[u8]) {
        let capacity = self.payload_bytes - DATA_HEADER_BYTES;
        for mut bytes in [&wire::frame_header(kind, body), body] {
            self.queued_bytes += bytes.len();
            if self.packets.len() > self.packets_in_flight()
                && let Some(last) = self.packets.back_mut()
            {
                let (head, rest) = bytes.split_at(bytes.len().min(capacity - last.len()));
                last.extend_from_slice(head);
                bytes = rest;
            }
            self.packets.extend(bytes.chunks(capacity).map(<[u8]>::to_vec));
        }
    }

    /// Queues a frame without retransmission. Returns `false` if the caller must use the reliable stream
    /// instead, which happens in two cases:
    ///
    /// - The frame does not fit in a datagram.
    /// - The peer's identity is unknown, so the peer would drop the datagram. This applies only while less
    ///   than a datagram of stream data is queued, so that frames for an unreachable peer do not pile up.
    pub fn send_unreliable(&mut self, kind: u8, body: &[u8]) -> bool {
        let fits_after = |used: usize| used + FRAME_HEADER_BYTES + body.len() <= self.payload_bytes;
        if !fits_after(PREFIX_BYTES) || (self.peer == Identity::default() && fits_after(self.queued_bytes)) {
            return false;
        }
        let last = self.output.pop_if(|last| last[0] == UNRELIABLE && fits_after(last.len()));
        let mut datagram = last.unwrap_or_else(|| wire::datagram(UNRELIABLE, self.id, self.peer, &[], &[]));
        datagram.extend(wire::frame_header(kind, body));
        datagram.extend_from_slice(body);
        self.output.push(datagram);
        true
    }

    /// Passes the kind and body of each completed frame to `deliver`. Returns `None` for a malformed datagram.
    pub fn receive(
        &mut self,
        now: u64,
        kind: u8,
        mut bytes: &[u8],
        deliver: &mut dyn FnMut(u8, &[u8]),
    ) -> Option<()> {
        match kind {
            UNRELIABLE => {
                while !bytes.is_empty() {
                    wire::take_frame(&mut bytes).map(|(kind, body)| deliver(kind, body))?;
                }
            }
            DATA => self.on_data(wire::take_word(&mut bytes)?, bytes, deliver),
            ACK => {
                let acked = self.in_flight.on_ack(now, wire::take_word(&mut bytes)?);
                self.queued_bytes -= self.packets.drain(..acked).map(|packet| packet.len()).sum::<usize>();
                while !bytes.is_empty() {
                    self.in_flight.on_gap(now, wire::take_word(&mut bytes)?..=wire::take_word(&mut bytes)?);
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn on_data(&mut self, number: u64, bytes: &[u8], deliver: &mut dyn FnMut(u8, &[u8])) {
        self.must_ack = true;
        if (self.received + 1..=self.received + PACKETS_MAX).contains(&number) {
            self.out_of_order.insert(number, bytes.to_vec());
        }
        while let Some(packet) = self.out_of_order.remove(&(self.received + 1)) {
            self.received += 1;
            self.partial.extend(packet);
        }
        let mut rest = &self.partial[..];
        while let Some((kind, body)) = wire::take_frame(&mut rest) {
            deliver(kind, body);
        }
        if rest.len() < self.partial.len() {
            self.partial = rest.to_vec();
        }
    }

    pub fn retransmit(&mut self, now: u64) {
        for number in self.in_flight.take_retransmissions(now) {
            self.queue_packet(number);
        }
    }

    fn queue_packet(&mut self, number: u64) {
        let packet = &self.packets[(number - self.in_flight.acked() - 1) as usize];
        self.output.push(wire::datagram(DATA, self.id, self.peer, &[number], packet));
    }

    pub fn take_datagrams(&mut self, now: u64) -> impl Iterator<Item = Vec<u8>> {
        while let Some(packet) = self.packets.get(self.packets_in_flight())
            && self.in_flight.may_send(now)
        {
            self.in_flight.on_sent(now, packet.len());
            self.queue_packet(self.in_flight.sent());
        }
        if std::mem::take(&mut self.must_ack) {
            let arrived = || self.out_of_order.keys().copied();
            let gaps =
                [self.received].into_iter().chain(arrived()).zip(arrived()).filter(|(a, b)| a + 1 < *b);
            let gaps =
                gaps.take((self.payload_bytes - DATA_HEADER_BYTES) / 16).flat_map(|(a, b)| [a + 1, b - 1]);
            let words: Vec<u64> = [self.received].into_iter().chain(gaps).collect();
            self.output.push(wire::datagram(ACK, self.id, self.peer, &words, &[]));
        }
        self.output.drain(..)
    }
}
