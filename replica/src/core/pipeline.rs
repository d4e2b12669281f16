//! The leader's ops on their way to a commit: queued in the batcher, then in flight.

use std::collections::VecDeque;

use electrode::types::OpNumber;

use super::batcher::{Batch, Batcher, Batching};
use super::context::{Context, NEVER};
use super::stages::Stages;
use super::state::State;
use crate::wire::batch::BatchEntry;

/// The limit on batches in flight when the next one is full. Waiting would not make it larger, followers can buffer this many, and on
/// disk they share a sync.
const FULL_BATCHES_MAX: usize = 32;

#[derive(Debug)]
pub struct Pipeline {
    pub batcher: Batcher,
    /// The last op of each uncommitted batch, and when it was sent.
    in_flight: VecDeque<(OpNumber, u64)>,
    stalled_since: u64,
}

impl Pipeline {
    pub fn new(ctx: &Context) -> Self {
        let batcher = Batcher::new(ctx.config.batching, ctx.config.batch_bytes_max());
        Self { batcher, in_flight: VecDeque::new(), stalled_since: NEVER }
    }

    /// Since when ops have been in flight without any commit.
    pub fn stalled_since(&self) -> u64 {
        self.stalled_since
    }

    pub fn has_queued(&self) -> bool {
        self.batcher.queued_ops() > 0
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && !self.has_queued()
    }

    pub fn is_full(&self, ctx: &Context) -> bool {
        self.in_flight.len() >= ctx.config.pipeline_batches
    }

    /// Queued ops and those in flight share one limit: the fast path's round slots (L1).
    pub fn has_room(&self, ctx: &Context, state: &State, ops: usize) -> bool {
        state.last_op().0 - state.commit().0 + self.batcher.queued_ops() + ops as u64 <= ctx.config.window_ops
    }

    /// Queues an op that does nothing.
    pub fn push_barrier(&mut self, ctx: &mut Context) {
        ctx.counters.barriers += 1;
        self.batcher.set_now(ctx.now);
        self.batcher.push(BatchEntry::NO_OP);
    }

    /// Queues a barrier, unless an op is queued already or the window is full.
    pub fn ensure_next_op(&mut self, ctx: &mut Context, state: &State) {
        if !self.has_queued() && self.has_room(ctx, state, 1) {
            self.push_barrier(ctx);
        }
    }

    /// The next batch, if it may be sent now.
    pub fn take(&mut self, ctx: &Context, time_ms: u64) -> Option<Batch> {
        let may_send = ctx.config.batching == Batching::One
            || !self.is_full(ctx)
            || (self.batcher.next_is_ready() && self.in_flight.len() < FULL_BATCHES_MAX);
        if may_send { self.batcher.take(time_ms) } else { None }
    }

    pub fn on_sent(&mut self, now: u64, last: OpNumber) {
        self.in_flight.push_back((last, now));
        self.stalled_since = self.stalled_since.min(now);
    }

    pub fn on_commit(&mut self, now: u64, commit: OpNumber, stages: &mut Stages) {
        while let Some((_, sent_at)) = self.in_flight.front().filter(|(last, _)| *last <= commit) {
            stages.committed.note(now - sent_at);
            self.in_flight.pop_front();
        }
        self.stalled_since = if self.in_flight.is_empty() { NEVER } else { now };
    }
}
