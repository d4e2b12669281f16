//! The sending side of a stream with cumulative acknowledgements.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};

use super::bbr::{Ack, Bbr};
use super::delivery::Transmission;
use super::thresholds::Thresholds;
use super::{Limits, PERSISTENT_TIMEOUTS, RETAINED_BACKOFF_MAX, Rtt};

/// Lost retransmissions are repaired one gap at a time for at most this many round trips.
const GAP_ROUNDS_MAX: u64 = 6;
/// An RTT estimate is inflated if it exceeds the minimum timeout, and this many times the round trip of a gap report.
const INFLATED_RTT_FACTOR: u64 = 4;

#[derive(Clone, Debug)]
struct Packet {
    number: u64,
    bytes: u64,
    first: Transmission,
    /// The time of the latest transmission.
    sent_at: u64,
    first_resent_at: Option<u64>,
    /// Whether a retransmission of this packet is in flight.
    is_resent: bool,
}

/// Tracks the packets in flight to one peer, and decides what may be sent and what was lost.
///
/// Packet numbers must increase and may skip values, so the last op of a batch can serve as its number. The caller keeps the packets
/// and runs the timer: after [`Self::timeout_ns`] without progress, it calls [`Self::on_timeout`] and sends a probe. The oldest and
/// the newest unacknowledged packet make a good probe, because they elicit an ack or a gap report.
///
/// To pace the flow, send nothing before [`Self::paced_until`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Sender {
    limits: Limits,
    rtt: Rtt,
    controller: Bbr,
    thresholds: Thresholds,
    packets: VecDeque<Packet>,
    bytes: u64,
    /// Packets that a later one has overtaken, and that have not reached a loss threshold yet.
    overtaken: BTreeSet<u64>,
    /// The first number of the latest packet that is known to have arrived beyond a gap.
    highest_received: u64,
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
            controller: Bbr::new(limits),
            thresholds: Thresholds::default(),
            packets: VecDeque::new(),
            bytes: 0,
            overtaken: BTreeSet::new(),
            highest_received: 0,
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
        self.controller.window()
    }

    /// Returns the bytes that were sent and not acknowledged.
    pub fn bytes_in_flight(&self) -> u64 {
        self.bytes
    }

    /// Returns whether the congestion window has room for a new packet.
    pub fn has_room(&self) -> bool {
        self.bytes < self.controller.window()
    }

    /// Returns the earliest time at which the pacer admits another packet, new or retransmitted.
    pub fn paced_until(&self) -> u64 {
        self.controller.paced_until()
    }

    /// Returns when [`Self::next_retransmission`] has a packet that the pacer admits, unless an ack arrives first.
    pub fn retransmit_at(&self) -> Option<u64> {
        let at = match self.next_lost() {
            Some(_) => 0,
            None => self.first_overtaken()?.1,
        };
        Some(at.max(self.paced_until()))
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
        let first = self.controller.on_sent(now, bytes.into(), self.bytes);
        self.packets.push_back(Packet {
            number,
            bytes: bytes.into(),
            first,
            sent_at: now,
            first_resent_at: None,
            is_resent: false,
        });
        self.bytes += u64::from(bytes);
    }

    /// Records a cumulative ack of all packets up to `number`. Call this only if the ack covers new packets.
    pub fn on_ack(&mut self, now: u64, number: u64) {
        let (bytes_before, mut newest) = (self.bytes, None);
        while let Some(packet) = self.packets.pop_front_if(|packet| packet.number <= number) {
            self.bytes -= packet.bytes;
            self.resent_bytes -= if packet.is_resent { packet.bytes } else { 0 };
            let is_ambiguous = self.lost.remove(&packet.number) || packet.is_resent;
            if is_ambiguous {
                let elapsed = packet.first_resent_at.map(|at| now.saturating_sub(at));
                let was_spurious =
                    self.thresholds.on_lost_packet_acked(elapsed, self.controller.min_rtt_ns());
                self.controller
                    .on_lost_packet_acked(was_spurious, self.lost.is_empty() && self.resent_bytes == 0);
            }
            newest = Some((packet, is_ambiguous));
        }
        self.on_received(number);
        (self.acked_at, self.timeouts, self.backoff_exponent) =
            (now, 0, self.backoff_exponent.min(RETAINED_BACKOFF_MAX));
        let Some((packet, is_ambiguous)) = newest else { return };
        let rtt = (!is_ambiguous).then(|| now.saturating_sub(packet.sent_at));
        if let Some(sample) = rtt.filter(|_| Some(packet.number) > self.ambiguous_upto) {
            self.rtt.record(sample);
            self.backoff_exponent = 0;
        }
        let ack = Ack { bytes: bytes_before - self.bytes, latest: packet.first, rtt };
        self.controller.on_ack(now, &ack, self.bytes, &self.rtt);
    }

    /// Records that the peer holds all packets up to `number`, although it may acknowledge them only after a sync.
    /// Those that were overtaken are no longer suspected of being lost.
    pub fn on_received(&mut self, number: u64) {
        while self.overtaken.first().is_some_and(|first| *first <= number) {
            self.overtaken.pop_first();
        }
    }

    /// Records that the peer lacks these packets and has the next one.
    ///
    /// The network may have reordered them. Each counts as lost once a packet three places later has arrived, or
    /// 9/8 of a round trip after it was sent. [`Self::retransmit_at`] returns that time.
    pub fn on_overtaken(&mut self, now: u64, numbers: RangeInclusive<u64>) {
        let indexes = self.indexes(numbers.clone());
        if !indexes.is_empty() {
            self.highest_received = self.highest_received.max(numbers.end().saturating_add(1));
            self.correct_inflated_rtt(now, indexes.end);
        }
        for index in indexes {
            let Packet { number, is_resent, .. } = self.packets[index];
            if is_resent {
                self.on_gap(now, number..=number);
            } else if !self.lost.contains(&number) {
                self.overtaken.insert(number);
            }
        }
        self.detect_losses(now);
    }

    /// Takes an RTT sample from the report that the packet at `index` has arrived, if the estimate is far above it.
    ///
    /// Acks give no sample while a gap is open. An estimate that a pause has inflated delays each repair until the next
    /// gap has opened, and so would never fall.
    ///
    /// A report does not wait for the peer's disk as an ack does, so it must not lower an estimate that is only a little
    /// higher. A very slow disk looks like a pause, and may get needless probes until an ack raises the estimate again.
    fn correct_inflated_rtt(&mut self, now: u64, index: usize) {
        let Some(packet) = self.packets.get(index) else { return };
        let sample = now.saturating_sub(packet.first.sent_at);
        let plausible_max = sample.saturating_mul(INFLATED_RTT_FACTOR).max(self.limits.timeout_min);
        if self.rtt.smoothed_ns() > Some(plausible_max) {
            self.rtt.record(sample);
        }
    }

    fn detect_losses(&mut self, now: u64) {
        while let Some((number, _)) = self.first_overtaken().filter(|(_, lost_at)| now >= *lost_at) {
            self.on_gap(now, number..=number);
        }
    }

    /// Returns the number of the oldest overtaken packet, and when it counts as lost.
    fn first_overtaken(&self) -> Option<(u64, u64)> {
        let number = *self.overtaken.first()?;
        let index = self.index_of(number);
        let distance = self.index_of(self.highest_received).saturating_sub(index);
        Some((number, self.thresholds.lost_at(self.packets[index].sent_at, distance as u64, &self.rtt)))
    }

    /// Records that these packets are lost, unless a retransmission may still be in flight. If they may only have
    /// been reordered, use [`Self::on_overtaken`].
    pub fn on_gap(&mut self, now: u64, numbers: RangeInclusive<u64>) {
        for index in self.indexes(numbers) {
            let Packet { sent_at, bytes, is_resent, .. } = self.packets[index];
            if (!is_resent || now >= self.overdue_at(index)) && self.mark_lost(index) {
                self.controller.on_loss(now, sent_at, bytes, self.bytes, &self.rtt);
                (self.ambiguous_upto, self.backoff_exponent) = (self.newest(), 0);
                if is_resent {
                    self.repeat_old_retransmissions(now, index, sent_at);
                }
            }
        }
    }

    /// Handles the loss of the retransmission at `index`. The peer reports such a loss only once the gaps before it have
    /// closed. If it had to wait for that, there may be many more, and repairing each would take a round trip.
    fn repeat_old_retransmissions(&mut self, now: u64, index: usize, sent_at: u64) {
        let old_until = now.saturating_sub(self.rtt.loss_delay_ns().saturating_mul(GAP_ROUNDS_MAX));
        if sent_at < old_until {
            for later in index + 1..self.packets.len() {
                if self.packets[later].is_resent && self.packets[later].sent_at < old_until {
                    self.mark_lost(later);
                }
            }
        }
    }

    /// Records that the peer is waiting for these packets, which may only be delayed.
    ///
    /// After a round trip without progress, the first and last of them are retransmitted to elicit a gap
    /// report. Packets in the range that were already retransmitted are sent again too.
    pub fn on_missing(&mut self, now: u64, numbers: RangeInclusive<u64>) {
        let indexes = self.indexes(numbers);
        let is_stalled = now.saturating_sub(self.acked_at) >= self.rtt.loss_delay_ns();
        for index in indexes.clone() {
            // An overtaken packet needs no probe, and its loss must count as one.
            let is_probe = (index == indexes.start || index + 1 == indexes.end)
                && !self.overtaken.contains(&self.packets[index].number);
            if is_stalled && (self.packets[index].is_resent || is_probe) && now >= self.overdue_at(index) {
                self.mark_lost(index);
            }
        }
    }

    /// Returns the index of the first packet from `number` on.
    fn index_of(&self, number: u64) -> usize {
        self.packets.partition_point(|packet| packet.number < number)
    }

    fn indexes(&self, numbers: RangeInclusive<u64>) -> Range<usize> {
        self.index_of(*numbers.start())
            ..self.packets.partition_point(|packet| packet.number <= *numbers.end())
    }

    fn overdue_at(&self, index: usize) -> u64 {
        self.packets[index].sent_at.saturating_add(self.rtt.loss_delay_ns())
    }

    /// Marks a packet as lost. Returns `false` if it was already marked.
    fn mark_lost(&mut self, index: usize) -> bool {
        let packet = &mut self.packets[index];
        self.resent_bytes -= if std::mem::take(&mut packet.is_resent) { packet.bytes } else { 0 };
        self.timeouts = 0;
        self.overtaken.remove(&packet.number);
        self.lost.insert(packet.number)
    }

    /// Takes the number of the next lost packet to send again, oldest first.
    ///
    /// Retransmissions have a window of their own, because the packets behind a gap stay unacknowledged although they have arrived.
    pub fn next_retransmission(&mut self, now: u64) -> Option<u64> {
        self.detect_losses(now);
        let index = self.next_lost()?;
        let packet = &mut self.packets[index];
        (packet.sent_at, packet.is_resent) = (now, true);
        packet.first_resent_at.get_or_insert(now);
        self.controller.on_sent(now, packet.bytes, self.bytes - packet.bytes);
        self.resent_bytes += packet.bytes;
        self.lost.pop_first()
    }

    /// Returns the index of the first lost packet, if the window admits its retransmission.
    fn next_lost(&self) -> Option<usize> {
        let index = self.index_of(*self.lost.first()?);
        (index == 0 || self.resent_bytes < self.controller.window()).then_some(index)
    }

    /// Records a timeout. This declares nothing lost, because the peer may only be slow.
    pub fn on_timeout(&mut self, _now: u64) {
        (self.timeouts, self.backoff_exponent) =
            (self.timeouts.saturating_add(1), self.backoff_exponent.saturating_add(1));
        // After a timeout, acks normally give no RTT sample. Allow one if there is no estimate yet, because
        // an overestimate is better than none.
        if self.rtt.smoothed_ns().is_some() || self.timeouts > PERSISTENT_TIMEOUTS {
            self.ambiguous_upto = self.newest();
        }
        if self.timeouts == PERSISTENT_TIMEOUTS {
            self.controller.reset();
        }
    }

    fn newest(&self) -> Option<u64> {
        self.packets.back().map(|packet| packet.number)
    }
}
