//! View change (VR section 4.2). Before a replica votes, it freezes the gate, which stops the kernel programs
//! from acknowledging ops. It then drains the kernel log and persists the new view (U3).
//!
//! ```text
//!  next leader:  votes of a quorum ──> fetch the best log ──> Leader
//!  the others:   StartView ──> fetch what is missing ──> Follower
//! ```
//!
//! A vote carries only the position of the voter's log, not its entries. That log stays unchanged while the
//! vote is valid, so that the next leader can fetch it (U6).

use std::cmp::Ordering;

use electrode::types::{OpNumber, ReplicaId, View};

use super::executor::BACKLOG_OPS_MAX;
use super::plant::PlantedBug;
use super::transfer::Fetch;
use super::{Context, Intent, NEVER, Replica, ReplicaEvent, Role, State, ViewChangeReason, Voters};
use crate::machine::StateMachine;
use crate::wire::compat;
use crate::wire::history::Position;
use crate::wire::peer::{PeerMessage, ViewStart, Vote};

/// A voter waits for a next leader that is syncing for this many times as long as its own last save took, but at most for
/// this many view change timeouts. A voter with a quick disk thus moves on, because it would be the better leader (D33).
const SYNC_PATIENCE: u64 = 40;
/// After this many views have failed to start, a voter whose state differs tells the operator how to continue.
const ATTEMPTS_BEFORE_ADVICE: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Election {
    /// Whether this replica may vote for the view. False if it had already joined the view before a restart.
    has_vote: bool,
    /// The log that the view starts with, once it is known.
    start: Option<ViewStart>,
    /// A follower's fetch that has timed out. The next attempt resumes it; otherwise a long log would never
    /// get through a lossy link.
    stalled_fetch: Option<Fetch>,
    /// When this replica left the last view or became free to vote, whichever is later.
    since: u64,
    /// How long this replica's last save took.
    save_ns: u64,
    announce_at: u64,
    /// When the lease grant ends, if the vote waits for that (L12).
    vote_at: u64,
    timeout_at: u64,
    /// View changes since the last commit.
    attempts: u32,
    /// Whether this replica has passed a view on to another leader since the last commit.
    has_declined: bool,
    /// A committed op that is missing from the logs of all members that voted in this view.
    /// `reported_missing_commit` is the last such op that was reported to the operator.
    missing_commit: Option<OpNumber>,
    reported_missing_commit: Option<OpNumber>,
    /// The earliest time for the next AskStartView. This rate limit applies in every role.
    request_start_view_at: u64,
}

impl Election {
    pub(crate) fn deadline(&self) -> u64 {
        self.announce_at.min(self.vote_at).min(self.timeout_at)
    }

    pub(crate) fn reset_backoff(&mut self) {
        (self.attempts, self.has_declined, self.reported_missing_commit) = (0, false, None);
    }

    /// Whether the elections have been reported to fail because no voter has a committed op (D17).
    pub(crate) fn lacks_commit(&self) -> bool {
        self.reported_missing_commit.is_some()
    }

    pub(crate) fn has_vote(&self) -> bool {
        self.has_vote
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.start.is_some()
    }

    /// Extends the view change timeout, so that a transfer that makes progress never times out.
    fn extend_timeout(&mut self, ctx: &Context) {
        self.timeout_at = self.timeout_at.max(ctx.now + ctx.config.view_change_timeout_ns);
    }

    fn awaits_leader_sync(&self, ctx: &Context) -> bool {
        ctx.now < self.since + SYNC_PATIENCE * self.save_ns.min(ctx.config.view_change_timeout_ns)
    }
}

fn own_vote(ctx: &Context, state: &State) -> (Vote, Voters) {
    let last_entry = state.log().get(state.last_op()).filter(|_| ctx.planted(PlantedBug::ViewFromLastEntry));
    let last_normal_view = last_entry.map_or(state.last_normal_view(), |entry| entry.view);
    (
        Vote { last_normal_view, last_op: state.last_op(), commit: state.commit() },
        state.voters_at(state.last_op()),
    )
}

/// Returns the last local op that is certainly part of the new view's log, which comes from view
/// `start.origin`. Logs from the same view agree with each other, because they are prefixes of one leader's
/// log. A log from any other view is known to agree only as far as it is committed.
fn common_prefix(ctx: &Context, state: &State, start: ViewStart) -> OpNumber {
    let limit = match state.last_normal_view() {
        _ if ctx.planted(PlantedBug::TransferKeepsUncommittedTail) => start.length,
        view if view == state.view()
            && (ctx.planted(PlantedBug::DuplicateStartViewReinstallsLog)
                || ctx.planted(PlantedBug::ShortNewStateTruncatesLog)) =>
        {
            start.last_op
        }
        // The replica was in this view before a restart, and the leader's message may be old.
        view if view == state.view() => state.last_op(),
        view if view == start.origin => start.length,
        view => state.known_commit(Position { view, op: state.last_op() }).min(start.length),
    };
    limit.min(state.last_op()).max(state.commit())
}

/// Returns the message that announces this replica's view. A member that takes no part in elections requests
/// the StartView instead.
fn announcement(state: &State) -> PeerMessage {
    let view = state.view();
    if state.takes_part_in_elections() {
        PeerMessage::StartViewChange { view }
    } else {
        PeerMessage::AskStartView { view }
    }
}

impl<M: StateMachine> Replica<M> {
    fn is_changing_view(&self) -> bool {
        self.state.role() == Role::ViewChange
    }

    /// Reports when the process or the kernel last received a valid packet from the leader (U9).
    pub fn on_leader_heard(&mut self, at: u64) {
        if matches!(self.state.role(), Role::Follower | Role::Freezing) && at > self.pre_vote.heard_at() {
            self.pre_vote.restart(at, self.ctx.config.leader_timeout_ns);
        }
    }

    pub(super) fn pre_vote_tick(&mut self) {
        if self.ctx.now >= self.pre_vote.deadline() {
            let may_start = self.may_start_view();
            self.pre_vote.on_timeout(&mut self.ctx, &self.state, &mut self.peers, may_start);
            if may_start { self.leave_if_pre_vote_passed() } else { self.report_missing_voters() }
        }
    }

    pub(super) fn on_pre_vote(&mut self, from: ReplicaId, view: View) {
        match view.cmp(&self.state.view()) {
            Ordering::Less => self.send_start_view(from),
            // Join the sender's view. Our StartViewChange either gets a StartView from that view's leader, or
            // counts towards the others' pre-vote.
            Ordering::Greater => self.change_view_to(view, ViewChangeReason::Others),
            Ordering::Equal => {
                self.peers[from].activity.suspected_at = self.ctx.now;
                if from == self.state.leader() && self.is_changing_view() {
                    // The first leader has restarted before it stored its view, and cannot use that view again. It never starts
                    // the next one itself, and the others may lack a quorum without it.
                    self.peers[from].activity.waiting_at = self.ctx.now;
                }
                self.leader.heartbeat_now(self.ctx.now);
                self.leave_if_pre_vote_passed();
            }
        }
    }

    fn leave_if_pre_vote_passed(&mut self) {
        if self.pre_vote.has_passed(&self.ctx, &self.state, &self.peers) && self.may_start_view() {
            self.change_view_to(self.state.next_view(), ViewChangeReason::Silence);
        }
    }

    /// Moves to `view` and votes. The gate is frozen and drained.
    pub(super) fn start_view_change(&mut self, view: View) {
        debug_assert!(view > self.state.view());
        self.advance_view(view);
        self.ctx.counters.view_changes += 1;
        self.await_view(true);
        if !self.ctx.planted(PlantedBug::VoteBeforeViewIsPersisted) {
            self.state.save_views(&mut self.ctx);
        }
        self.ctx.broadcast(&announcement(&self.state));
        self.cast_vote();
    }

    /// Moves to a view that has started. The gate is frozen and drained.
    pub(super) fn join_view(&mut self, view: View, start: ViewStart) {
        self.advance_view(view);
        self.await_view(true);
        self.state.save_views(&mut self.ctx);
        self.fetch_log(self.state.leader(), start);
    }

    /// Waits for the current view to start.
    pub(super) fn await_view(&mut self, has_vote: bool) {
        self.enter(Role::ViewChange);
        self.peers.forget_hosts();
        let Self { ctx, state, grant, election, .. } = self;
        let me = ctx.config.me;
        if election.attempts >= ATTEMPTS_BEFORE_ADVICE
            && state.differs_at().is_some()
            && state.voters().has(me)
        {
            ctx.report(ReplicaEvent::AwaitsAcceptance { me });
        }
        let since = ctx.now.max(grant.until());
        *election = Election {
            has_vote,
            start: None,
            stalled_fetch: None,
            since,
            save_ns: election.save_ns,
            announce_at: ctx.now + ctx.config.resend_ns,
            vote_at: if grant.has_expired(ctx) { NEVER } else { grant.until() },
            timeout_at: since + (ctx.config.view_change_timeout_ns << election.attempts.min(3)),
            attempts: election.attempts.saturating_add(1),
            missing_commit: None,
            reported_missing_commit: election.reported_missing_commit,
            has_declined: election.has_declined,
            request_start_view_at: election.request_start_view_at,
        };
    }

    /// Resumes a view change that was postponed after a restart until the handshakes had completed.
    pub(super) fn resume_view_change(&mut self) {
        if self.is_changing_view() {
            self.election.reset_backoff();
            self.await_view(self.election.has_vote);
            self.ctx.broadcast(&announcement(&self.state));
            self.cast_vote();
        }
    }

    /// Records that `member` has left all views before `view`. It has then given up any lease in those views,
    /// so a grant to it no longer delays this replica's vote.
    pub(super) fn on_member_left(&mut self, member: ReplicaId, view: View) {
        if self.grant.release(&self.ctx, &self.state, member, view) && self.is_changing_view() {
            self.election.vote_at = NEVER;
            self.cast_vote();
        }
    }

    fn cast_vote(&mut self) {
        self.send_vote();
        if self.state.is_own_view()
            && self.ctx.awaits_peers_until.is_none()
            && self.grant.has_expired(&self.ctx)
        {
            self.count_vote(self.ctx.config.me, own_vote(&self.ctx, &self.state));
        }
    }

    fn send_vote(&mut self) {
        let Self { ctx, state, .. } = self;
        if self.election.has_vote
            && !state.is_own_view()
            && self.grant.has_expired(ctx)
            && state.takes_part_in_elections()
        {
            // The info goes first, because the leader needs it as soon as it has the votes.
            self.peers.send_info(ctx, state, state.leader());
            let (vote, voters) = own_vote(ctx, state);
            let (leader, message) = (state.leader(), compat::vote_message(state.view(), vote, voters));
            self.send_identity(leader);
            self.ctx.send(leader, message);
        }
    }

    /// Repeats the announcement and the vote for a peer that has only now admitted this incarnation.
    pub(super) fn repeat_view_change(&mut self, to: ReplicaId) {
        self.ctx.send(to, announcement(&self.state));
        if to == self.state.leader() {
            self.send_vote();
        }
    }

    /// Records the end of a save that has held up all actions for `save_ns`. That time does not count towards the view change timeout.
    pub(crate) fn on_saved(&mut self, now: u64, save_ns: u64) {
        self.ctx.advance(now);
        self.unsynced.last_wait_ns = save_ns;
        if !self.ctx.planted(PlantedBug::ViewTimerRunsDuringSync) {
            self.election.timeout_at += save_ns;
            self.election.save_ns = save_ns;
        }
    }

    pub(super) fn on_start_view_change(&mut self, from: ReplicaId, view: View) {
        self.on_member_left(from, view);
        let now = self.ctx.now;
        match view.cmp(&self.state.view()) {
            Ordering::Less => self.send_start_view(from),
            Ordering::Greater => self.change_view_to(view, ViewChangeReason::Others),
            Ordering::Equal if self.is_changing_view() => {
                let is_first = std::mem::replace(&mut self.peers[from].activity.waiting_at, now) == NEVER;
                if from == self.state.leader() {
                    if is_first && !self.ctx.planted(PlantedBug::ViewTimerRunsDuringSync) {
                        // The next leader has only now saved the view, and needs time to collect the votes.
                        self.election.extend_timeout(&self.ctx);
                    }
                    // Resend the vote, because the next leader may have received it before entering the view.
                    self.send_vote();
                }
            }
            Ordering::Equal => {
                // The sender is still waiting for this view's leader, which counts as a pre-vote. Otherwise
                // the followers might never reach a pre-vote quorum.
                self.peers[from].activity.suspected_at = now;
                self.send_start_view(from);
                self.leave_if_pre_vote_passed();
            }
        }
    }

    pub(super) fn on_do_view_change(&mut self, from: ReplicaId, view: View, vote: (Vote, Voters)) {
        match view.cmp(&self.state.view()) {
            _ if self.state.leader_of(view) != self.ctx.config.me => self.ctx.ignore(),
            Ordering::Less => self.ctx.ignore(),
            // This vote is dropped. The voter resends it in response to our StartViewChange.
            Ordering::Greater => self.change_view_to(view, ViewChangeReason::Others),
            Ordering::Equal if self.is_changing_view() => self.count_vote(from, vote),
            Ordering::Equal => self.send_start_view(from),
        }
    }

    /// Records a vote, and fetches the best log once a quorum has voted. That log holds every committed op,
    /// and also determines the set of voters (M4).
    fn count_vote(&mut self, from: ReplicaId, vote: (Vote, Voters)) {
        let Self { ctx, state, peers, .. } = self;
        peers[from].activity.waiting_at = ctx.now;
        if !self.election.has_vote || vote.0.last_normal_view >= state.view() {
            return ctx.ignore();
        }
        peers[from].activity.vote = Some(vote);
        let (mut donor, (mut best, mut voters), mut commit) =
            (ctx.config.me, own_vote(ctx, state), state.commit());
        for (member, (vote, member_voters)) in
            peers.iter().filter_map(|(id, peer)| Some((id, peer.activity.vote?)))
        {
            commit = commit.max(vote.commit);
            if (vote.last_normal_view, vote.last_op) > (best.last_normal_view, best.last_op) {
                (donor, best, voters) = (member, vote, member_voters);
            }
        }
        if ctx.planted(PlantedBug::VotesCountedAmongInitialVoters) {
            voters = Voters::initial(ctx.config.members);
        }
        if self.election.is_decided()
            || !voters.is_quorum(peers.matching(|peer| peer.activity.vote.is_some()))
        {
            return;
        }
        // Check that the best log holds all known commits. This can fail only if data directories were
        // restored or recovered (D17).
        let (log, committed) =
            (Position { view: best.last_normal_view, op: best.last_op }, state.history().committed);
        if !(log.covers(committed) && log.op >= commit && state.is_view_unused()
            || ctx.planted(PlantedBug::ViewStartsWithoutCommittedOp))
        {
            self.election.missing_commit = Some(committed.op.max(commit));
            return;
        }
        self.election.missing_commit = None;
        if self.exchange.awaits_better_log(ctx, log) {
            return;
        }
        if !voters.has(ctx.config.me) {
            // A member with an old log mistook this replica for a voter.
            let view = state.later_views().find(|view| voters.has(state.leader_of(*view)));
            return self.start_view_change(view.unwrap_or(self.state.next_view()));
        }
        let may_lead = self.may_lead();
        let better = if may_lead {
            self.view_of_better_leader(voters, commit)
        } else {
            self.view_of_any_leader(voters)
        };
        if let Some(view) = better {
            self.election.has_declined = true;
            self.ctx.report(ReplicaEvent::Declines {
                view: self.state.view(),
                member: self.state.leader_of(view),
            });
            return self.start_view_change(view);
        }
        if may_lead {
            let Vote { last_normal_view: origin, last_op, .. } = best;
            self.fetch_log(donor, ViewStart { origin, length: last_op, last_op, commit });
        }
    }

    /// Returns the next view whose leader has voted and may lead. A replica skips the timeout like this only once,
    /// because the other one may turn out to be stopping.
    fn view_of_any_leader(&self, voters: Voters) -> Option<View> {
        self.state.later_views().filter(|_| !self.election.has_declined).find(|view| {
            let member = self.state.leader_of(*view);
            member != self.ctx.config.me
                && voters.has(member)
                && self.peers[member].activity.vote.is_some()
                && !self.peers[member].state_differs(&self.ctx)
        })
    }

    /// Returns the next view whose leader has voted and could serve much sooner, if this replica's state
    /// machine is far behind `commit`.
    fn view_of_better_leader(&self, voters: Voters, commit: OpNumber) -> Option<View> {
        let Self { ctx, state, .. } = self;
        let (delay_ns, lag) = (self.apply_delay_ns(commit), commit.0 - state.applied().0);
        if self.election.has_declined || (delay_ns <= ctx.config.leader_timeout_ns && lag <= BACKLOG_OPS_MAX)
        {
            return None;
        }
        state.later_views().find(|view| {
            let (member, is_current) =
                (state.leader_of(*view), |vote: Vote| commit.0 - vote.commit.0 <= lag / 2);
            member != ctx.config.me
                && voters.has(member)
                && self.peers[member].activity.vote.is_some_and(|(vote, _)| is_current(vote))
                && !self.peers[member].state_differs(ctx)
                && self.peers[member].apply_delay_ns(ctx) <= delay_ns / 2
        })
    }

    /// Extends the timeout when the next leader reports that it has a quorum and is fetching the log. That
    /// leader has its own timeout for a stalled fetch.
    pub(super) fn on_fetching(&mut self, from: ReplicaId, view: View) {
        if self.is_changing_view()
            && (from, view) == (self.state.leader(), self.state.view())
            && !self.election.is_decided()
        {
            self.election.extend_timeout(&self.ctx);
        } else {
            self.ctx.ignore();
        }
    }

    pub(super) fn on_start_view(&mut self, from: ReplicaId, view: View, start: ViewStart) {
        match view.cmp(&self.state.view()) {
            _ if self.state.leader_of(view) != from || self.state.is_obsolete(view) => self.ctx.ignore(),
            _ if self.state.loses_committed_op(view, start.position())
                && !self.ctx.planted(PlantedBug::HistoriesNotCompared) =>
            {
                self.stop_on_conflict(from)
            }
            Ordering::Greater => self.freeze_for(Intent::EnterView { view, start }),
            Ordering::Equal if self.is_changing_view() && !self.election.is_decided() => {
                self.fetch_log(from, start)
            }
            Ordering::Equal
                if self.ctx.planted(PlantedBug::DuplicateStartViewReinstallsLog)
                    && self.state.is_follower() =>
            {
                self.freeze_for(Intent::EnterView { view, start })
            }
            // Ignore a duplicate StartView, because this follower may have logged more ops since the view started (U6).
            _ => self.ctx.ignore(),
        }
    }

    fn fetch_log(&mut self, donor: ReplicaId, start: ViewStart) {
        let keep = common_prefix(&self.ctx, &self.state, start);
        if self.ctx.planted(PlantedBug::TruncateBeforeFetch) {
            let _ = self.state.truncate(keep);
        }
        self.election.start = Some(start);
        let earlier = self.election.stalled_fetch.take();
        self.fetch =
            Some(Fetch::start(&mut self.ctx, donor, self.state.view(), keep, start.last_op, earlier));
        self.on_view_log_progress();
    }

    /// Starts the view if its log is complete.
    pub(super) fn on_view_log_progress(&mut self) {
        let Some((start, fetched)) = self.election.start.zip(Fetch::finish(&mut self.fetch)) else {
            return self.election.extend_timeout(&self.ctx);
        };
        if !self.replace_log(fetched, self.state.view(), start) {
            self.election.start = None;
            return;
        }
        self.open_gate();
        if self.state.is_leader() {
            self.start_view(start);
        } else {
            self.on_commit(self.state.view(), start.commit);
        }
    }

    pub(super) fn send_start_view(&mut self, to: ReplicaId) {
        if !self.state.is_leader() {
            return self.ctx.ignore();
        }
        self.send_identity(to);
        self.ctx.send(
            to,
            PeerMessage::StartView { view: self.state.view(), start: self.leader.view_start(&self.state) },
        );
    }

    /// Handles a packet from a later view by requesting the StartView from that view's leader. The packet
    /// itself therefore need not be trusted.
    pub fn on_newer_view(&mut self, now: u64, view: View) {
        let Self { ctx, state, election, .. } = self;
        ctx.advance(now);
        let can_join = !matches!(state.role(), Role::Stopped | Role::Recovering | Role::Freezing);
        if can_join
            && view > state.view()
            && state.leader_of(view) != ctx.config.me
            && ctx.now >= election.request_start_view_at
        {
            election.request_start_view_at = ctx.now + ctx.config.repair_retry_ns;
            ctx.send(state.leader_of(view), PeerMessage::AskStartView { view });
        }
    }

    pub(super) fn view_change_tick(&mut self) {
        let now = self.ctx.now;
        if now >= self.election.vote_at {
            self.election.vote_at = NEVER;
            self.cast_vote();
        }
        self.fetch_tick();
        if self.space.is_log_full() || self.state.is_stopping() {
            // This member could not store the log of any view (D28), or would not apply it (H2). So it neither asks for one nor starts one.
            self.election.extend_timeout(&self.ctx);
            self.election.announce_at = self.election.timeout_at;
            return;
        }
        if self.is_changing_view() && now >= self.election.timeout_at {
            self.on_view_change_timeout();
        }
        if self.is_changing_view() && now >= self.election.announce_at {
            self.election.announce_at =
                now + self.ctx.config.resend_ns.min(self.ctx.config.view_change_timeout_ns / 4).max(1);
            self.ctx.broadcast(&announcement(&self.state));
            self.send_vote();
            if self.fetch.is_some() && self.state.is_own_view() {
                self.ctx.broadcast(&PeerMessage::Fetching { view: self.state.view() });
            }
        }
    }

    /// Moves on to the next view if a quorum is waiting. Without a quorum, a higher view would not help, so
    /// the replica retries the current one.
    fn on_view_change_timeout(&mut self) {
        let Self { ctx, state, peers, election, .. } = self;
        // A member that has not announced the view recently may have moved on.
        let window = if ctx.planted(PlantedBug::PeerAwaitsViewForever) {
            NEVER
        } else {
            ctx.config.view_change_timeout_ns
        };
        let waiting =
            peers.matching(|peer| ctx.is_within(peer.activity.waiting_at, window)).with(ctx.config.me);
        // A next leader that has been heard, but no longer announces the view, is saving it or its log.
        let leader = &peers[state.leader()].activity;
        let is_leader_syncing =
            leader.waiting_at.min(leader.syncing_at) != NEVER && !waiting.contains(state.leader());
        let may_start = (election.is_decided() && !state.is_own_view())
            || is_leader_syncing && election.awaits_leader_sync(ctx);
        let has_quorum = state.voters().is_quorum(waiting) && state.voters().has(ctx.config.me);
        // Further views may find the missing op, but only a quorum can try them. One that has started may have found it.
        let is_stuck = election.attempts > 2 || !has_quorum && state.is_view_unused();
        if let Some(op) = election.missing_commit.filter(|_| is_stuck)
            && election.reported_missing_commit.replace(op) != Some(op)
        {
            ctx.report(ReplicaEvent::AwaitsCommitted { op });
        }
        if !may_start && has_quorum {
            return self.start_view_change(self.state.next_view());
        }
        election.extend_timeout(ctx);
        if let Some(fetch) = self.fetch.take().filter(|_| !state.is_own_view()) {
            election.stalled_fetch = Some(fetch);
        }
        if election.start.take().is_some() && state.is_own_view() {
            // Collect the votes again, because the donor may have lost its log. The other voters resend theirs.
            peers.activities().for_each(|activity| activity.vote = None);
            self.cast_vote();
        }
    }
}
