//! The legacy handshake, for peers of older releases, which do not identify each process by a random start ID.
//!
//! 1. This replica sends a Hello. The peer responds with its info, and a Welcome that echoes this replica's incarnation.
//! 2. If the peer's storage ID is new, this replica queries its cluster ID with a `Founding` message (D8).
//! 3. If this replica knew an earlier incarnation of the peer, it reports that in a `Met` message. The
//!    peer checks its data directory for a rollback, and confirms with `Remembers` (D7, D9).
//!
//! Each query is sent together with another Hello, and a Welcome admits the peer once all queries are
//! answered. A Hello never admits its sender, because it can be replayed, even with authentication. A Welcome
//! proves that its sender was alive after this incarnation started. If two incarnations of a peer compete,
//! the higher one wins.
//!
//! A replica uses this handshake only with a peer that has used it first, so packet loss cannot make two
//! newer members fall back to it.

use electrode::types::ReplicaId;

use super::{Handshake, Peer, Peers};
use crate::core::Replica;
use crate::core::action::Warning;
use crate::core::context::Context;
use crate::core::events::ReplicaEvent;
use crate::core::identity::Report;
use crate::core::meta::is_replacement;
use crate::core::plant::PlantedBug;
use crate::core::state::State;
use crate::machine::StateMachine;
use crate::wire::compat::{self, QUERIES_MAX};
use crate::wire::identity::{Expectation, KnownStart};
use crate::wire::info::Version;
use crate::wire::peer::{PeerMessage, Refusal};

/// A Hello or a Welcome.
#[derive(Copy, Clone, Debug)]
struct Greeting {
    from: ReplicaId,
    incarnation: u32,
    config_hash: u64,
    storage_id: u32,
    is_welcome: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Queries {
    /// The number of Welcomes that arrived without proof that the peer supports the group's version.
    unversioned_welcomes: u8,
    cluster: Query<u64>,
    rollback: Query<()>,
}

#[derive(Clone, Debug, Default)]
struct Query<T> {
    response: Option<T>,
    /// The number of Welcomes that arrived while the query was unanswered. They show that the peer receives
    /// this replica's messages.
    unanswered_welcomes: u8,
}

impl<T> Query<T> {
    /// Whether the query has to be sent again to a peer that supports at least `version`.
    fn should_resend(&mut self, greeting: Greeting, version: Version) -> bool {
        let is_pending = self.response.is_none() && !compat::waives_query(version, self.unanswered_welcomes);
        self.unanswered_welcomes =
            self.unanswered_welcomes.saturating_add((is_pending && greeting.is_welcome).into());
        is_pending
    }
}

impl Peer {
    /// Whether this incarnation has reported the ID of another cluster.
    pub(super) fn is_foreign(&self, state: &State, incarnation: u32) -> bool {
        let reports = if incarnation == self.admitted.number { &self.admitted } else { &self.candidate };
        let own = state.meta().cluster_id();
        reports.number == incarnation
            && reports.queries.cluster.response.is_some_and(|id| id != 0 && own != 0 && id != own)
    }

    pub fn mark_legacy(&mut self, incarnation: u32) {
        self.admission.legacy_incarnation = incarnation;
    }

    pub fn is_legacy(&self, incarnation: u32) -> bool {
        if incarnation == self.admitted.number {
            self.start_id() == 0
        } else {
            incarnation == self.admission.legacy_incarnation
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// Handles a message of the legacy handshake.
    pub(in crate::core) fn on_legacy_handshake(
        &mut self,
        from: ReplicaId,
        incarnation: u32,
        message: &PeerMessage,
    ) {
        let Self { ctx, state, peers, handshake, .. } = self;
        let greeting = |config_hash, storage_id, is_welcome| Greeting {
            from,
            incarnation,
            config_hash,
            storage_id,
            is_welcome,
        };
        match *message {
            PeerMessage::Hello { config_hash, born: storage_id } => {
                self.on_greeting(greeting(config_hash, storage_id, false))
            }
            PeerMessage::Welcome { config_hash, born: storage_id, .. } => {
                self.on_greeting(greeting(config_hash, storage_id, true))
            }
            PeerMessage::Met { life: known_incarnation, in_view, held: acked_op, .. } => {
                // A peer of an older release knows only the first timeline.
                let start = KnownStart { incarnation: known_incarnation, ..Default::default() };
                let expectation = Expectation { start, held: acked_op, view: in_view, ..Default::default() };
                self.review_vote(Report::Memory(expectation, 0));
                self.ctx.send(from, PeerMessage::Remembers { life: known_incarnation });
                self.ctx.send_hello(from);
            }
            PeerMessage::Remembers { life: known_incarnation } => {
                peers.on_rollback_checked(ctx, state, from, incarnation, known_incarnation)
            }
            PeerMessage::Founding {
                number: cluster_id,
                answers: target_incarnation,
                asks: wants_response,
            } => {
                let is_admitted = peers[from].incarnation() == Some(incarnation);
                peers.on_cluster_id(
                    from,
                    incarnation,
                    cluster_id,
                    target_incarnation == ctx.config.incarnation,
                );
                let from_leader = is_admitted && state.follows(from, state.view());
                handshake.adopt_cluster_id(ctx, state, peers, if from_leader { cluster_id } else { 0 });
                if wants_response {
                    let number = state.meta().cluster_id();
                    ctx.send(from, PeerMessage::Founding { number, answers: incarnation, asks: false });
                }
            }
            _ => ctx.ignore(),
        }
    }

    fn on_greeting(&mut self, greeting: Greeting) {
        let Greeting { from, incarnation, is_welcome, .. } = greeting;
        if !self.handshake.check(&mut self.ctx, &mut self.state, &mut self.peers, greeting) {
            return;
        }
        if is_welcome || self.ctx.planted(PlantedBug::ReplayedHelloCountsAsAlive) {
            if self.peers[from].incarnation() != Some(incarnation) {
                let (has_restarted, start) =
                    (self.peers[from].is_admitted(), KnownStart { incarnation, ..Default::default() });
                self.peers.admit(&mut self.ctx, &mut self.state, from, (greeting.storage_id, start), false);
                self.on_admitted(from, has_restarted);
                self.identity_tick();
            }
            self.handshake.on_peer_responded(&mut self.ctx, &mut self.peers, from);
            self.try_finish_bootstrap();
        }
        if !is_welcome && self.handshake.welcome(&mut self.ctx, &self.state, &mut self.peers, greeting) {
            self.repeat_requests(from);
        }
    }
}

impl Handshake {
    /// Returns whether the sender of a greeting is acceptable. If not, sends it a refusal or a query.
    fn check(&self, ctx: &mut Context, state: &mut State, peers: &mut Peers, greeting: Greeting) -> bool {
        let Greeting { from, incarnation, storage_id, .. } = greeting;
        let (ours, theirs) = (ctx.config.config_hash, greeting.config_hash);
        let (stored, admitted) = (peers[from].admission.storage_id, peers[from].incarnation());
        let is_new_replacement = is_replacement(storage_id) && storage_id != stored;
        let (reason, warning) = if theirs != ours {
            let warning = Warning::PeerConfigMismatch { peer: from, theirs, ours };
            (Refusal::ConfigMismatch { theirs: ours, yours: theirs }, Some(warning))
        } else if state.meta().fenced().contains(from) && !is_new_replacement
            || !state.meta().timeline.is_first()
        {
            (Refusal::FENCED, None)
        } else if admitted == Some(incarnation) && !is_new_replacement {
            return true;
        } else if greeting.is_welcome
            && Some(incarnation) > admitted
            && !peers.check_version(ctx, state, greeting)
        {
            return false;
        } else {
            let has_other_storage = stored != 0
                && storage_id != stored
                && !is_new_replacement
                && !ctx.planted(PlantedBug::RestartAsNewMember);
            let is_unverified =
                (stored == 0 || has_other_storage || is_new_replacement) && Some(incarnation) >= admitted;
            if is_unverified && !self.check_cluster_id(ctx, state, peers, greeting) {
                return false;
            }
            // Except for a replacement, the storage ID equals the directory's first incarnation, so it is a
            // lower bound for the incarnation.
            let has_promised = state.may_have_promised(from);
            let known =
                admitted.unwrap_or(if is_new_replacement || is_replacement(stored) || !has_promised {
                    0
                } else {
                    stored
                });
            // Reject a replacement that reuses its predecessor's incarnation, because their packets would be indistinguishable.
            if incarnation >= known && admitted != Some(incarnation) && !(has_other_storage && has_promised) {
                return !has_promised || self.check_rollback(ctx, state, peers, greeting, is_new_replacement);
            }
            let warning = Warning::PeerRestarted { peer: from, known, now: incarnation };
            (Refusal::Restarted { known }, (incarnation > known).then_some(warning))
        };
        if let Some(warning) = warning {
            peers.warn_once(ctx, from, warning);
        }
        ctx.send(from, PeerMessage::Refused { incarnation, reason });
        false
    }

    /// The oldest version that the sender can be running.
    fn sender_version(&self, ctx: &Context, state: &State, peers: &mut Peers, greeting: Greeting) -> Version {
        let group_version = state.version().max(self.required_version).max(self.observed_version);
        let reported = peers[greeting.from].reports(greeting.incarnation).capabilities.supported;
        group_version.max(reported).max(compat::oldest_version_of_member(ctx.config.votes(greeting.from)))
    }

    fn check_cluster_id(
        &self,
        ctx: &mut Context,
        state: &mut State,
        peers: &mut Peers,
        greeting: Greeting,
    ) -> bool {
        let Greeting { from, incarnation, .. } = greeting;
        if state.meta().cluster_id() == 0 || ctx.planted(PlantedBug::ForeignClusterIdAccepted) {
            return true;
        }
        let version = self.sender_version(ctx, state, peers, greeting);
        if peers[from].reports(incarnation).queries.cluster.should_resend(greeting, version) {
            // `asks` requests a response, and `answers` is 0 because this message is not a response.
            ctx.send(
                from,
                PeerMessage::Founding { number: state.meta().cluster_id(), answers: 0, asks: true },
            );
            ctx.send_hello(from);
            return false;
        }
        if peers[from].is_foreign(state, incarnation) {
            peers.mark_foreign(ctx, state, from);
            return false;
        }
        // An initial voter that did not start from the backup would reuse the backup's op numbers for different ops (D14).
        if state.meta().is_restored()
            && ctx.config.votes(from)
            && !is_replacement(greeting.storage_id)
            && peers[from].reports(incarnation).queries.cluster.response == Some(0)
            && !ctx.planted(PlantedBug::AdmitsVoterWithoutBackup)
        {
            ctx.send(from, PeerMessage::Refused { incarnation, reason: Refusal::NOT_RESTORED });
            return false;
        }
        // A peer that had another cluster ID may have restarted with a different data directory.
        peers[from].admission.is_foreign = false;
        true
    }

    /// Sends the peer what this replica remembers of it, because the peer cannot detect on its own that its
    /// data directory is an older copy. Returns whether the check is complete.
    fn check_rollback(
        &self,
        ctx: &mut Context,
        state: &State,
        peers: &mut Peers,
        greeting: Greeting,
        is_new_replacement: bool,
    ) -> bool {
        let Greeting { from, incarnation, .. } = greeting;
        let last_incarnation = state.meta().peer_incarnation(from);
        if (last_incarnation == 0 && !is_new_replacement)
            || last_incarnation == incarnation
            || ctx.planted(if is_new_replacement {
                PlantedBug::ReplacementTreatedAsNew
            } else {
                PlantedBug::RollbackAccepted
            })
        {
            return true;
        }
        let version = if is_new_replacement {
            Version::RECONFIGURATION
        } else {
            self.sender_version(ctx, state, peers, greeting)
        };
        let is_pending = peers[from].reports(incarnation).queries.rollback.should_resend(greeting, version);
        if is_pending {
            let acked_op = peers.known_acked(from);
            ctx.send(
                from,
                PeerMessage::Met {
                    incarnation,
                    life: last_incarnation,
                    in_view: state.view(),
                    held: acked_op,
                },
            );
            ctx.send_hello(from);
        }
        !is_pending
    }

    /// Responds to an acceptable Hello. Returns whether it is the first Hello from the sender's incarnation.
    fn welcome(&mut self, ctx: &mut Context, state: &State, peers: &mut Peers, greeting: Greeting) -> bool {
        let Greeting { from, incarnation, config_hash, .. } = greeting;
        // Send the info first, because a new leader may start its view as soon as the Welcome arrives.
        let version = peers[from].recent_reports(incarnation).map(|reports| reports.capabilities.supported);
        peers.send_info_as(ctx, state, from, version.unwrap_or_default());
        ctx.send(from, PeerMessage::welcome(config_hash, incarnation, ctx.config.storage_id()));
        // A Hello can be replayed, so send a Hello in return only once per incarnation. The Hello timer handles retries.
        if incarnation <= peers[from].admission.announced_incarnation {
            return false;
        }
        peers[from].admission.announced_incarnation = incarnation;
        if peers[from].incarnation() != Some(incarnation) {
            ctx.send_hello(from);
            self.schedule_hello(ctx, ctx.config.hello_ns);
        }
        true
    }
}

impl Peers {
    /// Returns whether the sender of a Welcome supports the group's stored version (M8). If not, the sender
    /// is queried again rather than refused, because its info message may have been lost.
    fn check_version(&mut self, ctx: &mut Context, state: &State, greeting: Greeting) -> bool {
        let (member, reports) = (greeting.from, self[greeting.from].reports(greeting.incarnation));
        if Some(reports.capabilities.supported) >= state.meta().protocol_version {
            return true;
        }
        reports.queries.unversioned_welcomes = reports.queries.unversioned_welcomes.saturating_add(1);
        match reports.queries.unversioned_welcomes {
            ..QUERIES_MAX => ctx.send_hello(member),
            QUERIES_MAX => ctx.report(ReplicaEvent::Outdated { member, version: state.version().0 }),
            _ => {}
        }
        false
    }

    /// Records a peer's cluster ID. A non-zero ID is always valid, because it never changes. An ID of 0 (none
    /// yet) may be outdated, so it is accepted only in a response to this incarnation's query.
    fn on_cluster_id(&mut self, from: ReplicaId, incarnation: u32, id: u64, is_response: bool) {
        let Some(reports) = self[from].recent_reports(incarnation) else { return };
        let known = &mut reports.queries.cluster.response;
        if id != 0 || (is_response && known.is_none()) {
            *known = Some(id);
        }
    }

    fn on_rollback_checked(
        &mut self,
        ctx: &mut Context,
        state: &State,
        from: ReplicaId,
        incarnation: u32,
        last_incarnation: u32,
    ) {
        let candidate = &mut self[from].candidate;
        if candidate.number == incarnation && last_incarnation == state.meta().peer_incarnation(from) {
            candidate.queries.rollback.response = Some(());
        } else {
            ctx.ignore();
        }
    }
}
