//! Moves work away from a member whose state machine hangs or fails locally, as with a broken disk.
//!
//! The member keeps running: if a request caused the failure, retries could otherwise stop every member in
//! turn. Instead, the member reports a long apply backlog for a while, so that it leads only if no healthy
//! voter can.

use electrode::types::OpNumber;

use crate::core::executor::{Read, ReadKind};
use crate::core::{Replica, ViewChangeReason};
use crate::machine::StateMachine;
use crate::wire::message::{ClientReply, ReplyStatus};

/// The maximum length of the error text sent to a client. It keeps the reply within three times the size of
/// any request, which limits amplification attacks.
const CAUSE_BYTES_MAX: usize = 160;

impl<M: StateMachine> Replica<M> {
    /// Takes the description of the latest failure, for the operator.
    #[inline]
    pub(crate) fn take_failure(&mut self) -> Option<String> {
        self.ctx.failure.take()
    }

    pub(crate) fn on_read_failed(&mut self, cause: &str) {
        self.ctx.failure = Some(format!("a read failed: {cause}. This replica leads only if no other can"));
        self.backlog.on_fault(&mut self.ctx, &self.state, &self.peers);
        self.try_step_down();
    }

    pub(super) fn deliver_failed_read(&mut self, read: &Read, cause: &str) {
        self.deferred.discard(read.caller);
        self.on_read_failed(cause);
        if read.kind != ReadKind::Leader || !self.state.is_leader() {
            return self.route(read.caller, &read.query, None, false);
        }
        let result =
            [ClientReply::READ_FAILED, &cause.as_bytes()[..cause.len().min(CAUSE_BYTES_MAX)]].concat();
        read.caller.reply(&mut self.ctx, &self.state, ReplyStatus::BadRequest, &result);
    }

    /// Handles a snapshot that the state machine failed to write. `stalled` is the snapshot's op if the
    /// driver aborted it for making no progress.
    pub(crate) fn on_snapshot_fault(&mut self, now: u64, stalled: Option<OpNumber>) {
        self.on_snapshot_failed(now);
        self.donor.abandon(stalled);
        self.backlog.on_fault(&mut self.ctx, &self.state, &self.peers);
        self.try_step_down();
    }

    /// Transfers leadership if a healthy voter is ready.
    pub(super) fn try_step_down(&mut self) {
        if let Some(view) = self.successor_view(None)
            && !self.peers[self.state.leader_of(view)].is_backlogged(&self.ctx)
        {
            self.ctx.counters.steps_down += 1;
            self.change_view_to(view, ViewChangeReason::Handover);
        }
    }
}
