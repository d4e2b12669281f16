//! Tracks the write cancellations that are in the leader's log or pipeline but are not applied yet (W3).

use std::collections::BTreeMap;

use super::Caller;
use crate::core::context::Context;
use crate::core::plant::PlantedBug;
use crate::core::state::State;
use crate::wire::batch;
use crate::wire::cancellation::Cancellation;
use crate::wire::message::ReplyStatus;

/// The pending cancellations by client ID and request number, each with the caller that awaits its confirmation, if any.
#[derive(Debug, Default)]
pub(crate) struct Cancellations(BTreeMap<(u64, u64), Option<Caller>>);

impl Cancellations {
    /// Collects the unapplied cancellations in a new leader's log. The leader needs them because it admits
    /// writes before it has applied that log.
    pub(crate) fn inherited(ctx: &mut Context, state: &State) -> Self {
        if !state.is_leader() || ctx.planted(PlantedBug::UnappliedCancellationsOverlooked) {
            return Self::default();
        }
        let mut inherited = Self::default();
        for batch in state.log().entries_from(state.applied().next()).map_while(|batch| ctx.load(batch)) {
            let entries = batch::open(&batch.payload).into_iter().flat_map(|(_, entries)| entries);
            let found = entries.filter_map(|entry| Cancellation::parse(&entry.ok()?));
            inherited.0.extend(found.map(|cancellation| ((cancellation.client, cancellation.request), None)));
        }
        inherited
    }

    pub(crate) fn insert(&mut self, caller: Caller) {
        self.0.insert(caller.id(), Some(caller));
    }

    /// Returns whether the write is being cancelled. If so, registers `caller` to receive the confirmation.
    #[inline]
    pub(crate) fn register_waiter(&mut self, caller: Caller) -> bool {
        self.0.get_mut(&caller.id()).map(|waiting| *waiting = Some(caller)).is_some()
    }

    pub(crate) fn complete(&mut self, ctx: &mut Context, state: &State, applied: Cancellation) {
        if let Some(Some(caller)) = self.0.remove(&(applied.client, applied.request)) {
            confirm(ctx, state, caller, applied);
        }
    }
}

pub(super) fn confirm(ctx: &mut Context, state: &State, caller: Caller, applied: Cancellation) {
    let status = if applied.is_evicted { ReplyStatus::SessionUnknown } else { ReplyStatus::BadRequest };
    // Bypass the reply counters, which already counted this write when it was rejected.
    let reply = caller.response(state, status, Cancellation::CONFIRMED);
    ctx.send_datagram(caller.address, reply.encoded_bytes(), |out| reply.encode(out));
}
