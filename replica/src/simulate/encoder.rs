//! Simulated snapshot encoders. Encoding takes virtual time, and its completion does not wake the process.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::OpNumber;

use super::world::{Shared, lock};
use crate::core::snapshot::{Snapshot, SnapshotStream};
use crate::storage::encoder::Encoder;

/// Encodes each snapshot after a random delay.
pub(super) struct SimEncoder {
    shared: Shared,
    /// Snapshots to encode into a buffer, with their completion times.
    buffered: VecDeque<(u64, Box<Snapshot>)>,
    /// Snapshots to encode as streams, with their completion times.
    streams: VecDeque<(u64, Box<Snapshot>)>,
}

impl SimEncoder {
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared, buffered: VecDeque::new(), streams: VecDeque::new() }
    }

    /// Draws the completion time of a snapshot that starts now.
    fn done_at(&self) -> u64 {
        let mut world = lock(&self.shared);
        let max_ns = world.profile.encode_ns_max;
        world.now + if max_ns > 0 { world.rng.u64(0..=max_ns) } else { 0 }
    }
}

/// Encodes each snapshot at the driver's next poll.
#[derive(Default)]
pub(super) struct InlineEncoder {
    buffered: VecDeque<(u64, Box<Snapshot>)>,
    streams: VecDeque<(u64, Box<Snapshot>)>,
}

impl Encoder for InlineEncoder {
    fn encode(&mut self, snapshot: Box<Snapshot>) {
        self.buffered.push_back((0, snapshot));
    }

    fn take(&mut self) -> Option<(OpNumber, Bytes)> {
        first_done(&mut self.buffered, 0)
    }

    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.streams.push_back((0, snapshot));
    }

    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        first_done(&mut self.streams, 0).map(|(op, bytes)| (op, SnapshotStream::as_read(&bytes)))
    }
}

/// Encodes the first snapshot if it is due. Encoding this late verifies that later commits do not leak into it.
fn first_done(queue: &mut VecDeque<(u64, Box<Snapshot>)>, now: u64) -> Option<(OpNumber, Bytes)> {
    queue.front().filter(|(done_at, _)| *done_at <= now)?;
    let (_, snapshot) = queue.pop_front()?;
    Some((snapshot.op(), snapshot.encode()))
}

impl Encoder for SimEncoder {
    fn encode(&mut self, snapshot: Box<Snapshot>) {
        self.buffered.push_back((self.done_at(), snapshot));
    }

    fn take(&mut self) -> Option<(OpNumber, Bytes)> {
        first_done(&mut self.buffered, lock(&self.shared).now)
    }

    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.streams.push_back((self.done_at(), snapshot));
    }

    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        let (op, bytes) = first_done(&mut self.streams, lock(&self.shared).now)?;
        Some((op, SnapshotStream::as_read(&bytes)))
    }
}
