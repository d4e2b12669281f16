//! A member's knowledge of the group's commits and view starts (D17), and the timeline that a recovery begins (D13).

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

/// The number of view starts that a history keeps, so that it fits a disk sector and a small datagram.
pub(crate) const VIEWS_MAX: usize = 16;

/// The end of a log: an op in the log of a view's leader. Logs rank in this order.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub view: View,
    pub op: OpNumber,
}

impl Position {
    /// Returns whether a log that ends here can contain the `committed` position.
    pub fn covers(self, committed: Self) -> bool {
        self.view >= committed.view && self.op >= committed.op
    }
}

/// How a view started.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StartedView {
    pub view: View,
    /// The log with which it started.
    pub origin: Position,
    /// Random, because restored members can reach the same view number again. 0 if it is unknown.
    pub id: u32,
}

/// Known commits and view starts. They never become false, so it is safe to lose some, or to merge those of any peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// An op that was ordered and committed in this view. Every later view starts with a log that covers it.
    pub committed: Position,
    /// Every member has held this op.
    pub stable: OpNumber,
    /// View starts, in order.
    pub views: Vec<StartedView>,
}

impl History {
    /// Returns whether `start` would start a view twice, or without a committed op.
    pub fn rules_out(&self, start: StartedView) -> bool {
        let conflicts = |known: &StartedView| {
            known.view == start.view && known.id != start.id && known.id.min(start.id) != 0
        };
        start.view > self.committed.view && !start.origin.covers(self.committed)
            || self.views.iter().any(conflicts)
    }

    /// Returns whether the two histories cannot describe the same log.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        !self.committed.covers(other.committed) && !other.committed.covers(self.committed)
            || other.views.iter().any(|start| self.rules_out(*start))
            || self.views.iter().any(|start| other.rules_out(*start))
    }

    pub fn add(&mut self, start: StartedView) {
        match self.views.binary_search_by_key(&start.view, |known| known.view) {
            Ok(at) => self.views[at].id = self.views[at].id.max(start.id),
            Err(at) => self.views.insert(at, start),
        }
        if self.views.len() > VIEWS_MAX {
            // An unreachable member needs the first views that it has missed, however many follow.
            self.views.remove(if self.views[0].origin.op < self.stable { 0 } else { VIEWS_MAX / 2 });
        }
    }

    pub fn merge(&mut self, other: &Self) {
        self.committed = self.committed.max(other.committed);
        self.stable = self.stable.max(other.stable);
        other.views.iter().for_each(|start| self.add(*start));
    }

    /// Returns the last view that is known to have started.
    pub fn last_view(&self) -> Option<View> {
        let commit_view = (self.committed.op > OpNumber(0)).then_some(self.committed.view);
        self.views.last().map(|start| start.view).max(commit_view)
    }

    /// Returns the last op of a log that is known to be committed.
    pub fn committed_in(&self, log: Position) -> OpNumber {
        let ancestor = self.views.iter().rfold(self.committed, |end, start| {
            if end.view > log.view && start.view == end.view { start.origin } else { end }
        });
        if ancestor.view <= log.view { ancestor.op.min(log.op) } else { OpNumber(0) }
    }

    /// Discards the commits and view starts after `end`.
    pub fn rewind(&mut self, end: Position) {
        self.committed = self.committed.min(end);
        self.stable = self.stable.min(end.op);
        self.views.retain(|start| start.view <= end.view);
    }
}

/// The part of a group's history that starts with a recovery. The default is the part before the first recovery.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Timeline {
    /// Random, because independent recoveries can choose the same number.
    pub id: u64,
    /// The sequence number, which exceeds the timeline number of every member in the recovery.
    pub number: u32,
    /// The timeline that it continues.
    pub parent: u64,
    /// Its first view.
    pub view: View,
    /// The best log at the recovery. It counts as committed.
    pub start: Position,
    /// The members whose directories from before the recovery are refused.
    pub fenced: u32,
    pub cluster_id: u64,
}

impl Timeline {
    pub fn fences(&self, member: ReplicaId) -> bool {
        ReplicaSet::from_mask(self.fenced).contains(member)
    }

    pub fn is_first(&self) -> bool {
        self.number == 0
    }
}
