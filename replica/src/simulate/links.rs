//! The state of each link: its faults, its queue, and the frames recorded for replay.

use std::collections::VecDeque;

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
    use crate::simulate::fault_profile::MS;

    #[test]
    fn link_paces_burst_and_drops_tail() {
        let model = LinkModel { latency_ns: 15 * MS, bytes_per_second: 1_000_000, queue_bytes: 2000 };
        let mut links = vec![LinkState::default(); 4];
        let delays = [(1, 0), (1, 0), (1, 0), (2, 0), (1, MS), (1, 50 * MS)]
            .map(|(link, now): (usize, _)| links[link].enqueue(model, 1000, now).map(|delay| delay / MS));
        assert_eq!(delays, [Some(16), Some(17), None, Some(16), Some(17), Some(16)]);
    }
}
