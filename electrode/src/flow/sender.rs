//! The sending side of a stream with cumulative acknowledgements.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};

use super::window::Window;
use super::{Limits, PERSISTENT_TIMEOUTS, Rtt};

/// The maximum backoff exponent after an ack that gives no RTT sample. Some backoff is kept in case the round
/// trip now exceeds the timeout.
const RETAINED_BACKOFF_MAX: u32 = 4;

#[derive(Clone, Debug)]
struct Packet {
    number: u64,
    bytes: u64,
    sent_at: u64,
    /// Whether a retransmission of this packet is in flight.
    is_resent: bool,
}

/// Tracks the packets in flight to one peer, and decides what may be sent and what was lost.
///
/// Packet numbers must increase and may skip values, so the last op of a batch can serve as its number. The caller keeps the packets
/// and runs the timer: after [`Self::timeout_ns`] without progress, it calls [`Self::on_timeout`] and sends a probe. The oldest and
/// the newest unacknowledged packet make a good probe, because they elicit an ack or a gap report.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Sender {
    limits: Limits,
    rtt: Rtt,
    window: Window,
    packets: VecDeque<Packet>,
    bytes: u64,
    lost: BTreeSet<u64>,
    resent_bytes: u64,
    /// Packets up to this number give no RTT sample, because their cumulative ack may have waited for a retransmission.
    ambiguous_upto: Option<u64>,
    acked_at: u64,
    timeouts: u32,
    backoff_exponent: u32,
}

impl Sender {
    /// Creates a sender with nothing in flight.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            rtt: Rtt::default(),
            window: Window::new(limits, 0),
            packets: VecDeque::new(),
            bytes: 0,
            lost: BTreeSet::new(),
            resent_bytes: 0,
            ambiguous_upto: None,
            acked_at: 0,
            timeouts: 0,
            backoff_exponent: 0,
        }
    }

    /// Forgets everything but the round-trip time, so that the stream can continue from any number.
    pub fn restart(&mut self) {
        *self = Self { rtt: self.rtt, ..Self::new(self.limits) };
    }

    /// Returns the estimated time from sending a packet to its ack, including the peer's processing.
    pub fn rtt(&self) -> &Rtt {
        &self.rtt
    }

    /// Returns the congestion window. The bytes in flight can exceed it by one packet, or by more after it has shrunk.
    pub fn window_bytes(&self) -> u64 {
        self.window.bytes()
    }

    /// Returns the bytes that were sent and not acknowledged.
    pub fn bytes_in_flight(&self) -> u64 {
        self.bytes
    }

    /// Returns whether a new packet may be sent.
    pub fn has_room(&self) -> bool {
        self.bytes < self.window.bytes()
    }

    /// Returns whether any packet waits for its retransmission.
    pub fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns how long to wait for progress, including the backoff.
    pub fn timeout_ns(&self) -> u64 {
        self.limits.timeout_ns(&self.rtt, self.backoff_exponent)
    }

    /// Returns the number of timeouts since the peer last responded.
    pub fn timeouts(&self) -> u32 {
        self.timeouts
    }

    /// Records the first transmission of a packet.
    ///
    /// # Panics
    ///
    /// Panics if `number` is not above those in flight.
    pub fn on_sent(&mut self, now: u64, number: u64, bytes: u32) {
        assert!(self.newest() < Some(number), "packet numbers must increase");
        self.packets.push_back(Packet { number, bytes: bytes.into(), sent_at: now, is_resent: false });
        self.bytes += u64::from(bytes);
        self.window.on_sent(self.bytes);
    }

    /// Records a cumulative ack of all packets up to `number`. Call this only if the ack covers new packets.
    pub fn on_ack(&mut self, now: u64, number: u64) {
        let mut newest = None;
        while self.packets.front().is_some_and(|packet| packet.number <= number)
            && let Some(packet) = self.packets.pop_front()
        {
            self.bytes -= packet.bytes;
            self.resent_bytes -= if packet.is_resent { packet.bytes } else { 0 };
            let is_ambiguous = self.lost.remove(&packet.number) || packet.is_resent;
            self.window.on_ack(packet.sent_at, packet.bytes);
            newest = (!is_ambiguous).then_some(packet);
        }
        (self.acked_at, self.timeouts, self.backoff_exponent) =
            (now, 0, self.backoff_exponent.min(RETAINED_BACKOFF_MAX));
        if let Some(packet) = newest.filter(|packet| Some(packet.number) > self.ambiguous_upto) {
            self.rtt.record(now.saturating_sub(packet.sent_at));
            self.backoff_exponent = 0;
        }
    }

    /// Records that the peer lacks these packets and has a later one. Marks them as lost, unless a
    /// retransmission may still be in flight.
    pub fn on_gap(&mut self, now: u64, numbers: RangeInclusive<u64>) {
        for index in self.indexes(numbers) {
            let Packet { sent_at, is_resent, .. } = self.packets[index];
            if (!is_resent || self.is_overdue(now, sent_at)) && self.mark_lost(index) {
                self.window.on_loss(now, sent_at, self.bytes);
                (self.ambiguous_upto, self.backoff_exponent) = (self.newest(), 0);
            }
        }
    }

    /// Records that the peer is waiting for these packets, which may only be delayed.
    ///
    /// After a round trip without progress, the first and last of them are retransmitted to elicit a gap
    /// report. Packets in the range that were already retransmitted are sent again too.
    pub fn on_missing(&mut self, now: u64, numbers: RangeInclusive<u64>) {
        let indexes = self.indexes(numbers);
        for index in indexes.clone() {
            let Packet { sent_at, is_resent, .. } = self.packets[index];
            let is_probe = index == indexes.start || index + 1 == indexes.end;
            if (is_resent || is_probe) && self.is_overdue(now, sent_at.max(self.acked_at)) {
                self.mark_lost(index);
            }
        }
    }

    fn indexes(&self, numbers: RangeInclusive<u64>) -> Range<usize> {
        self.packets.partition_point(|packet| packet.number < *numbers.start())
            ..self.packets.partition_point(|packet| packet.number <= *numbers.end())
    }

    fn is_overdue(&self, now: u64, since: u64) -> bool {
        now.saturating_sub(since) >= self.rtt.loss_delay_ns()
    }

    /// Marks a packet as lost. Returns `false` if it was already marked.
    fn mark_lost(&mut self, index: usize) -> bool {
        let packet = &mut self.packets[index];
        self.resent_bytes -= if std::mem::take(&mut packet.is_resent) { packet.bytes } else { 0 };
        self.timeouts = 0;
        self.lost.insert(packet.number)
    }

    /// Takes the number of the next lost packet to send again, oldest first.
    ///
    /// Retransmissions have a window of their own, because the packets behind a gap stay unacknowledged although they have arrived.
    pub fn next_retransmission(&mut self, now: u64) -> Option<u64> {
        let number = *self.lost.first()?;
        let index = self.packets.partition_point(|packet| packet.number < number);
        if index > 0 && self.resent_bytes >= self.window.bytes() {
            return None;
        }
        let packet = &mut self.packets[index];
        (packet.sent_at, packet.is_resent) = (now, true);
        self.resent_bytes += packet.bytes;
        self.window.on_sent(self.resent_bytes);
        self.lost.pop_first()
    }

    /// Records a timeout. This declares nothing lost, because the peer may only be slow.
    pub fn on_timeout(&mut self, now: u64) {
        (self.timeouts, self.backoff_exponent) =
            (self.timeouts.saturating_add(1), self.backoff_exponent.saturating_add(1));
        // After a timeout, acks normally give no RTT sample. Allow one if there is no estimate yet, because
        // an overestimate is better than none.
        if self.rtt.smoothed_ns().is_some() || self.timeouts > PERSISTENT_TIMEOUTS {
            self.ambiguous_upto = self.newest();
        }
        if self.timeouts == PERSISTENT_TIMEOUTS {
            self.window = Window::new(self.limits, now);
        }
    }

    fn newest(&self) -> Option<u64> {
        self.packets.back().map(|packet| packet.number)
    }
}
