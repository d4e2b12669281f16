//! Write admission. The leader admits a write to the pipeline if it is new, meets its conditions and fits the
//! state size limit. These checks read the state, so they run only while no state machine job is running.

use std::collections::BTreeMap;

use electrode::types::View;

use crate::core::peers::UNBOUNDED;
use crate::core::plant::PlantedBug;
use crate::core::sessions::{Caller, Dedup, EarlyWrite};
use crate::core::{Replica, Warning};
use crate::machine::StateMachine;
use crate::wire::batch;
use crate::wire::info::Version;
use crate::wire::message::{ClientReply, Conditions, ReplyStatus};
use crate::wire::stamp;

/// Statistics of the state size limit. The leader rejects writes that could make the state larger than a
/// voter can hold. Rejected writes are never logged, so replicas stay identical even if their limits differ.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    pub refused_writes: u64,
    is_reported: bool,
    /// The [extra growth](StateMachine::extra_growth) of the unapplied writes, by client ID and request number, and its sum.
    extra_growth: BTreeMap<(u64, u64), usize>,
    extra_bytes: usize,
    /// The view in which those writes were admitted or inherited.
    view: Option<View>,
}

impl Quota {
    fn add_extra_growth(&mut self, id: (u64, u64), bytes: usize) {
        if bytes > 0 {
            self.extra_bytes = self.extra_bytes + bytes - self.extra_growth.insert(id, bytes).unwrap_or(0);
        }
    }

    #[inline]
    pub(super) fn on_applied(&mut self, id: (u64, u64)) {
        if self.extra_bytes > 0 {
            self.extra_bytes -= self.extra_growth.remove(&id).unwrap_or(0);
        }
    }
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Admission {
    Accepted,
    /// The write cannot be admitted now, but a retry may be.
    Postponed,
    /// The write is a duplicate, or was rejected.
    Dropped,
}

impl<M: StateMachine> Replica<M> {
    /// Admits a write, and then the buffered writes that are ordered after it. Returns true if the write itself was postponed.
    pub(super) fn serve_write(
        &mut self,
        caller: Caller,
        command: &[u8],
        conditions: Option<&Conditions>,
    ) -> bool {
        let first = self.admit_write(caller, command, conditions);
        let (mut last, mut admission) = (caller, first);
        while conditions.is_some()
            && admission == Admission::Accepted
            && let Some(next) = self.sessions.reorder_buffer.take_successor(last)
        {
            self.sessions.transfers.discard_fragments(next.caller);
            (last, admission) =
                (next.caller, self.admit_write(next.caller, &next.command, Some(&next.conditions)));
        }
        first == Admission::Postponed
    }

    fn admit_write(&mut self, caller: Caller, command: &[u8], conditions: Option<&Conditions>) -> Admission {
        if !self.state.view_version().has_gated_writes()
            && self.ctx.catch_panic(|| self.executor.idle_service().machine().is_version_gated(command))
                != Some(false)
        {
            self.upgrade_protocol_for_write(caller);
            return Admission::Dropped;
        }
        if !self.is_new_write(caller, conditions.is_some()) {
            return Admission::Dropped;
        }
        if let Some(unmet) =
            conditions.and_then(|conditions| self.enforce_conditions(caller, command, *conditions))
        {
            return unmet;
        }
        if !self.is_known_to_members(caller, command) {
            return Admission::Dropped;
        }
        let has_time =
            self.time.confirm(&mut self.ctx, &self.state, &mut self.peers, self.executor.clock_ms());
        let extra_bytes = self.executor.idle_service().machine().extra_growth(command);
        // The extra growth of the ops that a restart has left on disk is unknown until they are applied.
        let can_decide = has_time && (extra_bytes == 0 || !self.has_unapplied_inherited_ops());
        if can_decide && !self.is_within_quota(caller, command, extra_bytes) {
            return Admission::Dropped;
        }
        if !can_decide || !self.pipeline.push_write(&self.ctx, &self.state, caller, command) {
            self.reply_try_again(caller);
            return Admission::Postponed;
        }
        self.quota.add_extra_growth(caller.id(), extra_bytes);
        self.sessions.accept(&mut self.ctx, caller, conditions.is_some());
        Admission::Accepted
    }

    /// Enforces a write's conditions: rejects the write if it is bound to another view (W2), or buffers it
    /// until its predecessor is accepted (W1). Returns `None` if the write may proceed.
    fn enforce_conditions(
        &mut self,
        caller: Caller,
        command: &[u8],
        conditions: Conditions,
    ) -> Option<Admission> {
        let Self { ctx, state, sessions, .. } = self;
        if let Some(view) = conditions
            .view
            .filter(|view| *view != state.view() && !ctx.planted(PlantedBug::FencedWriteAdmittedInAnyView))
        {
            // Until an op of this view is applied, an earlier transmission of the write that the old leader
            // accepted can still take effect.
            let is_final = state.applied() > self.leader.view_start(state).length
                || ctx.planted(PlantedBug::FenceReportedEarly);
            if view < state.view() && is_final {
                caller.reply(ctx, state, ReplyStatus::BadRequest, ClientReply::FENCED);
                return Some(Admission::Dropped);
            }
            self.reply_try_again(caller);
            return Some(Admission::Postponed);
        }
        let missing = conditions.after.filter(|after| {
            !sessions.is_ordered(self.executor.idle_service(), *after)
                && !ctx.planted(PlantedBug::OrderedWriteOvertakes)
        })?;
        let write = EarlyWrite { caller, command: command.to_vec(), conditions };
        if let Some(older_copy) = sessions.reorder_buffer.insert(ctx.now, missing, write) {
            self.reply_try_again(older_copy);
        }
        Some(Admission::Postponed)
    }

    /// Upgrades the protocol for a version-gated write. The group first moves to a view that excludes release 0.1.0,
    /// which would apply the write as an error and diverge.
    fn upgrade_protocol_for_write(&mut self, caller: Caller) {
        self.start_internal_transfer();
        if !self.hold_for_successor(caller) {
            self.reply_try_again(caller);
        }
    }

    /// Appends a cancellation, which blocks all later retries of a write. Does nothing if the write was already admitted (W3).
    pub(super) fn cancel_write(&mut self, caller: Caller, is_conditional: bool) {
        let is_evicted = match self.deduplicate(caller, is_conditional) {
            Dedup::Duplicate => return,
            outcome => matches!(outcome, Dedup::UnknownSession),
        };
        // The write may be among the unapplied ops from earlier views. A client takes any refusal here as final, so a
        // leader without space for the cancellation also asks for a retry.
        if self.has_unapplied_inherited_ops()
            || !self.quorum_has_log_space()
            || !self.pipeline.push_cancellation(&self.ctx, &self.state, caller, is_evicted)
        {
            return self.reply_try_again(caller);
        }
        self.sessions.cancellations.insert(caller);
    }

    /// Checks whether a request that the state machine does not classify as a write is the retry of one:
    /// applying a write can change how it is classified. Returns true if the request needs no further
    /// handling.
    pub(super) fn answer_as_retry(&mut self, caller: Caller, is_conditional: bool) -> bool {
        let is_known = matches!(self.deduplicate(caller, is_conditional), Dedup::Duplicate);
        let is_in_doubt = !is_known && self.has_unapplied_inherited_ops();
        if is_in_doubt {
            self.reply_try_again(caller);
        }
        is_known || is_in_doubt
    }

    #[inline]
    fn deduplicate(&mut self, caller: Caller, is_conditional: bool) -> Dedup {
        let service = self.executor.idle_service();
        self.sessions.deduplicate(&mut self.ctx, &self.state, &self.peers, service, caller, is_conditional)
    }

    /// Returns whether the write is new. If not, the client gets its reply now or when the original commits.
    pub(super) fn is_new_write(&mut self, caller: Caller, is_conditional: bool) -> bool {
        match self.deduplicate(caller, is_conditional) {
            Dedup::New if self.may_outlive_session() => self.reply_try_again(caller),
            Dedup::New => return true,
            Dedup::Duplicate => {}
            // The session's first write may be among the unapplied ops from earlier views.
            Dedup::UnknownSession if self.has_unapplied_inherited_ops() => self.reply_try_again(caller),
            Dedup::UnknownSession => self.reply_session_unknown(caller),
        }
        false
    }

    /// Refuses a write, and tells its client how to number a new session (W6).
    fn reply_session_unknown(&mut self, mut caller: Caller) {
        self.ctx.counters.requests_session_unknown += 1;
        // If the session was in the table, another copy of its first write has been applied or cancelled. The refusal
        // then names no attempt, so that the client cannot conclude that all copies were refused.
        let is_first = caller.request == stamp::UNSTAMPED || stamp::is_first(caller.request);
        if is_first && self.executor.idle_service().client_table().was_evicted(caller.client) {
            caller.attempt = 0;
        }
        let first = self.first_request().to_le_bytes();
        let body = if self.state.version() >= Version::FIFTH { &first[..] } else { &[] };
        caller.reply(&mut self.ctx, &self.state, ReplyStatus::SessionUnknown, body);
    }

    /// Returns the number for the first write of a new session. Its stamp stays valid until the client table has evicted
    /// a write that is not in this replica's log yet.
    pub(crate) fn first_request(&self) -> u64 {
        let latest = self.executor.service().map_or(0, |service| service.client_table().latest_time());
        stamp::first_after(latest.max(self.state.log().last_op().0))
            .filter(|_| self.state.version() >= Version::FIFTH)
            .unwrap_or(stamp::UNSTAMPED)
    }

    /// Returns the extra growth of the writes that are not applied yet.
    fn pending_extra_growth(&mut self) -> usize {
        let Self { quota, state, executor, pipeline, .. } = self;
        let is_new_view = quota.view.replace(state.view()) != Some(state.view());
        // The first inherited batch may be partly applied, and nothing reports those writes again.
        if is_new_view || quota.extra_bytes > 0 && pipeline.ops_ahead(state) == 0 {
            (quota.extra_growth, quota.extra_bytes) = Default::default();
            for inherited in state.log().entries_from(state.applied().next()) {
                let Ok((_, entries)) = batch::open(&inherited.payload) else { continue };
                for entry in entries.flatten() {
                    let bytes = executor.idle_service().machine().extra_growth(entry.command);
                    quota.add_extra_growth((entry.client, entry.request), bytes);
                }
            }
        }
        quota.extra_bytes
    }

    /// Returns whether the state and the volumes have room for the write. If not, sends the client a rejection.
    fn is_within_quota(&mut self, caller: Caller, command: &[u8], extra_bytes: usize) -> bool {
        let pending_extra_bytes = self.pending_extra_growth();
        let extra_bytes = extra_bytes + pending_extra_bytes;
        let (max, member) = self.peers.state_bytes_max(self.state.voters().voters());
        let (service, has_space) =
            (self.executor.idle_service(), self.quorum_has_room(command.len() + extra_bytes));
        let (machine, log) = (service.machine(), self.state.log());
        let (state_bytes, max) = machine.stats().bytes.map_or((0, UNBOUNDED), |bytes| (bytes, max));
        let queued = self.pipeline.queued_bytes()
            + self.sessions.transfers.reassembly.bytes()
            + service.partial_bytes()
            + extra_bytes;
        let needed =
            |unapplied: usize| state_bytes.saturating_add((queued + command.len() + unapplied) as u64);
        let fits = |unapplied| needed(unapplied) <= max && machine.has_room_for(command, queued + unapplied);
        // The size of the whole log is a cheap upper bound for its unapplied part. Scan for the exact size only near the limit.

        let scan = || log.entries_from(self.state.applied().next()).map(|entry| entry.payload.len()).sum();
        let decide = || {
            let surely_fits = fits(log.payload_bytes());
            let unapplied = if surely_fits { 0 } else { scan() };
            (unapplied, has_space && (surely_fits || fits(unapplied)) || !machine.grows(command))
        };
        let Some((unapplied, is_allowed)) = self.ctx.catch_panic(decide) else {
            self.reply_bad_request(caller);
            return false;
        };
        self.quota.is_reported &= needed(unapplied) > max / 8 * 7;
        if is_allowed {
            return true;
        }
        // After a restart the whole log is unapplied, so its size is a poor estimate of the state's growth. Let the client retry.
        // Extra growth is also only an upper bound.
        if self.reclaim_now() || self.has_unapplied_inherited_ops() || pending_extra_bytes > 0 {
            self.reply_try_again(caller);
            return false;
        }
        self.quota.refused_writes += 1;
        if !has_space {
            self.warn_of_full_volumes();
        }
        if needed(unapplied) > max && !std::mem::replace(&mut self.quota.is_reported, true) {
            self.ctx.warn(Warning::Full { state_bytes, max, member });
        }
        caller.reply(&mut self.ctx, &self.state, ReplyStatus::BadRequest, ClientReply::FULL);
        false
    }

    /// Returns whether a new write could be the retry of an inherited op, with enough ops between the two to evict its session (W4).
    fn may_outlive_session(&self) -> bool {
        self.has_unapplied_inherited_ops()
            && self.pipeline.ops_ahead(&self.state) > self.ctx.config.client_sessions_max as u64
            && !self.ctx.planted(PlantedBug::RetryLoggedAfterEviction)
    }

    pub(super) fn has_unapplied_inherited_ops(&self) -> bool {
        self.state.applied() < self.leader.view_start(&self.state).length
    }
}
