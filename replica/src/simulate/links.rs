//! The state of each link: its faults, its queue, and the frames recorded for replay.

use std::collections::VecDeque;

use fastrand::Rng;

use super::fault_profile::LinkModel;
use super::frame::Frame;

/// One direction between two members.
#[derive(Clone, Default)]
pub(super) struct LinkState {
    pub blocked: bool,
    /// Frames are delayed until this time, and then arrive together.
    pub clogged_until: u64,
    pub recording: Recording,
    /// When the link will have sent all queued frames.
    busy_until: u64,
}

impl LinkState {
    /// Queues a frame and returns its total delay, or `None` if the queue is full. An idle link accepts any frame.
    pub(super) fn enqueue(&mut self, model: LinkModel, bytes: usize, now: u64, rng: &mut Rng) -> Option<u64> {
        let time_for = |bytes: u64| bytes.saturating_mul(1_000_000_000) / model.bytes_per_second;
        let waiting = self.busy_until.saturating_sub(now);
        let delay = waiting + time_for(bytes as u64);
        if waiting > 0 && delay > time_for(model.queue_bytes) {
            return None;
        }
        self.busy_until = now + delay;
        let latency = match model.alternate_latency_ns {
            Some((latency, period)) if now / period % 2 == 1 => latency,
            _ => model.latency_ns,
        };
        Some(delay + latency + if model.reorder.hit(rng) { 2 * time_for(bytes as u64) } else { 0 })
    }
}

/// A frame, with the incarnations of its sender and receiver.
#[derive(Clone)]
pub(super) struct RecordedFrame {
    pub incarnations: [u32; 2],
    pub frame: Frame,
}

/// The earliest and the latest frames of one link, oldest first.
#[derive(Clone, Default)]
pub(super) struct Recording {
    pub first: Vec<RecordedFrame>,
    pub last: VecDeque<RecordedFrame>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::fault_profile::{MS, Odds};

    const MODEL: LinkModel = LinkModel {
        latency_ns: 15 * MS,
        bytes_per_second: 1_000_000,
        queue_bytes: 2000,
        reorder: Odds::NEVER,
        alternate_latency_ns: None,
    };

    fn delay_ms(link: &mut LinkState, model: LinkModel, now: u64) -> Option<u64> {
        link.enqueue(model, 1000, now, &mut Rng::with_seed(0)).map(|delay| delay / MS)
    }

    #[test]
    fn link_paces_burst_and_drops_tail() {
        let mut links = vec![LinkState::default(); 4];
        let delays = [(1, 0), (1, 0), (1, 0), (2, 0), (1, MS), (1, 50 * MS)]
            .map(|(link, now): (usize, _)| delay_ms(&mut links[link], MODEL, now));
        assert_eq!(delays, [Some(16), Some(17), None, Some(16), Some(17), Some(16)]);
    }

    #[test]
    fn link_reorders_and_changes_its_latency() {
        let mut link = LinkState::default();
        let delays =
            [Odds(1), Odds::NEVER].map(|reorder| delay_ms(&mut link, LinkModel { reorder, ..MODEL }, 0));
        assert_eq!(delays, [Some(18), Some(17)]);
        let model = LinkModel { alternate_latency_ns: Some((2 * MS, 100 * MS)), ..MODEL };
        assert_eq!(
            [90, 110, 210].map(|ms| delay_ms(&mut link, model, ms * MS)),
            [Some(16), Some(3), Some(16)]
        );
    }
}
