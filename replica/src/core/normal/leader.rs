//! The leader role: broadcasts queued ops in Prepares, and commits them once a quorum has acknowledged them.

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::check_quorum::CheckQuorum;
use super::divergence::{FingerprintBroadcaster, fingerprint};
use super::outage::Outage;
use super::slow_disk::SyncRace;
use crate::core::log::LogEntry;
use crate::core::peers::{Missing, resend};
use crate::core::plant::PlantedBug;
use crate::core::{Action, Context, NEVER, Replica, State, ViewChangeReason};
use crate::machine::StateMachine;
use crate::wire::peer::{PeerMessage, ViewStart};

/// The factor by which the leader extends its step-down timeout when followers sync to disk before they acknowledge.
const SYNC_TIMEOUT_FACTOR: u64 = 10;
/// After this many consecutive commit notices were piggybacked on Prepares, the commit notice delay is
/// multiplied by [`BUSY_DELAY_FACTOR`]. Under such load the timer would only cause needless wake-ups, and
/// followers poll only every few milliseconds anyway.
const BUSY_NOTICES: u32 = 64;
const BUSY_DELAY_FACTOR: u64 = 4;
/// The maximum number of no-ops in flight for freeing expired state. A client's write queues behind at most this many.
const RECLAIM_OPS: u64 = 64;
/// The number of commit notices per heartbeat interval while some followers are excluded from broadcasts. The
/// notices show those followers that they are behind.
const LAGGING_NOTICES: u64 = 10;

#[derive(Debug)]
pub(crate) struct Leader {
    start: ViewStart,
    /// The last op of the log when this replica became leader.
    pub(super) inherited_op: OpNumber,
    /// The last op that has a quorum. See [`Replica::commit_as_leader`] for what else a commit needs.
    pub(super) quorum_op: OpNumber,
    /// When a voter was last seen catching up, or waiting for its disk. The leader does not count as stalled meanwhile, because its
    /// quorum may depend on that voter.
    pub(super) catching_up_at: u64,
    check_quorum: CheckQuorum,
    /// When to announce a commit that no Prepare has carried.
    notice_at: u64,
    piggybacked_notices: u32,
    heartbeat_at: u64,
    /// The last op that was announced as held by all members.
    stable: OpNumber,
    compact_at: u64,
    /// When to next check for expired state. It needs no timer of its own, because heartbeats wake the leader.
    reclaim_at: u64,
    fingerprints: FingerprintBroadcaster,
    pub(super) sync_race: SyncRace,
    pub(super) outage: Outage,
    /// Whether other members reach voters that this leader does not. Those could form a quorum without a slow disk (D33).
    pub(super) misses_voters: bool,
}

impl Leader {
    pub(crate) fn new(ctx: &Context, state: &State) -> Self {
        let last_op = state.last_op();
        Self {
            start: ViewStart { origin: state.view(), length: last_op, last_op, commit: OpNumber(0) },
            inherited_op: last_op,
            quorum_op: OpNumber(0),
            catching_up_at: 0,
            check_quorum: CheckQuorum::new(ctx.now, ctx.config.step_down_ns),
            notice_at: NEVER,
            piggybacked_notices: 0,
            heartbeat_at: ctx.now + ctx.config.heartbeat_ns,
            stable: OpNumber(0),
            compact_at: NEVER,
            reclaim_at: ctx.now,
            fingerprints: FingerprintBroadcaster::default(),
            sync_race: SyncRace::default(),
            outage: Outage::AFTER_ELECTION,
            misses_voters: false,
        }
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.notice_at.min(self.heartbeat_at).min(self.check_quorum.deadline()).min(self.compact_at)
    }

    /// Returns the contents of a StartView: the log with which the view started (its last normal view,
    /// `origin`, and its `length`), and the current last op and commit number.
    pub(crate) fn view_start(&self, state: &State) -> ViewStart {
        ViewStart { last_op: state.last_op(), commit: state.last_applied_batch(), ..self.start }
    }

    pub(crate) fn has_quorum(&self, ctx: &Context, heard_at: impl FnOnce() -> u64) -> bool {
        self.check_quorum.has_quorum(ctx.now, ctx.config.step_down_ns, heard_at)
    }

    /// Whether the heartbeat is overdue by a leader timeout, as after a pause of the process.
    pub(super) fn has_stood_still(&self, ctx: &Context) -> bool {
        ctx.now >= self.heartbeat_at.saturating_add(ctx.config.leader_timeout_ns)
    }

    pub(crate) fn heartbeat_now(&mut self, now: u64) {
        self.notice_at = self.notice_at.min(now);
    }

    pub(crate) fn schedule_commit_notice(&mut self, ctx: &Context) {
        if self.notice_at == NEVER {
            let factor = if self.piggybacked_notices >= BUSY_NOTICES { BUSY_DELAY_FACTOR } else { 1 };
            self.notice_at = ctx.now + factor * ctx.config.commit_notice_delay_ns;
        }
    }

    /// Resets the commit notice and heartbeat timers, because every broadcast serves both purposes.
    fn on_broadcast(&mut self, ctx: &Context) {
        (self.notice_at, self.heartbeat_at) = (NEVER, ctx.now + ctx.config.heartbeat_ns);
    }
}

impl<M: StateMachine> Replica<M> {
    /// Announces the view after an election.
    pub(in crate::core) fn start_view(&mut self, start: ViewStart) {
        self.state.commit_to(start.commit);
        self.on_committed();
        let Self { ctx, state, leader, .. } = self;
        if state.is_leader() {
            (leader.start, leader.catching_up_at) = (start, ctx.now);
            self.peers.others().iter().for_each(|to| self.send_start_view(to));
            // Ops from earlier views commit together with this no-op, through acks in the new view (L10).
            self.pipeline.push_barrier(&mut self.ctx);
        }
    }

    pub(in crate::core) fn cluster_time_ms(&mut self) -> u64 {
        self.time.now_ms(&self.ctx, &self.state, &mut self.peers, self.executor.clock_ms())
    }

    pub(crate) fn clock_lead_s(&self) -> Option<u64> {
        self.time.lead_s(&self.ctx)
    }

    /// Sends the queued ops, as far as the pipeline has room.
    pub(in crate::core) fn prepare_queued(&mut self, time_ms: u64) {
        self.pipeline.admit_backlog(&self.ctx, &self.state);
        // The no-ops that reads need are no load, because a group that only reads must survive a power cut (D19).
        let has_writes = self.pipeline.batcher.has_writes();
        let reads_need_op =
            self.reads.leader.needs_op(&self.state) || self.reads.lease.needs_renewal(self.ctx.now);
        if (reads_need_op || self.sync_needs_op())
            && !self.pipeline.is_full(&self.ctx)
            && !self.pipeline.has_queued()
        {
            self.pipeline.push_barrier(&mut self.ctx);
        }
        if self.pipeline.is_idle()
            && self.state.applied() == self.state.commit()
            && self.leadership_transfer.is_none()
        {
            self.reclaim_expired(time_ms);
        }
        while let Some(batch) =
            self.pipeline.take(&self.ctx, &self.state, &self.peers, time_ms, self.unsynced.is_full(&self.ctx))
        {
            self.prepare(batch.ops, batch.since, batch.payload);
            if has_writes {
                self.syncs.on_load(&self.ctx);
            }
        }
    }

    /// Appends no-ops while any state has expired, because only ops advance the state machine's clock and
    /// free memory (L17). Checks for newly expired state once per heartbeat, but continues immediately if the
    /// previous no-ops did not free everything.
    fn reclaim_expired(&mut self, time_ms: u64) {
        let is_due = self.ctx.now >= self.leader.reclaim_at;
        if is_due {
            self.leader.reclaim_at = self.ctx.now + self.ctx.config.heartbeat_ns;
        }
        let ops = self.reclaim_ops(if is_due { time_ms } else { self.executor.clock_ms() });
        for _ in 0..ops.min(RECLAIM_OPS).min(self.ctx.config.window_ops.div_ceil(2)) {
            self.pipeline.push_barrier(&mut self.ctx);
        }
        if let Some(timer_ms) = self.executor.service().and_then(|service| service.machine().next_timer_ms())
        {
            self.drive_timer(timer_ms, time_ms, is_due);
        }
    }

    /// Appends a no-op once the state machine's timer is due. If the timer is still overdue after an op, the
    /// next no-op waits for the periodic check, so that a timer that is never cleared cannot flood the log.
    fn drive_timer(&mut self, timer_ms: u64, time_ms: u64, is_periodic_check: bool) {
        let Self { ctx, state, leader, .. } = self;
        if timer_ms > time_ms {
            // Bring the heartbeat forward, so that the leader wakes up when the timer is due.
            let due_at = ctx.now.saturating_add((timer_ms - time_ms).saturating_mul(1_000_000));
            leader.heartbeat_at = leader.heartbeat_at.min(due_at);
        } else if state.applied() == state.last_op()
            && (is_periodic_check || timer_ms > self.executor.clock_ms())
        {
            self.pipeline.ensure_next_op(ctx, state);
        }
    }

    /// Makes the check for expired state due immediately. Returns whether any state has expired.
    pub(super) fn reclaim_now(&mut self) -> bool {
        self.leader.reclaim_at = self.ctx.now;
        let time_ms = self.cluster_time_ms();
        self.reclaim_ops(time_ms) > 0
    }

    fn reclaim_ops(&self, time_ms: u64) -> u64 {
        let service =
            self.executor.service().filter(|_| !self.ctx.planted(PlantedBug::OnlyTrafficReclaimsExpiredKeys));
        service.map_or(0, |service| service.machine().reclaim_ops(time_ms))
    }

    /// Assigns op numbers to a batch, appends it to the log and broadcasts it.
    pub(in crate::core) fn prepare(&mut self, ops: u64, queued_at: u64, payload: Bytes) {
        let (acks_after_sync, payload) = (self.acks_after_sync(), self.mark_outage(payload));
        let Self { ctx, state, leader, .. } = self;
        assert!(state.is_leader(), "only the leader orders ops");
        let (first, last) = (state.last_op().next(), OpNumber(state.last_op().0 + ops));
        let entry = LogEntry { view: state.view(), first, last, payload: payload.clone() };
        let reaches_all = self.peers.on_broadcast(ctx, &entry);
        state.append(entry).expect("the batch is numbered to continue the log");
        self.pipeline.on_sent(ctx.now, last);
        self.reads.lease.on_sent(ctx.now, last);
        if acks_after_sync && ctx.config.durable {
            leader.sync_race.on_sent(ctx.now, last);
        }
        self.latencies.queued.record(ctx.now.saturating_sub(queued_at));
        leader.piggybacked_notices =
            leader.piggybacked_notices.saturating_add((leader.notice_at != NEVER).into());
        if reaches_all {
            leader.on_broadcast(ctx);
        } else {
            leader.notice_at = NEVER;
            leader.heartbeat_at =
                leader.heartbeat_at.min(ctx.now + ctx.config.heartbeat_ns / LAGGING_NOTICES);
        }
        leader.compact_at = leader.compact_at.min(ctx.now + ctx.config.heartbeat_ns);
        ctx.counters.prepares += 1;
        ctx.push(Action::Prepare { first, last, commit: state.announced_commit(ctx), payload });
        self.store_last_batch();
    }

    /// Handles the endpoint's report that a quorum holds every op up to `op` (L4). With `disk`, it has counted this replica
    /// only for the ops that it has synced (L21). Otherwise it has always counted it.
    pub fn on_quorum(&mut self, now: u64, op: OpNumber) {
        self.ctx.advance(now);
        if !self.state.is_leader() {
            return self.ctx.ignore();
        }
        debug_assert!(op <= self.state.last_op(), "a quorum for an op that was never prepared");
        self.leader.quorum_op = self.leader.quorum_op.max(op.min(self.state.last_op()));
        self.leader.sync_race.on_quorum(self.ctx.now, op);
        self.commit_as_leader();
    }

    pub(in crate::core) fn commit_as_leader(&mut self) {
        let Self { ctx, state, leader, peers, .. } = self;
        // D27: the quorum may count this leader, but a restart would not find the log that it has installed.
        if self.syncs.has_unlinked_files
            && ctx.config.durable
            && !ctx.planted(PlantedBug::CommitDespiteMissingFiles)
        {
            return;
        }
        // A state machine on disk could not apply an earlier commit (D15), and reads would wait for that (L9).
        let awaits_own_sync = !state.syncs_each_write()
            || self.executor.waits_for_storage()
            || ctx.planted(PlantedBug::CommitWaitsForLeaderSync);
        let mut op = if awaits_own_sync { leader.quorum_op.min(state.stored_op()) } else { leader.quorum_op };
        let settled = state.stored_op().max(state.commit());
        if self.membership.commits_after_sync(ctx, state) {
            op = op.min(peers.quorum_synced(state));
        }
        if !state.commit_to(op) {
            return;
        }
        self.election.reset_backoff();
        if state.commit() > settled {
            self.pipeline.on_stored(ctx.now, settled, state.commit(), true);
        }
        self.pipeline.on_commit(ctx.now, state.commit(), &mut self.latencies);
        leader.schedule_commit_notice(ctx);
        self.on_committed();
        self.answer_reads(false);
    }

    /// Records the highest op that `peer` has acknowledged to the endpoint. Call this before a tick, and
    /// preferably after every poll, because acks open the peer's congestion window.
    pub fn on_acked(&mut self, peer: ReplicaId, op: OpNumber) {
        let (now, last_op) = (self.ctx.now, self.state.last_op());
        if self.state.is_leader()
            && self.peers.on_acked(now, peer, op.min(last_op), last_op)
            && !self.peers[peer].activity.progress.was_sent(last_op)
        {
            self.on_catching_up(peer);
            self.donor.on_progress(now, peer, op);
        }
    }

    /// Records the highest acknowledged op of each of `members`.
    pub(crate) fn on_acks(&mut self, now: u64, members: ReplicaSet, acked: impl Fn(ReplicaId) -> OpNumber) {
        self.ctx.advance(now);
        members.iter().for_each(|member| self.on_acked(member, acked(member)));
    }

    /// Returns the followers that receive the Prepare whose last op is `last`. The others are served from the log later.
    pub(crate) fn prepare_targets(&self, last: OpNumber) -> ReplicaSet {
        self.peers.matching(|peer| peer.activity.progress.was_sent(last)).without(self.ctx.config.me)
    }

    /// Resends the batch that ends at `op` to `targets`, which the kernel's broadcast skipped (L7).
    pub fn on_missed(&mut self, op: OpNumber, targets: ReplicaSet) {
        if let Some(entry) = self.state.log().get(op).filter(|_| self.state.is_leader()) {
            self.ctx.counters.repairs += 1;
            resend(&mut self.ctx, &self.state, entry, targets);
        }
    }

    pub(in crate::core) fn on_missing(
        &mut self,
        from: ReplicaId,
        view: View,
        last_op: OpNumber,
        missing: Missing,
    ) {
        if !self.state.is_leader() || view != self.state.view() {
            return self.ctx.ignore();
        }
        self.on_catching_up(from);
        if self.donor.has_log_after(&mut self.ctx, &self.state, &self.peers, from, last_op) {
            self.peers[from].activity.progress.on_report(&mut self.ctx, &self.state, from, last_op, missing);
        }
    }

    /// Records that a member is catching up. Uses the time of its last fresh packet rather than the current
    /// time, because its request may be a replay.
    pub(in crate::core) fn on_catching_up(&mut self, member: ReplicaId) {
        if self.state.may_be_voter(member) {
            self.leader.catching_up_at = self.leader.catching_up_at.max(self.peers[member].activity.heard_at);
        }
    }

    /// Handles a member's report that its state machine has a backlog. If the member follows this leader, it
    /// accepts no batch that starts after `limit`.
    pub(in crate::core) fn on_backlog(
        &mut self,
        from: ReplicaId,
        view: View,
        limit: Option<OpNumber>,
        delay_ns: u64,
    ) {
        self.peers[from].set_apply_delay(self.ctx.now, delay_ns);
        if self.state.is_leader() && view == self.state.view() {
            let progress = &mut self.peers[from].activity.progress;
            progress.set_limit(&self.ctx, limit);
            if progress.is_at_limit() {
                // Do not step down over this stall: the next leader would have to wait for the member too.
                self.on_catching_up(from);
            }
        }
    }

    pub(in crate::core) fn on_fingerprint_request(&mut self, from: ReplicaId, op: OpNumber) {
        self.state_check.has_follower_alarm = true;
        match self.executor.service().and_then(|service| fingerprint(service, op)) {
            Some(message) if self.state.is_leader() => self.ctx.send(from, message),
            _ => self.ctx.ignore(),
        }
    }

    pub(in crate::core) fn leader_tick(&mut self) {
        self.check_outage();
        let (now, timeout, voters) = (self.ctx.now, self.ctx.config.step_down_ns, self.state.voters());
        let Self { ctx, state, peers, leader, .. } = self;
        self.sessions.expire(now);
        peers.resend_due(ctx, state, leader.inherited_op);
        self.reads.leader.tick(ctx);
        if now >= self.pipeline.stalled_since().saturating_add(ctx.config.heartbeat_ns)
            && leader.catching_up_at > 0
            && now < leader.catching_up_at + timeout
        {
            // A follower ignores probes while it fetches a log or a snapshot, and is silent afterwards. The backoff
            // that has built up meanwhile would outlast this leader's wait for its ack.
            peers.probe_by(now + ctx.config.heartbeat_ns);
        }
        if now >= leader.notice_at.min(leader.heartbeat_at) {
            leader.on_broadcast(ctx);
            leader.piggybacked_notices = 0;
            ctx.counters.commit_notices += 1;
            ctx.push(Action::CommitNotice { commit: state.announced_commit(ctx) });
        }
        if let Some(service) = self.executor.service() {
            leader.fingerprints.tick(ctx, service, state.applied());
        }
        // Request any missing clock readings from peers now, so that a later write need not wait for them.
        self.time.confirm(ctx, state, peers, self.executor.clock_ms());
        let (should_ping, is_isolated) =
            leader.check_quorum.tick(now, timeout, || peers.quorum_heard_at(voters));
        if now >= leader.compact_at {
            self.compact_as_leader();
        }
        if should_ping {
            self.peers.others().iter().for_each(|to| self.ctx.send_hello(to));
        }
        // With two voters, stepping down is useless: neither can start a view alone, and the other may need
        // this leader in order to recover.
        if (is_isolated || self.is_stalled()) && voters.size() > 2 {
            self.ctx.counters.steps_down += 1;
            if !is_isolated && self.has_outrun_loss_window() {
                self.ctx.failure = Some(
                    "this replica's disk syncs much more slowly than those of a quorum, so it steps down"
                        .into(),
                );
            }
            self.change_view_to(self.state.next_view(), ViewChangeReason::Alone);
        } else if let load = self.machine_load()
            && (load.is_hung || load.is_failing)
        {
            self.try_step_down();
        } else if !self.leave_slow_disk() {
            self.state_check_tick();
        }
    }

    /// Returns since when an op or a read has been waiting for a quorum.
    pub(super) fn stalled_since(&self) -> u64 {
        self.pipeline.stalled_since().min(self.reads.leader.stalled_since())
    }

    /// Whether, in `process` mode, a quorum holds ops that this leader may not commit before its sync (D12).
    fn has_outrun_loss_window(&self) -> bool {
        self.state.syncs_in_background() && self.state.stored_op() < self.leader.quorum_op
    }

    /// Records whether other members reach voters that this one does not.
    pub(crate) fn set_misses_voters(&mut self, misses_voters: bool) {
        self.leader.misses_voters = misses_voters;
    }

    /// Whether this leader's sync would complete the next commit.
    pub(super) fn waits_for_own_disk(&self) -> bool {
        let (state, commit) = (&self.state, self.state.commit());
        let holders = self.peers.others().iter().filter(|member| self.peers.acked(*member) > commit);
        state.stored_op() <= commit
            && state.last_op() > commit
            && state.voters().is_quorum(holders.chain([self.ctx.config.me]).collect())
    }

    fn is_stalled(&self) -> bool {
        let Self { ctx, leader, .. } = self;
        let has_waited =
            |since: u64, factor: u64| ctx.now >= since.saturating_add(factor * ctx.config.step_down_ns);
        let waits_for_own_disk = self.waits_for_own_disk() && !leader.misses_voters;
        if self.has_outrun_loss_window()
            || waits_for_own_disk && ctx.planted(PlantedBug::LeaderBehindFollowerStepsDown)
        {
            return has_waited(self.pipeline.stalled_since(), 1);
        }
        // Stepping down would not help, because the group needs this disk until a quorum without it is faster (D29).
        let since = if waits_for_own_disk { self.reads.leader.stalled_since() } else { self.stalled_since() };
        // If no follower suspects this leader, the delay may come from slow disks. A new leader would not help, so wait longer.
        let may_be_syncing = ctx.config.durable
            && !ctx.planted(PlantedBug::SlowDiskCountsAsUnreachable)
            && self.peers.suspecting(ctx).is_empty();
        has_waited(since.max(leader.catching_up_at), if may_be_syncing { SYNC_TIMEOUT_FACTOR } else { 1 })
    }

    /// Drops the ops that every member holds, and lets the followers do the same.
    fn compact_as_leader(&mut self) {
        let mut own = self.state.last_applied_batch();
        if !self.ctx.planted(PlantedBug::StableIgnoresLeaderSync) {
            // After a restart, the followers would take a shorter log for a restored copy (D7).
            own = own.min(self.state.stored_op());
        }
        let stable =
            self.peers.others().iter().map(|member| self.peers.acked(member)).fold(own, OpNumber::min);
        if stable > self.leader.stable {
            self.leader.stable = stable;
            self.peers.on_stable(&mut self.state, stable);
            self.ctx.broadcast(&PeerMessage::Stable { view: self.state.view(), op: stable });
        }
        self.compact_log(stable.min(self.donor.unneeded_upto()));
        self.leader.compact_at =
            if self.state.log().is_empty() { NEVER } else { self.ctx.now + self.ctx.config.heartbeat_ns };
    }
}
