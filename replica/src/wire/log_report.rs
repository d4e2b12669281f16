//! The reports by which recovering voters compare their logs (D10).

use electrode::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

use super::history::Position;
use super::voters::Voters;

/// Whether a log holds everything that its replica acknowledged.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LogState {
    /// The log is complete.
    Intact,
    /// Its tail is unreadable. That is usually a write that a power loss interrupted before it was acknowledged.
    Uncertain,
    /// Acknowledged entries are missing, or were not yet synced at a power loss.
    Incomplete,
}

/// Where a member's log ends.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogReport {
    /// Whether it is complete.
    pub state: LogState,
    /// The log is a prefix of the log of this view's leader.
    pub view: View,
    /// Its last op.
    pub last_op: OpNumber,
    /// The voters according to this log.
    pub voters: Voters,
}

impl LogReport {
    pub(crate) fn position(&self) -> Position {
        if self.last_op == OpNumber(0) {
            Position::default()
        } else {
            Position { view: self.view, op: self.last_op }
        }
    }
}

/// The logs that members have reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogReports([Option<LogReport>; MEMBERS_MAX]);

impl LogReports {
    pub(crate) fn add(&mut self, member: ReplicaId, report: LogReport) {
        self.0[member.index()] = Some(report);
    }

    fn reports(&self) -> impl Iterator<Item = (ReplicaId, LogReport)> {
        (0..).map(ReplicaId).zip(self.0).filter_map(|(member, report)| Some((member, report?)))
    }

    pub(crate) fn reported(&self) -> ReplicaSet {
        self.reports().map(|(member, _)| member).collect()
    }

    pub(crate) fn intact(&self) -> ReplicaSet {
        self.reports().filter_map(|(member, log)| (log.state == LogState::Intact).then_some(member)).collect()
    }

    /// Returns the most up-to-date log among `members`. Ties are broken by member ID, so that all members agree.
    pub(crate) fn best(&self, members: ReplicaSet) -> Option<(ReplicaId, LogReport)> {
        let reports = self.reports().filter(|(member, _)| members.contains(*member));
        reports.max_by_key(|(member, log)| (log.view, log.last_op, *member))
    }

    /// Returns the voter sets that a view change may use: that of the best log, and that of the best log
    /// among its voters. They differ while only a learner holds the last membership change.
    fn configurations(&self) -> impl Iterator<Item = Voters> {
        let newest = self.best(self.reported()).map(|(_, log)| log.voters);
        let best_among_voters =
            newest.and_then(|newest| self.best(newest.voters())).map(|(_, log)| log.voters);
        newest.into_iter().chain(best_among_voters)
    }

    pub(crate) fn voters(&self) -> ReplicaSet {
        self.configurations().flat_map(|configuration| configuration.voters().iter()).collect()
    }

    /// Whether a log that is not incomplete must hold every commit, given that all voters have reported (D20).
    pub(crate) fn hold_all_commits(&self, leader_of: impl Fn(View) -> ReplicaId) -> bool {
        let complete = || self.reports().filter(|(_, log)| log.state != LogState::Incomplete);
        let newest = self.reports().map(|(_, log)| log.view).max().unwrap_or_default();
        let intersects_quorums =
            |voters: Voters| voters.count(complete().map(|(member, _)| member)) >= voters.recovery_quorum();
        complete().any(|(member, log)| (member, log.view) == (leader_of(newest), newest))
            || self.configurations().all(intersects_quorums)
    }

    /// Whether `voting` can elect a leader: they are a quorum according to their best log, which holds `committed`.
    pub(crate) fn can_elect(&self, voting: ReplicaSet, committed: Position) -> bool {
        let logs = self.reports().filter_map(|(member, log)| voting.contains(member).then_some(log));
        logs.max_by_key(LogReport::position)
            .is_some_and(|best| best.position().covers(committed) && best.voters.is_quorum(voting))
    }

    pub(crate) fn is_quorum(&self, members: ReplicaSet) -> bool {
        self.configurations().all(|configuration| configuration.is_quorum(members))
    }
}
