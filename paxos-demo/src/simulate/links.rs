//! The state of each link: its faults, its queue, and the frames recorded for replay.

use std::collections::VecDeque;

use super::frame::Frame;
use super::weather::LinkModel;

/// What is wrong with the links now.
pub(super) struct Links {
    members: usize,
    pub blocked: Vec<bool>,
    /// Nothing arrives before this; then all of it.
    pub clogged_until: Vec<u64>,
    /// When each link has sent all frames in its queue.
    busy_until: Vec<u64>,
}

impl Links {
    pub(super) fn new(members: usize) -> Self {
        let links = members * members;
        Self {
            members,
            blocked: vec![false; links],
            clogged_until: vec![0; links],
            busy_until: vec![0; links],
        }
    }

    pub(super) fn index(&self, from: usize, to: usize) -> usize {
        from * self.members + to
    }

    pub(super) fn block(&mut self, from: usize, to: usize, blocked: bool) {
        let index = self.index(from, to);
        self.blocked[index] = blocked;
    }

    pub(super) fn clog(&mut self, from: usize, to: usize, until: u64) {
        let index = self.index(from, to);
        self.clogged_until[index] = until;
    }

    pub(super) fn mend_all(&mut self) {
        self.blocked.fill(false);
        self.clogged_until.fill(0);
    }

    /// Queues a frame and returns its total delay, or `None` if the queue is full. An idle link accepts any frame.
    pub(super) fn enqueue(&mut self, index: usize, model: LinkModel, bytes: usize, now: u64) -> Option<u64> {
        let time_for = |bytes: u64| bytes.saturating_mul(1_000_000_000) / model.bytes_per_second;
        let waiting = self.busy_until[index].saturating_sub(now);
        let delay = waiting + time_for(bytes as u64);
        if waiting > 0 && delay > time_for(model.queue_bytes) {
            return None;
        }
        self.busy_until[index] = now + delay;
        Some(delay + model.latency_ns)
    }
}

/// A frame, and the lives of its sender and receiver when it was sent.
pub(super) struct Kept {
    pub lives: [u32; 2],
    pub frame: Frame,
}

/// What was said on one link, oldest first.
#[derive(Default)]
pub(super) struct Tape {
    pub first: Vec<Kept>,
    pub last: VecDeque<Kept>,
}

/// What was said on all links.
pub(super) struct Recordings {
    members: usize,
    tapes: Vec<Tape>,
}

impl Recordings {
    pub(super) fn new(members: usize) -> Self {
        Self { members, tapes: (0..members * members).map(|_| Tape::default()).collect() }
    }

    pub(super) fn tape(&mut self, from: usize, to: usize) -> &mut Tape {
        &mut self.tapes[from * self.members + to]
    }
}
