//! Decides whether this member may vote. A member votes only with an intact log, so every report that can change
//! that standing goes through [`Replica::review_vote`] (D24). The only other way to an intact log is to fetch a leader's (D4).
//!
//! | report | the log's standing |
//! |---|---|
//! | what a peer remembers of this member | falls if the directory was rolled back (D7, D9) |
//! | a peer's conflicting history | falls during startup, because the directory may be a restored copy (D17) |
//! | a later timeline that this member may not enter yet | stays, but the startup wait goes on (D13) |
//! | a conflicting group to which this member's gives way | falls, so that the member does not serve again after its restart (D17) |
//! | the logs of the other members | rises if they show that no acknowledged op is lost (D10, D20) |
//! | the plan of a recovery | rises, because the recovery accepts the loss (D13) |

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::VIEW_JUMP_AFTER_LOSS;
use super::verdict::precedence;
use crate::core::plant::PlantedBug;
use crate::core::recovery::Round;
use crate::core::{
    Intent, LogReport, LogState, Replica, ReplicaEvent, ReplicaMeta, Role, Warning, is_replacement,
};
use crate::machine::StateMachine;
use crate::wire::history::Timeline;
use crate::wire::identity::{Expectation, Identity, Phase};

/// Evidence about this member's log.
#[derive(Copy, Clone)]
pub(in crate::core) enum Report<'a> {
    /// What a peer remembers of this member's earlier process, and the number of that peer's timeline.
    Memory(Expectation, u32),
    /// The identity of a peer whose history conflicts with this member's.
    Conflict(&'a Identity),
    /// A peer is on a later timeline, which this member may not enter yet.
    LaterTimeline,
    /// The identity of a peer that serves in a conflicting group, to which this member's own group must give way.
    Rival(&'a Identity),
    /// The responses to this member's last Recovery request.
    Logs(&'a Round),
    /// The timeline that a recovery has planned, with this process as a participant.
    Recovery(Timeline),
}

enum Decision {
    Unchanged,
    /// The member does not vote yet, and leaves its directory unchanged.
    Postpone,
    /// The directory lacks what a peer remembers of this incarnation. The member must recover in `view` or later.
    RolledBack {
        view: View,
        incarnation: u32,
    },
    /// The log may be a restored copy.
    Distrust,
    /// The member stops because of the peer `by`. If that `is_lasting`, its next process does not vote either.
    Stop {
        by: ReplicaId,
        is_lasting: bool,
    },
    /// The member cannot vote, for this reason.
    Wait(ReplicaEvent),
    /// These voters need the automatic recovery, which `coordinator` runs.
    Recover {
        voters: ReplicaSet,
        coordinator: ReplicaId,
    },
    /// The member votes with its log. It first copies the `best` log, if that has a donor with its view.
    Resume {
        best: LogReport,
        donor: Option<(ReplicaId, View)>,
    },
    /// The member votes in this timeline, whatever its log lacks.
    AcceptLoss(Timeline),
}

impl<M: StateMachine> Replica<M> {
    /// Changes the standing of this member's log as `report` requires. Returns what the group waits for, if anything.
    pub(in crate::core) fn review_vote(&mut self, report: Report<'_>) -> Option<ReplicaEvent> {
        match self.decide_vote(report) {
            Decision::Unchanged => {}
            Decision::Postpone => {
                let until = self.ctx.now + 3 * self.ctx.config.hello_max_ns;
                self.ctx.awaits_peers_until = self.ctx.awaits_peers_until.max(Some(until));
            }
            Decision::RolledBack { view, incarnation } => {
                let Self { ctx, state, exchange, .. } = self;
                let last = ctx.config.incarnation.max(incarnation);
                // The rollback is persisted before any peer admits this replica.
                state.update_meta(ctx, |meta| meta.mark_rolled_back(last, view));
                if !std::mem::replace(&mut exchange.was_incomplete, true) {
                    // Warn of the rollback. `incarnation` is the incarnation that the peer remembers.
                    ctx.warn(Warning::RolledBack { incarnation });
                    if state.is_normal() {
                        ctx.warn(Warning::ServedFromCopy);
                    }
                }
                self.freeze_for(Intent::Recover { view });
            }
            Decision::Distrust => {
                self.state.update_meta(&mut self.ctx, ReplicaMeta::mark_log_incomplete);
                self.freeze_for(Intent::Recover { view: self.state.view() });
            }
            Decision::Stop { by, is_lasting } => {
                // The planted bug does not store the stop. An in-memory log is incomplete after any restart.
                if is_lasting
                    && self.ctx.config.durable
                    && !self.ctx.planted(PlantedBug::StoppedMemberServesAfterRestart)
                {
                    self.state.update_meta(&mut self.ctx, ReplicaMeta::mark_log_incomplete);
                }
                self.stop_on_conflict(by);
            }
            Decision::Wait(reason) => return Some(reason),
            Decision::Recover { voters, coordinator } => {
                let is_overdue = self.await_auto_recovery(coordinator);
                return is_overdue.then_some(ReplicaEvent::AwaitsOperator { members: voters });
            }
            Decision::Resume { best, donor } => {
                if donor.is_none_or(|(donor, view)| self.copy_log(donor, view, best)) {
                    self.exchange.prefer_log(&self.ctx, best.position());
                    self.resume_voting(self.log_report());
                }
            }
            Decision::AcceptLoss(timeline) => {
                let log = self.log_report();
                self.exchange.resumed_timeline = timeline.id;
                if timeline != *self.state.meta().timeline {
                    self.enter_timeline(timeline);
                }
                self.ctx.report(ReplicaEvent::LossAccepted { last_op: timeline.start.op });
                if !self.state.has_log() {
                    self.resume_voting(log);
                }
            }
        }
        None
    }

    /// Resumes voting with the local log, although it may lack ops.
    fn resume_voting(&mut self, own_log: LogReport) {
        self.ctx.report(ReplicaEvent::ResumesVoting { view: own_log.view, op: own_log.last_op });
        self.state.set_last_normal_view(own_log.view);
        self.state.save_views(&mut self.ctx);
        self.mark_log_intact();
        self.start_view_change(self.state.next_view());
    }

    fn decide_vote(&self, report: Report<'_>) -> Decision {
        let meta = self.state.meta();
        // A recovery has given up whatever a peer on a superseded timeline knows, so that peer lowers no standing.
        let is_superseded = |timeline: u32| timeline < meta.timeline.number;
        // Resuming changes the last normal view, from which a restarted member derives its lease grant (L12).
        let may_resume = self.grant.has_expired(&self.ctx);
        let decision = match report {
            Report::Memory(_, timeline) if is_superseded(timeline) => None,
            Report::Memory(expectation, _) => self
                .rollback_view(expectation)
                .map(|view| Decision::RolledBack { view, incarnation: expectation.start.incarnation }),

            Report::Conflict(theirs) => {
                let is_superseded = is_superseded(theirs.timeline.number);
                let is_fenced = is_superseded && meta.timeline.fences(theirs.member);
                // The group may have resumed on its own, so that only this member has followed the recovery.
                let has_lost_race = self.state.history().committed.view < meta.timeline.view
                    && theirs.history.committed.view > meta.timeline.start.view;
                if self.ctx.awaits_peers_until.is_none() || is_fenced || theirs.log.last_op == OpNumber(0) {
                    None
                } else if theirs.phase == Phase::Serving {
                    // This member will probably stop because of the conflict.
                    Some(Decision::Postpone)
                } else if is_superseded
                    && !has_lost_race
                    && !self.ctx.planted(PlantedBug::SupersededTimelineMarksLogIncomplete)
                {
                    None
                } else {
                    (!meta.may_lack_synced_ops()).then_some(Decision::Distrust)
                }
            }

            Report::LaterTimeline => self.ctx.awaits_peers_until.map(|_| Decision::Postpone),

            Report::Rival(_) if self.state.role() == Role::Stopped => None,
            Report::Rival(theirs) => {
                // A group also gives way to a lower one that it does not list. That must not cost several voters their
                // votes, whereas a lone voter is probably the one that is out of date.
                let is_alone = self.state.voters().is_quorum(ReplicaSet::EMPTY.with(self.ctx.config.me));
                let is_lasting = is_alone || precedence(&self.identity()) < precedence(theirs);
                Some(Decision::Stop { by: theirs.member, is_lasting })
            }

            Report::Logs(round) => self
                .compare_logs(round)
                .filter(|decision| may_resume || !matches!(decision, Decision::Resume { .. })),

            // This is safe because no view of the timeline starts without the log that the coordinator chose.
            Report::Recovery(timeline) => {
                let log = self.log_report();
                // The group may have resumed on its own since the coordinator made its plan.
                let is_outdated = log.last_op > OpNumber(0) && log.view > timeline.start.view
                    || self.state.commit() > timeline.start.op;
                let is_acceptable = !is_outdated
                    && (timeline == *meta.timeline || timeline.number > meta.timeline.number)
                    && timeline.id != self.exchange.resumed_timeline
                    && timeline.is_plausible(self.state.view())
                    && !matches!(self.state.role(), Role::Stopped | Role::Freezing);
                (is_acceptable && may_resume).then_some(Decision::AcceptLoss(timeline))
            }
        };
        decision.unwrap_or(Decision::Unchanged)
    }

    /// If this member's directory lacks state that a peer remembers, returns the view in which it has to recover.
    fn rollback_view(&self, expectation: Expectation) -> Option<View> {
        let Self { ctx, state, exchange, .. } = self;
        let (meta, start) = (state.meta(), expectation.start);
        let knows_start = match meta.starts.contains(start.id) {
            _ if start.id != 0 && start.view < meta.starts.recovered_view.max(meta.timeline.view) => true,
            Some(true) if start.id == meta.starts.current() => return None,
            Some(is_known) => is_known && start.view <= state.view(),
            // A peer that never met this replica has no evidence of a rollback. A replacement, which is recognised
            // by its storage ID, still needs that peer's view until it has a log of its own.
            None if start.incarnation == 0
                && !(meta.may_lack_synced_ops() && is_replacement(ctx.config.storage_id)) =>
            {
                return None;
            }
            None => meta.has_incarnation(start.incarnation),
        };
        // A shorter log proves nothing if this replica has entered a later view, which may have truncated ops.
        let must_hold_acked_ops =
            ctx.config.durable && !exchange.was_incomplete && state.last_normal_view() <= expectation.view;
        // The recovery view may be too low, if it came from a peer that was far behind.
        let recovery_view = meta.recovery_view(View(0));
        let is_outdated = recovery_view > View(0) && expectation.view > recovery_view;
        // A power loss cannot take synced ops, so such a log is a copy from the same incarnation (D20).
        let lacks_synced_ops = meta.lost_only_unsynced()
            && (state.last_normal_view(), state.last_op()) < (expectation.synced.view, expectation.synced.op);
        (!knows_start
            || lacks_synced_ops
            || must_hold_acked_ops && state.last_op() < expectation.held
            || is_outdated)
            .then(|| View(state.view().max(expectation.view).max(start.view).0 + VIEW_JUMP_AFTER_LOSS))
    }

    /// Finds out how a group without a leader gets enough voters with intact logs. They resume one at a time, best
    /// log first, until exactly a quorum votes.
    fn compare_logs(&self, round: &Round) -> Option<Decision> {
        let (me, own_log, mut logs) = (self.ctx.config.me, self.log_report(), round.logs.clone());
        logs.add(me, own_log);
        let voters = logs.voters().difference(self.state.meta().fenced());
        // Members in a view change have intact logs. They are counted separately, because older releases send no log report.
        let not_intact = voters.difference(logs.intact()).difference(round.changing_view);
        let have_own_disks = self.has_synced_log()
            && voters.without(me).iter().all(|voter| round.synced[voter.index()].is_some());
        let may_auto_recover = have_own_disks && self.auto_recovers();
        if logs.is_quorum(voters.difference(not_intact)) {
            // An interrupted recovery can leave a quorum that votes, but lacks the log from which its timeline starts.
            let timeline = &self.state.meta().timeline;
            let is_interrupted = !timeline.is_first()
                && self.state.history().committed == timeline.start
                && !logs.can_elect(logs.intact(), timeline.start);
            if !is_interrupted || !may_auto_recover || self.ctx.planted(PlantedBug::AutoRecoveryNotRepeated) {
                return None;
            }
            // A voter takes precedence, because every member has the reports of all voters.
            let holder =
                |members| logs.best(members).filter(|(_, log)| log.position().covers(timeline.start));
            let (coordinator, _) =
                holder(not_intact).or(holder(logs.reported().difference(logs.intact())))?;
            return Some(Decision::Recover { voters: not_intact.with(coordinator), coordinator });
        }
        let missing = not_intact.difference(logs.reported());
        if !missing.is_empty() && !self.ctx.planted(PlantedBug::UncertainTailVotesEarly) {
            return Some(Decision::Wait(ReplicaEvent::AwaitsLogs { members: missing }));
        }
        let (next, log) = logs.best(not_intact)?;
        let is_lossless = have_own_disks
            && (logs.hold_all_commits(|view| self.state.leader_of(view))
                || self.ctx.planted(PlantedBug::ResumeWithoutCompleteLog));
        if log.state == LogState::Incomplete && !is_lossless {
            return Some(match may_auto_recover {
                true => Decision::Recover { voters: not_intact, coordinator: next },
                false => Decision::Wait(ReplicaEvent::AwaitsOperator { members: not_intact }),
            });
        }
        let (donor, best) = logs.best(voters).filter(|_| next == me)?;
        let needs_copy = own_log.state == LogState::Incomplete
            && best.position() > own_log.position()
            && !self.ctx.planted(PlantedBug::ResumeWithOwnLog);
        let donor = if needs_copy { Some((donor, round.synced[donor.index()]?)) } else { None };
        Some(Decision::Resume { best, donor })
    }
}
