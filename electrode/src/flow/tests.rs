//! Tests of loss recovery and congestion control, over a simulated bottleneck.

use std::collections::{BTreeSet, VecDeque};

use super::*;

const MS: u64 = 1_000_000;
const STEP_NS: u64 = 100_000;
const BYTES: u32 = 1000;
const PACKETS: u64 = 10_000;

fn limits() -> Limits {
    Limits::new(1000, 10_000..=4_000_000, 5 * MS..=1000 * MS)
}

/// A bottleneck link with a drop-tail queue. Data packets are delayed by the whole RTT, and acks arrive instantly.
#[derive(Clone, Debug)]
struct Link {
    rtt_ns: u64,
    packet_ns: u64,
    queue_packets: u64,
    loss_percent: u32,
    rng: fastrand::Rng,
    free_at: u64,
    sent: u64,
    packets: VecDeque<(u64, u64)>,
}

impl Link {
    fn new(rtt_ms: u64, mb_per_s: u64, queue_packets: u64, loss_percent: u32) -> Self {
        let (rtt_ns, packet_ns, rng) = (rtt_ms * MS, MS / mb_per_s, fastrand::Rng::with_seed(1));
        Self {
            rtt_ns,
            packet_ns,
            queue_packets,
            loss_percent,
            rng,
            free_at: 0,
            sent: 0,
            packets: VecDeque::new(),
        }
    }

    fn send(&mut self, now: u64, number: u64) {
        self.sent += 1;
        if self.free_at <= now + self.queue_packets * self.packet_ns
            && self.rng.u32(..100) >= self.loss_percent
        {
            self.free_at = self.free_at.max(now) + self.packet_ns;
            self.packets.push_back((self.free_at + self.rtt_ns, number));
        }
    }

    fn receive(&mut self, now: u64) -> Option<u64> {
        self.packets.front().filter(|(due, _)| *due <= now)?;
        self.packets.pop_front().map(|(_, number)| number)
    }
}

/// Returns the duration of a transfer in milliseconds.
fn run(mut is_done: impl FnMut(u64) -> bool) -> u64 {
    (0..600_000).find(|step| is_done(step * STEP_NS)).expect("the transfer ends") * STEP_NS / MS
}

fn push(link: &mut Link) -> u64 {
    let (mut sender, mut out_of_order) = (Sender::new(limits()), BTreeSet::new());
    let (mut sent, mut acked, mut timer_start) = (0, 0, 0);
    run(|now| {
        while let Some(number) = link.receive(now) {
            out_of_order.extend((number > acked).then_some(number));
            while out_of_order.remove(&(acked + 1)) {
                (acked, timer_start) = (acked + 1, now);
                sender.on_ack(now, acked);
                // Closing one gap reports the next.
                sender.on_gap(now, acked + 1..=out_of_order.first().map_or(acked, |next| next - 1));
            }
            sender.on_gap(now, out_of_order.range(..number).next_back().unwrap_or(&acked) + 1..=number - 1);
        }
        if let Some(next) = out_of_order.first().filter(|_| now % (5 * MS) == 0) {
            sender.on_missing(now, acked + 1..=next - 1);
        }
        if now >= timer_start + sender.timeout_ns() {
            sender.on_timeout(now);
            timer_start = now;
            [acked + 1, sent].into_iter().for_each(|number| link.send(now, number));
        }
        while let Some(number) = sender.next_retransmission(now) {
            link.send(now, number);
        }
        while sender.has_room() && sent < PACKETS {
            sent += 1;
            sender.on_sent(now, sent, BYTES);
            link.send(now, sent);
        }
        assert!(sender.bytes_in_flight() <= 4_000_000);
        acked == PACKETS
    })
}

fn pull(link: &mut Link) -> u64 {
    let (mut requester, mut received) = (Requester::new(limits(), 0), BTreeSet::new());
    let ms = run(|now| {
        while let Some(number) = link.receive(now) {
            received.extend(requester.on_received(now, number..number + 1).then_some(number));
        }
        while let Some(range) = requester.next_request(now, PACKETS, 4, 4 * BYTES) {
            range.for_each(|number| link.send(now, number));
        }
        requester.received() == PACKETS
    });
    assert_eq!(received.len() as u64, PACKETS);
    ms
}

#[test]
fn transfers_fill_link_with_few_retransmissions() {
    // Each case transfers 10 MB: (link, maximum duration, maximum packets sent).
    for (link, ms_max, sent_max) in [
        (Link::new(0, 100, 10_000, 0), 120, 10_000),
        (Link::new(30, 100, 10_000, 0), 450, 10_050),
        (Link::new(200, 100, 10_000, 0), 2800, 10_100),
        (Link::new(1, 2, 1000, 0), 5900, 12_000),
        (Link::new(30, 2, 60, 0), 5900, 11_000),
        (Link::new(1, 100, 10_000, 1), 1200, 10_500),
        (Link::new(1, 100, 10_000, 20), 20_000, 20_000),
    ] {
        for (name, transfer) in [("push", push as fn(&mut Link) -> u64), ("pull", pull)] {
            let mut test_link = link.clone();
            let ms = transfer(&mut test_link);
            assert!(
                ms <= ms_max && test_link.sent <= sent_max,
                "{name}: {ms} ms, {} packets on {link:?}",
                test_link.sent
            );
        }
    }
}

#[test]
fn the_estimator_follows_the_rfc() {
    let mut rtt = Rtt::default();
    assert_eq!(rtt.timeout_ns(), None);
    rtt.record(80 * MS);
    assert_eq!(rtt.timeout_ns(), Some(240 * MS));
    rtt.record(160 * MS);
    assert_eq!((rtt.smoothed_ns(), rtt.timeout_ns()), (Some(90 * MS), Some(290 * MS)));
    rtt.record(u64::MAX);
    assert!(rtt.timeout_ns() > Some(290 * MS));
}

/// Returns a sender at time 3 ms, with a full window: packets 71 to 150 are in flight.
fn warm_sender() -> Sender {
    let (mut sender, mut sent) = (Sender::new(limits()), 0);
    for now in [0, MS, 2 * MS, 3 * MS] {
        sender.on_ack(now, sent);
        while sender.has_room() {
            sent += 1;
            sender.on_sent(now, sent, BYTES);
        }
    }
    assert_eq!((sent, sender.window_bytes()), (150, 80_000));
    sender
}

#[test]
fn the_losses_of_one_round_trip_halve_the_window_once() {
    let mut sender = warm_sender();
    sender.on_gap(4 * MS, 71..=72);
    sender.on_gap(4 * MS, 80..=140);
    assert_eq!(sender.window_bytes(), 40_000);
    assert_eq!(std::iter::from_fn(|| sender.next_retransmission(4 * MS)).count(), 40);
    sender.on_gap(5 * MS, 71..=71);
    assert_eq!(sender.next_retransmission(5 * MS), None, "the retransmission may be on its way");
    sender.on_gap(6 * MS, 71..=71);
    assert_eq!((sender.next_retransmission(6 * MS), sender.window_bytes()), (Some(71), 20_000));
}

#[test]
fn timeout_adapts_to_longer_rtt() {
    let mut sender = warm_sender();
    [8, 18].into_iter().for_each(|ms| sender.on_timeout(ms * MS));
    sender.on_ack(21 * MS, 150);
    assert_eq!(
        (sender.rtt().smoothed_ns(), sender.timeout_ns()),
        (Some(MS), 20 * MS),
        "the ack is ambiguous"
    );
    sender.on_sent(21 * MS, 151, BYTES);
    sender.on_ack(39 * MS, 151);
    assert!(sender.timeout_ns() > 18 * MS && sender.window_bytes() >= 80_000);
}

#[test]
fn queueing_delay_is_not_treated_as_loss() {
    let mut sender = warm_sender();
    sender.on_missing(10 * MS, 71..=150);
    assert_eq!(std::iter::from_fn(|| sender.next_retransmission(10 * MS)).collect::<Vec<_>>(), [71, 150]);
    assert_eq!(sender.window_bytes(), 80_000);
    sender.on_ack(20 * MS, 80);
    sender.on_missing(20 * MS, 81..=150);
    assert!(!sender.has_lost(), "packets still arrive");
}

#[test]
fn an_unused_window_does_not_grow() {
    let mut sender = Sender::new(limits());
    for number in 1..1000 {
        sender.on_sent(number, number, BYTES);
        sender.on_ack(number, number);
    }
    assert_eq!(sender.window_bytes(), 10_000);
}

#[test]
fn reordered_responses_complete_a_request() {
    let mut requester = Requester::new(limits(), 0);
    assert_eq!([0; 2].map(|now| requester.next_request(now, 8, 4, BYTES)), [Some(0..4), Some(4..8)]);
    assert_eq!(
        [6..8, 6..8, 3..5, 5..6].map(|range| requester.on_received(MS, range)),
        [true, false, true, true]
    );
    assert_eq!(
        (requester.received(), requester.deadline()),
        (0, Some(MS * 9 / 8)),
        "the first was overtaken"
    );
    assert!(requester.on_received(MS, 0..3));
    assert_eq!((requester.received(), requester.deadline()), (8, None));
}

#[test]
fn unrequested_responses_are_rejected() {
    let mut requester = Requester::new(limits(), 10);
    assert_eq!(requester.next_request(0, 20, 100, BYTES), Some(10..20));
    for range in [0..10, 10..10, 20..30, u64::MAX - 1..u64::MAX] {
        assert!(!requester.on_received(0, range));
    }
    assert!(requester.on_received(0, 5..25));
    assert_eq!((requester.received(), requester.deadline()), (25, None));
}
