//! The index of the batches in the WAL. The writer uses it to find obsolete segments, and replay to collect
//! the batches, so both apply appends, log-suffix replacements and snapshots in the same way.

use std::collections::VecDeque;

use electrode::types::OpNumber;

use crate::core::log::LogEntry;
use crate::storage::StorageError;

/// The range of ops in a batch.
pub(super) trait Span {
    /// Returns the first and the last op.
    fn ops(&self) -> (OpNumber, OpNumber);
}

impl Span for LogEntry {
    fn ops(&self) -> (OpNumber, OpNumber) {
        (self.first, self.last)
    }
}

/// A snapshot's op, and the batches after it.
#[derive(Debug)]
pub(super) struct WalIndex<T> {
    spans: VecDeque<T>,
    /// The last op that the snapshot covers.
    base: OpNumber,
    /// The batches up to this op were in deleted segments. A later snapshot or truncation must cover them.
    deleted_upto: OpNumber,
}

impl<T: Span> WalIndex<T> {
    /// Creates an index whose batches up to `end` were in deleted segments.
    pub(super) fn after_deleted(end: OpNumber) -> Self {
        Self { spans: VecDeque::new(), base: OpNumber(0), deleted_upto: end }
    }

    /// Creates an index that holds only a snapshot.
    pub(super) fn after_snapshot(base: OpNumber) -> Self {
        Self { spans: VecDeque::new(), base, deleted_upto: OpNumber(0) }
    }

    /// Returns the last op.
    pub(super) fn end(&self) -> OpNumber {
        self.spans.back().map_or(self.base.max(self.deleted_upto), |span| span.ops().1)
    }

    pub(super) fn base(&self) -> OpNumber {
        self.base
    }

    /// Returns whether batches after the snapshot are missing.
    pub(super) fn has_hole(&self) -> bool {
        self.spans.front().map_or(self.deleted_upto > self.base, |span| span.ops().0 > self.base.next())
    }

    pub(super) fn front(&self) -> Option<&T> {
        self.spans.front()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.spans.iter()
    }

    pub(super) fn into_spans(self) -> VecDeque<T> {
        self.spans
    }

    /// Appends a batch, which must begin where the log ends.
    pub(super) fn append(&mut self, span: T) -> Result<(), StorageError> {
        let (first, last) = span.ops();
        let end = self.end();
        if first != end.next() || last < first {
            return Err(StorageError::NotContiguous { first, last, end });
        }
        self.spans.push_back(span);
        Ok(())
    }

    /// Removes all batches that end after `keep`.
    pub(super) fn truncate(&mut self, keep: OpNumber) {
        while self.spans.back().is_some_and(|span| span.ops().1 > keep) {
            self.spans.pop_back();
        }
        self.deleted_upto = self.deleted_upto.min(keep);
    }

    /// Atomically [truncates](Self::truncate), applies a [snapshot](Self::snapshot) and [stages](Self::stage)
    /// batches. Returns the last op after the truncation. Its running time must not depend on the length of
    /// the retained log, because clients are blocked meanwhile.
    pub(super) fn install(
        &mut self,
        keep: OpNumber,
        snapshot: Option<OpNumber>,
        spans: impl Iterator<Item = T> + Clone,
    ) -> Result<OpNumber, StorageError>
    where
        T: Clone,
    {
        let change = |index: &mut Self| {
            index.truncate(keep);
            let end = index.end();
            snapshot.into_iter().for_each(|op| index.snapshot(op));
            spans.clone().try_for_each(|span| index.stage(span)).map(|()| end)
        };
        // Validate the change on a copy first, so that an error changes nothing. The copy needs only the last retained batch.
        let last = self.spans.iter().rfind(|span| span.ops().1 <= keep);
        change(&mut Self { spans: last.cloned().into_iter().collect(), ..*self })?;
        change(self)
    }

    /// Appends a batch of a new log suffix. The first may straddle the snapshot's op, because batches keep
    /// their boundaries (L6). A batch that the snapshot covers is skipped.
    pub(super) fn stage(&mut self, span: T) -> Result<(), StorageError> {
        let (first, last) = span.ops();
        if first <= last && last <= self.base {
            return Ok(());
        }
        if self.end() == self.base && first <= self.base && self.base < last {
            self.spans.push_back(span);
            return Ok(());
        }
        self.append(span)
    }

    /// Drops the batches that a snapshot at `op` covers. An outdated snapshot is ignored.
    pub(super) fn snapshot(&mut self, op: OpNumber) {
        if op <= self.base {
            return;
        }
        self.base = op;
        while self.spans.front().is_some_and(|span| span.ops().1 <= op) {
            self.spans.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A batch of one op that counts accesses.
    struct Counted<'a>(u64, &'a Cell<u64>);

    impl Span for Counted<'_> {
        fn ops(&self) -> (OpNumber, OpNumber) {
            self.1.set(self.1.get() + 1);
            (OpNumber(self.0), OpNumber(self.0))
        }
    }

    impl Clone for Counted<'_> {
        fn clone(&self) -> Self {
            Self(self.ops().0.0, self.1)
        }
    }

    #[test]
    fn install_is_atomic_and_skips_retained_batches() {
        let accesses = Cell::new(0);
        let mut index = WalIndex::after_snapshot(OpNumber(0));
        (1..=10_000).for_each(|op| index.append(Counted(op, &accesses)).unwrap());
        accesses.set(0);
        let new = |ops: [u64; 2]| ops.into_iter().map(|op| Counted(op, &accesses));
        assert!(index.install(OpNumber(9998), Some(OpNumber(2)), new([9999, 10_001])).is_err());
        assert_eq!((index.base(), index.end()), (OpNumber(0), OpNumber(10_000)));
        assert_eq!(index.install(OpNumber(9997), None, new([9998, 9999])).unwrap(), OpNumber(9997));
        assert_eq!((index.spans.len(), index.end()), (9999, OpNumber(9999)));
        assert!(accesses.get() < 100, "{} accesses", accesses.get());
    }
}
