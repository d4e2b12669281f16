//! A member's side of the operator's `recover` command, which restarts the group from its best log (D13).
//! Each such recovery begins a new timeline, as in PostgreSQL.

use electrode::types::{OpNumber, View};

use crate::core::{Action, Replica, ReplicaEvent, Role, ViewChangeReason};
use crate::machine::StateMachine;
use crate::wire::batch;
use crate::wire::history::Timeline;
use crate::wire::recovery::{RecoveryRequest, RecoveryStatus};

impl<M: StateMachine> Replica<M> {
    /// Handles a request from the recovery coordinator. The caller must execute the resulting actions before
    /// it sends the returned status.
    pub(crate) fn on_recovery_request(
        &mut self,
        request: RecoveryRequest,
        authorized: bool,
    ) -> RecoveryStatus {
        if let Some((start_id, timeline)) = request.resume
            && authorized
            && self.ctx.config.durable
            && start_id == self.ctx.start_id
        {
            self.resume_in(timeline);
        }
        let time_ms = |op| {
            let batch = self.state.log().get(op).and_then(|entry| batch::open(&entry.payload).ok());
            batch.map_or(self.executor.clock_ms(), |(time_ms, _)| time_ms)
        };
        let committed =
            self.state.history().committed_in(self.log_report().position()).max(self.state.commit());
        RecoveryStatus {
            nonce: request.nonce,
            authorized,
            is_durable: self.ctx.config.durable,
            was_rolled_back: self.state.meta().recovery_view(View(0)) > View(0),
            lacks_members: self.exchange.has_unlisted_members(&self.ctx),
            commit: self.state.commit(),
            last_op_time_ms: time_ms(self.state.last_op()),
            committed_time_ms: time_ms(committed),
            removed: self.addresses().removed_by(self.state.last_op()).mask(),
            identity: self.identity(),
        }
    }

    /// Resumes voting in a new timeline, even if the local log is incomplete. This is safe because no view of
    /// that timeline starts without the log that the coordinator chose.
    fn resume_in(&mut self, timeline: Timeline) {
        let (current, log) = (*self.state.meta().timeline, self.log_report());
        // The group may have resumed on its own since the coordinator made its plan.
        let is_outdated = log.last_op > OpNumber(0) && log.view > timeline.start.view
            || self.state.commit() > timeline.start.op;
        if is_outdated
            || timeline != current && timeline.number <= current.number
            || !timeline.is_plausible(self.state.view())
// Wait for the lease grant to expire: after a restart it is derived from the last normal view, which may change below (L12).
|| !self.grant.has_expired(&self.ctx)
|| matches!(self.state.role(), Role::Stopped | Role::Freezing)
            || std::mem::replace(&mut self.exchange.resumed_timeline, timeline.id) == timeline.id
        {
            return;
        }
        if timeline != current {
            self.enter_timeline(timeline);
        }
        self.ctx.report(ReplicaEvent::LossAccepted { last_op: timeline.start.op });
        if !self.state.has_log() {
            self.resume_voting(log);
        }
    }

    /// Discards the history that a recovery has abandoned, and repeats the handshake with every peer.
    pub(super) fn enter_timeline(&mut self, timeline: Timeline) {
        let Self { ctx, state, peers, .. } = self;
        state.enter_timeline(ctx, timeline);
        peers.forget_timeline(ctx, state);
        peers.others().iter().for_each(|member| self.handshake.disconnect(ctx, state, peers, member));
        self.handshake.schedule_hello(ctx, 0);
        // Update the endpoint's member addresses, because the recovery may have discarded address changes.
        ctx.push(Action::FollowPlaces);
        self.election.reset_backoff();
        if self.state.has_log() {
            self.change_view_to(self.state.next_view(), ViewChangeReason::Others);
        } else if self.state.role() == Role::Recovering {
            self.advance_view(self.state.view().max(timeline.view));
            self.retry_recovery();
        }
    }
}
