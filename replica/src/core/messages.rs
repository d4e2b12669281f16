//! Validates and dispatches the messages of other members.

use electrode::types::{ReplicaId, View};

use super::log::LogEntry;
use super::membership::Membership;
use super::peers::{Greeting, Missing};
use super::plant::Plant;
use super::transfer::{Chunk, Donor, Download, Fetch, Restorer};
use super::{Action, Context, Intent, Replica, Role, ViewChangeReason, hang_timeout_ns};
use crate::machine::StateMachine;
use crate::wire::compat;
use crate::wire::identity::{Expectation, KnownStart};
use crate::wire::peer::{PeerMessage, Refusal, ViewStart};

impl<M: StateMachine> Replica<M> {
    /// A member has sent something that is neither a replay nor reordered.
    pub fn on_member_heard(&mut self, now: u64, from: ReplicaId, incarnation: u32) {
        self.ctx.advance(now);
        self.peers.on_heard(&mut self.ctx, &self.state, from, incarnation);
    }

    /// A message arrived that is duplicated, reordered or replayed (U9). It counts only if it cannot be outdated.
    pub fn on_old_message(&mut self, now: u64, from: ReplicaId, incarnation: u32, message: PeerMessage) {
        match message {
            PeerMessage::Info(info) => {
                self.on_peer_message(now, from, incarnation, PeerMessage::Info(info.replay_safe()))
            }
            // The endpoint treats a lower incarnation as an older one. That sender's messages about views
            // only prompt a challenge or a refusal.
            _ if message.view().is_some() && self.peers[from].incarnation() != Some(incarnation) => {
                self.on_peer_message(now, from, incarnation, message)
            }
            _ if message.needs_replay_protection() => self.ctx.ignore(),
            _ => self.on_peer_message(now, from, incarnation, message),
        }
    }

    /// A member's message arrived. `from` and `incarnation` come from the packet's header.
    pub fn on_peer_message(&mut self, now: u64, from: ReplicaId, incarnation: u32, message: PeerMessage) {
        let Self { ctx, state, peers, handshake, .. } = self;
        ctx.advance(now);
        let is_peer = peers.contains(from) && from != ctx.config.me && incarnation != 0;
        if !is_peer
            || state.role() == Role::Stopped
            || handshake.violates_learner_role(ctx, state, from, &message)
            || !message.is_plausible(state.view())
        {
            return ctx.ignore();
        }
        if ctx.removed.contains(from) {
            // The only message that a removed member gets, so that it stops.
            let refusal = PeerMessage::Refused { incarnation, reason: Refusal::REMOVED };
            return match message {
                PeerMessage::Refused { .. } => ctx.ignore(),
                // A recovery may need the member, if the best log lacks its removal.
                _ if !self.has_quorum() => self.ctx.ignore(),
                _ => self.ctx.push(Action::Send { to: from, message: refusal }),
            };
        }
        let message = compat::modernize(message, ctx.config.members);
        let (own, is_admitted) = (ctx.config.incarnation, peers[from].incarnation() == Some(incarnation));
        let greeting = |config_hash, storage_id, is_welcome| Greeting {
            from,
            incarnation,
            config_hash,
            storage_id,
            is_welcome,
        };
        if compat::starts_legacy_handshake(&message, own, state.meta().cluster_id()) {
            peers[from].mark_legacy(incarnation);
        }
        let is_legacy =
            ctx.start_id == 0 || peers[from].is_legacy(incarnation) || ctx.planted(Plant::K2) && !is_admitted;
        match message {
            // These were meant for an earlier incarnation of this replica.
            PeerMessage::Welcome { incarnation, .. }
            | PeerMessage::Refused { incarnation, .. }
            | PeerMessage::Met { incarnation, .. }
                if incarnation != own =>
            {
                ctx.ignore()
            }
            PeerMessage::Challenge { nonce } if ctx.start_id != 0 => {
                self.on_challenge(from, incarnation, nonce)
            }
            PeerMessage::Introduction(theirs) if ctx.start_id != 0 => {
                self.on_introduction(from, incarnation, &theirs)
            }
            PeerMessage::Identity(theirs) if is_admitted => self.on_identity(from, incarnation, &theirs),
            PeerMessage::Hello { .. } if is_admitted && !is_legacy => {
                peers.send_info(ctx, state, from);
                self.send_identity(from);
            }
            PeerMessage::Hello { config_hash, born } if is_legacy => {
                self.on_greeting(greeting(config_hash, born, false))
            }
            PeerMessage::Welcome { config_hash, born, .. } if is_legacy => {
                self.on_greeting(greeting(config_hash, born, true))
            }
            PeerMessage::Refused { reason, .. } => peers.on_refused(ctx, state, from, incarnation, reason),
            PeerMessage::Met { life: known_incarnation, in_view, held, .. } => {
                // A legacy peer knows nothing about later timelines.
                if state.meta().timeline.is_first() {
                    let start = KnownStart { incarnation: known_incarnation, ..Default::default() };
                    self.check_rollback(Expectation { storage_id: 0, start, held, view: in_view });
                }
                self.ctx.send(from, PeerMessage::Remembers { life: known_incarnation });
                self.ctx.send_hello(from);
            }
            PeerMessage::Remembers { life: known_incarnation } => {
                peers.on_rollback_checked(ctx, state, from, incarnation, known_incarnation)
            }
            PeerMessage::Founding { number, answers, asks } => {
                peers.on_cluster_id(from, incarnation, number, answers == own);
                let from_leader = is_admitted && state.follows(from, state.view());
                handshake.adopt_cluster_id(ctx, state, peers, if from_leader { number } else { 0 });
                if asks {
                    ctx.send(
                        from,
                        PeerMessage::Founding {
                            number: state.meta().cluster_id(),
                            answers: incarnation,
                            asks: false,
                        },
                    );
                }
            }
            PeerMessage::Info(info) => {
                peers.on_info(ctx, state, from, incarnation, info);
                self.on_hosts_changed();
            }
            _ if is_admitted && ctx.awaits_peers_until.is_some() && message.view().is_some() => ctx.ignore(),
            _ if is_admitted => {
                handshake.observe(message.view(), !matches!(message, PeerMessage::AskStartView { .. }));
                self.on_admitted_message(from, message);
            }
            _ => peers.on_unknown_incarnation(ctx, from),
        }
    }

    pub(super) fn on_hosts_changed(&mut self) {
        if self.state.is_leader() {
            self.time.report_wrong_clocks(&mut self.ctx, &mut self.peers, self.state.voters().voters());
            self.update_batch_limit();
        }
    }

    fn on_greeting(&mut self, greeting: Greeting) {
        let Greeting { from, incarnation, is_welcome, .. } = greeting;
        if !self.handshake.check(&mut self.ctx, &mut self.state, &mut self.peers, greeting) {
            return;
        }
        if is_welcome || self.ctx.planted(Plant::K2) {
            if self.peers[from].incarnation() != Some(incarnation) {
                let (has_restarted, start) =
                    (self.peers[from].is_admitted(), KnownStart { incarnation, ..Default::default() });
                self.peers.admit(&mut self.ctx, &mut self.state, from, (greeting.storage_id, start), false);
                self.on_admitted(from, has_restarted);
                self.identity_tick();
            }
            self.handshake.on_peer_responded(&mut self.ctx, &mut self.peers, from);
            self.open_when_formed();
        }
        if !is_welcome && self.handshake.welcome(&mut self.ctx, &self.state, &mut self.peers, greeting) {
            self.repeat_requests(from);
        }
    }

    /// Repeats what a peer has ignored before the handshake.
    pub(super) fn repeat_requests(&mut self, to: ReplicaId) {
        match self.state.role() {
            Role::ViewChange => self.repeat_view_change(to),
            Role::Recovering => self.request_recovery(to),
            _ => {}
        }
    }

    pub(super) fn on_admitted(&mut self, from: ReplicaId, has_restarted: bool) {
        self.on_hosts_changed();
        if has_restarted {
            // The peer's own lease has ended, and it may have forgotten its lease grant (L12).
            self.on_member_left(from, View(u64::MAX));
            self.lose_lease();
        }
        let resumes = self.ctx.planted(Plant::P11) || self.ctx.planted(Plant::A17);
        if has_restarted && !resumes && self.state.follows(from, self.state.view()) {
            // A restarted leader never resumes its view (L11).
            self.leave_for(self.state.next_view(), ViewChangeReason::Restart);
        }
    }

    fn on_admitted_message(&mut self, from: ReplicaId, message: PeerMessage) {
        let Self { ctx, state, recovery, .. } = self;
        let (now, role) = (ctx.now, state.role());
        let from_leader = state.follows(from, message.view().unwrap_or(state.view()));
        let attempt = (role == Role::Recovering).then_some(recovery.nonce());
        // An uncommitted log is valid from the leader, and from a voter to the leader that it voted for (U6).
        let may_send_log = state.is_leader()
            || (role == Role::ViewChange && self.election.has_vote() && from == state.leader());
        match message {
            PeerMessage::DoViewChangeAmong { view, .. }
            | PeerMessage::StartView { view, .. }
            | PeerMessage::RecoveryResponse { view, .. }
                if !self.peers[from].is_checked_in(view) =>
            {
                ctx.ignore()
            }
            PeerMessage::NeedPrepares { view, have, upto }
                if !self.peers[from].supports(compat::STREAMS_LOG) =>
            {
                self.on_missing(from, view, have, Missing::Requested(upto))
            }
            PeerMessage::NeedPrepares { view, have, upto } => {
                self.on_missing(from, view, have, Missing::UpTo(upto))
            }
            PeerMessage::Nack { view, have, after, upto } => {
                self.on_missing(from, view, have, Missing::Gap { after, upto })
            }
            PeerMessage::Backlog { view, limit, delay_ns } => self.on_backlog(from, view, limit, delay_ns),
            PeerMessage::Stable { op, .. } if from_leader => self.on_stable(op),
            PeerMessage::Fingerprint { op, fingerprint, oldest } if from_leader => {
                self.on_fingerprint(from, op, fingerprint, oldest)
            }
            PeerMessage::AskFingerprint { op } => self.on_ask_fingerprint(from, op),
            PeerMessage::CheckState { op } if from_leader => _ = self.begin_state_check(op),
            PeerMessage::StateReport(report) => self.on_state_report(from, report),
            PeerMessage::Places { sum } => Membership::on_gossip(ctx, state, from, sum),
            PeerMessage::Place(address) if state.learn_addresses(ctx, [&address]) => self.drop_removed(),

            PeerMessage::Suspect { view } => self.on_suspect(from, view),
            PeerMessage::StartViewChange { view } => self.on_start_view_change(from, view),
            PeerMessage::DoViewChangeAmong { view, vote, who: voters } => {
                self.on_do_view_change(from, view, (vote, voters))
            }
            PeerMessage::Fetching { view } => self.on_fetching(from, view),
            PeerMessage::StartView { view, start } => self.on_start_view(from, view, start),
            PeerMessage::AskStartView { view } if view <= state.view() => self.send_start_view(from),
            PeerMessage::AskStartView { view } => self.on_newer_view(now, view),

            PeerMessage::Recovery { nonce, view } => self.on_recovery(from, nonce, view),
            PeerMessage::RecoveryResponse { nonce, view, start } if attempt == Some(nonce) => {
                self.on_recovery_response(from, view, start)
            }
            PeerMessage::NotNormal { nonce, recovering } if attempt == Some(nonce) => {
                recovery.on_role(from, if recovering { Role::Recovering } else { Role::ViewChange });
            }
            PeerMessage::LogReport { nonce, log } if attempt == Some(nonce) => {
                recovery.on_log_report(from, log)
            }

            PeerMessage::GetState { view, after, upto } if view == state.view() && may_send_log => {
                if self.donor.has_log_after(ctx, state, &self.peers, from, after) {
                    Donor::send_log(ctx, state, from, after, upto);
                }
                self.on_catching_up(from);
            }
            PeerMessage::GetSnapshot { op, offset } if role != Role::Recovering => {
                self.donor.on_get_snapshot(ctx, state, &self.peers, &mut self.executor, from, (op, offset));
                self.on_catching_up(from);
            }
            PeerMessage::NewState { view, last, .. } if from_leader && ctx.planted(Plant::P5) => {
                let start = ViewStart { origin: view, length: last, last_op: last, commit: state.commit() };
                self.freeze_for(Intent::EnterView { view, start });
            }
            PeerMessage::NewState { view, ordered_in, first, last, payload } => {
                // The datagram's buffer is larger than the batch.
                let entry = LogEntry { view: ordered_in, first, last, payload: ctx.payloads.copy(&payload) };
                self.feed_fetch(from, view, |fetch, ctx, _| fetch.on_batch(ctx, entry));
            }
            // A snapshot would not help a state machine that hangs.
            PeerMessage::StateGone { .. } if from_leader && self.backlog.load(now).is_hung => ctx.ignore(),
            PeerMessage::StateGone { oldest, .. } if from_leader => {
                self.follower.on_compacted(ctx, state, oldest)
            }
            PeerMessage::StateGone { view, oldest } => {
                self.feed_fetch(from, view, |fetch, ctx, _| fetch.on_compacted(ctx, oldest))
            }
            PeerMessage::SnapshotChunk { view, op, total_bytes, offset, bytes } => {
                let chunk = Chunk { op, total_bytes, offset, bytes };
                match from_leader {
                    true => self.on_catch_up_chunk(Some(&chunk)),
                    false => self.feed_fetch(from, view, |fetch, ctx, restorer| {
                        fetch.on_chunk(ctx, restorer, Some(&chunk))
                    }),
                }
            }
            _ => ctx.ignore(),
        }
    }

    /// Continues a download that waits for the state machine.
    pub(super) fn poll_restore(&mut self) {
        if self.follower.download().is_some_and(|download| download.waiting_since().is_some()) {
            self.on_catch_up_chunk(None);
        } else if let Some(fetch) = &self.fetch
            && let Some(since) = fetch.download().and_then(Download::waiting_since)
        {
            // The other members wait for the next leader, but not for ever.
            let is_awaited = self.state.role() == Role::ViewChange && self.state.is_own_view();
            let may_wait = !is_awaited || self.ctx.is_within(since, hang_timeout_ns(&self.ctx.config));
            let (donor, view) = fetch.source();
            self.feed_fetch(donor, view, |fetch, ctx, restorer| {
                fetch.on_chunk(ctx, restorer, None) && (may_wait || fetch.download().is_none())
            });
        }
    }

    fn feed_fetch(
        &mut self,
        from: ReplicaId,
        view: View,
        feed: impl FnOnce(&mut Fetch, &mut Context, &Restorer<M>) -> bool,
    ) {
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.is_from(from, view)) else {
            return self.ctx.ignore();
        };
        match feed(fetch, &mut self.ctx, &self.restorer) {
            true if self.state.role() == Role::Recovering => self.on_recovery_progress(),
            true => self.on_view_log_progress(),
            false => {}
        }
    }
}
