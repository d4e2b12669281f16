//! The op numbers that a leader may still broadcast (L19).

use std::collections::VecDeque;
use std::ops::Range;

/// Sorted ranges of ops that do not touch. A leader that broadcasts in order has one, and at most one more for its
/// inherited ops.
pub(super) struct UnusedOps(VecDeque<Range<u64>>);

impl Default for UnusedOps {
    fn default() -> Self {
        Self(std::iter::once(1..u64::MAX).collect())
    }
}

impl UnusedOps {
    /// Returns the index of the first range that ends after `op`. There is one, because ops have only 48 bits.
    fn position(&self, op: u64) -> usize {
        self.0.partition_point(|range| range.end <= op)
    }

    pub(crate) fn contains_all(&self, ops: Range<u64>) -> bool {
        let range = &self.0[self.position(ops.start)];
        range.start <= ops.start && ops.end <= range.end
    }

    pub(crate) fn contains_any(&self, ops: Range<u64>) -> bool {
        !ops.is_empty() && self.0[self.position(ops.start)].start < ops.end
    }

    /// Removes `ops`, which must be unused. Of the unused ops directly before them, only those below `keep_below` stay.
    pub(crate) fn remove(&mut self, ops: Range<u64>, keep_below: u64) {
        let at = self.position(ops.start);
        let skipped = std::mem::replace(&mut self.0[at].start, ops.end)..ops.start.min(keep_below);
        if self.0[at].is_empty() {
            self.0.remove(at);
        }
        if !skipped.is_empty() {
            self.0.insert(at, skipped);
        }
    }

    /// Adds ranges, which may overlap each other and the unused ops.
    pub(crate) fn extend(&mut self, ranges: impl Iterator<Item = Range<u64>>) {
        let mut ranges: Vec<_> = self.0.drain(..).chain(ranges).filter(|range| !range.is_empty()).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        for range in ranges {
            match self.0.back_mut() {
                Some(previous) if range.start <= previous.end => previous.end = previous.end.max(range.end),
                _ => self.0.push_back(range),
            }
        }
    }
}
