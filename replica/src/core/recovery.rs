//! Recovery (VR section 4.3, D4), for a replica that has lost its log or the end of it.
//!
//! It neither votes, acknowledges nor serves (U5) until it holds the log of a leader whose view is at least its stored one. A nonce
//! ensures that all responses were given after the attempt began.
//!
//! After a power loss, too few intact logs may be left to elect that leader. Every member therefore also reports its log. Once all voters
//! have reported, the recovering ones resume voting one at a time, best log first, until exactly a quorum votes (D10). That quorum
//! includes the best log of the group, so the view change keeps every entry that survived on any voter.
//!
//! Only an [uncertain](LogState::Uncertain) replica resumes. An [incomplete](LogState::Incomplete) one waits until the operator accepts
//! the loss (D13).

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::plant::Plant;
use super::transfer::Fetch;
use super::{
    Fatal, LogReport, LogReports, LogState, NEVER, Replica, ReplicaEvent, ReplicaMeta, Role, ViewChangeReason,
};
use crate::machine::StateMachine;
use crate::wire::peer::{PeerMessage, ViewStart};

#[derive(Debug, Default)]
pub struct Recovery {
    nonce: u64,
    round: Round,
    /// Since when no member has been able to help.
    stuck_since: Option<u64>,
    /// The last reported reason why the group waits.
    reported: Option<ReplicaEvent>,
    /// The view whose log is being fetched.
    target: Option<(View, ViewStart)>,
    /// The fetch of an attempt that timed out, so that a pause does not lose its progress.
    earlier: Option<Fetch>,
    request_at: u64,
    interval_ns: u64,
    timeout_at: u64,
}

/// The responses, since the last request, of members that cannot serve a recovery.
#[derive(Debug, Default)]
struct Round {
    recovering: ReplicaSet,
    changing_view: ReplicaSet,
    logs: LogReports,
}

impl Recovery {
    pub fn deadline(&self) -> u64 {
        self.request_at.min(self.timeout_at)
    }

    pub fn has_donor(&self) -> bool {
        self.target.is_some()
    }

    pub fn nonce(&self) -> u64 {
        self.nonce
    }

    pub fn on_role(&mut self, member: ReplicaId, role: Role) {
        let update =
            |set: ReplicaSet, expected| if role == expected { set.with(member) } else { set.without(member) };
        self.round.recovering = update(self.round.recovering, Role::Recovering);
        self.round.changing_view = update(self.round.changing_view, Role::ViewChange);
    }

    pub fn on_log_report(&mut self, member: ReplicaId, log: LogReport) {
        self.round.logs.add(member, log);
    }

    /// Returns for how long the replica has been stuck.
    fn track(&mut self, now: u64, is_stuck: bool) -> Option<u64> {
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        self.stuck_since.map(|since| now - since)
    }
}

impl<M: StateMachine> Replica<M> {
    /// A recovery `after_rollback` uses other nonces than the one at startup.
    pub(super) fn start_recovery(&mut self, after_rollback: bool) {
        self.enter(Role::Recovering);
        self.recovery.nonce = u64::from(self.ctx.config.incarnation) << 32 | u64::from(after_rollback) << 31;
        self.retry_recovery();
        // The previous incarnation's kernel programs may acknowledge until then (D4).
        self.recovery.request_at = self.ctx.now.max(self.ctx.config.recover_at_ns);
    }

    pub(super) fn retry_recovery(&mut self) {
        let recovery = &mut self.recovery;
        recovery.nonce += 1;
        recovery.earlier = self.fetch.take().or(recovery.earlier.take());
        (recovery.target, recovery.timeout_at) = (None, NEVER);
        (recovery.request_at, recovery.interval_ns) = (self.ctx.now, self.ctx.config.resend_ns);
        self.peers.activities().for_each(|activity| activity.recovery_response = None);
    }

    pub(super) fn request_recovery(&mut self, to: ReplicaId) {
        if !self.recovery.has_donor() && self.ctx.now >= self.ctx.config.recover_at_ns {
            self.ctx.send(to, PeerMessage::Recovery { nonce: self.recovery.nonce, view: self.state.view() });
        }
    }

    /// Handles the Recovery request of a member that was in `view`.
    pub(super) fn on_recovery(&mut self, from: ReplicaId, nonce: u64, view: View) {
        self.on_member_left(from, view.next());
        // A replica that is about to join a view stays silent, because it can help soon.
        if self.recovery.has_donor() {
            return self.ctx.ignore();
        }
        if self.ctx.config.durable {
            self.ctx.send(from, PeerMessage::LogReport { nonce, log: self.log_report() });
        }
        let Self { ctx, state, .. } = self;
        let (is_ahead, is_leader) = (view > state.view(), from == state.leader());
        match state.role() {
            Role::Recovering => ctx.send(from, PeerMessage::NotNormal { nonce, recovering: true }),
            Role::ViewChange if !self.election.is_decided() => {
                ctx.send(from, PeerMessage::NotNormal { nonce, recovering: false })
            }
            _ if !state.is_normal()
                || (is_ahead && !state.may_have_promised(from) && self.peers[from].start_id() == 0) =>
            {
                ctx.ignore()
            }
            // The leader is alive, so this is a late copy.
            _ if is_leader && !is_ahead && !self.pre_vote.is_leader_silent(ctx, state) => ctx.ignore(),
            // The member cannot recover below its view, nor in a view that it led (D4).
            _ if is_leader || is_ahead => {
                let view = state.view_from(state.view().next().max(view), Some(from));
                self.leave_for(view, ViewChangeReason::Restart);
            }
            _ => {
                if state.view_version().has_dynamic_voters() {
                    // The member has to know whose responses count.
                    self.peers.send_info(ctx, state, from);
                }
                let start = state.is_leader().then(|| self.leader.view_start(state));
                self.peers.confirm(ctx, state, from);
                self.send_identity(from);
                self.ctx.send(from, PeerMessage::RecoveryResponse { nonce, view: self.state.view(), start });
            }
        }
    }

    /// Starts to fetch once enough voters have responded, including the leader of the highest view.
    pub(super) fn on_recovery_response(&mut self, from: ReplicaId, view: View, start: Option<ViewStart>) {
        let Self { ctx, state, peers, recovery, .. } = self;
        if recovery.has_donor() {
            return ctx.ignore();
        }
        recovery.on_role(from, Role::Follower);
        peers[from].activity.recovery_response = Some((view, start));
        let views = || peers.iter().filter_map(|(id, peer)| Some((id, peer.activity.recovery_response?.0)));
        let highest = views().map(|(_, view)| view).fold(state.view(), View::max);
        let leader = state.leader_of(highest);
        if state.voters().count(views().map(|(id, _)| id)) >= state.voters().recovery_quorum()
            && let Some((view, Some(start))) = peers[leader].activity.recovery_response
            && view == highest
        {
            if state.is_lost_in(view, start.position()) && !ctx.planted(Plant::O2) {
                return self.yield_to(leader);
            }
            recovery.target = Some((view, start));
            self.fetch =
                Some(Fetch::start(ctx, leader, view, state.commit(), start.last_op, recovery.earlier.take()));
            self.on_recovery_progress();
        }
    }

    /// Ends the recovery if the log is complete.
    pub(super) fn on_recovery_progress(&mut self) {
        self.recovery.timeout_at = self.ctx.now + self.ctx.config.view_change_timeout_ns;
        let Some(((view, start), fetched)) = self.recovery.target.zip(Fetch::finish(&mut self.fetch)) else {
            return;
        };
        if !self.install(fetched, view, start) {
            return self.retry_recovery();
        }
        self.ctx.counters.recoveries += 1;
        self.mark_log_intact();
        self.ctx.report(ReplicaEvent::Recovered { op: self.state.last_op() });
        self.open_gate();
        self.on_commit(view, start.commit);
    }

    fn mark_log_intact(&mut self) {
        if self.state.meta().needs_recovery() {
            self.state.update_meta(&mut self.ctx, ReplicaMeta::mark_intact);
            // The peers store this start now (D9).
            self.peers.others().iter().for_each(|to| self.send_identity(to));
        }
    }

    pub(super) fn recovery_tick(&mut self) {
        self.fetch_tick();
        if self.ctx.now >= self.recovery.timeout_at {
            self.retry_recovery();
        }
        let Self { ctx, recovery, .. } = self;
        if ctx.now < recovery.request_at {
            return;
        }
        recovery.request_at = ctx.now + recovery.interval_ns;
        recovery.interval_ns = (recovery.interval_ns * 2).min(ctx.config.hello_max_ns / 4);
        let round = std::mem::take(&mut recovery.round);
        if ctx.config.durable {
            self.resume_or_report(round)
        } else {
            self.stop_if_state_is_lost(&round)
        }
        if self.state.role() == Role::Recovering {
            self.peers.others().iter().for_each(|to| self.request_recovery(to));
        }
    }

    /// Durability `memory` has no log to resume from.
    fn stop_if_state_is_lost(&mut self, round: &Round) {
        let voters = self.state.voters();
        let (members, lost) = (voters.size(), voters.count(round.recovering.with(self.ctx.config.me).iter()));
        // A new view needs a quorum with state. Half of an even group is enough only if its view is still running.
        let survivors = members - lost;
        let may_be_running =
            survivors >= voters.recovery_quorum() && survivors > voters.count(round.changing_view.iter());
        if self.recovery.track(self.ctx.now, survivors < voters.quorum() && !may_be_running)
            >= Some(self.ctx.config.lost_after_ns)
        {
            self.state.stop(&mut self.ctx, Fatal::StateLost { lost, members });
        }
    }

    fn resume_or_report(&mut self, round: Round) {
        let awaits = if self.recovery.has_donor() { None } else { self.try_resume(round) };
        if self.recovery.track(self.ctx.now, awaits.is_some()) >= Some(self.ctx.config.lost_after_ns)
            && let Some(event) = awaits
            && self.recovery.reported.replace(event) != awaits
        {
            self.ctx.report(event);
        }
    }

    /// Resumes voting if it is this replica's turn. Otherwise returns what the group waits for, if anything.
    fn try_resume(&mut self, round: Round) -> Option<ReplicaEvent> {
        let (me, own, mut logs) = (self.ctx.config.me, self.log_report(), round.logs);
        logs.add(me, own);
        let voters = logs.voters().difference(self.state.meta().fenced());
        // A member in a view change has an intact log, although older versions send no report.
        let others = voters.difference(logs.intact()).difference(round.changing_view);
        if logs.is_quorum(voters.difference(others)) {
            return None;
        }
        let missing = others.difference(logs.reported());
        if !missing.is_empty() && !self.ctx.planted(Plant::S5) {
            return Some(ReplicaEvent::AwaitsLogs { members: missing });
        }
        let (next, log) = logs.best(others)?;
        if log.state == LogState::Incomplete {
            return Some(ReplicaEvent::AwaitsOperator { members: others });
        }
        // A restart derives the lease grant from the last normal view, so that changes only after the grant has expired (L12).
        if next == me && self.grant.has_expired(&self.ctx) {
            self.exchange.prefer_log(&self.ctx, logs.best(voters)?.1.position());
            self.resume_voting(own);
        }
        None
    }

    /// Votes with the log as it is.
    pub(super) fn resume_voting(&mut self, own: LogReport) {
        self.ctx.report(ReplicaEvent::ResumesVoting { view: own.view, op: own.last_op });
        self.state.set_last_normal_view(own.view);
        self.state.save_views(&mut self.ctx);
        self.mark_log_intact();
        self.start_view_change(self.state.next_view());
    }

    pub(crate) fn log_report(&self) -> LogReport {
        let (state, last_op) = (self.state.meta().log_state(), self.state.last_op());
        // A damaged log may have lost the start of its last normal view. Its last entry shows which view it still belongs to.
        let view = match self.state.log().get(last_op) {
            Some(entry) if state != LogState::Intact => entry.view,
            None if state != LogState::Intact && last_op == OpNumber(0) => View(0),
            _ => self.state.last_normal_view(),
        };
        LogReport { state, view, last_op, voters: self.state.voters_at(last_op) }
    }
}
