//! The state of each link: its faults, and the frames recorded for replay.

use std::collections::VecDeque;

use super::frame::Frame;

/// One direction between two members.
#[derive(Clone, Default)]
pub(super) struct LinkState {
    pub blocked: bool,
    /// Nothing arrives before this; then all of it.
    pub clogged_until: u64,
    pub tape: Tape,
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
