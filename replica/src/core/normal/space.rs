//! Refuses new data before the volumes of a quorum are full (D28).
//!
//! A member whose volume is nearly full reports its room to all members after each probe. Between two reports,
//! each member subtracts what it has logged itself, because all of them store the same batches.

use electrode::abi::MEMBERS_MAX;
use electrode::types::ReplicaId;

use crate::core::plant::PlantedBug;
use crate::core::{Context, Replica};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;

/// A member with more room reports nothing, because no group logs this much between two probes.
const AMPLE_BYTES: u64 = 4 << 30;
/// A report is valid for this many seconds. The next few may be lost or overtaken, or wait for a slow probe.
const REPORT_SECONDS: u64 = 8;
/// An upper bound for the space that a batch needs beside its payload.
const RECORD_BYTES: u64 = 64;

#[derive(Copy, Clone, Debug, Default)]
struct Report {
    /// The value of [`Space::logged`] at which the member has no room left.
    full_at: u64,
    expires_at: u64,
}

#[derive(Debug, Default)]
pub struct Space {
    /// The bytes that this process has logged.
    logged: u64,
    reports: [Report; MEMBERS_MAX],
    last_expiry: u64,
    /// When the operator may next be told about refused writes.
    warn_at: u64,
}

impl Space {
    pub(super) fn on_logged(&mut self, payload_bytes: usize) {
        self.logged += payload_bytes as u64 + RECORD_BYTES;
    }

    pub fn on_report(&mut self, ctx: &Context, member: ReplicaId, bytes: u64) {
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
    /// Records how many bytes of commands this member can still store, and tells its peers if that matters.
    pub(crate) fn set_room(&mut self, bytes: u64) {
        if bytes < AMPLE_BYTES || self.room().is_some() {
            self.ctx.broadcast(&PeerMessage::Room { bytes });
        }
        self.space.on_report(&self.ctx, self.ctx.config.me, bytes);
    }

    /// Returns what is left of this member's room, unless it is ample.
    pub(crate) fn room(&self) -> Option<u64> {
        self.space.room(&self.ctx, self.ctx.config.me)
    }

    /// Returns whether a quorum could store `command` after the queued ops, or whether none is there to store anything.
    #[inline]
    pub(super) fn quorum_has_room(&self, command: &[u8]) -> bool {
        let Self { ctx, space, peers, .. } = self;
        // Planted bug O20: the leader logs new data although no quorum has room.
        if ctx.now >= space.last_expiry || ctx.planted(PlantedBug::O20) {
            return true;
        }
        let needed = (self.pipeline.queued_bytes() + command.len()) as u64;
        let running = peers.matching(|peer| !peer.is_unreachable()).with(ctx.config.me);
        let has_room = |member: &ReplicaId| space.room(ctx, *member).is_none_or(|room| room >= needed);
        let voters = self.state.voters();
        voters.is_quorum(running.iter().filter(has_room).collect()) || !voters.is_quorum(running)
    }

    /// Returns whether this member leads, and lacks the room for even the shortest command.
    pub(crate) fn refuses_new_data(&self) -> bool {
        self.state.is_leader() && !self.quorum_has_room(&[0])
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
