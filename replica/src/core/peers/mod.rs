//! The peer table: one record per member, including this replica.
//!
//! The parts of a record have different lifetimes. The admission and liveness state last as long as this
//! replica runs. An [`Incarnation`] lasts until the member restarts. [`Activity`] is reset when the member
//! restarts or this replica changes its role.

mod handshake;
mod info;
mod liveness;
mod progress;

use std::ops::{Index, IndexMut};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::action::Action;
use super::context::{Context, NEVER};
use super::events::ReplicaEvent;
use super::state::State;
use crate::wire::history::Position;
use crate::wire::identity::KnownStart;
use crate::wire::peer::{ViewStart, Vote};
use crate::wire::voters::Voters;
pub(crate) use handshake::Handshake;
pub(crate) use info::UNBOUNDED;
pub(super) use progress::WINDOW_DATAGRAMS_MIN;
pub(crate) use progress::{Missing, Progress, resend};

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    admission: handshake::Admission,
    liveness: liveness::Liveness,
    is_removed: bool,
    /// The incarnation that passed the handshake. Its number is 0 if none has.
    admitted: Incarnation,
    /// The incarnation whose handshake is in progress. What it has reported takes effect once it is admitted.
    candidate: Incarnation,
    pub activity: Activity,
}

/// What one incarnation of a member has reported.
#[derive(Clone, Debug, Default)]
struct Incarnation {
    number: u32,
    /// The random ID of the process.
    start_id: u64,
    /// The storage ID and start record of a provisionally admitted incarnation, which are not persisted yet.
    provisional: Option<(u32, KnownStart)>,
    /// The peer's view when its commit history was last compared with ours.
    checked_view: Option<View>,
    /// The cluster ID that it has announced, or 0.
    cluster_id: u64,
    capabilities: info::Capabilities,
    host: info::Host,
    /// When the peer last reported an apply backlog, and its estimate of the time to apply it.
    apply_delay: (u64, u64),
    /// When the peer last announced that its state is known to differ.
    differed_at: Option<u64>,
    sync_report: SyncReport,
}

/// What a member in `process` mode has reported about its syncs.
#[derive(Copy, Clone, Debug, Default)]
pub(crate) struct SyncReport {
    /// The member's view, and its last synced op.
    pub synced: Position,
    pub received_at: Option<u64>,
}

/// What a peer has done since this replica took its current role.
#[derive(Clone, Debug)]
pub(crate) struct Activity {
    /// When the peer last sent a pre-vote.
    pub suspected_at: u64,
    /// When the peer last reported that it is waiting for the current view to start.
    pub waiting_at: u64,
    /// When the peer last reported that it waits for its disk (D33).
    pub syncing_at: u64,
    pub vote: Option<(Vote, Voters)>,
    pub recovery_response: Option<(View, Option<ViewStart>)>,
    /// The peer is recovering, and may copy the log that this replica has reported to it (D20).
    pub may_copy_log: bool,
    /// The op of the record with which the peer will compare its replay, or 0 (H2).
    pub expected_op: OpNumber,
    /// When the leader last received a packet from the peer that was not a replay.
    pub heard_at: u64,
    pub progress: Progress,
}

impl Activity {
    fn new(ctx: &Context, heard_at: u64, last_op: OpNumber) -> Self {
        let progress = Progress::new(&ctx.config, last_op);
        Self {
            suspected_at: NEVER,
            waiting_at: NEVER,
            syncing_at: NEVER,
            vote: None,
            recovery_response: None,
            may_copy_log: false,
            expected_op: OpNumber(0),
            heard_at,
            progress,
        }
    }
}

impl Peer {
    fn new(ctx: &Context, index: usize) -> Self {
        let mut peer = Self {
            admission: handshake::Admission::new(
                ctx.config.peer_storage_ids.get(index).copied().unwrap_or(0),
            ),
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

    /// Returns the admitted incarnation. Messages from other incarnations are ignored.
    pub(crate) fn incarnation(&self) -> Option<u32> {
        self.is_admitted().then_some(self.admitted.number)
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.admitted.number != 0
    }

    pub(crate) fn sync_report(&self) -> &SyncReport {
        &self.admitted.sync_report
    }

    pub(crate) fn sync_report_mut(&mut self) -> &mut SyncReport {
        &mut self.admitted.sync_report
    }

    pub(crate) fn set_apply_delay(&mut self, now: u64, delay_ns: u64) {
        self.admitted.apply_delay = (now, delay_ns);
    }

    /// Returns how long the peer needs to apply its committed ops. An old report counts as 0, because a busy
    /// member keeps reporting.
    pub(crate) fn apply_delay_ns(&self, ctx: &Context) -> u64 {
        let (reported_at, delay_ns) = self.admitted.apply_delay;
        if ctx.is_within(reported_at, ctx.config.leader_timeout_ns) { delay_ns } else { 0 }
    }

    pub(crate) fn is_backlogged(&self, ctx: &Context) -> bool {
        self.apply_delay_ns(ctx) > ctx.config.leader_timeout_ns
    }

    /// Whether the peer is waiting for a slow disk. An old report has expired, because such a member repeats it.
    pub(crate) fn is_syncing(&self, ctx: &Context) -> bool {
        ctx.is_within(self.activity.syncing_at, ctx.config.leader_timeout_ns)
    }

    pub(crate) fn on_state_differs(&mut self, now: u64) {
        self.admitted.differed_at = Some(now);
    }

    /// Whether the peer's state is known to differ (H1). An old announcement has expired, because such a member repeats it.
    pub(crate) fn state_differs(&self, ctx: &Context) -> bool {
        self.admitted.differed_at.is_some_and(|at| ctx.is_within(at, ctx.config.leader_timeout_ns))
    }

    /// Returns the record of an incarnation. An unknown incarnation becomes the new candidate.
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
pub(crate) struct Peers {
    me: ReplicaId,
    records: Vec<Peer>,
    /// A placeholder record for voters that appear in the log but not yet in the configuration.
    unlisted: Peer,
    /// The payload size of a standard, non-jumbo frame.
    standard_payload_bytes: usize,
    check_liveness_at: u64,
    /// Whether this incarnation started without stored state.
    started_empty: bool,
}

impl Peers {
    pub(crate) fn new(ctx: &Context, started_empty: bool) -> Self {
        Self {
            started_empty,
            me: ctx.config.me,
            records: (0..ctx.config.member_count()).map(|index| Peer::new(ctx, index)).collect(),
            unlisted: Peer::new(ctx, usize::MAX),
            standard_payload_bytes: ctx.config.payload_bytes_max,
            check_liveness_at: ctx.now,
        }
    }

    pub(crate) fn add(&mut self, ctx: &Context) {
        self.records.push(Peer::new(ctx, self.records.len()));
    }

    /// Changes a member's admitted incarnation; no other code does. The votes, acks and reports of the
    /// previous incarnation no longer count. With 0, no incarnation is admitted until the next handshake.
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

    /// Disconnects the members whose removal is recorded in the log (M9).
    pub(crate) fn drop_removed(&mut self, ctx: &mut Context, state: &State) {
        ctx.removed = state.meta().addresses.removed().without(self.me);
        for member in self.others().intersection(ctx.removed).iter() {
            self.set_incarnation(ctx, state, member, 0);
            self[member] = Peer::new(ctx, member.index());
            ctx.report(ReplicaEvent::Removed { member });
        }
    }

    /// Whether the ID is assigned, even if its member was removed.
    pub(crate) fn contains(&self, member: ReplicaId) -> bool {
        member.index() < self.records.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ReplicaId, &Peer)> {
        (0..).map(ReplicaId).zip(&self.records).filter(|(_, peer)| !peer.is_removed)
    }

    pub(crate) fn activities(&mut self) -> impl Iterator<Item = &mut Activity> {
        self.records.iter_mut().map(|peer| &mut peer.activity)
    }

    /// The members that satisfy `predicate`, including this replica.
    pub(crate) fn matching(&self, predicate: impl Fn(&Peer) -> bool) -> ReplicaSet {
        self.iter().filter_map(|(id, peer)| predicate(peer).then_some(id)).collect()
    }

    /// All members except this replica.
    pub(crate) fn others(&self) -> ReplicaSet {
        self.matching(|_| true).without(self.me)
    }

    /// Resets every peer's activity after a role change. A new leader gives each peer a full timeout to respond.
    pub(crate) fn reset_activity(&mut self, ctx: &Context, state: &State) {
        for (index, peer) in self.records.iter_mut().enumerate() {
            peer.admission.known_acked =
                peer.admission.known_acked.max(peer.activity.progress.acked().min(state.commit()));
            peer.activity = Activity::new(ctx, ctx.now, state.last_op());
            if state.is_leader() && peer.is_admitted() && index != self.me.index() {
                peer.activity.progress.start(ctx, state.last_op());
            }
        }
    }

    /// The members that sent a pre-vote within the last leader timeout.
    pub(crate) fn suspecting(&self, ctx: &Context) -> ReplicaSet {
        self.matching(|peer| ctx.is_within(peer.activity.suspected_at, ctx.config.leader_timeout_ns))
    }

    /// Returns this leader and the members that it has recently heard from.
    pub(crate) fn responsive(&self, ctx: &Context) -> ReplicaSet {
        let is_recent = |peer: &Peer| ctx.is_within(peer.activity.heard_at, ctx.config.step_down_ns);
        self.matching(|peer| peer.is_admitted() && is_recent(peer)).with(self.me)
    }

    /// The last op that a member has acknowledged to this leader; 0 in other roles.
    pub(crate) fn acked(&self, member: ReplicaId) -> OpNumber {
        self[member].activity.progress.acked()
    }

    /// The last op that this leader knows to be stored by the current incarnation of `member`.
    pub(crate) fn confirmed(&self, state: &State, member: ReplicaId) -> OpNumber {
        if member == self.me && state.is_leader() {
            state.stored_op()
        } else {
            self[member].activity.progress.confirmed()
        }
    }

    /// The last op that this leader knows to be synced by `member`.
    pub(crate) fn synced(&self, state: &State, member: ReplicaId) -> OpNumber {
        let reported = self[member].sync_report().synced;
        match state.syncs_in_background() {
            false => self.confirmed(state, member),
            true if member == self.me => state.synced_op(),
            true if reported.view == state.view() => reported.op,
            true => OpNumber(0),
        }
    }

    /// The last op that this leader and a quorum of the latest voters have synced.
    pub(crate) fn quorum_synced(&self, state: &State) -> OpNumber {
        let voters = state.voters();
        let mut ops: Vec<_> = voters.voters().iter().map(|voter| self.synced(state, voter)).collect();
        ops.sort_unstable();
        ops[ops.len() - voters.quorum()].min(state.synced_op())
    }

    /// Returns when this leader last heard from a quorum, or the maximum time if it is the only voter.
    pub(crate) fn quorum_heard_at(&self, voters: Voters) -> u64 {
        self.quorum_value(voters, |peer| peer.activity.heard_at).unwrap_or(NEVER)
    }

    /// Returns the highest `v` such that the voters whose `value` is at least `v` form a quorum together with
    /// this replica. Returns `None` if this replica is the only voter.
    pub(crate) fn quorum_value(&self, voters: Voters, value: impl Fn(&Peer) -> u64) -> Option<u64> {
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
