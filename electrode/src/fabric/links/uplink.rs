//! One host's outgoing link, without I/O: a tail-drop queue, a rate limit, random loss and a delay, in this order.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;

use super::LinkProfile;

/// Bounds the memory of a link without a rate limit. Further frames are dropped.
const IN_FLIGHT_BYTES_MAX: usize = 256 << 20;

pub(super) struct Uplink {
    profile: LinkProfile,
    /// Frames with their delivery times, oldest first.
    frames: VecDeque<(Instant, Vec<u8>)>,
    in_flight_bytes: usize,
    /// The time at which the last queued frame finishes transmitting at the limited rate.
    busy_until: Option<Instant>,
    seed: u64,
    draws: u64,
}

impl Uplink {
    pub fn new(profile: LinkProfile, seed: u64) -> Self {
        Self { profile, frames: VecDeque::new(), in_flight_bytes: 0, busy_until: None, seed, draws: 0 }
    }

    /// Queues or drops a frame that occupies `wire_bytes` on the link.
    pub fn push(&mut self, frame: &[u8], wire_bytes: usize, sent_at: Instant) {
        let mut departure = sent_at;
        if let Some(rate) = self.profile.bits_per_second {
            let nanos = |bytes: u64| u128::from(bytes) * 8_000_000_000 / u128::from(rate);
            let start = self.busy_until.map_or(sent_at, |busy| busy.max(sent_at));
            departure = start + Duration::from_nanos(nanos(wire_bytes as u64) as u64);
            if start > sent_at && (departure - sent_at).as_nanos() > nanos(self.profile.queue_bytes) {
                return;
            }
            self.busy_until = Some(departure);
        }
        if !self.draw_loss() && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX {
            self.in_flight_bytes += frame.len();
            self.frames.push_back((departure + self.profile.rtt / 2, frame.to_vec()));
        }
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.frames.front().map(|(due, _)| *due)
    }

    /// Removes the oldest frame if it is due.
    pub fn pop(&mut self, now: Instant) -> Option<Vec<u8>> {
        self.next_due().filter(|due| *due <= now)?;
        let (_, frame) = self.frames.pop_front()?;
        self.in_flight_bytes -= frame.len();
        Some(frame)
    }

    fn draw_loss(&mut self) -> bool {
        self.draws += 1;
        let random = SipHasher13::new_with_keys(self.seed, self.draws).hash(&[]) as u32;
        f64::from(random) < self.profile.loss * 2f64.powi(32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn burst_is_paced_and_tail_dropped() {
        let profile =
            LinkProfile { rtt: 30 * MS, bits_per_second: Some(8_000_000), queue_bytes: 3000, loss: 0.0 };
        let (mut link, start) = (Uplink::new(profile, 0), Instant::now());
        (0..5).for_each(|number| link.push(&[number], 1000, start));
        link.push(&[5], 1000, start + MS);
        // The rate limit allows no burst after an idle period. An idle link accepts a frame that is larger than its queue.
        link.push(&[6], 4000, start + 50 * MS);
        let delivered: Vec<_> = (0..100).filter_map(|ms| Some((link.pop(start + ms * MS)?[0], ms))).collect();
        assert_eq!(delivered, [(0, 16), (1, 17), (2, 18), (5, 19), (6, 69)]);
        assert_eq!(link.in_flight_bytes, 0);
    }

    #[test]
    fn frames_are_lost_with_the_given_probability() {
        for (loss, expected) in [(0.0, 0..=0), (0.01, 160..=240), (1.0, 20_000..=20_000)] {
            let mut link = Uplink::new(LinkProfile { loss, ..LinkProfile::default() }, 1);
            (0..20_000).for_each(|_| link.push(&[], 100, Instant::now()));
            assert!(expected.contains(&(20_000 - link.frames.len())), "{loss}: {}", link.frames.len());
        }
    }
}
