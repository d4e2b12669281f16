//! The handshake with releases that have no start IDs.
//!
//! ```text
//!  this replica                                   peer
//!  Hello ──────────────────────────────────────>
//!        <────────────────────────────────────── Info, and a Welcome that names this incarnation
//!  Founding, if its storage ID is new ─────────> reports its cluster ID (D8)
//!  Met, if it was met in another incarnation ──> checks its directory for a rollback, replies Remembers (D7, D9)
//! ```
//!
//! Each query goes out with another Hello, and a Welcome admits the peer once no query is open. A Hello admits nobody, because it
//! can be replayed, even with authentication. A Welcome proves that its sender was alive after this incarnation started. Of two
//! incarnations, the higher one counts.
//!
//! A replica uses this handshake only with a peer that has used it first, so no packet loss makes two newer members fall back to it.

use electrode::types::ReplicaId;

use super::{Handshake, Peer, Peers};
use crate::core::action::Warning;
use crate::core::context::Context;
use crate::core::events::ReplicaEvent;
use crate::core::meta::is_replacement;
use crate::core::plant::Plant;
use crate::core::state::State;
use crate::wire::compat::{self, QUERIES_MAX};
use crate::wire::info::Version;
use crate::wire::peer::{PeerMessage, Refusal};

/// A Hello or a Welcome.
#[derive(Copy, Clone, Debug)]
pub struct Greeting {
    pub from: ReplicaId,
    pub incarnation: u32,
    pub config_hash: u64,
    pub storage_id: u32,
    pub is_welcome: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Queries {
    /// Welcomes that arrived without proof that the peer supports the group's version.
    unversioned: u8,
    cluster: Query<u64>,
    rollback: Query<()>,
}

#[derive(Clone, Debug, Default)]
struct Query<T> {
    response: Option<T>,
    /// Welcomes that arrived without a response. They show that the peer hears this replica.
    skipped: u8,
}

impl<T> Query<T> {
    /// Whether the query has to be sent again to a peer that supports at least `version`.
    fn repeat(&mut self, greeting: Greeting, version: Version) -> bool {
        let is_open = self.response.is_none() && !compat::waives_query(version, self.skipped);
        self.skipped = self.skipped.saturating_add((is_open && greeting.is_welcome).into());
        is_open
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
        self.admission.legacy = incarnation;
    }

    pub fn is_legacy(&self, incarnation: u32) -> bool {
        if incarnation == self.admitted.number {
            self.start_id() == 0
        } else {
            incarnation == self.admission.legacy
        }
    }
}

impl Handshake {
    /// Whether the sender is acceptable. If not, it gets a refusal or a query.
    pub fn check(&self, ctx: &mut Context, state: &mut State, peers: &mut Peers, greeting: Greeting) -> bool {
        let Greeting { from, incarnation, storage_id, .. } = greeting;
        let (ours, theirs) = (ctx.config.config_hash, greeting.config_hash);
        let (stored, admitted) = (peers[from].admission.storage_id, peers[from].incarnation());
        let replaces = is_replacement(storage_id) && storage_id != stored;
        let (reason, warning) = if theirs != ours {
            let warning = Warning::PeerConfigMismatch { peer: from, theirs, ours };
            (Refusal::ConfigMismatch { theirs: ours, yours: theirs }, Some(warning))
        } else if state.meta().fenced().contains(from) && !replaces || !state.meta().timeline.is_first() {
            (Refusal::FENCED, None)
        } else if admitted == Some(incarnation) && !replaces {
            return true;
        } else if greeting.is_welcome
            && Some(incarnation) > admitted
            && !peers.check_version(ctx, state, greeting)
        {
            return false;
        } else {
            let has_other_storage =
                stored != 0 && storage_id != stored && !replaces && !ctx.planted(Plant::A17);
            let is_unverified =
                (stored == 0 || has_other_storage || replaces) && Some(incarnation) >= admitted;
            if is_unverified && !self.check_cluster_id(ctx, state, peers, greeting) {
                return false;
            }
            // An ordinary storage ID is the directory's first incarnation.
            let has_promised = state.may_have_promised(from);
            let known = admitted.unwrap_or(if replaces || is_replacement(stored) || !has_promised {
                0
            } else {
                stored
            });
            // A replacement that repeats its predecessor's incarnation is indistinguishable from it.
            if incarnation >= known && admitted != Some(incarnation) && !(has_other_storage && has_promised) {
                return !has_promised || self.check_rollback(ctx, state, peers, greeting, replaces);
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
        if state.meta().cluster_id() == 0 || ctx.planted(Plant::P16) {
            return true;
        }
        let version = self.sender_version(ctx, state, peers, greeting);
        if peers[from].reports(incarnation).queries.cluster.repeat(greeting, version) {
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
        // An initial voter without the backup would order other ops under the backup's op numbers (D14).
        if state.meta().is_restored()
            && ctx.config.votes(from)
            && !is_replacement(greeting.storage_id)
            && peers[from].reports(incarnation).queries.cluster.response == Some(0)
            && !ctx.planted(Plant::R1)
        {
            ctx.send(from, PeerMessage::Refused { incarnation, reason: Refusal::NOT_RESTORED });
            return false;
        }
        // It may have come back with another directory.
        peers[from].admission.is_foreign = false;
        true
    }

    /// Sends the peer what its directory must contain, because a restored older copy looks like any other.
    /// Returns whether the check is complete.
    fn check_rollback(
        &self,
        ctx: &mut Context,
        state: &State,
        peers: &mut Peers,
        greeting: Greeting,
        replaces: bool,
    ) -> bool {
        let Greeting { from, incarnation, .. } = greeting;
        let last = state.meta().peer_incarnation(from);
        if (last == 0 && !replaces)
            || last == incarnation
            || ctx.planted(if replaces { Plant::P17 } else { Plant::P15 })
        {
            return true;
        }
        let version = if replaces {
            Version::RECONFIGURATION
        } else {
            self.sender_version(ctx, state, peers, greeting)
        };
        let is_open = peers[from].reports(incarnation).queries.rollback.repeat(greeting, version);
        if is_open {
            let held = peers.held(from);
            ctx.send(from, PeerMessage::Met { incarnation, life: last, in_view: state.view(), held });
            ctx.send_hello(from);
        }
        !is_open
    }

    /// Answers an acceptable Hello. Returns whether it is the first of its incarnation.
    pub fn welcome(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &mut Peers,
        greeting: Greeting,
    ) -> bool {
        let Greeting { from, incarnation, config_hash, .. } = greeting;
        // The info goes first, because a Welcome may be all that a new leader waits for.
        let version = peers[from].recent_reports(incarnation).map(|reports| reports.capabilities.supported);
        peers.send_info_as(ctx, state, from, version.unwrap_or_default());
        ctx.send(from, PeerMessage::Welcome { config_hash, incarnation, born: ctx.config.born });
        // A Hello can be replayed, so it prompts at most one Hello in return. The timer sends the others.
        if incarnation <= peers[from].admission.announced {
            return false;
        }
        peers[from].admission.announced = incarnation;
        if peers[from].incarnation() != Some(incarnation) {
            ctx.send_hello(from);
            self.schedule_hello(ctx, ctx.config.hello_ns);
        }
        true
    }
}

impl Peers {
    /// Whether the sender of a Welcome supports the group's stored version (M8). Its info may have been lost, so it is never refused.
    fn check_version(&mut self, ctx: &mut Context, state: &State, greeting: Greeting) -> bool {
        let (member, reports) = (greeting.from, self[greeting.from].reports(greeting.incarnation));
        if Some(reports.capabilities.supported) >= state.meta().protocol_version {
            return true;
        }
        reports.queries.unversioned = reports.queries.unversioned.saturating_add(1);
        match reports.queries.unversioned {
            ..QUERIES_MAX => ctx.send_hello(member),
            QUERIES_MAX => ctx.report(ReplicaEvent::Outdated { member, version: state.version().0 }),
            _ => {}
        }
        false
    }

    /// A cluster ID never changes. The lack of one counts only in a response, because it may be outdated.
    pub fn on_cluster_id(&mut self, from: ReplicaId, incarnation: u32, id: u64, is_response: bool) {
        let Some(reports) = self[from].recent_reports(incarnation) else { return };
        let known = &mut reports.queries.cluster.response;
        if id != 0 || (is_response && known.is_none()) {
            *known = Some(id);
        }
    }

    pub fn on_rollback_checked(
        &mut self,
        ctx: &mut Context,
        state: &State,
        from: ReplicaId,
        incarnation: u32,
        last: u32,
    ) {
        let candidate = &mut self[from].candidate;
        if candidate.number == incarnation && last == state.meta().peer_incarnation(from) {
            candidate.queries.rollback.response = Some(());
        } else {
            ctx.ignore();
        }
    }
}
