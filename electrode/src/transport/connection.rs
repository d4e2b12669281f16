//! A connection to one incarnation of a peer, as a state machine without I/O. It carries frames in a reliable
//! stream in each direction, and in unreliable datagrams.

use std::collections::{BTreeMap, VecDeque};

use super::in_flight::{InFlight, PACKETS_MAX};
use super::liveness::Liveness;
use super::wire::{
    self, ACK, DATA, DATA_HEADER_BYTES, FRAME_HEADER_BYTES, Identity, PREFIX_BYTES, UNRELIABLE,
};
use crate::diagnostics::MIN_MTU_PAYLOAD_BYTES;

/// An empty stream frees its buffer if that is larger than this.
const IDLE_BUFFER_BYTES_MAX: usize = 1 << 20;

pub(super) struct Connection {
    id: u64,
    /// The peer's identity, which is zero until its first datagram arrives. A peer that receives a datagram
    /// addressed to the wrong identity responds with an ack, from which the sender learns the right one.
    peer: Identity,
    payload_bytes: usize,
    /// The datagrams to send.
    output: Vec<Vec<u8>>,
    /// The unacknowledged bytes of the stream, including those not yet sent.
    stream: VecDeque<u8>,
    /// The stream's offsets of its first unacknowledged byte, and of the end of each packet in flight.
    acked_offset: u64,
    packet_ends: VecDeque<u64>,
    in_flight: InFlight,
    received: u64,
    out_of_order: BTreeMap<u64, Vec<u8>>,
    /// The received bytes of an incomplete frame.
    partial: Vec<u8>,
    must_ack: bool,
    liveness: Liveness,
    /// Whether a path MTU black hole may have taken a datagram.
    needs_probe: bool,
}

impl Connection {
    pub(crate) fn new(id: u64, payload_bytes: usize, liveness: Liveness) -> Self {
        Self {
            id,
            peer: Identity::default(),
            payload_bytes,
            output: Vec::new(),
            stream: VecDeque::new(),
            acked_offset: 0,
            packet_ends: VecDeque::new(),
            in_flight: InFlight::new(0),
            received: 0,
            out_of_order: BTreeMap::new(),
            partial: Vec::new(),
            must_ack: false,
            liveness,
            needs_probe: false,
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn peer(&self) -> Identity {
        self.peer
    }

    /// Sets the peer's identity. Returns whether frames may have been lost, because the peer has restarted or
    /// was unreachable. All frames to and from its previous incarnation are then discarded.
    pub(crate) fn set_peer(&mut self, peer: Identity) -> bool {
        let is_restart = self.peer != Identity::default() || self.is_unreachable();
        if is_restart {
            *self = Self::new(self.id, self.payload_bytes, self.liveness);
        }
        (self.peer, self.in_flight, self.needs_probe) = (peer, InFlight::new(0), true);
        self.packet_ends.clear();
        self.liveness.reset();
        is_restart
    }

    /// Sets the size of later datagrams.
    pub(crate) fn set_payload_bytes(&mut self, bytes: usize) {
        self.payload_bytes = bytes;
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.liveness.is_silent()
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.liveness.is_unreachable()
    }

    /// Queues a ping if one is due. Returns `true` if the peer has now become unreachable. That discards all
    /// frames, and the peer will see it as a restart.
    pub(crate) fn ping(&mut self, now: u64, words: &[u64]) -> bool {
        let was_unreachable = self.is_unreachable();
        if !self.liveness.take_ping(now) {
            return false;
        }
        let expires = self.is_unreachable() && !was_unreachable;
        if expires {
            *self = Self { peer: self.peer, ..Self::new(self.id + 1, self.payload_bytes, self.liveness) };
        }
        self.output.push(wire::datagram(DATA, self.id, self.peer, words, &[]));
        expires
    }

    /// Records a datagram for the current connection. Returns `true` if that ends an unreachable period: the
    /// peer knows the new connection ID, so it receives again.
    pub(crate) fn revive(&mut self) -> bool {
        let was_unreachable = self.is_unreachable();
        if was_unreachable {
            self.liveness.reset();
        }
        was_unreachable
    }

    pub(crate) fn take_needs_probe(&mut self) -> bool {
        std::mem::take(&mut self.needs_probe)
    }

    pub(crate) fn request_ack(&mut self) {
        self.must_ack = true;
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.stream.len()
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        let is_paced = self.may_send_more() && self.in_flight.has_room();
        let timers = [
            self.in_flight.deadline(),
            self.liveness.deadline(),
            is_paced.then(|| self.in_flight.paced_until()),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns where in `stream` the packet in flight with this index starts, or the next packet.
    fn packet_start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |previous| (self.packet_ends[previous] - self.acked_offset) as usize)
    }

    fn may_send_more(&self) -> bool {
        self.packet_start(self.packet_ends.len()) < self.stream.len() && !self.is_silent()
    }

    pub(crate) fn send(&mut self, kind: u8, body: &[u8]) {
        self.stream.reserve(FRAME_HEADER_BYTES + body.len());
        self.stream.extend(wire::frame_header(kind, body));
        self.stream.extend(body);
    }

    /// Queues a frame without retransmission, or drops it if the peer is silent. Returns `false` if the caller must use the reliable stream
    /// instead, which happens in two cases:
    ///
    /// - The frame does not fit in a datagram.
    /// - The peer's identity is unknown, so the peer would drop the datagram. This applies only while less
    ///   than a datagram of stream data is queued, so that frames for an unreachable peer do not pile up.
    pub(crate) fn send_unreliable(&mut self, kind: u8, body: &[u8]) -> bool {
        let fits_after = |used: usize| used + FRAME_HEADER_BYTES + body.len() <= self.payload_bytes;
        if !fits_after(PREFIX_BYTES) || (self.peer == Identity::default() && fits_after(self.stream.len())) {
            return false;
        } else if self.is_silent() {
            return true;
        }
        let last = self.output.pop_if(|last| last[0] == UNRELIABLE && fits_after(last.len()));
        let mut datagram = last.unwrap_or_else(|| wire::datagram(UNRELIABLE, self.id, self.peer, &[], &[]));
        datagram.extend(wire::frame_header(kind, body));
        datagram.extend_from_slice(body);
        self.needs_probe |= datagram.len() > MIN_MTU_PAYLOAD_BYTES;
        self.output.push(datagram);
        true
    }

    /// Passes the kind and body of each completed frame to `deliver`. Returns `None` for a malformed datagram.
    pub(crate) fn receive(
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
                self.liveness.reset();
                let acked = self.in_flight.on_ack(now, wire::take_word(&mut bytes)?);
                if let Some(end) = self.packet_ends.drain(..acked).next_back() {
                    self.stream.drain(..(end - std::mem::replace(&mut self.acked_offset, end)) as usize);
                }
                if self.stream.is_empty() && self.stream.capacity() > IDLE_BUFFER_BYTES_MAX {
                    self.stream = VecDeque::new();
                }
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

    pub(crate) fn retransmit(&mut self, now: u64) {
        for number in self.in_flight.take_retransmissions(now) {
            self.queue_packet(number);
            self.needs_probe = true;
        }
    }

    fn queue_packet(&mut self, number: u64) {
        let index = (number - self.in_flight.acked() - 1) as usize;
        let (start, end) = (self.packet_start(index), self.packet_start(index + 1));
        let (front, back) = self.stream.as_slices();
        let (head, tail) = (start.min(front.len())..end.min(front.len()), front.len());
        let mut datagram = wire::datagram(DATA, self.id, self.peer, &[number], &front[head]);
        datagram.extend_from_slice(&back[start.saturating_sub(tail)..end.saturating_sub(tail)]);
        self.output.push(datagram);
    }

    pub(crate) fn take_datagrams(&mut self, now: u64) -> impl Iterator<Item = Vec<u8>> {
        while self.may_send_more() && self.in_flight.may_send(now) {
            let start = self.packet_start(self.packet_ends.len());
            let end = self.stream.len().min(start + self.payload_bytes - DATA_HEADER_BYTES);
            self.packet_ends.push_back(self.acked_offset + end as u64);
            self.in_flight.on_sent(now, end - start);
            self.queue_packet(self.in_flight.sent());
        }
        if !(self.output.is_empty() && self.stream.is_empty() && self.partial.is_empty()) {
            self.liveness.expect_ack(now);
        }
        if std::mem::take(&mut self.must_ack) {
            let arrived = || self.out_of_order.keys().copied();
            let gaps =
                [self.received].into_iter().chain(arrived()).zip(arrived()).filter(|(a, b)| a + 1 < *b);
            let room = self.payload_bytes.min(MIN_MTU_PAYLOAD_BYTES) - DATA_HEADER_BYTES;
            let gaps = gaps.take(room / 16).flat_map(|(a, b)| [a + 1, b - 1]);
            let words: Vec<u64> = [self.received].into_iter().chain(gaps).collect();
            self.output.push(wire::datagram(ACK, self.id, self.peer, &words, &[]));
        }
        self.output.drain(..)
    }
}
