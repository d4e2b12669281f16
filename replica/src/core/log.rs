//! The in-memory log: a contiguous sequence of batches in op order.
//!
//! Batches keep the boundaries with which they were first sent, because a resend must be identical to the
//! first send (L6), and the kernel's duplicate check (F8) relies on it. Compaction removes whole batches.

use crate::wire::batch;
use crate::wire::voters::Voters;
use bytes::Bytes;
use electrode::types::{OpNumber, View};
use std::collections::VecDeque;
use thiserror::Error;

/// One batch: the payload of one Prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The view in which a leader assigned the batch's op numbers.
    pub view: View,
    /// First op.
    pub first: OpNumber,
    /// Last op.
    pub last: OpNumber,
    /// The entries ([`crate::wire::batch`]).
    pub payload: Bytes,
}

/// A batch that does not continue the log.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Error)]
#[error("batch {first}..={last} does not continue a log that ends at op {end}")]
pub struct NotContiguous {
    /// First op of the batch.
    pub first: OpNumber,
    /// Last op of the batch.
    pub last: OpNumber,
    /// Last op of the log.
    pub end: OpNumber,
}

/// The retained batches, which hold the ops `first_op()..=last_op()`.
#[derive(Clone, Debug, Default)]
pub struct Log {
    entries: VecDeque<LogEntry>,
    last_op: OpNumber,
    payload_bytes: usize,
    longest_payload_bytes: usize,
    /// The voter changes among the retained ops.
    voter_changes: Vec<Voters>,
}

impl Log {
    /// Returns the last op, or 0 if none was ever appended.
    pub fn last_op(&self) -> OpNumber {
        self.last_op
    }

    /// Returns the oldest retained op, or the op after the last if the log is empty.
    pub fn first_op(&self) -> OpNumber {
        self.entries.front().map_or(self.last_op.next(), |entry| entry.first)
    }

    /// Returns the total size of the retained payloads.
    pub fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// Returns the size of the longest payload, including compacted ones.
    pub(super) fn longest_payload_bytes(&self) -> usize {
        self.longest_payload_bytes
    }

    /// Number of batches.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether no batch is retained.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends a batch, which must begin where the log ends.
    pub fn append(&mut self, entry: LogEntry) -> Result<(), NotContiguous> {
        if entry.first != self.last_op.next() || entry.last < entry.first {
            return Err(NotContiguous { first: entry.first, last: entry.last, end: self.last_op });
        }
        self.last_op = entry.last;
        self.payload_bytes += entry.payload.len();
        self.longest_payload_bytes = self.longest_payload_bytes.max(entry.payload.len());
        if let Some(voters) = batch::voters(&entry.payload) {
            self.voter_changes.push(Voters::new(entry.first, voters));
        }
        self.entries.push_back(entry);
        Ok(())
    }

    /// Returns the last retained voter change at or before `op`.
    pub fn voters_at(&self, op: OpNumber) -> Option<Voters> {
        self.voter_changes.iter().rfind(|change| change.since <= op).copied()
    }

    /// Returns the batch that holds `op`.
    pub fn get(&self, op: OpNumber) -> Option<&LogEntry> {
        let entry = self.entries.get(self.index_of(op))?;
        (entry.first <= op).then_some(entry)
    }

    /// Iterates from the batch that holds `op`, or from the oldest batch if `op` was compacted.
    pub fn entries_from(&self, op: OpNumber) -> impl Iterator<Item = &LogEntry> {
        self.entries.range(self.index_of(op)..)
    }

    /// Returns the index of the first batch that ends at or after `op`. Searches near the end, because most
    /// lookups are for recent ops and the rest of a long log is not in the CPU cache.
    fn index_of(&self, op: OpNumber) -> usize {
        // Each batch has at least one op, which gives a lower bound. It is exact for single-op batches.
        let behind = usize::try_from(self.last_op.0.saturating_sub(op.0)).unwrap_or(usize::MAX);
        let (mut low, mut high) =
            (self.entries.len().saturating_sub(behind.saturating_add(1)), self.entries.len());
        if self.entries.get(low).is_none_or(|entry| entry.last >= op) {
            return low;
        }
        while low < high {
            let middle = low.midpoint(high);
            if self.entries[middle].last < op { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Removes all batches that end at or before `op`.
    #[cfg(test)]
    pub fn truncate_prefix(&mut self, op: OpNumber) {
        self.drop_oldest(op, |_| true);
    }

    /// Removes all batches after `op`, which must end a batch.
    pub fn truncate_suffix(&mut self, op: OpNumber) {
        while let Some(entry) = self.entries.back()
            && entry.last > op
        {
            debug_assert!(entry.first > op, "batches are kept or dropped whole");
            self.payload_bytes -= entry.payload.len();
            self.last_op = OpNumber(entry.first.0 - 1);
            self.entries.pop_back();
        }
        self.voter_changes.retain(|change| change.since <= op);
    }

    /// Empties the log, so that it continues after a snapshot at `op`.
    pub fn reset(&mut self, op: OpNumber) {
        *self = Self { last_op: op, ..Self::default() };
    }

    /// Removes the oldest batches until at most `payload_bytes_max` are left, but none that ends after `op`.
    pub fn shrink_to(&mut self, payload_bytes_max: usize, op: OpNumber) {
        self.drop_oldest(op, |bytes| bytes > payload_bytes_max);
    }

    fn drop_oldest(&mut self, op: OpNumber, is_too_large: impl Fn(usize) -> bool) {
        while is_too_large(self.payload_bytes)
            && let Some(entry) = self.entries.front()
            && entry.last <= op
        {
            self.payload_bytes -= entry.payload.len();
            self.entries.pop_front();
        }
        let first = self.first_op();
        self.voter_changes.retain(|change| change.since >= first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn batch(first: u64, last: u64) -> LogEntry {
        let payload = Bytes::from(vec![first as u8; (last - first + 1) as usize]);
        LogEntry { view: View(0), first: OpNumber(first), last: OpNumber(last), payload }
    }

    #[test]
    fn append_requires_contiguity() {
        let mut log = Log::default();
        assert!(log.append(batch(2, 2)).is_err(), "a gap");
        log.append(batch(1, 3)).unwrap();
        assert!(log.append(batch(3, 4)).is_err(), "an overlap");
        assert!(log.append(batch(1, 3)).is_err(), "a duplicate");
        let refused = log.append(LogEntry { last: OpNumber(3), ..batch(4, 4) }).unwrap_err();
        assert_eq!(refused.to_string(), "batch 4..=3 does not continue a log that ends at op 3");
        log.append(batch(4, 4)).unwrap();
        assert_eq!((log.last_op(), log.len(), log.payload_bytes()), (OpNumber(4), 2, 4));
    }

    #[test]
    fn append_continues_after_compaction() {
        let mut log = Log::default();
        log.append(batch(1, 2)).unwrap();
        log.append(batch(3, 6)).unwrap();
        log.truncate_prefix(OpNumber(4));
        assert_eq!(log.first_op(), OpNumber(3), "a batch is removed whole or not at all");
        log.truncate_prefix(OpNumber(6));
        assert!(log.is_empty());
        assert_eq!((log.first_op(), log.last_op(), log.payload_bytes()), (OpNumber(7), OpNumber(6), 0));
        assert_eq!(log.get(OpNumber(6)), None);
        log.append(batch(7, 7)).unwrap();
        assert_eq!(log.get(OpNumber(7)), Some(&batch(7, 7)));
    }

    #[test]
    fn shrink_keeps_unapplied_ops() {
        let mut log = Log::default();
        for op in 1..=10 {
            log.append(batch(op, op)).unwrap();
        }
        log.shrink_to(4, OpNumber(3));
        assert_eq!(log.first_op(), OpNumber(4));
        log.shrink_to(4, OpNumber(10));
        assert_eq!((log.first_op(), log.payload_bytes()), (OpNumber(7), 4));
    }

    proptest! {
        #[test]
        fn lookup_matches_linear_search(sizes in proptest::collection::vec(1u64..5, 0..60), compacted in 0u64..120) {
            let mut log = Log::default();
            let mut batches = Vec::new();
            for size in sizes {
                let first = log.last_op().0 + 1;
                batches.push(batch(first, first + size - 1));
                log.append(batches.last().unwrap().clone()).unwrap();
            }
            log.truncate_prefix(OpNumber(compacted));
            batches.retain(|batch| batch.last.0 > compacted);
            prop_assert_eq!(log.payload_bytes(), batches.iter().map(|b| b.payload.len()).sum::<usize>());
            for op in (0..=log.last_op().0 + 2).map(OpNumber) {
                let found = batches.iter().find(|batch| batch.first <= op && op <= batch.last);
                prop_assert_eq!(log.get(op), found);
                let from: Vec<_> = batches.iter().filter(|batch| batch.last >= op).collect();
                prop_assert_eq!(log.entries_from(op).collect::<Vec<_>>(), from);
            }
        }
    }
}
