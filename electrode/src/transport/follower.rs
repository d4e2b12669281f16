//! The follower side of reliable broadcast. It reassembles records (batches of log entries), and tracks which
//! of them the caller has persisted.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use super::directory::Directory;
use super::wire::Assembler;
use super::{Invitation, Record};
use crate::types::{OpNumber, View};
use crate::{Event, Result};

/// A gap is reported again at this interval, because the report or the retransmission can be lost.
const GAP_REPORT_NS: u64 = 2_000_000;

/// A record that the caller has not persisted.
struct Unpersisted {
    position: (View, u64),
    last_op: u64,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Follower {
    /// The leader's invitation that this follower has accepted, or `None` if it is not receiving broadcasts.
    joined: Option<Invitation>,
    assembler: Assembler,
    records: VecDeque<Record>,
    unpersisted: VecDeque<Unpersisted>,
    unpersisted_bytes: usize,
    acknowledged: u64,
    commit: u64,
    /// The last op of the first gap, and when to report it.
    gap: Option<(u64, u64)>,
}

impl Follower {
    pub(crate) fn new(recovered: Vec<Record>) -> Self {
        let mut follower = Self::default();
        recovered.into_iter().for_each(|record| follower.push(record, 0));
        follower
    }

    fn push(&mut self, record: Record, last_op: u64) {
        let (position, bytes) = ((record.view, record.index), record.bytes.len());
        self.unpersisted.push_back(Unpersisted { position, last_op, bytes });
        self.unpersisted_bytes += bytes;
        self.records.push_back(record);
    }

    pub(crate) fn joined(&self) -> Option<Invitation> {
        self.joined
    }

    pub(crate) fn join(&mut self, invitation: Invitation) {
        assert!(
            self.is_persisted(),
            "X4: joining would discard the journal of records that are not persisted"
        );
        *self = Self { joined: Some(invitation), ..Self::default() };
    }

    pub(crate) fn leave(&mut self) -> Option<Invitation> {
        (self.assembler, self.commit) = Default::default();
        self.joined.take()
    }

    /// Resets the ack and gap state after the endpoint was frozen (stopped acknowledging). The endpoint does
    /// not keep its last ack or its out-of-order Prepares across a freeze, so this state would be stale.
    pub(crate) fn on_frozen(&mut self) {
        (self.acknowledged, self.gap) = (0, None);
    }

    pub(crate) fn on_event(&mut self, event: Event<'_>, directory: &mut Directory) -> Result<()> {
        match event {
            Event::Logged { view, last, payload, .. } => {
                let record = self.assembler.push(view, payload);
                directory.append(view, last.0, payload, record.as_ref().map(|record| record.index))?;
                record.into_iter().for_each(|record| self.push(record, last.0));
            }
            // `Keep` requests that the drained Prepares be stored, so that the endpoint can reuse their slots
            // in the pinned log (X4).
            Event::Keep(request) => directory.flush().map(|()| request.done())?,
            Event::Commit { commit, .. } => self.commit = self.commit.max(commit.0),
            Event::Gap { missing, .. } => self.gap = Some((missing.0, 0)),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn commit(&self) -> u64 {
        self.commit
    }

    pub(crate) fn has_record(&self) -> bool {
        !self.records.is_empty()
    }

    pub(crate) fn next_record(&mut self) -> Option<Record> {
        self.records.pop_front()
    }

    pub(crate) fn unpersisted_bytes(&self) -> usize {
        self.unpersisted_bytes
    }

    pub(crate) fn is_persisted(&self) -> bool {
        self.unpersisted.is_empty()
    }

    /// Marks the records up to `upto` as persisted, except those that the caller has not taken yet. Returns
    /// the position of the last record that it marked.
    pub(crate) fn set_persisted(&mut self, upto: (View, u64)) -> Option<(View, u64)> {
        let taken = self.unpersisted.len() - self.records.len();
        let covered = self.unpersisted.partition_point(|record| record.position <= upto).min(taken);
        self.unpersisted_bytes -= self.unpersisted.range(..covered).map(|record| record.bytes).sum::<usize>();
        self.unpersisted.drain(..covered).next_back().map(|record| record.position)
    }

    /// Returns the op to acknowledge, if it has advanced. Only the ack of a record's last fragment waits
    /// until the record is persisted. Otherwise a record larger than the leader's congestion window could
    /// never be completed.
    pub(crate) fn take_ack(&mut self, tail: OpNumber) -> Option<OpNumber> {
        let op = self.unpersisted.front().map_or(tail.0, |record| record.last_op - 1);
        (op > std::mem::replace(&mut self.acknowledged, op)).then_some(OpNumber(op))
    }

    pub(crate) fn take_gap(&mut self, now: u64, tail: OpNumber) -> Option<RangeInclusive<u64>> {
        self.gap.take_if(|(last, _)| *last <= tail.0);
        let (last, report_at) = self.gap.as_mut().filter(|(_, at)| *at <= now)?;
        *report_at = now + GAP_REPORT_NS;
        Some(tail.0 + 1..=*last)
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        self.gap.map(|(_, at)| at)
    }
}
