//! The follower role: applies the ops that the leader has committed, and requests missing ops.
//!
//! The fast path has already logged and acknowledged each batch. The follower reports a gap immediately. If
//! it knows of ops that have not arrived, it requests them with exponential backoff, and the leader uses the
//! round-trip time to decide whether they were lost.

use std::ops::RangeInclusive;

use electrode::types::{OpNumber, ReplicaId, View};

use super::divergence::{Bisection, Step};
use crate::core::group_commit::SyncDelay;
use crate::core::log::LogEntry;
use crate::core::plant::PlantedBug;
use crate::core::transfer::{Chunk, ChunkResult, Download};
use crate::core::{Context, Intent, NEVER, Replica, ReplicaEvent, Role, State};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;

#[derive(Debug, Default)]
pub(crate) struct Follower {
    /// The highest commit number received from the leader. It may be beyond the end of the local log.
    leader_commit: OpNumber,
    /// The highest op known to exist.
    highest_known: OpNumber,
    /// The last op of the first gap.
    gap_end: OpNumber,
    /// The last op of the outstanding request for missing ops, or 0.
    requested: OpNumber,
    retry_at: u64,
    retry_ns: u64,
    /// The snapshot being fetched, because the leader has compacted the missing ops.
    download: Option<Download>,
    /// The highest op that every member is known to hold.
    stable: OpNumber,
    bisection: Bisection,
    pub(super) sync_delay: SyncDelay,
}

impl Follower {
    pub(crate) fn new(ctx: &Context) -> Self {
        Self { retry_at: NEVER, retry_ns: ctx.config.repair_retry_ns, ..Self::default() }
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.download.as_ref().map_or(self.retry_at, Download::deadline)
    }

    pub(crate) fn download(&self) -> Option<&Download> {
        self.download.as_ref()
    }

    pub(crate) fn tick(&mut self, ctx: &mut Context, state: &State) {
        if ctx.now >= self.deadline() {
            self.retry_ns = (self.retry_ns * 2).min(ctx.config.resend_max_ns);
            self.request_missing(ctx, state);
        }
    }

    fn reset_backoff(&mut self, ctx: &Context) {
        (self.retry_ns, self.retry_at) = (ctx.config.repair_retry_ns, ctx.now + ctx.config.repair_retry_ns);
    }

    /// Requests the first range of missing ops, if any.
    fn request_missing(&mut self, ctx: &mut Context, state: &State) {
        let last_op = state.last_op();
        self.retry_at = ctx.now + self.retry_ns;
        if self.highest_known <= last_op {
            (self.retry_at, self.retry_ns, self.requested) = (NEVER, ctx.config.repair_retry_ns, OpNumber(0));
            self.download = None;
        } else if let Some(download) = &mut self.download {
            download.request(ctx, state.leader());
        } else {
            // Do not request the batches after the gap, which have already arrived and are buffered.
            let end = if self.gap_end > last_op { self.gap_end } else { self.highest_known };
            self.requested = end.min(OpNumber(last_op.0 + ctx.config.repair_ops));
            ctx.counters.repairs_asked += 1;
            ctx.send(
                state.leader(),
                PeerMessage::NeedPrepares { view: state.view(), have: last_op, upto: self.requested },
            );
        }
    }

    /// Starts fetching a snapshot if the leader's log, which starts at `oldest`, no longer holds the missing
    /// ops. If the leader was responding to an outdated request, the snapshot is discarded later.
    pub(crate) fn on_compacted(&mut self, ctx: &mut Context, state: &State, oldest: OpNumber) {
        if oldest <= state.last_op().next() {
            ctx.ignore();
        } else if self.download.is_none() {
            ctx.report(ReplicaEvent::CatchesUp { have: state.last_op() });
            (self.download, self.highest_known) =
                (Some(Download::new(ctx)), self.highest_known.max(OpNumber(oldest.0 - 1)));
            self.reset_backoff(ctx);
            self.request_missing(ctx, state);
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// Handles the leader's next batch, which the fast path has logged.
    pub fn on_logged(
        &mut self,
        now: u64,
        view: View,
        first: OpNumber,
        last: OpNumber,
        commit: OpNumber,
        payload: &[u8],
    ) {
        self.ctx.advance(now);
        // While the fast path is being stopped (`Freezing`), batches that it has already acknowledged must
        // still be appended (U2).
        if view != self.state.view() || !matches!(self.state.role(), Role::Follower | Role::Freezing) {
            return self.ctx.ignore();
        }
        self.handshake.observe(None, true);
        if self.ctx.config.durable {
            self.follower.sync_delay.on_logged(self.ctx.now, !self.is_storing());
        }
        let entry = LogEntry { view, first, last, payload: self.ctx.payloads.copy(payload) };
        if let Err(error) = self.state.append(entry) {
            return self.state.stop(&mut self.ctx, error.into());
        }
        self.ctx.counters.batches_logged += 1;
        self.store_last_batch();
        let follower = &mut self.follower;
        if follower.retry_at != NEVER {
            if last >= follower.highest_known {
                follower.request_missing(&mut self.ctx, &self.state);
            } else {
                follower.reset_backoff(&self.ctx);
            }
        }
        if self.state.is_follower() {
            self.on_commit(view, commit);
        }
        if self.state.is_follower() && self.unsynced.overwhelms_follower(&self.ctx) {
            // The leader has exceeded its window. Joining the view again waits for the disk.
            self.freeze_for(Intent::StopFollowing);
        }
    }

    /// Handles the commit number from the leader of `view`.
    pub fn on_commit(&mut self, view: View, commit: OpNumber) {
        let Self { ctx, state, follower, .. } = self;
        if view != state.view() || !state.is_follower() {
            return ctx.ignore();
        }
        (follower.leader_commit, follower.highest_known) =
            (follower.leader_commit.max(commit), follower.highest_known.max(commit));
        if follower.highest_known > state.last_op() && follower.retry_at == NEVER {
            // Wait before requesting the ops: their Prepare may merely be reordered, or not yet drained from the kernel log.
            follower.retry_at = ctx.now + follower.retry_ns;
        }
        if state.commit_to(follower.leader_commit) {
            self.election.reset_backoff();
            self.on_committed();
            self.compact_as_follower();
        }
    }

    pub(super) fn compact_as_follower(&mut self) {
        self.compact_log(self.follower.stable);
    }

    /// Handles a gap: the ops after `last_op`, up to and including `gap_end`, are missing, although a later op has arrived.
    pub fn on_gap(&mut self, now: u64, last_op: OpNumber, gap_end: OpNumber) {
        self.ctx.advance(now);
        if !self.state.is_follower() {
            return self.ctx.ignore();
        }
        self.follower.highest_known = self.follower.highest_known.max(gap_end);
        (self.follower.gap_end, self.follower.requested) = (gap_end, gap_end);
        self.follower.reset_backoff(&self.ctx);
        self.report_gap(last_op.next()..=gap_end);
    }

    /// Tells the leader that these ops are missing although a later one has arrived.
    pub(crate) fn report_gap(&mut self, gap: RangeInclusive<OpNumber>) {
        let Self { ctx, state, follower, .. } = self;
        if state.is_follower() && follower.download.is_none() {
            let (last_op, after, upto) = (state.last_op(), OpNumber(gap.start().0 - 1), *gap.end());
            ctx.counters.repairs_asked += 1;
            ctx.send(state.leader(), PeerMessage::Nack { view: state.view(), have: last_op, after, upto });
        }
    }

    /// Returns the number of requested ops that have not arrived yet.
    pub(crate) fn requested_ops(&self) -> Option<u64> {
        self.follower.requested.0.checked_sub(self.state.last_op().0).filter(|ops| *ops > 0)
    }

    pub(in crate::core) fn on_stable(&mut self, op: OpNumber) {
        self.peers.on_stable(&mut self.state, op);
        self.follower.stable = self.follower.stable.max(op);
        self.state.compact(self.follower.stable, 0);
    }

    pub(in crate::core) fn on_catch_up_chunk(&mut self, chunk: Option<&Chunk>) {
        if self.follower.download.is_none() {
            return self.on_repair_chunk(chunk);
        }
        let Self { ctx, state, follower, restorer, .. } = self;
        match follower.download.as_mut().and_then(|download| download.on_chunk(ctx, restorer, chunk)) {
            None => {}
            Some(ChunkResult::Partial) => {
                follower.reset_backoff(ctx);
                follower.request_missing(ctx, state);
            }
            Some(ChunkResult::Complete(snapshot))
                if snapshot.op() > state.last_op() || ctx.planted(PlantedBug::ShortNewStateTruncatesLog) =>
            {
                follower.download = None;
                self.freeze_for(Intent::CatchUp { snapshot });
            }
            Some(ChunkResult::Complete(_)) => {
                follower.download = None;
                follower.request_missing(ctx, state);
            }
        }
    }

    /// Compares the leader's fingerprint with ours, and sends the leader our info message.
    pub(in crate::core) fn on_fingerprint(
        &mut self,
        leader: ReplicaId,
        op: OpNumber,
        theirs: u64,
        oldest: OpNumber,
    ) {
        self.peers.send_info(&mut self.ctx, &self.state, leader);
        self.request_cluster_id();
        let Some(service) = self.executor.service() else {
            return self.ctx.ignore();
        };
        let equal = service.fingerprint(op).map(|ours| ours == theirs);
        if self.divergence.poll_responses(&mut self.ctx) {
            let is_first_in_view =
                std::mem::replace(&mut self.follower.bisection, Bisection::after(op)).is_new();
            if is_first_in_view && equal != Some(true) {
                // The query tells a new leader of the alarm.
                self.ctx.send(leader, PeerMessage::AskFingerprint { op });
            }
            if equal == Some(true) {
                self.divergence.on_responses_agree(&mut self.ctx, op);
            }
            return;
        }
        match self.follower.bisection.record(op, equal, oldest.max(service.oldest_fingerprint())) {
            Step::Nothing => {}
            Step::Query(op) => self.ctx.send(leader, PeerMessage::AskFingerprint { op }),
            Step::Found { last_matching, first_differing } => {
                self.follower.bisection = Bisection::after(op.max(first_differing));
                self.divergence.on_responses_differ(&mut self.ctx, leader, last_matching, first_differing);
            }
        }
    }

    /// Requests the cluster ID from the leader if it is unknown, in a `ClusterId` message with `asks` set. The
    /// ID derives from op 1, which a follower that started from a snapshot never applies.
    pub(in crate::core) fn request_cluster_id(&mut self) {
        if self.state.meta().cluster_id() == 0 {
            self.ctx.send(self.state.leader(), PeerMessage::ClusterId { number: 0, answers: 0, asks: true });
        }
    }
}
