//! Refuses new data before the volumes of a quorum are full, and appends nothing once its own is (D28).
//!
//! A member whose volume is nearly full reports its room to all members after each probe. Between two reports,
//! each member subtracts what it has logged itself, because all of them store the same batches.

use std::fmt::Debug;
use std::sync::Arc;

use electrode::MEMBERS_MAX;
use electrode::types::ReplicaId;

use crate::core::log::LogEntry;
use crate::core::plant::PlantedBug;
use crate::core::{Context, Intent, Replica, Role, ViewChangeReason};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;

/// A member with more room reports nothing, because no group logs this much between two probes.
const AMPLE_BYTES: u64 = 4 << 30;
/// A report is valid for this many seconds. The next few may be lost or overtaken, or wait for a slow probe.
const REPORT_SECONDS: u64 = 8;
/// An upper bound for the space that a batch needs beside its payload.
const RECORD_BYTES: u64 = 64;
/// This exceeds the largest command by what the leader may have queued before it.
const LARGE_COMMAND_BYTES: usize = 4 << 20;
/// The pause after a state transfer that did not fit starts at one second, and doubles this many times.
const TRANSFER_DOUBLINGS_MAX: u32 = 4;

/// The storage's space for a fetched log.
pub(crate) trait LogClaim: Debug + Send + Sync {
    /// Returns whether the storage now holds the space for records of this size.
    fn claim(&self, bytes: u64) -> bool;
}

/// What the driver knows about this member's volume.
#[derive(Copy, Clone, Debug, Default)]
pub(crate) struct SpaceStatus {
    /// A new estimate of how many bytes of commands this member can still store.
    pub room: Option<u64>,
    /// Whether the log can allocate no further space.
    pub is_log_low: bool,
    /// Whether its space suffices only for the writes in flight.
    pub is_log_full: bool,
    /// Whether files in use are deleted or replaced. The member then promises nothing about its log (D27).
    pub has_unlinked_files: bool,
}

#[derive(Copy, Clone, Debug, Default)]
struct Report {
    /// The value of [`Space::logged`] at which the member has no room left.
    full_at: u64,
    expires_at: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Space {
    /// The bytes that this process has logged.
    logged: u64,
    reports: [Report; MEMBERS_MAX],
    last_expiry: u64,
    /// When the operator may next be told about refused writes.
    warn_at: u64,
    is_log_full: bool,
    /// Whether this member's log uses up the space that it has allocated, and until when that is known of the others.
    is_log_low: bool,
    low_until: [u64; MEMBERS_MAX],
    /// A replica without this stores any log.
    log_claim: Option<Arc<dyn LogClaim>>,
    /// The number of consecutive state transfers that did not fit, and when the next may begin.
    transfer_overflows: u32,
    transfer_at: u64,
    /// Whether the last of those had a snapshot.
    was_snapshot: bool,
}

impl Space {
    pub(super) fn on_logged(&mut self, payload_bytes: usize) {
        self.logged += payload_bytes as u64 + RECORD_BYTES;
        // A member that appends needs no state transfer.
        self.on_transfer_stored();
    }

    pub(crate) fn on_transfer_stored(&mut self) {
        (self.transfer_overflows, self.transfer_at) = (0, 0);
    }

    pub(crate) fn on_transfer_overflow(&mut self, ctx: &Context, was_snapshot: bool) {
        self.was_snapshot = was_snapshot;
        self.transfer_at =
            ctx.now + (ctx.config.second_ns() << self.transfer_overflows.min(TRANSFER_DOUBLINGS_MAX));
        self.transfer_overflows = self.transfer_overflows.saturating_add(1);
    }

    /// Returns how much of the missed log this member fetches before it asks for a snapshot instead.
    pub(crate) fn fetched_log_bytes_max(&self, ctx: &Context) -> u64 {
        match (self.transfer_overflows, self.room(ctx, ctx.config.me)) {
            _ if ctx.planted(PlantedBug::FetchesLogThatDoesNotFit) => u64::MAX,
            // The room is half of what the next snapshot would leave. Without any, a log is more likely to fit than a snapshot.
            (0, room) => room.filter(|bytes| *bytes > 0).map_or(u64::MAX, |bytes| 2 * bytes),
            // The estimate was wrong, so the attempts alternate.
            _ if self.was_snapshot => u64::MAX,
            _ => 0,
        }
    }

    pub(crate) fn is_log_full(&self) -> bool {
        self.is_log_full
    }

    pub(crate) fn is_log_low(&self) -> bool {
        self.is_log_low
    }

    pub(crate) fn on_log_low(&mut self, ctx: &Context, member: ReplicaId, is_low: bool) {
        self.low_until[member.index()] =
            if is_low { ctx.now + REPORT_SECONDS * ctx.config.second_ns() } else { 0 };
    }

    /// Returns whether a message would lead to writes for which there is no space. Ignoring it is as safe as losing it.
    pub(crate) fn ignores(&self, ctx: &Context, message: &PeerMessage) -> bool {
        use PeerMessage::*;
        match message {
            PreVote { .. } | StartViewChange { .. } | DoViewChangeWithVoters { .. } | StartView { .. } => {
                self.is_log_full
            }
            NewState { .. } | StateGone { .. } | RecoveryResponse { .. } => {
                self.is_log_full || ctx.now < self.transfer_at
            }
            _ => false,
        }
    }

    pub(crate) fn on_report(&mut self, ctx: &Context, member: ReplicaId, bytes: u64) {
        let expires_at =
            if bytes < AMPLE_BYTES { ctx.now + REPORT_SECONDS * ctx.config.second_ns() } else { 0 };
        self.reports[member.index()] = Report { full_at: self.logged.saturating_add(bytes), expires_at };
        self.last_expiry = self.last_expiry.max(expires_at);
    }

    /// Returns a member's remaining room, unless it is ample.
    fn room(&self, ctx: &Context, member: ReplicaId) -> Option<u64> {
        let report = self.reports[member.index()];
        (ctx.now < report.expires_at).then(|| report.full_at.saturating_sub(self.logged))
    }
}

impl<M: StateMachine> Replica<M> {
    /// Records the state of the volume, and tells the peers what matters to them. While its log is full, this member leaves
    /// normal operation. It rejoins as it would after a restart.
    pub(crate) fn on_space_status(&mut self, status: SpaceStatus) {
        let is_low = status.is_log_low || status.is_log_full;
        if std::mem::replace(&mut self.space.is_log_low, is_low) != is_low || is_low && status.room.is_some()
        {
            self.ctx.broadcast(&PeerMessage::LogLow { is_low });
        }
        if let Some(bytes) = status.room {
            if bytes < AMPLE_BYTES || self.room().is_some() {
                self.ctx.broadcast(&PeerMessage::Room { bytes });
            }
            self.space.on_report(&self.ctx, self.ctx.config.me, bytes);
        }
        self.set_unlinked_files(status.has_unlinked_files);
        self.space.is_log_full =
            status.is_log_full && !self.ctx.planted(PlantedBug::AppendBeyondAllocatedLog);
        match self.state.role() {
            _ if !self.space.is_log_full => {}
            Role::Leader => self.change_view_to(self.state.next_view(), ViewChangeReason::Handover),
            Role::Follower => self.freeze_for(Intent::StopFollowing),
            _ => {}
        }
    }

    pub(crate) fn set_log_claim(&mut self, claim: Arc<dyn LogClaim>) {
        self.space.log_claim = Some(claim);
    }

    /// Returns whether the storage holds the space for these fetched batches.
    pub(in crate::core) fn claim_space(&mut self, entries: &[LogEntry], has_snapshot: bool) -> bool {
        if self.space.is_log_full {
            return false;
        }
        let bytes = entries.iter().map(|entry| entry.payload.len() as u64 + RECORD_BYTES).sum();
        let fits = self.space.log_claim.as_ref().is_none_or(|log| log.claim(bytes));
        if !fits {
            self.space.on_transfer_overflow(&self.ctx, has_snapshot);
        }
        fits
    }

    /// Returns for what this member lacks the space, if that keeps it from acknowledging.
    pub(crate) fn lacks_space_for(&self) -> Option<&'static str> {
        let transfer = (self.space.transfer_overflows > 0).then_some("the state that it has to fetch");
        self.space.is_log_full.then_some("its log").or(transfer)
    }

    /// Returns how many bytes this process has logged.
    pub(crate) fn logged_bytes(&self) -> u64 {
        self.space.logged
    }

    /// Returns what is left of this member's room, unless it is ample.
    fn room(&self) -> Option<u64> {
        self.space.room(&self.ctx, self.ctx.config.me)
    }

    /// Returns whether a quorum could store a command after the queued ops, or whether none is there to store anything.
    #[inline]
    pub(super) fn quorum_has_room(&self, command_bytes: usize) -> bool {
        let Self { ctx, space, .. } = self;
        if ctx.now >= space.last_expiry || ctx.planted(PlantedBug::WritesWithoutRoom) {
            return true;
        }
        let needed = (self.pipeline.queued_bytes() + command_bytes) as u64;
        self.holds_for_quorum(|member| space.room(ctx, *member).is_none_or(|room| room >= needed))
    }

    /// Returns whether a quorum's logs can still grow. Otherwise their rest is kept for reads, deletions and elections.
    pub(super) fn quorum_has_log_space(&self) -> bool {
        let Self { ctx, space, .. } = self;
        let is_low = |member: &ReplicaId| match *member == ctx.config.me {
            true => space.is_log_low,
            false => ctx.now < space.low_until[member.index()],
        };
        self.holds_for_quorum(|member| !is_low(member)) || ctx.planted(PlantedBug::CancellationsUseUpLog)
    }

    /// Returns whether a condition holds for a quorum of the running voters, or whether too few are running to tell.
    fn holds_for_quorum(&self, condition: impl Fn(&ReplicaId) -> bool) -> bool {
        let running = self.peers.matching(|peer| !peer.is_unreachable()).with(self.ctx.config.me);
        let voters = self.state.voters();
        voters.is_quorum(running.iter().filter(condition).collect()) || !voters.is_quorum(running)
    }

    /// Returns whether this member leads, and lacks the room for even the shortest command.
    pub(crate) fn refuses_new_data(&self) -> bool {
        self.state.is_leader() && !self.quorum_has_room(1)
    }

    /// Returns whether the volumes explain a refusal, as far as this member knows: no quorum has room for a large command.
    pub(crate) fn has_full_volumes(&self) -> bool {
        !self.quorum_has_room(LARGE_COMMAND_BYTES)
    }

    /// Tells the operator, at most once a minute, why writes are refused.
    pub(super) fn warn_of_full_volumes(&mut self) {
        if self.ctx.now >= self.space.warn_at {
            self.space.warn_at = self.ctx.now + 60 * self.ctx.config.second_ns();
            self.ctx.failure = Some(
                "no quorum of voters has room on its volumes, so writes that could grow the state are refused. \
                 Delete data, or enlarge the volumes"
                    .into(),
            );
        }
    }
}
