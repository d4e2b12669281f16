//! A member's knowledge of the group's commits and view starts (D17), and the timeline that a recovery begins (D13).

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

use super::fields::at_most;

/// The number of view starts that a history keeps, so that it fits a disk sector and a small datagram.
pub(crate) const VIEWS_MAX: usize = 16;

/// A log position, like Raft's term and index. A log that ends at a greater position is more up to date.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub view: View,
    pub op: OpNumber,
}

impl Position {
    /// Returns whether a log that ends here can contain the `committed` position.
    pub(crate) fn covers(self, committed: Self) -> bool {
        self.view >= committed.view && self.op >= committed.op
    }
}

/// The record of a view's start.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StartedView {
    pub view: View,
    /// The end of the log with which the view started.
    pub origin: Position,
    /// A random ID of this start, or 0 if unknown. It is needed because members restored from a backup can reuse a view number.
    pub id: u32,
}

/// The commits and view starts that a member knows of. These facts stay true, so it is safe to lose some or to merge a peer's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// An op, and the view in which it was both ordered and committed. Every later view starts with a log that contains it.
    pub committed: Position,
    /// An op that every member has had in its log.
    pub stable: OpNumber,
    /// View starts, in order.
    #[serde(deserialize_with = "at_most::<VIEWS_MAX, _, _>")]
    pub views: Vec<StartedView>,
}

impl History {
    /// Returns whether `start` contradicts this history: its view has already started with another ID, or its
    /// log lacks a committed op.
    pub(crate) fn rules_out(&self, start: StartedView) -> bool {
        let conflicts = |known: &StartedView| {
            known.view == start.view && known.id != start.id && known.id.min(start.id) != 0
        };
        start.view > self.committed.view && !start.origin.covers(self.committed)
            || self.views.iter().any(conflicts)
    }

    /// Returns whether the two histories cannot describe the same log.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        !self.committed.covers(other.committed) && !other.committed.covers(self.committed)
            || other.views.iter().any(|start| self.rules_out(*start))
            || self.views.iter().any(|start| other.rules_out(*start))
    }

    pub(crate) fn add(&mut self, start: StartedView) {
        match self.views.binary_search_by_key(&start.view, |known| known.view) {
            Ok(at) => self.views[at].id = self.views[at].id.max(start.id),
            Err(at) => self.views.insert(at, start),
        }
        if self.views.len() > VIEWS_MAX {
            // Drop the oldest record only if all members are past it. Otherwise drop one from the middle,
            // because an unreachable member will need the first view starts that it missed.
            self.views.remove(if self.views[0].origin.op < self.stable { 0 } else { VIEWS_MAX / 2 });
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.committed = self.committed.max(other.committed);
        self.stable = self.stable.max(other.stable);
        other.views.iter().for_each(|start| self.add(*start));
    }

    /// Returns the last view that is known to have started.
    pub(crate) fn last_view(&self) -> Option<View> {
        let commit_view = (self.committed.op > OpNumber(0)).then_some(self.committed.view);
        self.views.last().map(|start| start.view).max(commit_view)
    }

    /// Returns the last op of a log that is known to be committed.
    pub(crate) fn committed_in(&self, log: Position) -> OpNumber {
        if log.view >= self.committed.view {
            return self.committed.op.min(log.op);
        }
        // The log may be on a branch that a later view has abandoned. Follow both back to the view that they share.
        let mut ends = [self.committed, log];
        for start in self.views.iter().rev() {
            ends.sort();
            let [earlier, later] = &mut ends;
            if later.view > earlier.view && later.view == start.view {
                *later = Position { view: start.origin.view, op: start.origin.op.min(later.op) };
            }
        }
        if ends[0].view == ends[1].view { ends[0].op.min(ends[1].op) } else { OpNumber(0) }
    }

    /// Returns the latest view whose start is contained in a log that has been cut off at `log.op`.
    pub(crate) fn view_of_prefix(&self, log: Position) -> View {
        self.views.iter().rev().fold(log.view, |view, start| {
            if start.view == view && start.origin.op > log.op { start.origin.view } else { view }
        })
    }

    /// Converts the history of a member whose log ends at `last_op` to a new timeline.
    pub(crate) fn enter(&mut self, timeline: Timeline, last_op: OpNumber) {
        if last_op == OpNumber(0) {
            // The member may have learnt it from a peer with a conflicting history.
            *self = Self::default();
        }
        self.rewind(timeline.start);
        self.committed = timeline.start;
    }

    /// Discards the commits and view starts after `end`.
    pub(crate) fn rewind(&mut self, end: Position) {
        self.committed = self.committed.min(end);
        self.stable = self.stable.min(end.op);
        self.views.retain(|start| start.view <= end.view);
    }
}

/// The part of a group's history that starts with a recovery. The default is the part before the first recovery.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Timeline {
    /// A random ID, needed because independent recoveries can choose the same `number`.
    pub id: u64,
    /// The sequence number, which exceeds the timeline number of every member in the recovery.
    pub number: u32,
    /// The ID of the preceding timeline.
    pub parent: u64,
    /// Its first view.
    pub view: View,
    /// The end of the log that the recovery chose. All of that log counts as committed.
    pub start: Position,
    /// A bitmap of the members that may not rejoin with their data directories from before the recovery.
    pub fenced: u32,
    pub cluster_id: u64,
}

impl Timeline {
    pub(crate) fn fences(&self, member: ReplicaId) -> bool {
        ReplicaSet::from_mask(self.fenced).contains(member)
    }

    pub(crate) fn is_first(&self) -> bool {
        self.number == 0
    }
}
