//! How a group resumes when fewer than a quorum of its voters have an intact log (D10, D13).
//!
//! A replica whose log may lack acknowledged entries does not vote; it recovers from a leader. After a power loss too few voters may
//! be left to elect one. Every member therefore answers a `Recovery` with a [`LogReport`]. Once all voters have reported, the recovering
//! ones resume voting one at a time, best log first, until exactly a quorum votes. That quorum includes the best log of the whole group,
//! so the ordinary view change keeps every entry that survived on any voter. The others then recover as usual.
//!
//! Only an [uncertain](LogState::Uncertain) replica resumes. An [incomplete](LogState::Incomplete) one waits until the operator accepts
//! the loss. The operator can also fence members: nobody waits for their reports, and their data directories are refused from then on,
//! because these may hold committed ops that the group gave up.

use electrode::abi::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

use super::plant::Plant;
use super::{Action, Electorate, News, Replica, Role};
use crate::machine::StateMachine;
use crate::wire::batch;

/// Whether a log holds everything that its replica acknowledged.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LogState {
    /// It does.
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
    pub voters: Electorate,
}

/// The logs that members have reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey([Option<LogReport>; MEMBERS_MAX]);

impl Survey {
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

    /// The best log of these members. Ties go by ID, so that all members agree.
    pub(crate) fn best(&self, of: ReplicaSet) -> Option<(ReplicaId, LogReport)> {
        let reports = self.reports().filter(|(member, _)| of.contains(*member));
        reports.max_by_key(|(member, log)| (log.view, log.last_op, *member))
    }

    /// The configurations that a view change may use. They differ while only a non-voter holds the last membership change.
    fn configurations(&self) -> impl Iterator<Item = Electorate> {
        let newest = self.best(self.reported()).map(|(_, log)| log.voters);
        let of_voters = newest.and_then(|newest| self.best(newest.voters())).map(|(_, log)| log.voters);
        newest.into_iter().chain(of_voters)
    }

    pub(crate) fn voters(&self) -> ReplicaSet {
        self.configurations().flat_map(|configuration| configuration.voters().iter()).collect()
    }

    pub(crate) fn is_quorum(&self, members: ReplicaSet) -> bool {
        self.configurations()
            .all(|configuration| configuration.count(members.iter()) >= configuration.quorum())
    }
}

impl<M: StateMachine> Replica<M> {
    pub(crate) fn log_report(&self) -> LogReport {
        let (state, last_op) = (self.pasts.own.log_state(), self.log.last_op());
        // A damaged log may have lost the start of its last normal view. Its last entry shows which view it still belongs to.
        let view = match self.log.get(last_op) {
            _ if state == LogState::Intact => self.last_normal_view,
            Some(entry) => entry.view,
            None if last_op == OpNumber(0) => View(0),
            None => self.last_normal_view,
        };
        LogReport { state, view, last_op, voters: self.electorate_at(OpNumber(u64::MAX)) }
    }

    /// Cluster time of the last op in the log, in Unix milliseconds; 0 if there is none.
    pub(crate) fn last_op_time_ms(&self) -> u64 {
        let batch = self.log.get(self.log.last_op()).and_then(|entry| batch::open(&entry.payload).ok());
        batch.map_or(self.service.clock_ms(), |(time_ms, _)| time_ms)
    }

    /// Ends a round of reports. Resumes voting if it is this replica's turn; otherwise returns what the group waits for, if anything.
    /// The members `between` views have intact logs, although older versions send no report.
    pub(super) fn try_resume(&mut self, mut survey: Survey, between: ReplicaSet) -> Option<News> {
        let (me, own) = (self.config.me, self.log_report());
        survey.add(me, own);
        let voters = survey.voters().difference(self.fenced());
        let others = voters.difference(survey.intact()).difference(between);
        if survey.is_quorum(voters.difference(others)) {
            return None;
        }
        let missing = others.difference(survey.reported());
        if !missing.is_empty() && !self.planted(Plant::S5) {
            return Some(News::AwaitsLogs { members: missing });
        }
        let (next, log) = survey.best(others)?;
        if log.state == LogState::Incomplete {
            return Some(News::AwaitsOperator { members: others });
        }
        // L12: a restart derives the lease grant from the last normal view, so that changes only after the grant has expired.
        if next == me && self.may_vote() {
            self.outbox.push(Action::Say(News::ResumesVoting { view: own.view, op: own.last_op }));
            self.last_normal_view = own.view;
            self.save_state();
            self.is_whole_again();
            self.start_view_change(self.next_view());
        }
        None
    }

    pub(crate) fn fenced(&self) -> ReplicaSet {
        self.pasts.own.fenced()
    }

    /// The operator gives up the logs of these members.
    pub(crate) fn fence(&mut self, members: ReplicaSet) {
        let members = members.without(self.config.me).difference(self.fenced());
        if !members.is_empty() {
            self.pasts.own.set_fenced(self.fenced().iter().chain(members.iter()).collect());
            self.save_past();
            members.intersection(self.config.others()).iter().for_each(|member| self.disconnect(member));
        }
    }

    /// The operator accepts the loss of everything after `last_op`, where the best log ends.
    pub(crate) fn accept_loss(&mut self, last_op: OpNumber) {
        self.heard_electorate.take_if(|heard| heard.since > last_op);
        if matches!(self.role, Role::Recovering(_)) && self.pasts.own.log_state() == LogState::Incomplete {
            self.pasts.own.accept_loss(last_op);
            self.save_past();
            self.outbox.push(Action::Say(News::LossAccepted { last_op }));
        }
    }
}
