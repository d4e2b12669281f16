//! Batches client requests into Prepare payloads.
//!
//! Requests are encoded directly into the payload. The leader takes a batch whenever the pipeline has room:
//! an idle leader takes a single request at once, and a busy one takes everything that has queued. Only
//! a group commit (`core/group_commit.rs`) delays a request that could have been sent.
//!
//! A command that does not fit a batch is split into consecutive entries ([`crate::core::large`]). The leader also splits
//! a command that exceeds only the rest of the open batch. Full batches need fewer packets, and their equal lengths
//! let them share a GSO batch.

use super::arena::split_off_written;
pub(crate) use crate::config::Batching;
use crate::wire::batch::{self, BATCH_HEADER_BYTES, BatchEntry, ENTRY_HEADER_BYTES};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;

/// The payload of a future Prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    /// Number of ops.
    pub ops: u64,
    /// When the first op was queued, according to [`Batcher::set_now`].
    pub since: u64,
    /// The encoded entries.
    pub payload: Bytes,
}

const CHUNK_BYTES: usize = 64 * 1024;
/// A shorter first fragment is not worth an extra op.
const FILL_BYTES_MIN: usize = 64;

/// A closed batch. It gets its timestamp when it is sent.
#[derive(Debug)]
struct ClosedBatch {
    ops: u64,
    since: u64,
    payload: BytesMut,
    continues_command: bool,
}

/// The queue of requests that have no op number yet.
#[derive(Debug)]
pub(crate) struct Batcher {
    batching: Batching,
    payload_bytes_max: usize,
    closed: VecDeque<ClosedBatch>,
    open: BytesMut,
    open_ops: u64,
    open_since: u64,
    open_has_fragment: bool,
    open_continues_command: bool,
    /// Whether anything but a no-op was queued since the queue was last empty.
    has_writes: bool,
    now: u64,
    queued_ops: u64,
    queued_bytes: usize,
}

impl Batcher {
    /// Creates an empty queue for payloads of at most `payload_bytes_max`.
    pub(crate) fn new(batching: Batching, payload_bytes_max: usize) -> Self {
        Self {
            batching,
            payload_bytes_max,
            closed: VecDeque::new(),
            open: BytesMut::with_capacity(CHUNK_BYTES),
            open_ops: 0,
            open_since: 0,
            now: 0,
            open_has_fragment: false,
            open_continues_command: false,
            has_writes: false,
            queued_ops: 0,
            queued_bytes: 0,
        }
    }

    /// Sets the batching policy for later requests.
    pub(crate) fn set_batching(&mut self, batching: Batching) {
        self.batching = batching;
    }

    /// Sets the payload limit for later requests.
    pub(crate) fn set_payload_bytes_max(&mut self, payload_bytes_max: usize) {
        self.payload_bytes_max = payload_bytes_max;
    }

    /// Sets the arrival time recorded for later requests.
    pub(crate) fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    /// Returns the number of ops that `command` needs.
    pub(crate) fn ops_of(&self, command: &[u8]) -> usize {
        command.len().div_ceil(self.fragment_bytes()).max(1)
    }

    /// Returns the longest command fragment that fits an otherwise empty batch.
    pub(super) fn fragment_bytes(&self) -> usize {
        self.payload_bytes_max - BATCH_HEADER_BYTES - ENTRY_HEADER_BYTES
    }

    /// Queues a request as one or more consecutive ops.
    ///
    /// # Panics
    /// If it needs more than 65535 ops.
    #[cfg(test)]
    pub(crate) fn push_request(&mut self, client: u64, request: u64, command: &[u8]) {
        self.push_filling(client, request, command, false, |_| false);
    }

    /// Like [`Self::push_request`], but takes more ops than [`Self::ops_of`] to fill the open batch, if `may_take`
    /// accepts their number.
    ///
    /// With `marks_group`, each batch of a group except the last ends inside a command, which tells the followers
    /// that more follows. A command that would use up its batch then leaves its last byte to the next one.
    #[inline]
    pub(super) fn push_filling(
        &mut self,
        client: u64,
        request: u64,
        command: &[u8],
        marks_group: bool,
        may_take: impl Fn(u64) -> bool,
    ) {
        let room = self.payload_bytes_max.saturating_sub(self.open.len() + ENTRY_HEADER_BYTES);
        let is_batching = self.batching != Batching::One;
        let fills_open_batch = self.open_ops > 0
            && is_batching
            && (command.len() <= room || {
                let ops = self.ops_of(command);
                room + (ops - 1) * self.fragment_bytes() >= command.len()
                    || room >= if marks_group { 1 } else { FILL_BYTES_MIN } && may_take(ops as u64 + 1)
            });
        let first_bytes = if fills_open_batch { room } else { self.fragment_bytes() };
        if command.len() <= first_bytes && !marks_group {
            return self.push(BatchEntry::whole(client, request, command));
        }
        let later_ops = command.len().saturating_sub(first_bytes).div_ceil(self.fragment_bytes());
        let room_after = first_bytes + later_ops * self.fragment_bytes() - command.len();
        // The first write of a group may stay alone, and must not take another packet then.
        let defers_last_byte = marks_group
            && is_batching
            && self.queued_ops > 0
            && room_after <= ENTRY_HEADER_BYTES
            && command.len() > 1
            && may_take(later_ops as u64 + 2);
        let (body, last_byte) = command.split_at(command.len() - usize::from(defers_last_byte));
        let (first, rest) = body.split_at(first_bytes.min(body.len()));
        let parts = 1 + rest.len().div_ceil(self.fragment_bytes()) + last_byte.len();
        if parts == 1 {
            return self.push(BatchEntry::whole(client, request, command));
        }
        let parts = u16::try_from(parts).expect("the leader bounds commands");
        for (part, command) in
            (0..parts).zip(std::iter::once(first).chain(rest.chunks(self.fragment_bytes())))
        {
            self.push(BatchEntry { client, request, command, part, parts });
        }
        if defers_last_byte {
            let batch = self.close();
            self.closed.push_back(batch);
            self.push(BatchEntry { client, request, command: last_byte, part: parts - 1, parts });
        }
    }

    /// Returns whether the next batch starts with the rest of a command whose first fragments were taken.
    pub(super) fn next_continues_command(&self) -> bool {
        self.closed.front().map_or(self.open_continues_command, |batch| batch.continues_command)
    }

    /// Returns whether the queue holds more than no-ops, or has done so since it was last empty.
    pub(super) fn has_writes(&self) -> bool {
        self.has_writes
    }

    /// Returns whether the next batch is closed or contains a fragment, so that it should not wait for more requests.
    pub(crate) fn next_is_ready(&self) -> bool {
        !self.closed.is_empty() || self.open_has_fragment
    }

    /// Queues an entry, which must fit a payload alone.
    pub(crate) fn push(&mut self, entry: BatchEntry<'_>) {
        let bytes = entry.encoded_bytes();
        debug_assert!(BATCH_HEADER_BYTES + bytes <= self.payload_bytes_max);
        let is_unbatched = self.batching == Batching::One;
        if self.open_ops > 0 && (is_unbatched || self.open.len() + bytes > self.payload_bytes_max) {
            let batch = self.close();
            self.closed.push_back(batch);
        }
        if self.open_ops == 0 {
            (self.open_since, self.open_continues_command) = (self.now, entry.part > 0);
            self.open.reserve(if is_unbatched { BATCH_HEADER_BYTES + bytes } else { self.payload_bytes_max });
            batch::encode_header(0, &mut self.open);
        }
        entry.encode(&mut self.open);
        self.open_has_fragment |= entry.parts > 0;
        self.has_writes |= entry != BatchEntry::NO_OP;
        self.open_ops += 1;
        self.queued_ops += 1;
        self.queued_bytes += bytes;
    }

    /// Removes the next batch, full or not, and stamps it with the cluster time `time_ms`. Returns `None` if the queue is empty.
    pub(crate) fn take(&mut self, time_ms: u64) -> Option<Batch> {
        let ClosedBatch { ops, since, mut payload, .. } = match self.closed.pop_front() {
            Some(batch) => batch,
            None if self.open_ops > 0 => self.close(),
            None => return None,
        };
        self.queued_ops -= ops;
        self.has_writes &= self.queued_ops > 0;
        self.queued_bytes -= payload.len() - BATCH_HEADER_BYTES;
        batch::stamp(&mut payload, time_ms);
        Some(Batch { ops, since, payload: payload.freeze() })
    }

    /// Returns the number of queued ops.
    pub(crate) fn queued_ops(&self) -> u64 {
        self.queued_ops
    }

    /// Returns the encoded size of the queued ops.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    fn close(&mut self) -> ClosedBatch {
        self.open_has_fragment = false;
        ClosedBatch {
            ops: std::mem::take(&mut self.open_ops),
            since: self.open_since,
            payload: split_off_written(&mut self.open),
            continues_command: std::mem::take(&mut self.open_continues_command),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::large::Partial;
    use crate::wire::batch::open;
    use proptest::prelude::*;

    fn push(batcher: &mut Batcher, request: u64, command_bytes: usize) {
        batcher.push(BatchEntry::whole(1, request, &vec![7; command_bytes]));
    }

    #[test]
    fn first_fragment_fills_open_batch() {
        let mut batcher = Batcher::new(Batching::Auto, 1000);
        (1..=5).for_each(|client| batcher.push_request(client, 1, &[7; 1050]));
        assert_eq!(batcher.queued_ops(), 10);
        assert_eq!(std::iter::from_fn(|| batcher.take(0)).count(), 6);
    }

    #[test]
    fn waiting_no_ops_are_no_writes() {
        let mut batcher = Batcher::new(Batching::Auto, 200);
        batcher.push(BatchEntry::NO_OP);
        assert!(!batcher.has_writes());
        batcher.push_request(1, 1, b"write");
        assert!(batcher.has_writes());
        batcher.take(0);
        batcher.push(BatchEntry::NO_OP);
        assert!(!batcher.has_writes());
    }

    proptest! {
        #[test]
        fn fragmentation_round_trips(
            sizes in proptest::collection::vec(0usize..2000, 0..20),
            is_unbatched: bool,
        ) {
            const MAX: usize = 200;
            let mut batcher = Batcher::new(if is_unbatched { Batching::One } else { Batching::Auto }, MAX);
            let command = |request: usize, size: usize| -> Vec<u8> { (0..size).map(|i| (i + request) as u8).collect() };
            let mut ops = 0;
            for (request, size) in sizes.iter().enumerate() {
                let command = command(request, *size);
                ops += batcher.ops_of(&command) as u64;
                batcher.push_request(1, request as u64, &command);
            }
            prop_assert_eq!(batcher.queued_ops(), ops);
            prop_assert!(batcher.queued_bytes() >= sizes.iter().sum());
            let (mut partial, mut found) = (Partial::default(), Vec::new());
            prop_assert!(!batcher.next_continues_command());
            while let Some(batch) = batcher.take(0) {
                prop_assert!(batch.payload.len() <= MAX);
                let entries: Vec<_> = open(&batch.payload).unwrap().1.map(Result::unwrap).collect();
                let is_cut = entries.last().is_some_and(|entry| entry.part + 1 < entry.parts);
                prop_assert_eq!(batcher.next_continues_command(), is_cut);
                for entry in entries {
                    if let Some(command) = partial.join(&entry) {
                        found.push((entry.request as usize, command.to_vec()));
                    }
                }
            }
            let sent: Vec<_> = sizes.iter().enumerate().map(|(r, size)| (r, command(r, *size))).collect();
            prop_assert_eq!(found, sent);
        }

        #[test]
        fn marked_batches_end_inside_commands(sizes in proptest::collection::vec(2usize..500, 0..40)) {
            const MAX: usize = 200;
            let mut batcher = Batcher::new(Batching::Auto, MAX);
            batcher.push(BatchEntry::NO_OP);
            let commands: Vec<Vec<u8>> = sizes.iter().map(|size| (0..*size).map(|at| at as u8).collect()).collect();
            for (request, command) in (1..).zip(&commands) {
                let (before, granted) = (batcher.queued_ops(), std::cell::Cell::new(batcher.ops_of(command) as u64));
                batcher.push_filling(1, request, command, true, |ops| {
                    granted.set(granted.get().max(ops));
                    true
                });
                prop_assert!(batcher.queued_ops() - before <= granted.get());
            }
            let (mut partial, mut found) = (Partial::default(), Vec::new());
            while let Some(batch) = batcher.take(0) {
                prop_assert!(batch.payload.len() <= MAX);
                for entry in open(&batch.payload).unwrap().1 {
                    found.extend(partial.join(&entry.unwrap()).map(<[u8]>::to_vec));
                }
                prop_assert_eq!(partial.is_waiting(), batcher.queued_ops() > 0);
            }
            prop_assert_eq!(&found[1..], &commands[..]);
        }

        #[test]
        fn batches_are_ordered_bounded_and_full(
            sizes in proptest::collection::vec(0usize..300, 0..80),
        ) {
            const MAX: usize = 400;
            let mut batcher = Batcher::new(Batching::Auto, MAX);
            for (request, size) in sizes.iter().enumerate() {
                push(&mut batcher, request as u64, *size);
            }
            prop_assert_eq!(batcher.queued_ops(), sizes.len() as u64);
            let batches: Vec<_> = (1..).map_while(|time_ms| batcher.take(time_ms)).collect();
            prop_assert_eq!((batcher.queued_ops(), batcher.queued_bytes()), (0, 0));

            let mut next = 0;
            for (at, batch) in batches.iter().enumerate() {
                prop_assert!(batch.payload.len() <= MAX);
                let (time_ms, read) = open(&batch.payload).unwrap();
                prop_assert_eq!(time_ms, at as u64 + 1, "the time at which it was taken");
                let read: Vec<_> = read.map(Result::unwrap).collect();
                prop_assert_eq!(read.len() as u64, batch.ops);
                for entry in read {
                    prop_assert_eq!((entry.request, entry.command.len()), (next as u64, sizes[next]));
                    next += 1;
                }
                if at + 1 < batches.len() {
                    prop_assert!(batch.payload.len() + ENTRY_HEADER_BYTES + sizes[next] > MAX, "room was left");
                }
            }
            prop_assert_eq!(next, sizes.len());
        }
    }
}
