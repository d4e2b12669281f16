//! Decides when a member in `process` mode syncs its log, and whether its acks wait for that (D19).
//!
//! A member acknowledges early only until a deadline. The leader keeps extending its own deadline and those of
//! its followers while the group is busy and healthy. Any failure or pause therefore makes all members fall back
//! to acks after the sync, without a further message.

mod auto_recovery;
mod waiters;

use std::time::{Duration, Instant};

use electrode::types::{OpNumber, ReplicaId};

use super::plant::PlantedBug;
use super::{Context, NEVER, Peers, Replica, State};
use crate::machine::StateMachine;
use crate::wire::history::Position;
use crate::wire::peer::PeerMessage;

/// How long a leader's writes wait for a sync. Its log holds every commit, so followers can sync less often.
const LEADER_SYNC_DELAY: Duration = Duration::from_millis(10);
/// A group is idle after two leader timeouts without a request, and at the latest after this time.
const IDLE_NS_MAX: u64 = 600_000_000;
/// An idle group becomes busy with this many batches. Occasional writes are thus always synced.
const BUSY_BATCHES: u32 = 3;
/// How often a busy leader polls its followers per leader timeout.
const POLLS_PER_TIMEOUT: u64 = 6;

/// When a storage in `process` mode syncs its log.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncPolicy {
    /// Whether the replica acknowledges only synced ops.
    pub acks_after_sync: bool,
    /// The longest time that a write waits for its sync to start. The loss window also limits it.
    pub delay: Duration,
}

impl Default for SyncPolicy {
    fn default() -> Self {
        Self { acks_after_sync: false, delay: Duration::MAX }
    }
}

/// The state of the background sync in `process` mode.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncStatus {
    /// The last synced op.
    pub synced: OpNumber,
    /// The op of the snapshot that the synced log refers to.
    pub snapshot: OpNumber,
    /// Whether the replica may acknowledge ops that are not synced.
    pub acks_early: bool,
    /// Whether the disk records that every acknowledged op is synced. While the policy changes, neither this
    /// nor `acks_early` holds.
    pub is_power_safe: bool,
    /// When the oldest unsynced op was written.
    pub unsynced_since: Option<Instant>,
    /// Whether files in use were deleted, so that the replica acknowledges nothing (D27).
    pub(crate) has_unlinked_files: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Syncs {
    /// The settings `adaptive_sync` and `auto_recover`.
    is_adaptive: bool,
    auto_recovers: bool,
    is_power_safe: bool,
    pub(super) has_unlinked_files: bool,
    /// This member acknowledges early until then. The deadline outlasts a view, so a leadership transfer needs no switch.
    early_until: u64,
    /// The batches with requests since the group was last idle, and when it becomes idle.
    batches: u32,
    idle_at: u64,
    /// The last op whose sync somebody waits for.
    wanted: OpNumber,
    /// When the leader next polls its followers.
    poll_at: Option<u64>,
    waiters: waiters::Waiters,
    recovery: Option<auto_recovery::AutoRecovery>,
    /// The ID of the last timeline that this process entered through an automatic recovery, and when it did.
    auto_recovered: Option<(u64, u64)>,
}

impl Syncs {
    /// Discards the state of the previous role.
    pub(crate) fn reset(&mut self) {
        (self.wanted, self.poll_at, self.waiters) = Default::default();
    }

    pub(crate) fn deadline(&self, ctx: &Context) -> u64 {
        let switch_at = Some(self.early_until).filter(|until| *until > ctx.now);
        let recovery_at = self.recovery.as_ref().map(|recovery| recovery.send_at);
        switch_at.unwrap_or(NEVER).min(self.poll_at.unwrap_or(NEVER)).min(recovery_at.unwrap_or(NEVER))
    }

    /// Records that the leader has sent a batch of writes.
    pub(crate) fn on_load(&mut self, ctx: &Context) {
        if self.is_adaptive {
            self.batches = if ctx.now < self.idle_at { BUSY_BATCHES.min(self.batches + 1) } else { 1 };
            self.idle_at = ctx.now + IDLE_NS_MAX.min(2 * ctx.config.leader_timeout_ns);
            if self.is_busy(ctx) {
                self.poll_at.get_or_insert(ctx.now);
            }
        }
    }

    fn is_busy(&self, ctx: &Context) -> bool {
        self.batches == BUSY_BATCHES && ctx.now < self.idle_at
    }

    /// Makes this leader and its followers sync the ops up to `op` without delay.
    pub(crate) fn request(&mut self, ctx: &mut Context, state: &State, peers: &Peers, op: OpNumber) {
        if op > self.wanted && state.syncs_in_background() {
            self.wanted = op;
            self.poll_followers(ctx, state, peers);
        }
    }

    /// Sends the wanted op and the deadline for early acks, and schedules the next poll if there is a reason for one.
    fn poll_followers(&mut self, ctx: &mut Context, state: &State, peers: &Peers) {
        self.poll_at = None;
        if !state.syncs_in_background() {
            return;
        }
        self.extend_early_acks(ctx, state, peers);
        let early_ns = self.early_until.saturating_sub(ctx.now);
        ctx.broadcast(&PeerMessage::Sync { view: state.view(), op: self.wanted, early_ns });
        let interval = ctx.config.leader_timeout_ns.min(IDLE_NS_MAX) / POLLS_PER_TIMEOUT;
        self.poll_at = match peers.quorum_synced(state) < self.wanted {
            true => Some(ctx.now + interval.min(ctx.config.resend_ns)),
            false => self.is_busy(ctx).then_some(ctx.now + interval),
        };
    }

    /// Extends the leader's deadline for as long as the group stays busy, and no voter has failed or a quorum
    /// would outlast one more failure.
    fn extend_early_acks(&mut self, ctx: &Context, state: &State, peers: &Peers) {
        let (voters, timeout) = (state.voters(), ctx.config.leader_timeout_ns);
        // The pause after a missed deadline keeps an unreliable voter from causing constant switches.
        let pause = self.early_until..self.early_until + timeout.min(IDLE_NS_MAX);
        if !self.is_busy(ctx) || self.early_until > 0 && pause.contains(&ctx.now) {
            return;
        }
        let intact_until = |voter| match voter == ctx.config.me {
            true => NEVER,
            false => peers[voter].sync_report().received_at.map_or(0, |at| at + timeout),
        };
        let mut deadlines: Vec<_> = voters.voters().iter().map(intact_until).collect();
        deadlines.sort_unstable();
        let until = deadlines[voters.size().saturating_sub(voters.quorum() + 1)].min(self.idle_at);
        if until > ctx.now {
            self.early_until = self.early_until.max(until);
        }
    }

    /// Handles the leader's poll at a follower.
    pub(crate) fn on_request(&mut self, ctx: &mut Context, state: &State, op: OpNumber, early_ns: u64) {
        self.wanted = self.wanted.max(op);
        if early_ns > 0 {
            self.early_until = self.early_until.max(ctx.now + early_ns.min(IDLE_NS_MAX));
        }
        // The leader takes a report as a sign that this member holds the log.
        if !self.has_unlinked_files {
            report(ctx, state);
        }
    }
}

fn report(ctx: &mut Context, state: &State) {
    ctx.send(state.leader(), PeerMessage::Synced { view: state.view(), op: state.synced_op() });
}

impl<M: StateMachine> Replica<M> {
    /// Applies the settings `adaptive_sync` and `auto_recover` of `process` mode. Both are off until this call.
    pub(crate) fn configure_syncs(&mut self, is_adaptive: bool, auto_recovers: bool) {
        (self.syncs.is_adaptive, self.syncs.auto_recovers) = (is_adaptive, auto_recovers);
    }

    fn adapts_syncs(&self) -> bool {
        self.syncs.is_adaptive && self.state.syncs_in_background()
    }

    /// Whether a member in `process` mode has fallen back to acknowledging only synced ops.
    pub(super) fn has_fallen_back(&self) -> bool {
        self.ctx.now >= self.syncs.early_until && self.adapts_syncs()
    }

    /// Whether a member with a log on disk acknowledges only synced ops now.
    pub(super) fn acks_after_sync(&self) -> bool {
        !self.state.syncs_in_background() || self.has_fallen_back()
    }

    /// Returns the policy that the driver should apply now.
    pub(crate) fn sync_policy(&self) -> SyncPolicy {
        let Self { state, syncs, .. } = self;
        // The kernel could acknowledge more than a log without further space holds (D28).
        let acks_after_sync = self.has_fallen_back() || self.space.is_log_low();
        // A state machine on disk applies only synced ops (D15).
        let is_on_disk = self.executor.waits_for_storage();
        let delays_clients = is_on_disk && (state.is_leader() || self.awaits_commit());
        let delay = if acks_after_sync || delays_clients || syncs.wanted > state.synced_op() {
            Duration::ZERO
        } else if is_on_disk || state.is_leader() && syncs.is_adaptive {
            LEADER_SYNC_DELAY
        } else {
            Duration::MAX
        };
        SyncPolicy { acks_after_sync, delay }
    }

    pub(super) fn set_unlinked_files(&mut self, are_unlinked: bool) {
        let were_unlinked = std::mem::replace(&mut self.syncs.has_unlinked_files, are_unlinked);
        if were_unlinked && !are_unlinked && self.state.is_leader() {
            self.commit_as_leader();
        }
    }

    /// Handles the progress of the background sync.
    pub(crate) fn on_sync_status(&mut self, status: SyncStatus) {
        let before = self.state.synced_op();
        self.state.mark_synced(status.synced);
        self.syncs.is_power_safe = status.is_power_safe;
        self.set_unlinked_files(status.has_unlinked_files);
        if before < self.state.synced_op().min(self.syncs.wanted) {
            if self.state.is_follower() {
                report(&mut self.ctx, &self.state);
            } else if self.state.is_leader() {
                self.commit_as_leader();
            }
        }
    }

    pub(super) fn on_peer_synced(&mut self, from: ReplicaId, op: OpNumber) {
        let Self { ctx, state, peers, syncs, .. } = self;
        let report = peers[from].sync_report_mut();
        report.synced = report.synced.max(Position { view: state.view(), op: op.min(state.last_op()) });
        report.received_at = Some(ctx.now);
        let was_early = ctx.now < syncs.early_until;
        syncs.extend_early_acks(ctx, state, peers);
        if !was_early && ctx.now < syncs.early_until {
            syncs.poll_followers(ctx, state, peers);
        }
        self.commit_as_leader();
    }

    /// Whether the log holds everything that this member has synced, and another power loss would take no
    /// acknowledged op (D20).
    pub(super) fn has_synced_log(&self) -> bool {
        let is_own = !self.state.meta().may_lack_synced_ops()
            || self.ctx.planted(PlantedBug::ReplacedLogCountsAsPowerLoss);
        is_own && self.syncs.is_power_safe && self.adapts_syncs()
    }

    pub(super) fn sync_tick(&mut self) {
        let Self { ctx, state, peers, syncs, .. } = self;
        if state.is_leader() && state.syncs_in_background() {
            // The polls may have ended before a follower restarted, which discards its report.
            if syncs.poll_at.map_or(peers.quorum_synced(state) < syncs.wanted, |at| ctx.now >= at) {
                syncs.poll_followers(ctx, state, peers);
            }
            // Commits no longer wait for syncs if the operator has abandoned a membership change.
            self.commit_as_leader();
        }
        self.auto_recovery_tick();
    }
}
