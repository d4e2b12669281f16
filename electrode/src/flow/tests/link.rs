//! A simulated bottleneck, and transfers across it.

use std::collections::BTreeSet;

use super::super::{Requester, Sender};
use super::{BYTES, MS, limits};

const STEP_NS: u64 = 100_000;

/// A bottleneck link with a drop-tail queue. Data packets are delayed by the whole RTT, and acks arrive instantly.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub rtt_ns: u64,
    /// The time that one packet occupies the link.
    pub packet_ns: u64,
    queue_packets: u64,
    pub loss: f64,
    /// The share of packets that are overtaken, and by how many.
    pub reordering: (f64, u64),
    /// This many packets are overtaken together, as the segments of a GSO batch are.
    pub batch_packets: u64,
    is_batch_overtaken: bool,
    /// The receiver acknowledges only at multiples of this time, as after a group commit.
    pub ack_period_ns: u64,
    pub competitor: Option<Cubic>,
    rng: fastrand::Rng,
    free_at: u64,
    pub sent: u64,
    /// The arrival time, sequence and number of each packet in flight.
    packets: BTreeSet<(u64, u64, u64)>,
}

impl Link {
    pub(crate) fn new(rtt_ms: u64, mb_per_s: u64, queue_packets: u64) -> Self {
        Self {
            rtt_ns: rtt_ms * MS,
            packet_ns: MS / mb_per_s,
            queue_packets,
            loss: 0.0,
            reordering: (0.0, 0),
            batch_packets: 1,
            is_batch_overtaken: false,
            ack_period_ns: STEP_NS,
            competitor: None,
            rng: fastrand::Rng::with_seed(1),
            free_at: 0,
            sent: 0,
            packets: BTreeSet::new(),
        }
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    pub(crate) fn queue_ns(&self, now: u64) -> u64 {
        self.free_at.saturating_sub(now)
    }

    /// Returns the arrival time of a packet, or `None` if it is dropped.
    fn enqueue(&mut self, now: u64) -> Option<u64> {
        (self.queue_ns(now) <= self.queue_packets * self.packet_ns && self.rng.f64() >= self.loss).then(
            || {
                self.free_at = self.free_at.max(now) + self.packet_ns;
                self.free_at + self.rtt_ns
            },
        )
    }

    fn send(&mut self, now: u64, number: u64) {
        self.sent += 1;
        if let Some(due) = self.enqueue(now) {
            let (share, packets) = self.reordering;
            if self.sent.is_multiple_of(self.batch_packets) {
                self.is_batch_overtaken = self.rng.f64() < share;
            }
            let delay =
                if self.is_batch_overtaken { self.packet_ns * packets + self.packet_ns / 2 } else { 0 };
            self.packets.insert((due + delay, self.sent, number));
        }
    }

    fn receive(&mut self, now: u64) -> Option<u64> {
        self.packets.first().filter(|(due, ..)| *due <= now && now.is_multiple_of(self.ack_period_ns))?;
        self.packets.pop_first().map(|(.., number)| number)
    }

    fn run_competitor(&mut self, now: u64) {
        if let Some(mut competitor) = self.competitor.take() {
            competitor.step(now, self);
            self.competitor = Some(competitor);
        }
    }
}

/// A bulk flow with the window of CUBIC (RFC 9438), which learns of each loss after a round trip.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cubic {
    /// When each packet in flight is acknowledged or found lost, when it was sent, and whether it arrives.
    in_flight: BTreeSet<(u64, u64, u64, bool)>,
    sent: u64,
    window: f64,
    reno_window: f64,
    /// The time of the last reduction, and the window before it.
    reduced: Option<(u64, f64)>,
    pub delivered: u64,
}

impl Cubic {
    fn step(&mut self, now: u64, link: &mut Link) {
        while self.in_flight.first().is_some_and(|(due, ..)| *due <= now)
            && let Some((_, _, sent_at, has_arrived)) = self.in_flight.pop_first()
        {
            self.delivered += u64::from(has_arrived);
            match self.reduced {
                Some((at, _)) if sent_at < at => {}
                _ if !has_arrived => {
                    self.reduced = Some((now, self.window));
                    self.window *= 0.7;
                    self.reno_window = self.window;
                }
                Some((at, before)) => {
                    let seconds = (now - at) as f64 / 1e9 - (before * 0.75).cbrt();
                    self.reno_window += 0.53 / self.window;
                    self.window = (0.4 * seconds.powi(3) + before).max(self.reno_window);
                }
                None => self.window += 1.0,
            }
        }
        self.window = self.window.max(2.0);
        while (self.in_flight.len() as f64) < self.window {
            let (due, lost_at) = (link.enqueue(now), now + link.queue_ns(now) + link.rtt_ns);
            self.sent += 1;
            self.in_flight.insert((due.unwrap_or(lost_at), self.sent, now, due.is_some()));
        }
    }
}

/// One side of a transfer, with its peer.
pub(crate) trait Transfer {
    /// Runs one step of a transfer of `packets`. Returns how many have been delivered in order.
    fn step(&mut self, now: u64, link: &mut Link, packets: u64) -> u64;
}

/// Returns one transfer of each kind, with its name.
pub(crate) fn transfers(link: &Link) -> [(&'static str, Run); 2] {
    let push = Push {
        sender: Sender::new(limits()),
        out_of_order: BTreeSet::new(),
        sent: 0,
        acked: 0,
        timer_start: 0,
    };
    let run = |transfer| Run { transfer, link: link.clone(), now: 0, delivered: 0 };
    [("push", run(Box::new(push))), ("pull", run(Box::new(Requester::new(limits(), 0))))]
}

pub(crate) struct Run {
    transfer: Box<dyn Transfer>,
    pub link: Link,
    pub now: u64,
    delivered: u64,
}

impl Run {
    fn step(&mut self, packets: u64) {
        self.link.run_competitor(self.now);
        self.delivered = self.transfer.step(self.now, &mut self.link, packets);
        self.now += STEP_NS;
    }

    /// Transfers `packets` more, and returns how many milliseconds that took.
    pub(crate) fn transfer(&mut self, packets: u64) -> u64 {
        let (start, end) = (self.now, self.delivered + packets);
        while self.delivered < end {
            assert!(self.now < start + 60_000 * MS, "the transfer does not end");
            self.step(end);
        }
        (self.now - start) / MS
    }

    /// Sends at full speed for `ms`, and returns the share of the link's capacity that was delivered.
    pub(crate) fn saturate(&mut self, ms: u64) -> f64 {
        let (end, before) = (self.now + ms * MS, self.delivered);
        while self.now < end {
            self.step(u64::MAX);
        }
        ((self.delivered - before) * self.link.packet_ns) as f64 / (ms * MS) as f64
    }
}

struct Push {
    sender: Sender,
    out_of_order: BTreeSet<u64>,
    sent: u64,
    acked: u64,
    timer_start: u64,
}

impl Transfer for Push {
    fn step(&mut self, now: u64, link: &mut Link, packets: u64) -> u64 {
        let Self { sender, out_of_order, sent, acked, timer_start } = self;
        let before = *acked;
        while let Some(number) = link.receive(now) {
            out_of_order.extend((number > *acked).then_some(number));
            while out_of_order.remove(&(*acked + 1)) {
                *acked += 1;
            }
            sender.on_received(*acked);
            sender.on_overtaken(
                now,
                out_of_order.range(..number).next_back().unwrap_or(acked) + 1..=number - 1,
            );
        }
        if *acked > before {
            sender.on_ack(now, *acked);
            // Closing one gap reports the next.
            sender.on_overtaken(now, *acked + 1..=out_of_order.first().map_or(*acked, |next| next - 1));
        }
        if *acked > before || acked == sent {
            *timer_start = now;
        }
        if let Some(next) = out_of_order.first().filter(|_| now.is_multiple_of(5 * MS)) {
            sender.on_missing(now, *acked + 1..=next - 1);
        }
        if now >= *timer_start + sender.timeout_ns() {
            sender.on_timeout(now);
            *timer_start = now;
            [*acked + 1, *sent].into_iter().for_each(|number| link.send(now, number));
        }
        while now >= sender.paced_until()
            && let Some(number) = sender.next_retransmission(now)
        {
            link.send(now, number);
        }
        assert!(sender.retransmit_at().is_none_or(|at| at > now), "the caller would spin");
        while sender.has_room() && now >= sender.paced_until() && *sent < packets {
            *sent += 1;
            sender.on_sent(now, *sent, BYTES);
            link.send(now, *sent);
        }
        assert!(sender.bytes_in_flight() <= 4_000_000);
        *acked
    }
}

impl Transfer for Requester {
    fn step(&mut self, now: u64, link: &mut Link, packets: u64) -> u64 {
        while let Some(number) = link.receive(now) {
            self.on_received(now, number..number + 1);
        }
        while let Some(range) = self.next_request(now, packets, 4, 4 * BYTES) {
            range.for_each(|number| link.send(now, number));
        }
        assert!(self.deadline().is_none_or(|at| at > now), "the caller would spin");
        self.received()
    }
}
