//! Encoding a snapshot takes its time, and nothing wakes the process when it is done.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::OpNumber;

use super::world::{Shared, lock};
use crate::core::snapshot::{Snapshot, SnapshotStream};
use crate::storage::encoder::Encoder;

/// Encoder of one life.
pub(super) struct SimEncoder {
    shared: Shared,
    /// What is under way, and when it will be done.
    under_way: VecDeque<(u64, Box<Snapshot>)>,
    /// Those for somebody who reads them in parts.
    streams: VecDeque<(u64, Box<Snapshot>)>,
}

impl SimEncoder {
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared, under_way: VecDeque::new(), streams: VecDeque::new() }
    }

    /// When one is done that begins now.
    fn done_at(&self) -> u64 {
        let mut world = lock(&self.shared);
        let longest = world.weather.encode_ns_max;
        world.now + if longest > 0 { world.rng.u64(0..=longest) } else { 0 }
    }
}

/// Encodes each snapshot at the driver's next poll.
#[derive(Default)]
pub(super) struct InlineEncoder {
    whole: VecDeque<(u64, Box<Snapshot>)>,
    streams: VecDeque<(u64, Box<Snapshot>)>,
}

impl Encoder for InlineEncoder {
    fn encode(&mut self, snapshot: Box<Snapshot>) {
        self.whole.push_back((0, snapshot));
    }

    fn take(&mut self) -> Option<(OpNumber, Bytes)> {
        first_done(&mut self.whole, 0)
    }

    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.streams.push_back((0, snapshot));
    }

    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        first_done(&mut self.streams, 0).map(|(op, bytes)| (op, SnapshotStream::as_read(&bytes)))
    }
}

/// Encoded only now: what was committed meanwhile must not show in it.
fn first_done(queue: &mut VecDeque<(u64, Box<Snapshot>)>, now: u64) -> Option<(OpNumber, Bytes)> {
    queue.front().filter(|(done_at, _)| *done_at <= now)?;
    let (_, snapshot) = queue.pop_front()?;
    Some((snapshot.op(), snapshot.encode()))
}

impl Encoder for SimEncoder {
    fn encode(&mut self, snapshot: Box<Snapshot>) {
        self.under_way.push_back((self.done_at(), snapshot));
    }

    fn take(&mut self) -> Option<(OpNumber, Bytes)> {
        first_done(&mut self.under_way, lock(&self.shared).now)
    }

    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.streams.push_back((self.done_at(), snapshot));
    }

    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        let (op, bytes) = first_done(&mut self.streams, lock(&self.shared).now)?;
        Some((op, SnapshotStream::as_read(&bytes)))
    }
}
