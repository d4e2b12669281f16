//! Write admission. The leader admits a write to the pipeline if it is new, meets its conditions and fits the
//! state size limit. No job runs meanwhile.

use crate::core::peers::UNBOUNDED;
use crate::core::plant::Plant;
use crate::core::sessions::{Caller, Dedup, EarlyWrite};
use crate::core::{Replica, Warning};
use crate::machine::StateMachine;
use crate::wire::info::Version;
use crate::wire::message::{ClientReply, Conditions, ReplyStatus};

/// The leader refuses writes that could make the state larger than a voter can hold. They enter no log, so replicas stay equal
/// whatever their limits are.
#[derive(Debug, Default)]
pub struct Quota {
    pub refused_writes: u64,
    is_reported: bool,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Admission {
    Accepted,
    /// A retry may be accepted.
    Postponed,
    /// The write is a duplicate, or was rejected.
    Dropped,
}

impl<M: StateMachine> Replica<M> {
    /// Admits a write, and then the buffered writes that are ordered after it.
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
            && let Some(next) = self.sessions.early.take_successor(last)
        {
            self.sessions.discard_fragments(next.caller);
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
            self.upgrade_for(caller);
            return Admission::Dropped;
        }
        if !self.is_new_write(caller, conditions.is_some()) {
            return Admission::Dropped;
        }
        if let Some(unmet) = conditions.and_then(|conditions| self.enforce(caller, command, *conditions)) {
            return unmet;
        }
        let has_time =
            self.time.confirm(&mut self.ctx, &self.state, &mut self.peers, self.executor.clock_ms());
        if has_time && !self.is_within_quota(caller, command) {
            return Admission::Dropped;
        }
        if !has_time || !self.pipeline.push_write(&self.ctx, &self.state, caller, command) {
            self.reject_for_now(caller);
            return Admission::Postponed;
        }
        self.sessions.accept(&mut self.ctx, caller, conditions.is_some());
        Admission::Accepted
    }

    /// Rejects a new write outside its view (W2), or buffers it until its predecessor is accepted (W1). `None` if it may proceed.
    fn enforce(&mut self, caller: Caller, command: &[u8], conditions: Conditions) -> Option<Admission> {
        let Self { ctx, state, sessions, .. } = self;
        if let Some(view) = conditions.view.filter(|view| *view != state.view() && !ctx.planted(Plant::W2)) {
            // Until an op of this view is applied, a copy that the old leader accepted can still take effect.
            let is_final = state.applied() > self.leader.view_start(state).length || ctx.planted(Plant::W3);
            if view < state.view() && is_final {
                caller.reply(ctx, state, ReplyStatus::BadRequest, ClientReply::FENCED);
                return Some(Admission::Dropped);
            }
            self.reject_for_now(caller);
            return Some(Admission::Postponed);
        }
        let missing = conditions.after.filter(|after| {
            !sessions.is_ordered(self.executor.idle_service(), *after) && !ctx.planted(Plant::W1)
        })?;
        let write = EarlyWrite { caller, command: command.to_vec(), conditions };
        if let Some(older_copy) = sessions.early.insert(ctx.now, missing, write) {
            self.reject_for_now(older_copy);
        }
        Some(Admission::Postponed)
    }

    /// A member of version 1 would apply a version-gated write as an error and diverge, so the group first moves to a view that excludes it.
    /// At protocol version 1, every member that was ever met has to support that first.
    fn upgrade_for(&mut self, caller: Caller) {
        let unconfirmed = self
            .peers
            .matching(|peer| peer.is_known() && !peer.supports(Version::RECONFIGURATION))
            .without(self.ctx.config.me);
        if self.state.version() < Version::RECONFIGURATION && !unconfirmed.is_empty() {
            unconfirmed.iter().for_each(|member| self.ctx.send_hello(member));
            return self.reject_as_bad(caller);
        }
        self.start_internal_transfer();
        if !self.hold_for_successor(caller) {
            self.reject_for_now(caller);
        }
    }

    /// Appends a cancellation, which bars all later copies of a write, unless a copy was already admitted (W3).
    pub(super) fn cancel_write(&mut self, caller: Caller, is_conditional: bool) {
        let is_evicted = match self.deduplicate(caller, is_conditional) {
            Dedup::Known => return,
            outcome => matches!(outcome, Dedup::UnknownSession),
        };
        // The write may be among the inherited ops.
        if self.has_unapplied_inherited_ops()
            || !self.pipeline.push_cancellation(&self.ctx, &self.state, caller, is_evicted)
        {
            return self.reject_for_now(caller);
        }
        self.sessions.cancellations.insert(caller);
    }

    /// Handles a request that the state machine no longer classifies as a write, in case an earlier copy of it caused that.
    pub(super) fn answer_as_retry(&mut self, caller: Caller, is_conditional: bool) -> bool {
        let is_known = matches!(self.deduplicate(caller, is_conditional), Dedup::Known);
        let is_in_doubt = !is_known && self.has_unapplied_inherited_ops();
        if is_in_doubt {
            self.reject_for_now(caller);
        }
        is_known || is_in_doubt
    }

    #[inline]
    fn deduplicate(&mut self, caller: Caller, is_conditional: bool) -> Dedup {
        let service = self.executor.idle_service();
        self.sessions.deduplicate(&mut self.ctx, &self.state, &self.peers, service, caller, is_conditional)
    }

    /// If the write is not new, its client gets a reply now or when it commits.
    pub(super) fn is_new_write(&mut self, caller: Caller, is_conditional: bool) -> bool {
        match self.deduplicate(caller, is_conditional) {
            Dedup::New => return true,
            Dedup::Known => {}
            // The session's first write may be among the inherited ops.
            Dedup::UnknownSession if self.has_unapplied_inherited_ops() => self.reject_for_now(caller),
            Dedup::UnknownSession => {
                self.ctx.counters.requests_session_unknown += 1;
                caller.reply(&mut self.ctx, &self.state, ReplyStatus::SessionUnknown, &[]);
            }
        }
        false
    }

    /// If the state has no room for a write, its client gets a reply.
    fn is_within_quota(&mut self, caller: Caller, command: &[u8]) -> bool {
        let (max, member) = self.peers.state_bytes_max(self.state.voters().voters());
        let service = self.executor.idle_service();
        let (machine, log) = (service.machine(), self.state.log());
        let (state_bytes, max) = machine.stats().bytes.map_or((0, UNBOUNDED), |bytes| (bytes, max));
        let queued = self.pipeline.queued_bytes() + self.sessions.fragment_bytes() + service.partial_bytes();
        let needed =
            |unapplied: usize| state_bytes.saturating_add((queued + command.len() + unapplied) as u64);
        let fits = |unapplied| needed(unapplied) <= max && machine.has_room_for(command, queued + unapplied);
        // The whole log is an upper bound for its unapplied part, which is worth a scan only near the limit.

        let scan = || log.entries_from(self.state.applied().next()).map(|entry| entry.payload.len()).sum();
        let decide = || {
            let surely_fits = fits(log.payload_bytes());
            let unapplied = if surely_fits { 0 } else { scan() };
            (unapplied, surely_fits || fits(unapplied) || !machine.grows(command))
        };
        let Some((unapplied, is_allowed)) = self.ctx.catch_panic(decide) else {
            self.reject_as_bad(caller);
            return false;
        };
        self.quota.is_reported &= needed(unapplied) > max / 8 * 7;
        if is_allowed {
            return true;
        }
        // After a restart the inherited ops are the whole log, whose size says little about the state.
        if self.reclaim_now() || self.has_unapplied_inherited_ops() {
            self.reject_for_now(caller);
            return false;
        }
        self.quota.refused_writes += 1;
        if needed(unapplied) > max && !std::mem::replace(&mut self.quota.is_reported, true) {
            self.ctx.warn(Warning::Full { state_bytes, max, member });
        }
        caller.reply(&mut self.ctx, &self.state, ReplyStatus::BadRequest, ClientReply::FULL);
        false
    }

    fn has_unapplied_inherited_ops(&self) -> bool {
        self.state.applied() < self.leader.view_start(&self.state).length
    }
}
