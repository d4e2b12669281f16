//! The follower's handling of Prepares in user space (U7, U8).
//!
//! With the UDP backend, all Prepares come here. With eBPF, a Prepare comes here only if it follows a gap,
//! finds the log full or exceeds a slot. Out-of-order batches are buffered until the gap closes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::abi::{FLAG_ACK_LATER, Header};
use crate::config::Acks;
use crate::rules::{self, Append};
use crate::types::{Epoch, OpNumber, ReplicaId, View};
use crate::wire::{self, Batch};

/// The maximum number of buffered batches. Further ones are dropped, and the leader resends them (L6).
const BUFFERED_MAX: usize = 4096;

/// The follower's log position, out-of-order batches and pending acks.
#[derive(Default)]
pub(crate) struct Follower {
    /// The last op delivered to the caller.
    pub last_op: OpNumber,
    out_of_order: BTreeMap<u64, (Header, Box<[u8]>)>,
    acks: Vec<Header>,
    /// The highest commit number in any valid packet from the leader (F1 to F4).
    pub commit: OpNumber,
    /// The end of the most recently reported gap.
    reported_gap_end: Option<OpNumber>,
    /// The op up to which the buffered batches have been scanned for gaps.
    scanned_upto: OpNumber,
    /// Batches dropped because the buffer was full or they partly overlapped the log.
    pub dropped: u64,
    /// With [`crate::config::Acks::ByCaller`], the last op that the caller has acknowledged since the gate opened (F8).
    durable: Option<OpNumber>,
}

/// What to do with a Prepare that arrived in user space.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// The next batch. The caller freezes the kernel log, appends and calls [`Follower::on_appended`].
    Next,
    /// The batch was acknowledged as a duplicate, buffered or dropped.
    Done,
}

impl Follower {
    pub(crate) fn new(acks: Acks) -> Self {
        Self { durable: (acks == Acks::ByCaller).then_some(OpNumber(0)), ..Self::default() }
    }

    pub(crate) fn restart(&mut self, last_op: OpNumber) {
        let durable = self.durable.map(|_| OpNumber(0));
        *self = Self { last_op, dropped: self.dropped, durable, ..Self::default() };
    }

    pub(crate) fn set_acks(&mut self, acks: Acks) {
        self.durable = Self::new(acks).durable;
    }

    /// Records that the ops up to `op` are durable.
    pub(crate) fn make_durable(&mut self, op: OpNumber) {
        self.durable = self.durable.map(|durable| durable.max(op));
    }

    /// Returns the last durable op, or `None` if ops are acknowledged on receipt.
    pub(crate) fn durable(&self) -> Option<OpNumber> {
        self.durable
    }

    /// Classifies a validated Prepare (F1 to F4). The kernel log must have been drained.
    pub(super) fn on_prepare(&mut self, header: &Header, payload: &[u8]) -> Arrival {
        match rules::position(self.last_op, header.first(), header.last()) {
            Append::New => Arrival::Next,
            Append::Duplicate => {
                self.ack(*header);
                Arrival::Done
            }
            Append::Gap => {
                if self.out_of_order.len() < BUFFERED_MAX {
                    self.out_of_order.insert(header.first().0, (*header, payload.into()));
                } else {
                    self.dropped += 1;
                }
                Arrival::Done
            }
            // A resend keeps its batch boundaries (L6), so a partial overlap is invalid.
            _ => {
                self.dropped += 1;
                Arrival::Done
            }
        }
    }

    /// Records an appended batch and acknowledges it (U7), unless a later ack will cover it.
    pub(crate) fn on_appended(&mut self, header: &Header) {
        self.last_op = header.last();
        if header.flags & FLAG_ACK_LATER == 0 {
            self.ack(*header);
        }
    }

    /// Takes the buffered batch that continues the log, if any.
    pub(crate) fn take_next_buffered(&mut self) -> Option<(Header, Box<[u8]>)> {
        while let Some(entry) = self.out_of_order.first_entry() {
            if *entry.key() > self.last_op.0 + 1 {
                break;
            }
            let (header, payload) = entry.remove();
            if header.first() == self.last_op.next() {
                return Some((header, payload));
            }
            // The kernel has already logged and acknowledged this batch.
        }
        None
    }

    /// Returns whether any batches are buffered.
    pub(crate) fn has_gap(&self) -> bool {
        !self.out_of_order.is_empty()
    }

    /// Returns the op before the first buffered batch.
    pub(crate) fn gap_end(&self) -> Option<OpNumber> {
        self.out_of_order.first_key_value().map(|(first, _)| OpNumber(first - 1))
    }

    /// Queues an ack. Acks are cumulative (F9), so consecutive ones with the same round tag are merged.
    fn ack(&mut self, header: Header) {
        if rules::duplicate(header.last(), self.durable) == Append::NotDurable {
            return;
        }
        match self.acks.last_mut() {
            Some(last)
                if last.round_tag == header.round_tag
                    && last.leader_epoch == header.leader_epoch
                    && last.view == header.view =>
            {
                if last.last() < header.last() {
                    *last = header;
                }
            }
            _ => self.acks.push(header),
        }
    }

    /// Takes the pending acks, as PrepareOk headers.
    pub(crate) fn take_acks(&mut self, me: ReplicaId, incarnation: u32) -> impl Iterator<Item = Header> + '_ {
        self.acks.drain(..).map(move |ack| wire::prepare_ok(&ack, me, incarnation, ack.last()))
    }

    /// Returns the first gap as `(last contiguous op, last missing op)`, unless it was already reported.
    /// Closing one gap may reveal the next.
    pub(crate) fn take_gap(&mut self) -> Option<(OpNumber, OpNumber)> {
        let missing = self.gap_end()?;
        if missing <= self.last_op || self.reported_gap_end == Some(missing) {
            return None;
        }
        self.reported_gap_end = Some(missing);
        Some((self.last_op, missing))
    }

    /// Takes the next unreported gap between two buffered batches.
    pub(crate) fn take_later_gap(&mut self) -> Option<RangeInclusive<OpNumber>> {
        self.scanned_upto = self.scanned_upto.max(self.out_of_order.values().next()?.0.last());
        for (header, _) in self.out_of_order.range(self.scanned_upto.0 + 1..).map(|(_, batch)| batch) {
            let first = std::mem::replace(&mut self.scanned_upto, header.last()).next();
            if first < header.first() {
                return Some(first..=OpNumber(header.first().0 - 1));
            }
        }
        None
    }
}

/// The latest batch's header fields, which must be echoed when the application acknowledges it.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct LastBatch {
    view: View,
    round_tag: u64,
    leader_epoch: Epoch,
}

impl LastBatch {
    pub(crate) fn record(&mut self, view: View, round_tag: u64, leader_epoch: Epoch) {
        *self = Self { view, round_tag, leader_epoch };
    }

    /// Returns whether a batch of this view was logged.
    pub(crate) fn is_in_view(&self, view: View) -> bool {
        self.view == view && self.leader_epoch != Epoch(0)
    }

    pub(crate) fn batch(&self, op: OpNumber) -> Batch {
        Batch {
            view: self.view,
            first: op,
            last: op,
            round_tag: self.round_tag,
            leader_epoch: self.leader_epoch,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ReplicaSet;
    use crate::wire::Origin;

    fn prepare(first: u64, last: u64, tag: u64) -> Header {
        let origin = Origin { group: 1, config_hash: 0, sender: Some(ReplicaId(0)), incarnation: 1 };
        let batch = Batch {
            view: View(0),
            first: OpNumber(first),
            last: OpNumber(last),
            round_tag: tag,
            leader_epoch: Epoch(1),
        };
        origin.prepare(&batch, OpNumber(0), ReplicaSet::EMPTY, 0)
    }

    fn acked(f: &mut Follower) -> Vec<u64> {
        f.take_acks(ReplicaId(1), 1).map(|h| h.last().0).collect()
    }

    #[test]
    fn early_batches_are_delivered_in_order() {
        let mut f = Follower::default();
        assert_eq!(f.on_prepare(&prepare(3, 4, 0), b""), Arrival::Done);
        assert_eq!(f.on_prepare(&prepare(5, 5, 0), b""), Arrival::Done);
        assert_eq!(f.take_gap(), Some((OpNumber(0), OpNumber(2))));
        assert!(acked(&mut f).is_empty(), "nothing is acknowledged over a gap");
        assert_eq!(f.on_prepare(&prepare(1, 2, 0), b""), Arrival::Next);
        f.on_appended(&prepare(1, 2, 0));
        let mut lasts = vec![];
        while let Some((h, _)) = f.take_next_buffered() {
            lasts.push(h.last().0);
            f.on_appended(&h);
        }
        assert_eq!(lasts, [4, 5]);
        assert_eq!(acked(&mut f), [5], "one cumulative ack");
        assert!(!f.has_gap());
    }

    #[test]
    fn caller_acks_cover_only_durable_duplicates() {
        let mut f = Follower::new(Acks::ByCaller);
        for op in 1..=3 {
            f.on_appended(&prepare(op, op, 0));
        }
        f.make_durable(OpNumber(2));
        assert!(acked(&mut f).is_empty());
        f.on_prepare(&prepare(2, 2, 0), b"");
        f.on_prepare(&prepare(3, 3, 0), b"");
        assert_eq!(acked(&mut f), [2], "op 3 must not suppress the ack of op 2");
    }

    #[test]
    fn closing_a_gap_reports_the_next() {
        let mut f = Follower::default();
        f.on_prepare(&prepare(2, 2, 0), b"");
        f.on_prepare(&prepare(5, 5, 0), b"");
        assert_eq!(f.take_gap(), Some((OpNumber(0), OpNumber(1))));
        f.on_prepare(&prepare(6, 6, 0), b"");
        assert_eq!(f.take_gap(), None, "each gap is reported once");
        f.on_appended(&prepare(1, 1, 0));
        let (two, _) = f.take_next_buffered().unwrap();
        f.on_appended(&two);
        assert_eq!(f.take_gap(), Some((OpNumber(2), OpNumber(4))));
    }

    #[test]
    fn later_gaps_are_reported_once_without_waiting_for_the_first() {
        let mut f = Follower::default();
        for (first, last, gap) in
            [(2, 3, None), (4, 4, None), (7, 8, Some((5, 6))), (5, 5, None), (10, 10, Some((9, 9)))]
        {
            f.on_prepare(&prepare(first, last, 0), b"");
            assert_eq!(f.take_later_gap().map(|gap| (gap.start().0, gap.end().0)), gap);
            assert_eq!(f.take_later_gap(), None);
        }
    }

    #[test]
    fn rounds_with_their_own_tags_get_their_own_acks() {
        let mut f = Follower::default();
        for op in 1..=3 {
            f.on_appended(&prepare(op, op, op));
        }
        assert_eq!(acked(&mut f), [1, 2, 3]);
    }

    #[test]
    fn duplicates_are_acknowledged_and_overlaps_dropped() {
        let mut f = Follower::default();
        f.restart(OpNumber(10));
        f.on_prepare(&prepare(9, 10, 0), b"");
        assert_eq!(acked(&mut f), [10]);
        f.on_prepare(&prepare(10, 11, 0), b"");
        assert!(acked(&mut f).is_empty());
        assert_eq!(f.dropped, 1);
    }
}
