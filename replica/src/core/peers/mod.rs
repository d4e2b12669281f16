//! One record per member, including this replica.
//!
//! A record's parts have three lifetimes. Admission and liveness last as long as this replica runs. An [`Incarnation`] lasts until the
//! member restarts. [`Activity`] lasts until either that or this replica's next role change.

mod handshake;
mod info;
mod legacy;
mod liveness;
mod progress;

use std::ops::{Index, IndexMut};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::action::Action;
use super::context::{Context, NEVER};
use super::events::ReplicaEvent;
use super::state::State;
use crate::wire::identity::KnownStart;
use crate::wire::peer::{ViewStart, Vote};
use crate::wire::voters::Voters;
pub use handshake::Handshake;
pub use info::UNBOUNDED;
pub use legacy::Greeting;
pub use progress::{Missing, Progress, resend};

#[derive(Clone, Debug)]
pub struct Peer {
    admission: handshake::Admission,
    liveness: liveness::Liveness,
    is_removed: bool,
    /// The incarnation that passed the handshake. Its number is 0 if none has.
    admitted: Incarnation,
    /// The incarnation that is in the handshake. Its reports count once it is admitted.
    candidate: Incarnation,
    pub activity: Activity,
}

/// What one incarnation of a member has reported.
#[derive(Clone, Debug, Default)]
struct Incarnation {
    number: u32,
    start_id: u64,
    /// Its storage ID and start, until they are stored.
    provisional: Option<(u32, KnownStart)>,
    /// Its view when its history was last compared.
    checked_view: Option<View>,
    queries: legacy::Queries,
    capabilities: info::Capabilities,
    host: info::Host,
    /// When it last reported a backlog, and how long that would take to apply.
    apply_delay: (u64, u64),
}

/// What a peer has done since this replica took its current role.
#[derive(Clone, Debug)]
pub struct Activity {
    /// When it last sent a pre-vote.
    pub suspected_at: u64,
    /// When it last reported that it waits for the current view to start.
    pub waiting_at: u64,
    pub vote: Option<(Vote, Voters)>,
    pub recovery_response: Option<(View, Option<ViewStart>)>,
    /// At the leader: when it last sent something that was not a replay.
    pub heard_at: u64,
    pub progress: Progress,
}

impl Activity {
    fn new(ctx: &Context, heard_at: u64, last_op: OpNumber) -> Self {
        let progress = Progress::new(&ctx.config, last_op);
        Self {
            suspected_at: NEVER,
            waiting_at: NEVER,
            vote: None,
            recovery_response: None,
            heard_at,
            progress,
        }
    }
}

impl Peer {
    fn new(ctx: &Context, index: usize) -> Self {
        let mut peer = Self {
            admission: handshake::Admission::new(ctx.config.met.get(index).copied().unwrap_or(0)),
            liveness: liveness::Liveness::new(ctx.now),
            is_removed: ctx.removed.iter().any(|member| member.index() == index),
            admitted: Incarnation::default(),
            candidate: Incarnation::default(),
            activity: Activity::new(ctx, 0, OpNumber(0)),
        };
        if index == ctx.config.me.index() {
            peer.admitted.number = ctx.config.incarnation;
        }
        peer
    }

    /// The only incarnation whose messages count.
    pub fn incarnation(&self) -> Option<u32> {
        self.is_admitted().then_some(self.admitted.number)
    }

    pub fn is_admitted(&self) -> bool {
        self.admitted.number != 0
    }

    pub fn set_apply_delay(&mut self, now: u64, delay_ns: u64) {
        self.admitted.apply_delay = (now, delay_ns);
    }

    /// How long it needs to apply its committed ops. A busy member keeps reporting that.
    pub fn apply_delay_ns(&self, ctx: &Context) -> u64 {
        let (reported_at, delay_ns) = self.admitted.apply_delay;
        if ctx.is_within(reported_at, ctx.config.leader_timeout_ns) { delay_ns } else { 0 }
    }

    pub fn is_backlogged(&self, ctx: &Context) -> bool {
        self.apply_delay_ns(ctx) > ctx.config.leader_timeout_ns
    }

    /// The reports of an incarnation. An unknown one becomes the candidate.
    fn reports(&mut self, number: u32) -> &mut Incarnation {
        if number == self.admitted.number {
            return &mut self.admitted;
        }
        if number != self.candidate.number {
            self.candidate = Incarnation { number, ..Incarnation::default() };
        }
        &mut self.candidate
    }

    /// Like [`Self::reports`], but a replayed message does not displace a newer candidate.
    fn recent_reports(&mut self, number: u32) -> Option<&mut Incarnation> {
        (number == self.admitted.number || number >= self.admitted.number.max(self.candidate.number))
            .then(|| self.reports(number))
    }
}

#[derive(Debug)]
pub struct Peers {
    me: ReplicaId,
    records: Vec<Peer>,
    /// Stands in for a voter that the log names and the configuration does not list yet.
    unlisted: Peer,
    /// The payload of a frame that is not a jumbo frame.
    standard_payload_bytes: usize,
    check_liveness_at: u64,
    /// This incarnation started without stored state.
    started_empty: bool,
    /// This replica is an initial voter of a new group, and has not seen the first op commit.
    pub(super) awaits_first_commit: bool,
}

impl Peers {
    pub fn new(ctx: &Context, started_empty: bool) -> Self {
        Self {
            started_empty,
            awaits_first_commit: started_empty && ctx.config.votes(ctx.config.me),
            me: ctx.config.me,
            records: (0..ctx.config.member_count()).map(|index| Peer::new(ctx, index)).collect(),
            unlisted: Peer::new(ctx, usize::MAX),
            standard_payload_bytes: ctx.config.payload_bytes_max,
            check_liveness_at: ctx.now,
        }
    }

    pub fn add(&mut self, ctx: &Context) {
        self.records.push(Peer::new(ctx, self.records.len()));
    }

    /// The only place where a member's incarnation changes. Nothing that the previous one said or did counts afterwards. With 0, no
    /// incarnation counts until the next handshake.
    fn set_incarnation(&mut self, ctx: &mut Context, state: &State, member: ReplicaId, incarnation: u32) {
        let peer = &mut self[member];
        peer.renew_challenge();
        ctx.admitted =
            if incarnation == 0 { ctx.admitted.without(member) } else { ctx.admitted.with(member) };
        let next = std::mem::take(peer.reports(incarnation));
        peer.candidate = std::mem::replace(&mut peer.admitted, next);
        let activity = Activity::new(ctx, peer.activity.heard_at, state.last_op());
        let previous = std::mem::replace(&mut peer.activity, activity);
        if state.is_leader() {
            peer.activity.progress.inherit(previous.progress, state.last_op());
            if incarnation != 0 {
                peer.activity.progress.start(ctx, state.last_op());
            }
        }
        ctx.push(Action::ExpectIncarnation { peer: member, incarnation });
    }

    /// Cuts off the members that the log has removed (M9).
    pub fn drop_removed(&mut self, ctx: &mut Context, state: &State) {
        ctx.removed = state.meta().addresses.removed().without(self.me);
        for member in self.others().intersection(ctx.removed).iter() {
            self.set_incarnation(ctx, state, member, 0);
            self[member] = Peer::new(ctx, member.index());
            ctx.report(ReplicaEvent::Removed { member });
        }
    }

    /// Whether the ID is assigned, even if its member was removed.
    pub fn contains(&self, member: ReplicaId) -> bool {
        member.index() < self.records.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, &Peer)> {
        (0..).map(ReplicaId).zip(&self.records).filter(|(_, peer)| !peer.is_removed)
    }

    pub fn activities(&mut self) -> impl Iterator<Item = &mut Activity> {
        self.records.iter_mut().map(|peer| &mut peer.activity)
    }

    /// The members that satisfy `predicate`, including this replica.
    pub fn matching(&self, predicate: impl Fn(&Peer) -> bool) -> ReplicaSet {
        self.iter().filter_map(|(id, peer)| predicate(peer).then_some(id)).collect()
    }

    /// All members except this replica.
    pub fn others(&self) -> ReplicaSet {
        self.matching(|_| true).without(self.me)
    }

    /// Call when the role has changed. A new leader gives every peer a full timeout to respond.
    pub fn reset_activity(&mut self, ctx: &Context, state: &State) {
        for (index, peer) in self.records.iter_mut().enumerate() {
            peer.admission.held = peer.admission.held.max(peer.activity.progress.acked().min(state.commit()));
            peer.activity = Activity::new(ctx, ctx.now, state.last_op());
            if state.is_leader() && peer.is_admitted() && index != self.me.index() {
                peer.activity.progress.start(ctx, state.last_op());
            }
        }
    }

    /// The members that sent a pre-vote within the last leader timeout.
    pub fn suspecting(&self, ctx: &Context) -> ReplicaSet {
        self.matching(|peer| ctx.is_within(peer.activity.suspected_at, ctx.config.leader_timeout_ns))
    }

    /// At the leader: the members that it has heard recently, and itself.
    pub fn responsive(&self, ctx: &Context) -> ReplicaSet {
        let is_recent = |peer: &Peer| ctx.is_within(peer.activity.heard_at, ctx.config.step_down_ns);
        self.matching(|peer| peer.is_admitted() && is_recent(peer)).with(self.me)
    }

    /// The last op that a member has acknowledged to this leader; 0 in other roles.
    pub fn acked(&self, member: ReplicaId) -> OpNumber {
        self[member].activity.progress.acked()
    }

    /// The last op that this leader knows to be stored by the current incarnation of `member`.
    pub fn confirmed(&self, state: &State, member: ReplicaId) -> OpNumber {
        if member == self.me && state.is_leader() {
            state.stored_op()
        } else {
            self[member].activity.progress.confirmed()
        }
    }

    /// When this leader last heard a quorum; never outdated if it is the only voter.
    pub fn quorum_heard_at(&self, voters: Voters) -> u64 {
        self.quorum_value(voters, |peer| peer.activity.heard_at).unwrap_or(NEVER)
    }

    /// The highest value that enough voters reach to form a quorum with this one; `None` if it is the only voter.
    pub fn quorum_value(&self, voters: Voters, value: impl Fn(&Peer) -> u64) -> Option<u64> {
        let mut values: Vec<u64> =
            voters.voters().without(self.me).iter().map(|id| value(&self[id])).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(voters.quorum().checked_sub(2)?).copied()
    }
}

impl Index<ReplicaId> for Peers {
    type Output = Peer;

    fn index(&self, member: ReplicaId) -> &Peer {
        self.records.get(member.index()).unwrap_or(&self.unlisted)
    }
}

impl IndexMut<ReplicaId> for Peers {
    fn index_mut(&mut self, member: ReplicaId) -> &mut Peer {
        &mut self.records[member.index()]
    }
}
