//! The state of each link: its faults, and the frames recorded for replay.

use std::collections::VecDeque;

use super::frame::Frame;

/// What is wrong with the links now.
pub(super) struct Links {
    members: usize,
    pub blocked: Vec<bool>,
    /// Nothing arrives before this; then all of it.
    pub clogged_until: Vec<u64>,
}

impl Links {
    pub(super) fn new(members: usize) -> Self {
        Self { members, blocked: vec![false; members * members], clogged_until: vec![0; members * members] }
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
        *self = Self::new(self.members);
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
