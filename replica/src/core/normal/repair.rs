//! A member whose state is known to differ: it neither leads nor serves reads (H1), and repairs its state from the leader's
//! snapshot (H3).
//!
//! The member keeps logging and applying during the download, because a quorum may need it. The snapshot is therefore
//! usually behind the member. It replaces only the application's state, and the member applies the later ops again.

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use crate::core::plant::PlantedBug;
use crate::core::state_record::StateRecord;
use crate::core::transfer::{Chunk, ChunkResult, Download, IncomingSnapshot};
use crate::core::{
    Action, ChangeProgress, ChangeRejection, Intent, NEVER, Replica, ReplicaEvent, Role, ViewChangeReason,
};
use crate::machine::StateMachine;
use crate::wire::peer::{PeerMessage, StateReport};

/// The delay of a first repair, in heartbeats and in multiples of the time that hashing the state takes. The other voters
/// report their states meanwhile, and may show that it is the leader who differs. It allows for a voter that misses two rounds.
const DELAY_HEARTBEATS: u64 = 50;
const DELAY_PER_HASH: u64 = 10;
/// The delay doubles with each repair, up to this many times. It starts over once the member has agreed for that long.
const DOUBLINGS_MAX: u32 = 5;

#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// When the next repair may start.
    due_at: u64,
    /// When it could start without the backoff.
    earliest_at: u64,
    attempts: u32,
    /// When the last repair ended.
    ended_at: u64,
    announce_at: u64,
    pub(in crate::core) download: Option<Download>,
}

impl<M: StateMachine> Replica<M> {
    /// Records that this member's state differs from `expected`, which the voters `majority` hold, if that is known.
    pub(super) fn on_state_differs(&mut self, expected: StateReport, majority: Option<ReplicaSet>) {
        self.state.set_record(StateRecord { expected: Some(expected), differs_at: Some(expected.op) });
        self.withdraw(majority);
    }

    /// Schedules a repair. A leader leaves its view, if possible for a member of `majority`.
    pub(in crate::core) fn withdraw(&mut self, majority: Option<ReplicaSet>) {
        if self.ctx.now - self.repair.ended_at > self.repair_delay_ns(DOUBLINGS_MAX) {
            self.repair.attempts = 0;
        }
        self.schedule_repair();
        self.divergence.await_agreement();
        if self.state.is_leader() && !self.may_lead() {
            let state = &self.state;
            let is_chosen = |member| majority.is_some_and(|majority| majority.contains(member));
            let view = state.later_views().find(|view| is_chosen(state.leader_of(*view)));
            self.ctx.counters.steps_down += 1;
            self.change_view_to(view.unwrap_or(state.next_view()), ViewChangeReason::Handover);
        }
    }

    fn schedule_repair(&mut self) {
        self.repair.earliest_at = self.ctx.now + self.repair_delay_ns(0);
        self.repair.due_at = self.ctx.now + self.repair_delay_ns(self.repair.attempts);
    }

    fn repair_delay_ns(&self, attempts: u32) -> u64 {
        let first =
            DELAY_HEARTBEATS * self.ctx.config.heartbeat_ns + DELAY_PER_HASH * self.state_check.hash_ns;
        first << attempts.min(DOUBLINGS_MAX)
    }

    /// Whether this member's state lets it lead.
    pub(in crate::core) fn may_lead(&self) -> bool {
        let differs =
            self.state.differs_at().is_some() && !self.ctx.planted(PlantedBug::DifferingMemberLeads);
        !differs && !self.state.is_stopping()
    }

    pub(in crate::core) fn repair_deadline(&self) -> u64 {
        let download = self.repair.download.as_ref().map_or(NEVER, Download::deadline);
        if self.state.is_trusted() { NEVER } else { download.min(self.repair.announce_at) }
    }

    pub(in crate::core) fn repair_tick(&mut self) {
        if self.state.is_trusted() {
            return;
        }
        let is_due = self.ctx.now >= self.repair.announce_at;
        if is_due {
            self.repair.announce_at = self.ctx.now + self.ctx.config.heartbeat_ns;
            self.announce_expected_state();
        }
        if is_due && self.state.differs_at().is_some() {
            self.ctx.broadcast(&PeerMessage::StateDiffers { needs: self.state.retained_after() });
            // A lost report could hide that this member belongs to a majority.
            let counts = self.repair.download.is_none();
            self.send_report(|_| counts);
        }
        let Self { ctx, state, repair, .. } = self;
        let Some(download) = &mut repair.download else { return };
        // The log stays in memory for the snapshot, within the limits that the donor has for its own.
        let snapshot_bytes = download.status().map_or(0, |transfer| transfer.of_bytes);
        let bytes_max =
            2 * ctx.config.log_bytes_max as u64 + snapshot_bytes.max(self.executor.summary().state_bytes);
        if state.log().payload_bytes() as u64 > bytes_max {
            self.fail_repair("the log grew too much while the snapshot was arriving");
        } else if self.follower.download().is_some() {
            // The member also lacks ops, and the snapshot that replaces those replaces its state too.
            self.cancel_repair();
        } else if download.waiting_since().is_some() {
            self.on_repair_chunk(None);
        } else if ctx.now >= download.deadline() {
            download.request(ctx, state.leader());
        }
    }

    /// Skips the backoff, because only a repair lets this member compact its stored log.
    pub(super) fn hasten_repair(&mut self) {
        self.repair.due_at = self.repair.earliest_at;
    }

    /// Whether the driver should call [`Self::start_repair`]. No snapshot then changes the files that the repair will replace.
    #[inline]
    pub(crate) fn is_repair_due(&self) -> bool {
        self.state.differs_at().is_some()
            && self.state.is_follower()
            && self.ctx.now >= self.repair.due_at
            && self.download().is_none()
            && !self.snapshot_trigger.is_pending()
            && !self.machine_load().is_hung
    }

    pub(crate) fn start_repair(&mut self) {
        let Self { ctx, state, repair, .. } = self;
        ctx.report(ReplicaEvent::Repairs { leader: state.leader() });
        state.retain_log(true);
        repair.download.insert(Download::new(ctx)).request(ctx, state.leader());
    }

    pub(in crate::core) fn cancel_repair(&mut self) {
        self.repair.download = None;
        self.state.retain_log(false);
    }

    fn fail_repair(&mut self, reason: &str) {
        self.ctx.failure = Some(format!("cannot repair the state, and tries again later: {reason}"));
        self.end_repair();
    }

    fn end_repair(&mut self) {
        self.cancel_repair();
        (self.repair.attempts, self.repair.ended_at) = (self.repair.attempts.saturating_add(1), self.ctx.now);
        self.schedule_repair();
    }

    pub(in crate::core) fn on_repair_chunk(&mut self, chunk: Option<&Chunk>) {
        let Self { ctx, state, repair, restorer, .. } = self;
        let Some(download) = &mut repair.download else { return ctx.ignore() };
        match download.on_chunk(ctx, restorer, chunk) {
            None => {}
            Some(ChunkResult::Partial) => download.request(ctx, state.leader()),
            // An older snapshot could be behind the stored one, or need ops that have left the log.
            Some(ChunkResult::Complete(snapshot)) if snapshot.op() < state.retained_after() => {
                self.fail_repair("the leader's snapshot is older than this replica's state");
            }
            Some(ChunkResult::Complete(snapshot)) => self.freeze_for(Intent::Repair { snapshot }),
        }
    }

    /// Replaces the application's state, and keeps every op after the snapshot. The gate is frozen and drained.
    pub(in crate::core) fn install_repair(&mut self, mut snapshot: IncomingSnapshot) {
        let (view, op) = (self.state.view(), snapshot.op());
        let restored = match self.executor.is_running() && !self.restorer.is_concurrent {
            true => Err("the state machine is busy".into()),
            false => snapshot.finish(),
        };
        match restored {
            Ok((service, bytes)) => {
                if self.ctx.planted(PlantedBug::RepairDropsLoggedOps) || op >= self.state.last_op() {
                    self.state.restore(op);
                } else {
                    self.state.rewind(op);
                }
                let (keep, snapshot) = (self.state.last_op(), Some((op, bytes)));
                self.ctx.push(Action::InstallLog { view, keep, snapshot, entries: Vec::new() });
                self.on_log_stored();
                self.adopt_service(service);
                self.end_repair();
            }
            Err(reason) => self.fail_repair(&reason),
        }
        self.open_gate();
    }

    /// Handles a member's announcement that its state differs, and that it can use a snapshot from op `needs` on.
    pub(in crate::core) fn on_peer_differs(&mut self, from: ReplicaId, needs: OpNumber) {
        self.peers[from].on_state_differs(self.ctx.now);
        self.donor.drop_older(from, needs);
    }

    /// Lets this member lead although its state is known to differ, as the operator asks when no voter may lead.
    pub(crate) fn accept_state(&mut self, dry_run: bool) -> ChangeProgress {
        let me = self.ctx.config.me;
        if !self.state.voters().has(me) {
            return ChangeProgress::Refused(ChangeRejection::LearnerCannotLead(me));
        } else if self.state.differs_at().is_none() {
            return ChangeProgress::Done;
        } else if !self.is_cut_off() {
            return ChangeProgress::Refused(ChangeRejection::HasLeader(self.state.leader()));
        } else if dry_run {
            return ChangeProgress::Possible;
        }
        self.cancel_repair();
        self.state.set_agreed(None);
        self.divergence = Default::default();
        self.ctx.report(ReplicaEvent::StateAccepted);
        let own_view = self.state.later_views().find(|view| self.state.leader_of(*view) == me);
        if let Some(view) = own_view.filter(|_| self.state.role() == Role::ViewChange) {
            self.change_view_to(view, ViewChangeReason::Handover);
        }
        ChangeProgress::Done
    }
}
