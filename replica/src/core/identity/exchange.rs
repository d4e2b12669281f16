//! The handshake, after which two members count each other's votes and acknowledgements (D18).
//!
//! ```text
//!  Challenge ────────────>
//!            <──────────── Introduction
//!  judges; Introduction ─>
//!            <──────────── judges, admits; Introduction
//!  admits
//! ```
//!
//! An Introduction counts only if it echoes the receiver's challenge, which changes with each admission. Its sender was therefore
//! alive after the last admitted process, whatever their incarnations are. A member stores what it concludes before it responds.
//!
//! Histories can diverge after the handshake too. So a member repeats its [`Identity`] before each vote and each offer of its log.

use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};

use super::verdict::{self, Verdict};
use crate::core::plant::Plant;
use crate::core::{
    Context, Fatal, Intent, LogState, NEVER, Replica, ReplicaEvent, Role, ViewChangeReason, Warning,
    is_replacement,
};
use crate::machine::StateMachine;
use crate::wire::compat::RECONFIGURABLE;
use crate::wire::history::Position;
use crate::wire::identity::{Expectation, Identity, Introduction, KnownStart, Phase, Step};
use crate::wire::peer::{PeerMessage, Refusal};

/// How long a restarted member waits for peers that do not respond, in leader timeouts (D7).
const STARTUP_WAIT: u64 = 2;
/// How long its first election waits for the vote with the best log, in leader timeouts.
const BEST_LOG_WAIT: u64 = 6;

#[derive(Debug)]
pub struct Exchange {
    /// This incarnation has known that its log was incomplete.
    was_incomplete: bool,
    /// The last timeline in which the operator let this incarnation vote.
    pub(super) resumed_in: u64,
    /// Since when each peer has served a conflicting history while this member has served none.
    outvoted_since: [Option<u64>; MEMBERS_MAX],
    /// The peers whose conflict has been reported.
    reported: ReplicaSet,
    announce_at: u64,
    /// The best log that this replica has seen since it started, and until when an election waits for it.
    best_seen: (Position, u64),
    /// When an unlisted member last made contact, and how many members were listed then.
    unlisted_contact: (u64, usize),
}

impl Exchange {
    pub fn new(ctx: &mut Context, is_restart: bool) -> Self {
        if is_restart && ctx.config.durable && ctx.start_id != 0 && !ctx.planted(Plant::O4) {
            ctx.awaits_peers_until = Some(ctx.now + STARTUP_WAIT * ctx.config.leader_timeout_ns);
        }
        Self {
            was_incomplete: ctx.config.past.needs_recovery(),
            resumed_in: 0,
            best_seen: Default::default(),
            unlisted_contact: (NEVER, 0),
            outvoted_since: Default::default(),
            reported: ReplicaSet::EMPTY,
            announce_at: if ctx.start_id == 0 { NEVER } else { ctx.now },
        }
    }

    /// Makes elections wait for `log`, which may hold acknowledged ops that no history records, as after
    /// restoring an older release's directory.
    pub fn prefer_log(&mut self, ctx: &Context, log: Position) {
        self.best_seen = (self.best_seen.0.max(log), ctx.now + BEST_LOG_WAIT * ctx.config.leader_timeout_ns);
    }

    pub fn awaits_better_log(&self, ctx: &Context, log: Position) -> bool {
        log < self.best_seen.0 && ctx.now < self.best_seen.1
    }

    pub fn lacks_members(&self, ctx: &Context) -> bool {
        let (at, listed) = self.unlisted_contact;
        listed == ctx.config.member_count() && ctx.is_within(at, 2 * ctx.config.hello_max_ns)
    }
}

impl<M: StateMachine> Replica<M> {
    pub(crate) fn identity(&self) -> Identity {
        let Self { ctx, state, .. } = self;
        let committed = state.history().committed;
        Identity {
            member: ctx.config.me,
            start_id: ctx.start_id,
            storage_id: ctx.config.born,
            is_replacement: is_replacement(ctx.config.born),
            is_from_backup: state.meta().is_restored(),
            cluster_id: state.meta().cluster_id(),
            timeline: *state.meta().timeline,
            history: state.history().clone(),
            view: state.view(),
            log: self.log_report(),
            phase: match state.role() {
                Role::Forming => Phase::New,
                _ if !state.is_normal() => Phase::Waiting,
                _ if self.has_quorum() && committed.view == state.view() && committed.op.0 > 0 => {
                    Phase::Serving
                }
                _ => Phase::Normal,
            },
        }
    }

    pub(in crate::core) fn on_challenge(&mut self, from: ReplicaId, incarnation: u32, nonce: u64) {
        self.introduce(from, incarnation, Step::First, nonce, false);
    }

    fn expectation(&self, of: ReplicaId, incarnation: u32) -> Option<Expectation> {
        let Self { state, peers, .. } = self;
        (state.may_have_promised(of) && peers[of].incarnation() != Some(incarnation)).then(|| Expectation {
            storage_id: peers[of].storage_id(),
            start: state.meta().starts.of_peer(of, state.meta().peer_incarnation(of)),
            held: peers.held(of),
            // The view of a recovering member is itself far ahead.
            view: if state.meta().needs_recovery() { state.last_normal_view() } else { state.view() },
        })
    }

    fn introduce(&mut self, to: ReplicaId, incarnation: u32, step: Step, echo: u64, accepts: bool) {
        let introduction = Introduction {
            step,
            echo,
            challenge: self.peers[to].challenge(&self.ctx),
            accepts,
            identity: self.identity(),
            info: self.peers.own_info(&self.ctx, &self.state),
            expects: self.expectation(to, incarnation),
        };
        self.ctx.send(to, PeerMessage::Introduction(introduction.into()));
    }

    pub(in crate::core) fn on_introduction(
        &mut self,
        from: ReplicaId,
        incarnation: u32,
        theirs: &Introduction,
    ) {
        let Introduction { step, ref identity, .. } = *theirs;
        if theirs.echo != self.peers[from].challenge(&self.ctx) || identity.member != from {
            return self.ctx.ignore();
        }
        if let Some(reason) = self.refusal(incarnation, identity) {
            return self.ctx.send(from, PeerMessage::Refused { incarnation, reason });
        }
        let mut response = step.next();
        let own_verdict = verdict::judge(&self.ctx, &self.identity(), identity, theirs.expects);
        if let Some(next) =
            response.take_if(|_| !matches!(own_verdict, Verdict::Compatible | Verdict::MissedRecovery))
        {
            // This replica may stop now, and the peer should report why.
            self.introduce(from, incarnation, next, theirs.challenge, false);
        }
        let accepts = self.reconcile(incarnation, identity, theirs.expects);
        let is_new = self.peers[from].incarnation() != Some(incarnation);
        let admits = accepts && theirs.accepts;
        if admits {
            self.admit(from, incarnation, identity);
            self.peers.on_info(&mut self.ctx, &mut self.state, from, incarnation, theirs.info);
            self.on_hosts_changed();
        } else if is_new {
            self.handshake.retry(&self.ctx, &mut self.peers, from);
        }
        if step != Step::First {
            self.peers[from].renew_challenge();
        }
        if let Some(next) = response {
            self.introduce(from, incarnation, next, theirs.challenge, accepts);
        }
        if admits {
            self.repeat_requests(from);
            self.open_when_formed();
            self.identity_tick();
        }
    }

    /// The reasons for a refusal that only this side can know.
    fn refusal(&self, incarnation: u32, theirs: &Identity) -> Option<Refusal> {
        let peer = &self.peers[theirs.member];
        match peer.incarnation() {
            Some(known) if peer.is_superseded(theirs.start_id) => Some(Refusal::Restarted { known }),
            Some(known) if known == incarnation && peer.start_id() != theirs.start_id => {
                Some(Refusal::REPEATED)
            }
            _ => verdict::has_legacy_fence(&self.state, theirs, peer.storage_id()).then_some(Refusal::FENCED),
        }
    }

    fn admit(&mut self, from: ReplicaId, incarnation: u32, theirs: &Identity) {
        let before = self.peers[from].incarnation();
        let start = KnownStart { incarnation, id: theirs.start_id, view: theirs.view };
        let is_provisional = theirs.log.state == LogState::Incomplete && !self.ctx.planted(Plant::R3);
        if before != Some(incarnation) {
            self.peers.admit(
                &mut self.ctx,
                &mut self.state,
                from,
                (theirs.storage_id, start),
                is_provisional,
            );
            self.on_admitted(from, before.is_some());
        }
        self.handshake.on_peer_responded(&mut self.ctx, &mut self.peers, from);
    }

    /// Carries out the verdicts for this member and a peer. Returns whether they can work together.
    fn reconcile(&mut self, incarnation: u32, theirs: &Identity, expects: Option<Expectation>) -> bool {
        let (from, own, expected) =
            (theirs.member, self.identity(), self.expectation(theirs.member, incarnation));
        let known =
            |expects: Option<Expectation>| expects.map_or(0, |expects| expects.start.incarnation.max(1));
        let is_voter = self.state.may_be_voter(from) || theirs.log.voters.has(from);
        let verdicts = (
            verdict::judge(&self.ctx, &own, theirs, expects),
            verdict::judge(&self.ctx, theirs, &own, expected),
        );
        let Self { ctx, state, peers, .. } = self;
        match verdicts {
            (Verdict::Compatible, Verdict::Compatible) => {
                self.learn_from(theirs, expects);
                return true;
            }
            (Verdict::MissedRecovery, Verdict::Compatible) => {
                self.enter_timeline(theirs.timeline);
                self.learn_from(theirs, expects);
                return true;
            }
            (Verdict::Foreign, _) => {
                peers.mark_foreign(ctx, state, from);
                self.on_conflict(&own, theirs);
            }
            (Verdict::LacksBackup, _) => {
                peers.on_refused(ctx, state, from, incarnation, Refusal::NOT_RESTORED)
            }
            (Verdict::BootstrappedAgain, _) if is_voter => {
                state.stop(
                    ctx,
                    Fatal::TurnedAway { by: from, reason: Refusal::Restarted { known: known(expects) } },
                );
            }
            (_, Verdict::BootstrappedAgain) => {
                peers.warn_once(
                    ctx,
                    from,
                    Warning::PeerRestarted { peer: from, known: known(expected), now: incarnation },
                );
                self.on_conflict(&own, theirs);
            }
            (Verdict::Fenced, _) => state.stop(ctx, Fatal::TurnedAway { by: from, reason: Refusal::FENCED }),
            (Verdict::Conflict, _) | (_, Verdict::Conflict) => {
                self.withhold_vote(&own, theirs);
                self.report_conflict(from);
                self.on_conflict(&own, theirs);
            }
            // The peer acts on its own verdict.
            _ => {}
        }
        if self.peers[from].incarnation() == Some(incarnation) && self.state.role() != Role::Stopped {
            self.handshake.disconnect(&mut self.ctx, &self.state, &mut self.peers, from);
        }
        false
    }

    fn learn_from(&mut self, theirs: &Identity, expects: Option<Expectation>) {
        self.exchange.outvoted_since[theirs.member.index()] = None;
        self.exchange.reported = self.exchange.reported.without(theirs.member);
        let bug = if is_replacement(self.ctx.config.born) { Plant::P17 } else { Plant::P15 };
        if let Some(expects) = expects.filter(|_| !self.ctx.planted(bug)) {
            self.check_rollback(expects);
        }
        self.state.history_mut().merge(&theirs.history);
        let will_vote = theirs.log.state == LogState::Intact
            && (theirs.log.voters.has(theirs.member) || theirs.view >= RECONFIGURABLE);
        if will_vote && self.ctx.awaits_peers_until.is_some() {
            self.exchange.prefer_log(&self.ctx, theirs.log.position());
        }
        let Position { view, op } = theirs.history.committed;
        if theirs.log.position().covers(theirs.history.committed) && theirs.log.voters.since <= op {
            self.state.report_voters(theirs.log.voters);
        }
        if self.state.is_normal() && view > self.state.view() {
            self.leave_for(view, ViewChangeReason::Others);
        }
    }

    /// Starts to recover if the directory is older than a peer expects (D7).
    pub(in crate::core) fn check_rollback(&mut self, expects: Expectation) {
        let Self { ctx, state, exchange, .. } = self;
        let Some(view) = verdict::rollback_view(ctx, state, expects, exchange.was_incomplete) else { return };
        let last = ctx.config.incarnation.max(expects.start.incarnation);
        // This is on disk before any peer admits the replica.
        state.update_meta(ctx, |meta| meta.mark_rolled_back(last, view));
        if !std::mem::replace(&mut exchange.was_incomplete, true) {
            ctx.warn(Warning::Forgot { life: expects.start.incarnation });
            if state.is_normal() {
                ctx.warn(Warning::ServedFromCopy);
            }
        }
        self.freeze_for(Intent::Recover { view });
    }

    /// A directory that meets a conflict as it starts may be a restored copy, and must not outvote the peer.
    fn withhold_vote(&mut self, own: &Identity, theirs: &Identity) {
        let is_decided = own.timeline.fences(theirs.member) && own.timeline.number > theirs.timeline.number;
        if self.ctx.awaits_peers_until.is_none() || is_decided || theirs.log.last_op.0 == 0 {
            return;
        }
        if theirs.phase == Phase::Serving {
            // This replica is likely to stop, so it changes nothing.
            self.ctx.awaits_peers_until = Some(self.ctx.now + 3 * self.ctx.config.hello_max_ns);
        } else if own.log.state != LogState::Incomplete {
            self.state.update_meta(&mut self.ctx, |meta| meta.mark_log_incomplete());
            self.freeze_for(Intent::Recover { view: own.view });
        }
    }

    fn report_conflict(&mut self, member: ReplicaId) {
        if !self.exchange.reported.contains(member) {
            self.exchange.reported = self.exchange.reported.with(member);
            self.ctx.report(ReplicaEvent::Conflict { member });
        }
    }

    /// Stops if the peer's history prevails. A member without a leader waits first, because its own group may be electing one.
    fn on_conflict(&mut self, own: &Identity, theirs: &Identity) {
        let since = &mut self.exchange.outvoted_since[theirs.member.index()];
        *since = (theirs.phase == Phase::Serving && own.phase < Phase::Serving)
            .then(|| since.unwrap_or(self.ctx.now));
        let both_serve = own.phase.min(theirs.phase) == Phase::Serving;
        if since.is_some_and(|since| self.ctx.now >= since + self.ctx.config.lost_after_ns)
            || both_serve && verdict::precedence(own) < verdict::precedence(theirs)
        {
            self.yield_to(theirs.member);
        }
    }

    /// Stops because of a conflict with `member` (D17). A log in memory may be the last copy of its history, so it stays unless it serves.
    pub(in crate::core) fn yield_to(&mut self, member: ReplicaId) {
        if self.state.role() == Role::Stopped {
            return;
        }
        if self.ctx.config.durable || self.has_quorum() || !self.state.has_log() {
            self.state.stop(&mut self.ctx, Fatal::TurnedAway { by: member, reason: Refusal::CONFLICT });
        } else {
            self.report_conflict(member);
        }
    }

    /// Precedes each vote and each offer of the log, and responds to a ping.
    pub(in crate::core) fn send_identity(&mut self, to: ReplicaId) {
        if self.peers[to].start_id() != 0 && self.ctx.awaits_peers_until.is_none() {
            self.ctx.send(to, PeerMessage::Identity(self.identity().into()));
        }
    }

    /// An admitted peer has repeated its identity.
    pub(in crate::core) fn on_identity(&mut self, from: ReplicaId, incarnation: u32, theirs: &Identity) {
        if (theirs.member, theirs.start_id) != (from, self.peers[from].start_id()) {
            return self.ctx.ignore();
        }
        if self.reconcile(incarnation, theirs, None) && self.peers[from].is_admitted() {
            self.peers[from].set_checked_view(theirs.view);
            self.handshake.on_peer_responded(&mut self.ctx, &mut self.peers, from);
            if theirs.log.state == LogState::Intact {
                self.peers.confirm(&mut self.ctx, &mut self.state, from);
            }
        }
    }

    /// A member that this replica does not list has sent a message. It cannot be answered, so in a conflict this replica has to yield.
    pub(crate) fn on_unlisted_message(&mut self, now: u64, message: &PeerMessage) {
        self.exchange.unlisted_contact = (now, self.ctx.config.member_count());
        let PeerMessage::Identity(theirs) = message else { return };
        let own = self.identity();
        let verdict = verdict::judge(&self.ctx, &own, theirs, None);
        let is_other_group = matches!(verdict, Verdict::Foreign | Verdict::Fenced | Verdict::Conflict)
            || own.timeline.number > theirs.timeline.number;
        if is_other_group
            && own.phase >= Phase::Normal
            && theirs.phase == Phase::Serving
            && !self.peers.contains(theirs.member)
        {
            self.yield_to(theirs.member);
        }
    }

    pub(in crate::core) fn identity_tick(&mut self) {
        let Self { ctx, state, peers, .. } = self;
        let logged = state.meta().addresses.iter().map(|address| address.member);
        let all_admitted = || {
            logged.chain(peers.others().iter()).all(|id| peers[id].is_admitted() || ctx.removed.contains(id))
        };
        if ctx.awaits_peers_until.is_some_and(|until| ctx.now >= until || all_admitted()) {
            ctx.awaits_peers_until = None;
            self.resume_view_change();
        }
        if self.state.is_leader() && self.ctx.now >= self.exchange.announce_at {
            // A member that does not respond may have started a group of its own, from an old cluster.toml.
            self.exchange.announce_at = self.ctx.now + self.ctx.config.hello_max_ns;
            for to in self.peers.others().difference(self.peers.responsive(&self.ctx)).iter() {
                self.ctx.send(to, PeerMessage::Identity(self.identity().into()));
            }
        }
    }
}
