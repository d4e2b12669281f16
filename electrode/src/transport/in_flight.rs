//! The congestion window and retransmission timer for consecutively numbered packets to one peer.

use std::ops::RangeInclusive;

use crate::abi::HEADER_BYTES;
use crate::flow::{Limits, Sender};

const DATAGRAM_BYTES: u64 = 1500;
const WINDOW_BYTES: RangeInclusive<u64> = 32 << 10..=4 << 20;
const TIMEOUT_NS: RangeInclusive<u64> = 10_000_000..=500_000_000;
/// The maximum number of packets in flight. A receiver buffers this many out-of-order packets.
pub(super) const PACKETS_MAX: u64 = 4096;
/// A peer counts as unreachable after this many timeouts in a row.
const UNREACHABLE_TIMEOUTS: u32 = 3;
/// A leader excludes a follower from its broadcasts after this many timeouts in a row, which take a few seconds.
const ABANDON_TIMEOUTS: u32 = 10;

pub(super) struct InFlight {
    sender: Sender,
    acked: u64,
    sent: u64,
    timer_started: u64,
}

impl InFlight {
    /// Creates the state for a peer that already has the packets up to `acked`.
    pub(crate) fn new(acked: u64) -> Self {
        let sender = Sender::new(Limits::new(DATAGRAM_BYTES, WINDOW_BYTES, TIMEOUT_NS));
        Self { sender, acked, sent: acked, timer_started: 0 }
    }

    pub(crate) fn acked(&self) -> u64 {
        self.acked
    }

    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    pub(crate) fn has_room(&self) -> bool {
        self.sender.has_room() && self.sent - self.acked < PACKETS_MAX
    }

    /// Returns the earliest time at which the pacer admits a packet.
    pub(crate) fn paced_until(&self) -> u64 {
        self.sender.paced_until()
    }

    /// Returns whether the window and the pacer admit a new packet.
    pub(crate) fn may_send(&self, now: u64) -> bool {
        self.has_room() && now >= self.paced_until()
    }

    pub(crate) fn is_reachable(&self) -> bool {
        self.sender.timeouts() < UNREACHABLE_TIMEOUTS
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.sender.timeouts() >= ABANDON_TIMEOUTS
    }

    /// Records the first transmission of the next packet.
    pub(crate) fn on_sent(&mut self, now: u64, payload_bytes: usize) {
        if self.sent == self.acked {
            self.timer_started = now;
        }
        self.sent += 1;
        self.sender.on_sent(now, self.sent, (HEADER_BYTES + payload_bytes) as u32);
    }

    /// Returns the number of newly acknowledged packets.
    pub(crate) fn on_ack(&mut self, now: u64, number: u64) -> usize {
        if number <= self.acked || number > self.sent {
            return 0;
        }
        self.sender.on_ack(now, number);
        self.timer_started = now;
        (number - std::mem::replace(&mut self.acked, number)) as usize
    }

    pub(crate) fn on_gap(&mut self, now: u64, numbers: RangeInclusive<u64>) {
        self.sender.on_overtaken(now, numbers);
    }

    /// Returns when [`Self::take_retransmissions`] next has work.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.timeout_at().into_iter().chain(self.sender.retransmit_at()).min()
    }

    fn timeout_at(&self) -> Option<u64> {
        (self.acked < self.sent).then(|| self.timer_started + self.sender.timeout_ns())
    }

    /// Returns the packets to retransmit. These are the lost packets and, if the timer has expired, the first
    /// and last unacknowledged packets as probes.
    pub(crate) fn take_retransmissions(&mut self, now: u64) -> Vec<u64> {
        let next = || (now >= self.sender.paced_until()).then(|| self.sender.next_retransmission(now))?;
        let mut numbers: Vec<u64> = std::iter::from_fn(next).collect();
        if self.timeout_at().is_some_and(|at| at <= now) {
            self.sender.on_timeout(now);
            self.timer_started = now;
            numbers.extend([self.acked + 1, self.sent]);
            numbers.dedup();
        }
        numbers
    }
}
