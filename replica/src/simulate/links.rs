//! The state of each link: its faults, its queue, and the frames recorded for replay.

use std::collections::VecDeque;

use super::frame::Frame;
use super::weather::LinkModel;

/// One direction between two members.
#[derive(Clone, Default)]
pub(super) struct LinkState {
    pub blocked: bool,
    /// Nothing arrives before this; then all of it.
    pub clogged_until: u64,
    pub tape: Tape,
    /// When it has sent all frames in its queue.
    busy_until: u64,
}

impl LinkState {
    /// Queues a frame and returns its total delay, or `None` if the queue is full. An idle link accepts any frame.
    pub(super) fn enqueue(&mut self, model: LinkModel, bytes: usize, now: u64) -> Option<u64> {
        let time_for = |bytes: u64| bytes.saturating_mul(1_000_000_000) / model.bytes_per_second;
        let waiting = self.busy_until.saturating_sub(now);
        let delay = waiting + time_for(bytes as u64);
        if waiting > 0 && delay > time_for(model.queue_bytes) {
            return None;
        }
        self.busy_until = now + delay;
        Some(delay + model.latency_ns)
    }
}

/// A frame, and the lives of its sender and receiver when it was sent.
#[derive(Clone)]
pub(super) struct Kept {
    pub lives: [u32; 2],
    pub frame: Frame,
}

/// What was said on one link, oldest first.
#[derive(Clone, Default)]
pub(super) struct Tape {
    pub first: Vec<Kept>,
    pub last: VecDeque<Kept>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::weather::MS;

    #[test]
    fn a_link_paces_a_burst_and_drops_its_tail() {
        let model = LinkModel { latency_ns: 15 * MS, bytes_per_second: 1_000_000, queue_bytes: 2000 };
        let mut links = vec![LinkState::default(); 4];
        let delays = [(1, 0), (1, 0), (1, 0), (2, 0), (1, MS), (1, 50 * MS)]
            .map(|(link, now): (usize, _)| links[link].enqueue(model, 1000, now).map(|delay| delay / MS));
        assert_eq!(delays, [Some(16), Some(17), None, Some(16), Some(17), Some(16)]);
    }
}
