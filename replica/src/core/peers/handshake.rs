//! The handshake, which decides whether an incarnation of a member may take part.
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
//! can be replayed, even with authentication. A Welcome proves that its sender was alive after this incarnation started. From then
//! on only that incarnation counts (L2, F4, D4).
//!
//! A peer whose storage ID has changed has lost what it promised, and is refused unless it is a replacement (D6). Storage IDs
//! come from clocks, so only their equality matters.
//!
//! The cluster ID is a hash of the first committed op. It tells a directory of an earlier group with the same configuration from a
//! lost one. Before the first op there is nothing to lose. A group that starts from a backup takes its ID from the backup (D14).

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::{Peer, Peers};
use crate::core::action::{Action, Fatal, Warning};
use crate::core::context::{Context, NEVER};
use crate::core::news::News;
use crate::core::past::is_replacement;
use crate::core::plant::Plant;
use crate::core::state::{Role, State};
use crate::wire::compat::{self, QUERIES_MAX};
use crate::wire::info::Version;
use crate::wire::peer::{PeerMessage, Refusal};

/// More views than a group can start in days of attempts. A rolled-back replica cannot have promised anything that far ahead.
const FORGOTTEN_VIEWS: u64 = 1 << 20;

/// A Hello or a Welcome.
#[derive(Copy, Clone, Debug)]
pub struct Greeting {
    pub from: ReplicaId,
    pub incarnation: u32,
    pub config_hash: u64,
    pub storage_id: u32,
    pub is_welcome: bool,
}

/// What is known about a member across its incarnations.
#[derive(Clone, Debug, Default)]
pub(super) struct Identity {
    /// 0 if no incarnation of this replica has met the member.
    storage_id: u32,
    /// The highest incarnation that has sent a Hello.
    announced: u32,
    refuses_us: bool,
    /// The operator knows that this replica refuses it.
    is_reported: bool,
    /// It has reported another cluster ID.
    is_foreign: bool,
}

impl Identity {
    pub(super) fn new(storage_id: u32) -> Self {
        Self { storage_id, ..Self::default() }
    }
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
    /// Whether any incarnation of this replica has met the member.
    pub fn was_met(&self) -> bool {
        self.identity.storage_id != 0
    }

    /// Whether this incarnation has reported the ID of another cluster.
    pub(super) fn is_foreign(&self, state: &State, incarnation: u32) -> bool {
        let reports = if incarnation == self.admitted.number { &self.admitted } else { &self.candidate };
        let own = state.past().founding();
        reports.number == incarnation
            && reports.queries.cluster.response.is_some_and(|id| id != 0 && own != 0 && id != own)
    }

    fn needs_hello(&self) -> bool {
        self.admitted.number < self.identity.announced.max(1)
    }
}

#[derive(Debug)]
pub struct Handshake {
    hello_at: u64,
    hello_interval_ns: u64,
    /// The group has started, although this replica may not have met all initial voters.
    group_exists: bool,
    /// The highest version of a view that a peer has mentioned.
    observed_version: Version,
    /// The oldest version that can run with the group's configuration.
    required_version: Version,
    /// The last op that all members held. It is committed, so an intact log still covers it.
    stable: OpNumber,
    /// This replica knows that its log was incomplete.
    was_rolled_back: bool,
}

impl Handshake {
    pub fn new(ctx: &Context, group_exists: bool) -> Self {
        Self {
            hello_at: ctx.now,
            hello_interval_ns: ctx.config.hello_ns,
            group_exists,
            observed_version: Version::FIRST,
            required_version: Version::FIRST,
            stable: OpNumber(0),
            was_rolled_back: ctx.config.past.forgot(),
        }
    }

    pub fn require_version(&mut self, version: Version) {
        self.required_version = version;
    }

    pub fn on_stable(&mut self, op: OpNumber) {
        self.stable = self.stable.max(op);
    }

    /// An admitted peer has sent something about `view`, which `proves_start` of the group or only asks about it.
    pub fn observe(&mut self, view: Option<View>, proves_start: bool) {
        self.group_exists |= proves_start;
        self.observed_version = self.observed_version.max(compat::version_of(view.unwrap_or_default()));
    }

    /// Whether a message is from or for a learner, although it concerns only voters (L13).
    pub fn is_out_of_turn(
        &self,
        ctx: &Context,
        state: &State,
        from: ReplicaId,
        message: &PeerMessage,
    ) -> bool {
        let [by_voter, to_voter] = message.among_voters();
        let version = compat::version_of(message.view().unwrap_or_default().max(state.view()));
        let all_take_part = self.observed_version.max(version).has_dynamic_voters();
        (by_voter && !state.may_be_voter(from) || to_voter && !state.may_be_voter(ctx.config.me))
            && (!all_take_part || matches!(message, PeerMessage::Refused { .. }))
    }

    /// Whether a quorum may start a view. A group that is new to them may be an old one whose other members are down (D6), so the first
    /// start needs all initial voters. Once voters can change, initial voters without state only follow.
    pub fn may_start(&self, ctx: &Context, state: &State, peers: &Peers) -> bool {
        !(self.observed_version.has_dynamic_voters() && state.role() == Role::Forming)
            && (!ctx.config.begins_with_all || self.group_exists || peers.unmet_founders(ctx).is_empty())
    }

    pub fn deadline(&self) -> u64 {
        self.hello_at
    }

    /// Restarts the Hello backoff.
    pub fn greet_within(&mut self, ctx: &Context, delay_ns: u64) {
        (self.hello_at, self.hello_interval_ns) =
            (self.hello_at.min(ctx.now + delay_ns), ctx.config.hello_ns);
    }

    pub fn tick(&mut self, ctx: &mut Context, state: &State, peers: &Peers) {
        if ctx.now < self.hello_at {
            return;
        }
        let targets = peers.matching(Peer::needs_hello);
        targets.iter().for_each(|to| ctx.send_hello(to));
        self.hello_at = if targets.is_empty() { NEVER } else { ctx.now + self.hello_interval_ns };
        self.hello_interval_ns = (self.hello_interval_ns * 2).min(ctx.config.hello_max_ns);
        if state.role() == Role::Forming && !self.may_start(ctx, state, peers) {
            // The group may have started without this replica.
            for to in peers.matching(Peer::is_admitted).without(ctx.config.me).iter() {
                ctx.send(to, PeerMessage::AskStartView { view: state.view() });
            }
        }
    }

    /// Whether the sender is acceptable. If not, it gets a refusal or a query.
    pub fn check(&self, ctx: &mut Context, state: &mut State, peers: &mut Peers, greeting: Greeting) -> bool {
        let Greeting { from, incarnation, storage_id, .. } = greeting;
        let (ours, theirs) = (ctx.config.config_hash, greeting.config_hash);
        let (stored, admitted) = (peers[from].identity.storage_id, peers[from].incarnation());
        let replaces = is_replacement(storage_id) && storage_id != stored;
        let (reason, warning) = if theirs != ours {
            let warning = Warning::PeerConfigMismatch { peer: from, theirs, ours };
            (Refusal::ConfigMismatch { theirs: ours, yours: theirs }, Some(warning))
        } else if state.past().fenced().contains(from) && !replaces {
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
            // A replacement with its predecessor's incarnation cannot be told from it.
            if incarnation >= known && admitted != Some(incarnation) && !(has_other_storage && has_promised) {
                return !has_promised || self.check_rollback(ctx, state, peers, greeting, replaces);
            }
            let warning = Warning::PeerRestarted { peer: from, known, now: incarnation };
            (Refusal::Restarted { known }, (incarnation > known).then_some(warning))
        };
        if let Some(warning) = warning
            && !std::mem::replace(&mut peers[from].identity.is_reported, true)
        {
            ctx.warn(warning);
        }
        ctx.send(from, PeerMessage::Refused { incarnation, reason });
        false
    }

    /// The oldest version that the sender can be running.
    fn sender_version(&self, ctx: &Context, state: &State, peers: &mut Peers, greeting: Greeting) -> Version {
        let of_group = state.version().max(self.required_version).max(self.observed_version);
        let reported = peers[greeting.from].reports(greeting.incarnation).capabilities.supported;
        of_group.max(reported).max(compat::oldest_version_of_member(ctx.config.votes(greeting.from)))
    }

    fn check_cluster_id(
        &self,
        ctx: &mut Context,
        state: &mut State,
        peers: &mut Peers,
        greeting: Greeting,
    ) -> bool {
        let Greeting { from, incarnation, .. } = greeting;
        if state.past().founding() == 0 || ctx.planted(Plant::P16) {
            return true;
        }
        let version = self.sender_version(ctx, state, peers, greeting);
        if peers[from].reports(incarnation).queries.cluster.repeat(greeting, version) {
            ctx.send(from, PeerMessage::Founding { number: state.past().founding(), answers: 0, asks: true });
            ctx.send_hello(from);
            return false;
        }
        if peers[from].is_foreign(state, incarnation) {
            peers.mark_foreign(ctx, state, from);
            return false;
        }
        // An initial voter without the backup would order other ops under the backup's op numbers (D14).
        if state.past().is_restored()
            && ctx.config.votes(from)
            && !is_replacement(greeting.storage_id)
            && peers[from].reports(incarnation).queries.cluster.response == Some(0)
            && !ctx.planted(Plant::R1)
        {
            ctx.send(from, PeerMessage::Refused { incarnation, reason: Refusal::NOT_RESTORED });
            return false;
        }
        // It may have come back with another directory.
        peers[from].identity.is_foreign = false;
        true
    }

    /// A directory that was restored from an older copy looks like any other, so its replica is told what it must remember.
    fn check_rollback(
        &self,
        ctx: &mut Context,
        state: &State,
        peers: &mut Peers,
        greeting: Greeting,
        replaces: bool,
    ) -> bool {
        let Greeting { from, incarnation, .. } = greeting;
        let last = state.past().met(from);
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
            let held = peers.acked(from).max(self.stable);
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
        // A Hello can be replayed, so only the timer returns it more than once.
        if incarnation <= peers[from].identity.announced {
            return false;
        }
        peers[from].identity.announced = incarnation;
        if peers[from].incarnation() != Some(incarnation) {
            ctx.send_hello(from);
            self.greet_within(ctx, ctx.config.hello_ns);
        }
        true
    }

    /// An admitted peer has answered a Hello.
    pub fn on_welcomed(&mut self, ctx: &mut Context, peers: &mut Peers, from: ReplicaId) {
        peers.mark_reachable(ctx, from);
        if peers.matching(Peer::needs_hello).is_empty() {
            self.hello_at = NEVER;
        }
    }

    /// A peer in `in_view` last met this replica in incarnation `last`, when it held op `held`. If the directory is older than that,
    /// returns the view in which to recover.
    pub fn detect_rollback(
        &mut self,
        ctx: &mut Context,
        state: &mut State,
        last: u32,
        in_view: View,
        held: OpNumber,
    ) -> Option<View> {
        // A later view may have discarded ops.
        let must_hold = ctx.config.durable && !self.was_rolled_back && state.last_normal_view() <= in_view;
        // The peer that reported the rollback first may have been far behind.
        let recovers_in = state.past().recovers_in(View(0));
        let is_outdated = recovers_in > View(0) && in_view > recovers_in;
        if state.past().knows(last) && !(must_hold && state.last_op() < held) && !is_outdated {
            return None;
        }
        let (view, incarnation) =
            (View(state.view().max(in_view).0 + FORGOTTEN_VIEWS), ctx.config.incarnation);
        // This is on disk before any peer admits the replica.
        state.update_past(ctx, |past| past.forget(incarnation, view));
        if !std::mem::replace(&mut self.was_rolled_back, true) {
            ctx.warn(Warning::Forgot { life: last });
            if state.is_normal() {
                ctx.warn(Warning::ServedFromCopy);
            }
        }
        Some(view)
    }

    /// Stores `id` unless it is 0 or the replica has one, then disconnects the members of other clusters.
    pub fn adopt_cluster_id(&mut self, ctx: &mut Context, state: &mut State, peers: &mut Peers, id: u64) {
        if id != 0 && state.past().founding() == 0 {
            state.update_past(ctx, |past| past.be_of(id));
            ctx.broadcast(&PeerMessage::Founding { number: id, answers: 0, asks: false });
        }
        for member in peers.matching(|peer| peer.is_foreign(state, peer.admitted.number)).iter() {
            self.forget(ctx, state, peers, member);
            state.discard_reported_voters(OpNumber(0));
            peers.mark_foreign(ctx, state, member);
        }
    }

    /// Treats a member as if it had never been met.
    pub fn forget(&mut self, ctx: &mut Context, state: &mut State, peers: &mut Peers, member: ReplicaId) {
        peers.store_identity(ctx, state, member, Some(0), 0);
        self.disconnect(ctx, state, peers, member);
    }

    /// Ignores a member until it has passed the handshake again.
    pub fn disconnect(&mut self, ctx: &mut Context, state: &State, peers: &mut Peers, member: ReplicaId) {
        self.hello_at = self.hello_at.min(ctx.now + ctx.config.hello_ns);
        peers.set_incarnation(ctx, state, member, 0);
    }
}

impl Peers {
    pub fn unmet_founders(&self, ctx: &Context) -> ReplicaSet {
        ReplicaSet::all(ctx.config.members)
            .without(self.me)
            .intersection(self.matching(|peer| !peer.was_met()))
    }

    /// From now on, only this incarnation of the sender counts.
    pub fn admit(&mut self, ctx: &mut Context, state: &mut State, greeting: Greeting) {
        let Greeting { from, incarnation, storage_id, .. } = greeting;
        if state.past().fenced().contains(from) {
            // Only a replacement gets here. The fence goes before the storage ID changes, or a crash would fence the replacement.
            state.update_past(ctx, |past| past.set_fenced(past.fenced().without(from)));
        }
        let stored = self[from].identity.storage_id;
        let may_change = is_replacement(storage_id) || !state.may_have_promised(from);
        let is_new = stored == 0 || (may_change && storage_id != stored);
        self.store_identity(ctx, state, from, is_new.then_some(storage_id), incarnation);
        (self[from].identity.refuses_us, self[from].identity.is_reported) = (false, false);
        self.set_incarnation(ctx, state, from, incarnation);
        self.follow_version(ctx, state);
    }

    /// Whether the sender of a Welcome supports the group's stored version (M8). Its info may have been lost, so it is never refused.
    fn check_version(&mut self, ctx: &mut Context, state: &State, greeting: Greeting) -> bool {
        let (member, reports) = (greeting.from, self[greeting.from].reports(greeting.incarnation));
        if Some(reports.capabilities.supported) >= state.past().protocol_version {
            return true;
        }
        reports.queries.unversioned = reports.queries.unversioned.saturating_add(1);
        match reports.queries.unversioned {
            ..QUERIES_MAX => ctx.send_hello(member),
            QUERIES_MAX => ctx.report(News::Outdated { member, version: state.version().0 }),
            _ => {}
        }
        false
    }

    fn store_identity(
        &mut self,
        ctx: &mut Context,
        state: &mut State,
        peer: ReplicaId,
        storage_id: Option<u32>,
        incarnation: u32,
    ) {
        if let Some(storage_id) = storage_id {
            self[peer].identity.storage_id = storage_id;
            ctx.push(Action::SaveMember { peer, born: storage_id });
        }
        if state.past().met(peer) != incarnation {
            state.update_past(ctx, |past| past.meet(peer, incarnation));
        }
    }

    /// A cluster ID never changes. The lack of one counts only in a response, because it may be outdated.
    pub fn on_cluster_id(&mut self, from: ReplicaId, incarnation: u32, id: u64, is_response: bool) {
        let Some(reports) = self[from].recent_reports(incarnation) else { return };
        let known = &mut reports.queries.cluster.response;
        if id != 0 || (is_response && known.is_none()) {
            *known = Some(id);
        }
    }

    pub fn on_remembers(
        &mut self,
        ctx: &mut Context,
        state: &State,
        from: ReplicaId,
        incarnation: u32,
        last: u32,
    ) {
        let candidate = &mut self[from].candidate;
        if candidate.number == incarnation && last == state.past().met(from) {
            candidate.queries.rollback.response = Some(());
        } else {
            ctx.ignore();
        }
    }

    /// A peer refuses this incarnation.
    pub fn on_refused(
        &mut self,
        ctx: &mut Context,
        state: &mut State,
        by: ReplicaId,
        incarnation: u32,
        reason: Refusal,
    ) {
        // The peer may have been restarted to correct its configuration.
        if incarnation < self[by].admitted.number || self[by].is_foreign(state, incarnation) {
            return ctx.ignore();
        }
        let mine = ctx.config.incarnation;
        if let Refusal::Restarted { known } = reason {
            // Any voter's word is enough, at any time (D6, L11).
            let is_duplicate = known > mine
                && ![Refusal::FENCED, Refusal::REMOVED].contains(&reason)
                && self[by].is_admitted();
            let fatal = if is_duplicate {
                Fatal::Replaced { by, life: known, mine }
            } else {
                Fatal::TurnedAway { by, reason }
            };
            return state.stop(ctx, fatal);
        }
        let is_first = !std::mem::replace(&mut self[by].identity.refuses_us, true);
        let rest = state.voters().voters().difference(self.matching(|peer| peer.identity.refuses_us));
        // Of two configurations, that of the running group wins.
        if !state.has_log() && (by == state.leader() || !state.voters().is_quorum(rest)) {
            state.stop(ctx, Fatal::TurnedAway { by, reason });
        } else if is_first {
            ctx.warn(Warning::TurnedAway { by, reason });
        }
    }

    /// Stops this replica if so many members belong to another cluster that its own directory must be the wrong one.
    fn mark_foreign(&mut self, ctx: &mut Context, state: &mut State, member: ReplicaId) {
        if std::mem::replace(&mut self[member].identity.is_foreign, true) {
            return;
        }
        let members = self.matching(|peer| peer.identity.is_foreign);
        // The voters of an old log may have been replaced, so then it takes a majority of all members.
        let is_outvoted = match state.view_version().has_dynamic_voters() {
            true => 2 * members.len() > self.iter().count(),
            false => !state.voters().is_quorum(state.voters().voters().difference(members)),
        };
        // A log in memory may be the last copy of its cluster's state.
        if is_outvoted && (ctx.config.durable || !state.has_log()) {
            state.stop(ctx, Fatal::OtherFounding { members });
        } else {
            ctx.warn(Warning::OtherFounding { member });
        }
    }
}
