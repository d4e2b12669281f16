//! A simulated snapshot encoder. Encoding takes virtual time, and its completion does not wake the process.

use std::collections::VecDeque;

use super::world::{Shared, lock};
use crate::core::snapshot::{Snapshot, SnapshotStream};
use crate::storage::encoder::{Encoded, Encoder};

/// An encoder that finishes each snapshot after a random delay.
pub(super) struct SimEncoder {
    shared: Shared,
    /// Snapshots with their completion times.
    queue: VecDeque<(u64, Box<Snapshot>)>,
}

impl SimEncoder {
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared, queue: VecDeque::new() }
    }
}

impl Encoder for SimEncoder {
    fn start(&mut self, snapshot: Box<Snapshot>) {
        let mut world = lock(&self.shared);
        let max_ns = world.profile.encode_ns_max;
        let done_at = world.now + if max_ns > 0 { world.rng.u64(0..=max_ns) } else { 0 };
        self.queue.push_back((done_at, snapshot));
    }

    /// Encodes the first snapshot if it is due. Encoding this late verifies that later commits do not leak into it.
    fn poll(&mut self) -> Option<Encoded> {
        self.queue.front().filter(|(done_at, _)| *done_at <= lock(&self.shared).now)?;
        let (_, snapshot) = self.queue.pop_front()?;
        let bytes = snapshot.try_encode().map_err(|error| error.to_string());
        Some(bytes.map(|bytes| (snapshot.op(), SnapshotStream::incremental(&bytes))))
    }
}
