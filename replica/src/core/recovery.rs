//! Recovery (VR section 4.3, D4), for a replica that has lost its log or the end of it.
//!
//! A recovering replica does not vote, acknowledge or serve (U5) until it has fetched the log of a leader
//! whose view is at least the replica's stored view. A nonce ensures that all responses were sent after the
//! attempt began.
//!
//! After a power loss, too few intact logs may be left to elect that leader. Every member therefore also reports its log. Once all voters
//! have reported, the recovering ones resume voting one at a time, best log first, until exactly a quorum votes (D10). That quorum
//! includes the best log of the group, so the view change keeps every entry that survived on any voter.
//!
//! Only a replica whose log is [uncertain](LogState::Uncertain) resumes on its own. If its log is
//! [incomplete](LogState::Incomplete), it waits until the operator accepts the data loss (D13), unless it lost only
//! unsynced ops and another log must hold every commit (D20).

mod log_copy;

use electrode::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::identity::Report;
use super::plant::PlantedBug;
use super::status::PendingRecovery;
use super::transfer::Fetch;
use super::{
    Fatal, LogReport, LogReports, LogState, NEVER, Replica, ReplicaEvent, ReplicaMeta, Role, ViewChangeReason,
};
use crate::machine::StateMachine;
use crate::wire::history::Position;
use crate::wire::peer::{PeerMessage, ViewStart};

/// How long a member expects an automatic recovery before it asks for the operator, in multiples of `lost_after_ns`.
const AUTO_RECOVERY_WAITS: u64 = 5;

#[derive(Debug, Default)]
pub(crate) struct Recovery {
    nonce: u64,
    round: Round,
    /// The time since which no member has been able to serve the recovery.
    stuck_since: Option<u64>,
    /// Since when an automatic recovery has been possible.
    recoverable_since: Option<u64>,
    /// The last reported reason why the group waits.
    reported: Option<ReplicaEvent>,
    /// The view whose log is being fetched.
    target: Option<(View, ViewStart)>,
    /// The fetch of an attempt that timed out. The next attempt reuses its progress.
    previous_fetch: Option<Fetch>,
    copy: Option<log_copy::LogCopy>,
    request_at: u64,
    interval_ns: u64,
    timeout_at: u64,
}

/// The responses, since the last request, of members that cannot serve a recovery.
#[derive(Debug, Default)]
pub(super) struct Round {
    recovering: ReplicaSet,
    pub changing_view: ReplicaSet,
    pub logs: LogReports,
    /// The current view of each member whose report qualifies for D20.
    pub synced: [Option<View>; MEMBERS_MAX],
}

impl Recovery {
    pub(crate) fn deadline(&self) -> u64 {
        self.request_at.min(self.timeout_at)
    }

    pub(crate) fn has_donor(&self) -> bool {
        self.target.is_some()
    }

    /// Returns what the group waits for, once that has been reported or an automatic recovery is due.
    pub(crate) fn pending(&self) -> Option<PendingRecovery> {
        match self.reported.filter(|_| self.stuck_since.is_some()) {
            _ if self.has_donor() => None,
            Some(ReplicaEvent::AwaitsOperator { .. }) => Some(PendingRecovery::Needed),
            Some(_) => Some(PendingRecovery::AwaitsMembers),
            None => self.recoverable_since.map(|_| PendingRecovery::Automatic),
        }
    }

    pub(crate) fn nonce(&self) -> u64 {
        self.nonce
    }

    pub(crate) fn on_role(&mut self, member: ReplicaId, role: Role) {
        let update =
            |set: ReplicaSet, expected| if role == expected { set.with(member) } else { set.without(member) };
        self.round.recovering = update(self.round.recovering, Role::Recovering);
        self.round.changing_view = update(self.round.changing_view, Role::ViewChange);
    }

    pub(crate) fn on_log_report(&mut self, member: ReplicaId, log: LogReport, view: Option<View>) {
        self.round.logs.add(member, log);
        self.round.synced[member.index()] = view;
    }

    /// Records whether the recovery is stuck, and returns for how long it has been.
    fn track_stuck(&mut self, now: u64, is_stuck: bool) -> Option<u64> {
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        self.stuck_since.map(|since| now - since)
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts recovery. `after_rollback` selects a separate nonce range, so that responses to a recovery at
    /// startup are not accepted.
    pub(super) fn start_recovery(&mut self, after_rollback: bool) {
        self.enter(Role::Recovering);
        self.recovery.nonce = u64::from(self.ctx.config.incarnation) << 32 | u64::from(after_rollback) << 31;
        self.retry_recovery();
        // Wait until the previous incarnation's kernel programs can no longer acknowledge ops (D4).
        self.recovery.request_at = self.ctx.now.max(self.ctx.config.recover_at_ns);
    }

    pub(super) fn retry_recovery(&mut self) {
        let recovery = &mut self.recovery;
        recovery.nonce += 1;
        let was_copying = recovery.copy.take().is_some();
        recovery.previous_fetch =
            self.fetch.take().filter(|_| !was_copying).or(recovery.previous_fetch.take());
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
        // Do not report this replica as recovering if it is already fetching a log, because it can respond normally soon.
        if self.recovery.has_donor() {
            return self.ctx.ignore();
        }
        // This precedes the log report, which matters more: with keys, a peer drops a message that a later one overtakes (U9).
        let recovering = self.state.role() == Role::Recovering;
        let is_waiting = recovering || self.state.role() == Role::ViewChange && !self.election.is_decided();
        if is_waiting {
            self.ctx.send(from, PeerMessage::NotNormal { nonce, recovering });
        }
        if self.awaited_replacements().contains(from) {
            // Any other member might resume because of this report, although this one can still vote (D10).
            self.ctx.send(from, PeerMessage::LogReport { nonce, log: self.log_for_recovery() });
        } else if self.has_synced_log() {
            self.peers[from].activity.may_copy_log = self.state.has_log();
            self.ctx.send(
                from,
                PeerMessage::SyncedLogReport { nonce, view: self.state.view(), log: self.log_report() },
            );
        } else if self.ctx.config.durable {
            self.ctx.send(from, PeerMessage::LogReport { nonce, log: self.log_report() });
        }
        if is_waiting {
            return;
        }
        let Self { ctx, state, .. } = self;
        let (is_ahead, is_leader) = (view > state.view(), from == state.leader());
        let is_ignored = !state.is_normal()
            // The request is from the current leader, which is alive, so it is a delayed duplicate.
            || (is_leader && !is_ahead && !self.pre_vote.is_leader_silent(ctx, state));
        if is_ignored {
            ctx.ignore();
        } else if is_leader || is_ahead {
            // Start a new view: the member cannot recover in a view below its own, nor in one that it led (D4).
            let view = state.view_from(state.view().next().max(view), Some(from));
            self.change_view_to(view, ViewChangeReason::Restart);
        } else {
            if state.view_version().has_dynamic_voters() {
                // Send the current set of voters, which the member needs in order to count the responses.
                self.peers.send_info(ctx, state, from);
            }
            let start = state.is_leader().then(|| self.leader.view_start(state));
            self.peers.confirm(ctx, state, from);
            self.send_identity(from);
            self.ctx.send(from, PeerMessage::RecoveryResponse { nonce, view: self.state.view(), start });
        }
    }

    /// Starts to fetch once enough voters have responded, including the leader of the highest view.
    pub(super) fn on_recovery_response(&mut self, from: ReplicaId, view: View, start: Option<ViewStart>) {
        // The views of a restored copy may have been used again, so its log cannot be matched with the history.
        let is_copy = self.state.meta().recovery_view(View(0)) > View(0);
        let committed =
            if is_copy { OpNumber(0) } else { self.state.known_commit(self.log_report().position()) };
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
            if state.loses_committed_op(view, start.position())
                && !ctx.planted(PlantedBug::HistoriesNotCompared)
            {
                return self.stop_on_conflict(leader);
            }
            (recovery.target, recovery.copy) = (Some((view, start)), None);
            self.fetch = Some(Fetch::start(
                ctx,
                leader,
                view,
                committed.min(start.last_op).max(state.commit()),
                start.last_op,
                recovery.previous_fetch.take(),
            ));
            self.on_recovery_progress();
        }
    }

    /// Ends the recovery if the log is complete.
    pub(super) fn on_recovery_progress(&mut self) {
        if self.recovery.copy.is_some() {
            return self.on_copy_progress();
        }
        self.recovery.timeout_at = self.ctx.now + self.ctx.config.view_change_timeout_ns;
        let Some(((view, start), fetched)) = self.recovery.target.zip(Fetch::finish(&mut self.fetch)) else {
            return;
        };
        if !self.replace_log(fetched, view, start) {
            return self.retry_recovery();
        }
        self.ctx.counters.recoveries += 1;
        self.mark_log_intact();
        self.ctx.report(ReplicaEvent::Recovered { op: self.state.last_op() });
        // Start normal operation as a follower.
        self.open_gate();
        self.on_commit(view, start.commit);
    }

    pub(super) fn mark_log_intact(&mut self) {
        if self.state.meta().needs_recovery() {
            self.state.update_meta(&mut self.ctx, ReplicaMeta::mark_intact);
            // This prompts the peers to persist this incarnation, which they had admitted only provisionally (D9).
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

    /// Stops the replica if too few members still have state. Applies to `memory` mode, which has no stored log to resume from.
    fn stop_if_state_is_lost(&mut self, round: &Round) {
        let voters = self.state.voters();
        let (members, lost) = (voters.size(), voters.count(round.recovering.with(self.ctx.config.me).iter()));
        // Starting a new view needs a quorum of members with state. If exactly half of the voters have state,
        // they cannot start one, but they can serve a recovery while their current view lasts.
        let survivors = members - lost;
        let may_be_running =
            survivors >= voters.recovery_quorum() && survivors > voters.count(round.changing_view.iter());
        if self.recovery.track_stuck(self.ctx.now, survivors < voters.quorum() && !may_be_running)
            >= Some(self.ctx.config.lost_after_ns)
        {
            self.state.stop(&mut self.ctx, Fatal::StateLost { lost, members });
        }
    }

    fn resume_or_report(&mut self, round: Round) {
        let wait_reason =
            if self.recovery.has_donor() { None } else { self.review_vote(Report::Logs(&round)) };
        if self.recovery.track_stuck(self.ctx.now, wait_reason.is_some())
            >= Some(self.ctx.config.lost_after_ns)
            && let Some(event) = wait_reason
            && self.recovery.reported.replace(event) != wait_reason
        {
            self.ctx.report(event);
        }
    }

    /// Starts the automatic recovery if this member is its `coordinator`, after a wait that lets learners return.
    /// Returns whether the recovery is overdue, so that the operator has to help.
    pub(super) fn await_auto_recovery(&mut self, coordinator: ReplicaId) -> bool {
        let waited = self.ctx.now - *self.recovery.recoverable_since.get_or_insert(self.ctx.now);
        if coordinator == self.ctx.config.me && waited >= self.ctx.config.lost_after_ns {
            self.start_auto_recovery();
        }
        waited >= AUTO_RECOVERY_WAITS * self.ctx.config.lost_after_ns
    }

    /// Returns the voters that keep this member, which has no state, from forming a group because they have started as replacements (D6).
    fn awaited_replacements(&self) -> ReplicaSet {
        let is_waiting = self.ctx.config.durable
            && self.state.role() == Role::Forming
            && self.state.last_op() == OpNumber(0)
            && !self.may_start_view();
        let replacements = self.peers.matching(|peer| is_waiting && peer.is_provisional_replacement());
        self.peers.unseen_initial_voters(&self.ctx).intersection(replacements)
    }

    /// Returns the report from which a recovery learns whether this member can vote. An intact log would suggest that the
    /// group needs no operator.
    pub(super) fn log_for_recovery(&self) -> LogReport {
        let log = self.log_report();
        if self.awaited_replacements().is_empty() {
            log
        } else {
            LogReport { state: LogState::Incomplete, ..log }
        }
    }

    pub(crate) fn log_report(&self) -> LogReport {
        let (state, last_op) = (self.state.meta().log_state(), self.state.last_op());
        // A damaged log may have lost the start of its last normal view. Its last entry shows which view it still belongs to.
        let view = match self.state.log().get(last_op) {
            _ if self.state.meta().lost_only_unsynced() => self.state.last_normal_view(),
            Some(entry) if state != LogState::Intact => entry.view,
            None if state != LogState::Intact && last_op == OpNumber(0) => View(0),
            // Only a snapshot is left, which names no view.
            None if state != LogState::Intact => self
                .state
                .history()
                .view_of_prefix(Position { view: self.state.last_normal_view(), op: last_op }),
            _ => self.state.last_normal_view(),
        };
        LogReport { state, view, last_op, voters: self.state.voters_at(last_op) }
    }
}
