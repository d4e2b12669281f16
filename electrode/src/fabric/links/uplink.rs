//! One host's outgoing link, without I/O: a tail-drop queue, a rate limit, random loss, a delay and reordering, in this order.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;

use super::LinkProfile;

/// Bounds the memory of a link without a rate limit. Further frames are dropped.
const IN_FLIGHT_BYTES_MAX: usize = 256 << 20;
/// The extra delay of a reordered frame. It is long enough for the receiver to notice the gap.
const REORDERING_DELAY: Duration = Duration::from_micros(500);

pub(super) struct Uplink {
    profile: LinkProfile,
    started_at: Instant,
    /// Frames with their delivery times, earliest first.
    frames: VecDeque<(Instant, Vec<u8>)>,
    in_flight_bytes: usize,
    /// The time at which the last queued frame finishes transmitting at the limited rate.
    busy_until: Option<Instant>,
    seed: u64,
    draws: u64,
}

impl Uplink {
    pub(crate) fn new(profile: LinkProfile, seed: u64, started_at: Instant) -> Self {
        Self {
            profile,
            started_at,
            frames: VecDeque::new(),
            in_flight_bytes: 0,
            busy_until: None,
            seed,
            draws: 0,
        }
    }

    /// Queues or drops a frame that occupies `wire_bytes` on the link.
    pub(crate) fn push(&mut self, frame: &[u8], wire_bytes: usize, sent_at: Instant) {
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
        if self.draw(self.profile.loss) || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX {
            return;
        }
        self.in_flight_bytes += frame.len();
        let extra = if self.draw(self.profile.reordering) { REORDERING_DELAY } else { Duration::ZERO };
        let due = departure + self.rtt_at(departure) / 2 + extra;
        self.frames.insert(self.frames.partition_point(|(other, _)| *other <= due), (due, frame.to_vec()));
    }

    fn rtt_at(&self, time: Instant) -> Duration {
        let elapsed = time.saturating_duration_since(self.started_at).as_nanos();
        let changes = self.profile.alternate_rtt.map_or(0, |(_, period)| elapsed / period.as_nanos());
        self.profile.rtts()[(changes % 2) as usize]
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.frames.front().map(|(due, _)| *due)
    }

    /// Removes the earliest frame if it is due.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<Vec<u8>> {
        self.next_due().filter(|due| *due <= now)?;
        let (_, frame) = self.frames.pop_front()?;
        self.in_flight_bytes -= frame.len();
        Some(frame)
    }

    fn draw(&mut self, probability: f64) -> bool {
        probability > 0.0 && {
            self.draws += 1;
            let random = SipHasher13::new_with_keys(self.seed, self.draws).hash(&[]) as u32;
            f64::from(random) < probability * 2f64.powi(32)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the first byte of each frame, and the millisecond in which it is delivered.
    fn deliveries(link: &mut Uplink) -> Vec<(u8, u32)> {
        let (start, mut delivered) = (link.started_at, Vec::new());
        for ms in 0..100 {
            delivered.extend(std::iter::from_fn(|| link.pop(start + ms * MS)).map(|frame| (frame[0], ms)));
        }
        assert_eq!(link.in_flight_bytes, 0);
        delivered
    }

    #[test]
    fn later_frames_overtake_a_reordered_one() {
        let start = Instant::now();
        let mut link = Uplink::new(LinkProfile { rtt: 10 * MS, ..LinkProfile::default() }, 0, start);
        for (number, reordering, ms) in [(0, 1.0, 0), (1, 0.0, 0), (2, 0.0, 0), (3, 0.0, 1)] {
            link.profile.reordering = reordering;
            link.push(&[number], 100, start + ms * MS);
        }
        assert_eq!(deliveries(&mut link), [(1, 5), (2, 5), (0, 6), (3, 6)]);
    }

    #[test]
    fn the_round_trip_alternates() {
        let profile =
            LinkProfile { rtt: 2 * MS, alternate_rtt: Some((40 * MS, 10 * MS)), ..LinkProfile::default() };
        let start = Instant::now();
        let mut link = Uplink::new(profile, 0, start);
        [0, 10, 20, 30].into_iter().for_each(|ms| link.push(&[ms as u8], 100, start + ms * MS));
        assert_eq!(deliveries(&mut link), [(0, 1), (20, 21), (10, 30), (30, 50)]);
    }

    #[test]
    fn burst_is_paced_and_tail_dropped() {
        let profile = LinkProfile {
            rtt: 30 * MS,
            bits_per_second: Some(8_000_000),
            queue_bytes: 3000,
            ..LinkProfile::default()
        };
        let start = Instant::now();
        let mut link = Uplink::new(profile, 0, start);
        (0..5).for_each(|number| link.push(&[number], 1000, start));
        link.push(&[5], 1000, start + MS);
        // The rate limit allows no burst after an idle period. An idle link accepts a frame that is larger than its queue.
        link.push(&[6], 4000, start + 50 * MS);
        assert_eq!(deliveries(&mut link), [(0, 16), (1, 17), (2, 18), (5, 19), (6, 69)]);
    }

    #[test]
    fn frames_are_lost_with_the_given_probability() {
        for (loss, expected) in [(0.0, 0..=0), (0.01, 160..=240), (1.0, 20_000..=20_000)] {
            let mut link = Uplink::new(LinkProfile { loss, ..LinkProfile::default() }, 1, Instant::now());
            (0..20_000).for_each(|_| link.push(&[], 100, Instant::now()));
            assert!(expected.contains(&(20_000 - link.frames.len())), "{loss}: {}", link.frames.len());
        }
    }
}
