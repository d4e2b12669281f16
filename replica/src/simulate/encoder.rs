//! A simulated snapshot encoder. Encoding takes virtual time, and its completion does not wake the process.

use std::collections::VecDeque;

use bytes::Bytes;
use electrode::types::OpNumber;

use super::world::{Shared, lock};
use crate::core::snapshot::{Snapshot, SnapshotStream};
use crate::storage::encoder::Encoder;

/// Snapshots with their completion times.
type Queue = VecDeque<(u64, Box<Snapshot>)>;

/// An encoder that finishes each snapshot after a random delay.
pub(super) struct SimEncoder {
    shared: Shared,
    buffered: Queue,
    streams: Queue,
    failure: Option<String>,
}

impl SimEncoder {
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared, buffered: Queue::new(), streams: Queue::new(), failure: None }
    }

    /// Draws the completion time of a snapshot that starts now.
    fn done_at(&self) -> u64 {
        let mut world = lock(&self.shared);
        let max_ns = world.profile.encode_ns_max;
        world.now + if max_ns > 0 { world.rng.u64(0..=max_ns) } else { 0 }
    }
}

/// Encodes the first snapshot if it is due. Encoding this late verifies that later commits do not leak into it.
fn pop_completed(
    queue: &mut Queue,
    shared: &Shared,
    failure: &mut Option<String>,
) -> Option<(OpNumber, Bytes)> {
    let now = lock(shared).now;
    queue.front().filter(|(done_at, _)| *done_at <= now)?;
    let (_, snapshot) = queue.pop_front()?;
    let bytes = snapshot.try_encode().map_err(|error| *failure = Some(error.to_string())).ok()?;
    Some((snapshot.op(), bytes))
}

impl Encoder for SimEncoder {
    fn encode(&mut self, snapshot: Box<Snapshot>) {
        self.buffered.push_back((self.done_at(), snapshot));
    }

    fn take(&mut self) -> Option<(OpNumber, Bytes)> {
        pop_completed(&mut self.buffered, &self.shared, &mut self.failure)
    }

    fn failure(&mut self) -> Option<String> {
        self.failure.take()
    }

    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.streams.push_back((self.done_at(), snapshot));
    }

    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        let (op, bytes) = pop_completed(&mut self.streams, &self.shared, &mut self.failure)?;
        Some((op, SnapshotStream::incremental(&bytes)))
    }
}
