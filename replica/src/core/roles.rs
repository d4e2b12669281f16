//! Role changes. The replica freezes the gate, which stops the kernel programs from acknowledging ops,
//! installs any fetched log, and reopens the gate in its new role (U1 to U6).
//!
//! To freeze, the replica emits [`Action::Freeze`]. The driver closes the gate, delivers all batches that the
//! kernel has acknowledged, and calls [`Replica::on_frozen`].

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaSet, View};

use super::log::LogEntry;
use super::normal::{Follower, Leader};
use super::pipeline::Pipeline;
use super::plant::PlantedBug;
use super::service::Service;
use super::snapshot::Staging;
use super::transfer::{Fetched, IncomingSnapshot};
use super::{Action, Fatal, GateRole, Replica, ReplicaEvent, Role, StartError, ViewChangeReason};
use crate::machine::StateMachine;
use crate::wire::compat;
use crate::wire::peer::{PeerMessage, ViewStart};

/// The replica stops after this many unusable snapshots in a row. A single failure may be corruption in
/// transit, but retrying does not help against a faulty donor.
const SNAPSHOT_TRIES: u32 = 3;

/// What to do once the gate is frozen.
#[derive(Debug)]
pub(crate) enum Intent {
    ChangeView {
        view: View,
        reason: ViewChangeReason,
    },
    /// Join a view that has started.
    EnterView {
        view: View,
        start: ViewStart,
    },
    /// Replace a follower's log with a snapshot.
    CatchUp {
        snapshot: IncomingSnapshot,
    },
    /// Replace the state of a follower that is known to differ (H3).
    Repair {
        snapshot: IncomingSnapshot,
    },
    /// Stop following the current view, until the log has space again (D28), its disk has caught up (L21), or for a planned stop (H2).
    StopFollowing,
    /// Recover from a rollback, in this view or a later one (D7).
    Recover {
        view: View,
    },
}

impl Intent {
    /// Returns the priority that decides between several intents during one freeze. Recovery from a rollback
    /// comes first, then the highest view.
    fn priority(&self) -> (bool, View) {
        match self {
            Self::Recover { view } => (true, *view),
            Self::ChangeView { view, .. } | Self::EnterView { view, .. } => (false, *view),
            Self::CatchUp { .. } | Self::Repair { .. } | Self::StopFollowing => (false, View(0)),
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// Takes a role, and discards all state of the previous one.
    pub(super) fn enter(&mut self, role: Role) {
        let Self { ctx, state, .. } = self;
        state.set_role(role);
        self.peers.reset_activity(ctx, state);
        (self.leader, self.follower, self.pipeline) =
            (Leader::new(ctx, state), Follower::new(ctx), Pipeline::new(ctx));
        (self.reads, self.deferred, self.fetch, self.recovery, self.bootstrap, self.unsynced) =
            Default::default();
        self.sessions.reset(ctx, state);
        self.executor.pin_at = None;
        self.time.reset();
        self.syncs.reset();
        self.membership.reset(ctx.now);
        self.cancel_repair();
        self.unpark_watchers();
        self.update_batch_limit();
    }

    /// Moves to `view`. The gate must be frozen.
    pub(super) fn advance_view(&mut self, view: View) {
        if !self.state.view_version().has_dynamic_voters() && compat::version_of(view).has_dynamic_voters() {
            // From this view on, learners can be promoted, so their identities matter. Verify them again,
            // because until now they could lose their storage unnoticed.
            for learner in self.peers.others().difference(ReplicaSet::all(self.ctx.config.members)).iter() {
                self.handshake.forget(&mut self.ctx, &mut self.state, &mut self.peers, learner);
            }
        }
        self.state.set_view(view);
    }

    /// Leaves the current view, and starts a view change to `view`.
    pub(super) fn change_view_to(&mut self, view: View, reason: ViewChangeReason) {
        self.freeze_for(Intent::ChangeView { view, reason });
    }

    /// Carries out `intent`, after freezing the gate if it is open.
    pub(super) fn freeze_for(&mut self, intent: Intent) {
        match self.state.role() {
            Role::Leader | Role::Follower if !self.ctx.planted(PlantedBug::GateOpenAfterVote) => {
                self.enter(Role::Freezing);
                self.intent = Some(intent);
                self.ctx.push(Action::Freeze);
            }
            Role::Freezing if Some(intent.priority()) > self.intent.as_ref().map(Intent::priority) => {
                self.intent = Some(intent)
            }
            Role::Freezing => {}
            // A recovering replica takes no part in view changes (U5).
            Role::Recovering
                if !matches!(intent, Intent::Recover { .. })
                    && !self.ctx.planted(PlantedBug::RecoveringReplicaVotes) =>
            {
                self.ctx.ignore()
            }
            Role::Stopped => self.ctx.ignore(),
            _ => self.execute_intent(intent),
        }
    }

    /// Continues a role change after the gate has been frozen (U1) and drained (U2). `last_leader_ns` is when
    /// the kernel last heard the leader, and must be read after the freeze (U3).
    pub fn on_frozen(&mut self, now: u64, last_leader_ns: u64) {
        self.ctx.advance(now);
        let Some(intent) = self.intent.take().filter(|_| self.state.role() == Role::Freezing) else { return };
        if !self.state.is_own_view() {
            self.grant.on_frozen(&self.ctx, self.state.view(), self.pre_vote.heard_at().max(last_leader_ns));
        }
        if let Intent::ChangeView { reason, .. } = intent {
            if reason == ViewChangeReason::Silence
                && last_leader_ns.saturating_add(self.ctx.config.leader_timeout_ns) > self.ctx.now
            {
                // The kernel heard from the leader in the meantime, so cancel the view change (U9).
                return self.open_gate();
            }
            if matches!(reason, ViewChangeReason::Silence | ViewChangeReason::Alone) {
                self.ctx.leader_failures += 1;
            }
            self.ctx.report(ReplicaEvent::Leaves { view: self.state.view(), why: reason });
        }
        self.execute_intent(intent);
    }

    fn execute_intent(&mut self, intent: Intent) {
        match intent {
            Intent::ChangeView { view, reason } => {
                if reason == ViewChangeReason::Handover {
                    // In a leadership transfer, announce the view before persisting it, so that all members
                    // sync in parallel. This is safe: it is not a vote, and this replica never leads the old
                    // view again (L11).
                    self.ctx.broadcast(&PeerMessage::StartViewChange { view });
                }
                self.start_view_change(view);
            }
            Intent::EnterView { view, start } => self.join_view(view, start),
            Intent::CatchUp { snapshot } => self.catch_up(snapshot),
            Intent::Repair { snapshot } => self.install_repair(snapshot),
            // As after a restart, the member has no vote in a view that it has already joined.
            Intent::StopFollowing => self.await_view(false),
            Intent::Recover { view } => {
                self.advance_view(view);
                self.state.save_views(&mut self.ctx);
                self.start_recovery(true);
            }
        }
    }

    /// Starts normal operation on the current view's log.
    pub(super) fn open_gate(&mut self) {
        if self.state.role() == Role::Forming {
            // From here on, the replica sends acks and votes, so its view must survive a restart (D3).
            self.state.save_views(&mut self.ctx);
        }
        let (view, leader) = (self.state.view(), self.state.leader());
        let (role, gate, event) = match self.state.is_own_view() {
            true => (Role::Leader, GateRole::Lead, ReplicaEvent::Leads { view }),
            false => (Role::Follower, GateRole::Follow, ReplicaEvent::Follows { view, leader }),
        };
        self.enter(role);
        self.grant = Default::default();
        self.pre_vote.restart(self.ctx.now, self.ctx.config.leader_timeout_ns);
        self.ctx.report(event);
        self.ctx.push(Action::OpenGate {
            role: gate,
            view,
            leader,
            last_op: self.state.last_op(),
            commit: self.state.commit(),
        });
        if role == Role::Follower {
            self.request_cluster_id();
        }
        self.end_transfer();
        // Opening the gate resets the kernel's record of the last durable op, so set it again (F8).
        self.repeat_ack();
        if role == Role::Leader && self.state.differs_at().is_some() {
            // The difference has come to light since the election (H1).
            self.withdraw(None);
        }
    }

    /// Replaces a follower's log with a newer snapshot. If the snapshot is unusable, the follower still lacks
    /// ops and requests them again.
    fn catch_up(&mut self, snapshot: IncomingSnapshot) {
        let end = if self.ctx.planted(PlantedBug::ShortNewStateTruncatesLog) {
            self.state.applied()
        } else {
            self.state.last_op()
        };
        if snapshot.op() > end
            && let Some((op, bytes)) = self.restore_fetched(snapshot)
        {
            self.ctx.counters.catch_ups += 1;
            let (view, snapshot) = (self.state.view(), Some((op, bytes)));
            self.ctx.push(Action::InstallLog { view, keep: OpNumber(0), snapshot, entries: Vec::new() });
            self.state.mark_log_stored();
        }
        if self.state.role() != Role::Stopped {
            self.open_gate();
        }
    }

    /// Replaces the log with that of `view`. The log is persisted before the new last normal view (D3).
    /// Returns false if the replica has stopped or has to fetch again.
    pub(super) fn replace_log(&mut self, fetched: Fetched, view: View, start: ViewStart) -> bool {
        // Check again, because the replica may have learnt of further commits during the fetch (D17).
        let is_unsafe = self.state.is_obsolete(view) || self.state.loses_committed_op(view, start.position());
        if is_unsafe
            && !self.ctx.planted(PlantedBug::ViewStartsWithoutCommittedOp)
            && !self.ctx.planted(PlantedBug::HistoriesNotCompared)
        {
            return false;
        }
        let Some(install) = self.adopt_fetched(fetched, view) else { return false };
        // In `memory` mode, a view change needs no second save: the view was saved before the vote, and an
        // outdated last normal view on disk is harmless. After a restart, the replica recovers before it
        // votes, and starts with a new lease grant (L12).
        let is_saved = !self.ctx.config.durable && self.state.role() == Role::ViewChange;
        self.advance_view(view);
        self.state.set_last_normal_view(view);
        self.state.record_start(&self.ctx, start.position());
        if self.ctx.planted(PlantedBug::NormalViewDurableBeforeLog) {
            self.state.save_views(&mut self.ctx);
        }
        self.store_installed_log(install);
        if !is_saved {
            self.state.save_views(&mut self.ctx);
        }
        true
    }

    /// Replaces the log in memory with that of `view`, and returns the action that stores it.
    pub(super) fn adopt_fetched(&mut self, fetched: Fetched, view: View) -> Option<Action> {
        let Fetched { keep, snapshot, entries } = fetched;
        // The snapshot must fit beside the batches.
        if !self.claim_space(&entries, snapshot.is_some()) {
            return None;
        }
        let snapshot = match snapshot.map(|snapshot| self.restore_fetched(snapshot)) {
            Some(None) => return None,
            restored => restored.flatten(),
        };
        let truncated = match snapshot {
            Some(_) => Ok(()),
            None => {
                let mut new = entries.iter().map(|entry| &entry.payload);
                let is_replaced =
                    |old: &&LogEntry| new.next() != self.ctx.load(old).map(|old| old.payload).as_ref();
                if let Some(lost) = self.state.log().entries_from(keep.next()).find(is_replaced) {
                    // Report the first op that is truncated.
                    self.ctx.report(ReplicaEvent::GivesUp { first: lost.first });
                }
                self.state.truncate(keep)
            }
        };
        if let Err(error) =
            truncated.and_then(|()| entries.iter().try_for_each(|entry| self.state.append(entry.clone())))
        {
            self.state.stop(&mut self.ctx, error.into());
            return None;
        }
        self.space.on_transfer_stored();
        Some(Action::InstallLog { view, keep, snapshot, entries })
    }

    /// Replaces the state machine and the log with a stored snapshot.
    pub(super) fn restore(&mut self, op: OpNumber, bytes: &Bytes) -> Result<(), StartError> {
        let (service, restored) =
            Service::restore_into(self.restorer.factory.make(), bytes, self.ctx.config.client_sessions_max)?;
        if restored != op {
            return Err(StartError::Misnamed(restored));
        }
        self.replace_service(op, service);
        Ok(())
    }

    pub(super) fn replace_service(&mut self, op: OpNumber, service: Service<M>) {
        self.state.restore(op);
        self.adopt_service(service);
    }

    /// Continues with `service`, which is the state after the applied op.
    pub(super) fn adopt_service(&mut self, service: Service<M>) {
        self.bad_snapshots = 0;
        self.state.on_state_replaced();
        self.state_check.abandon_round();
        self.divergence.on_state_replaced(&mut self.ctx);
        self.executor.replace(&self.state, service);
        self.adopt_membership();
    }

    /// Streams incoming snapshots to a storage, so that [`Action::InstallLog`] need not carry their bytes.
    pub(crate) fn set_snapshot_staging(&mut self, staging: Staging) {
        self.restorer.staging = staging;
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn stored_batches(&self) -> super::stored_batches::StoredBatches {
        self.ctx.stored_batches.clone()
    }

    /// Lets the storage close the files of the batches that have left the log.
    pub(crate) fn release_stored_batches(&mut self) {
        self.ctx.stored_batches.release_before(self.state.log().first_op());
    }

    /// Like [`Self::restore`] for a fetched snapshot. Returns what the storage has to install, or `None` if the snapshot is unusable.
    pub(super) fn restore_fetched(&mut self, mut snapshot: IncomingSnapshot) -> Option<(OpNumber, Bytes)> {
        let op = snapshot.op();
        if self.executor.is_running() && !self.restorer.is_concurrent {
            // Do not restore while a job is running, because the old and the new state machine may share resources.
            return None;
        }
        let reason = match (op > self.state.commit()).then(|| snapshot.finish()) {
            Some(Ok((service, bytes))) => {
                self.replace_service(op, service);
                self.space.on_transfer_stored();
                return Some((op, bytes));
            }
            Some(Err(_))
                if snapshot.lacks_space()
                    && !self.ctx.planted(PlantedBug::UnfittingSnapshotCountsAsDamaged) =>
            {
                self.space.on_transfer_overflow(&self.ctx, true);
                return None;
            }
            Some(Err(reason)) => reason,
            None => format!("it ends at op {op}, which is already committed"),
        };
        self.ctx.counters.snapshots_refused += 1;
        self.bad_snapshots += 1;
        self.ctx.failure = Some(format!("cannot restore a snapshot: {reason}"));
        if self.bad_snapshots >= SNAPSHOT_TRIES {
            self.state.stop(&mut self.ctx, Fatal::Snapshot { reason });
        }
        None
    }
}
