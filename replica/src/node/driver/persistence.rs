//! The driver's writes to the log, and the progress that the storage reports.

use std::sync::Arc;

use electrode::config::Acks;
use electrode::types::OpNumber;
use electrode::{Event, PersistRequest};

use super::events::Events;
use super::inbox::Inbox;
use super::local::Local;
use super::saves::Saves;
use super::snapshots::{SnapshotError, Snapshots};
use super::{Driver, DriverError};
use crate::core::Replica;
use crate::core::plant::PlantedBug;
use crate::machine::StateMachine;
use crate::machine::on_disk::Directories;
use crate::storage::disk::OwnWrite;
use crate::storage::{
    Completion, HistoryRecord, KernelLog, Request, Status, Storage, StorageError, SyncPolicy, SyncStatus,
};

/// The minimum time between two writes of the commit number.
const HISTORY_INTERVAL_NS: u64 = 10_000_000;

/// Receives the endpoint's events, and stores drained log entries. A storage error stops the replica.
pub(super) struct EventSink<'a> {
    pub replica: &'a mut Replica<Box<dyn StateMachine>>,
    pub persistence: &'a mut Persistence,
    pub inbox: &'a mut Inbox,
    pub events: &'a mut Events,
    pub local: Option<&'a mut Local>,
    pub now: u64,
    pub result: Result<(), StorageError>,
}

impl EventSink<'_> {
    pub(crate) fn dispatch(&mut self, event: &Event<'_>) {
        match event {
            // The endpoint requests that the entries drained from the pinned log be stored.
            Event::Keep(request) => self.result = self.store_drained(request),
            event => {
                self.inbox.dispatch(self.replica, self.events, self.local.as_deref_mut(), self.now, event)
            }
        }
    }

    /// Writes the drained entries, before the kernel reuses their slots or the endpoint acknowledges them.
    fn store_drained(&mut self, request: &PersistRequest<'_>) -> Result<(), StorageError> {
        while let Some(entry) = self.replica.next_logged() {
            self.persistence.storage.submit(Request::Append(entry))?;
        }
        self.persistence.refresh()?;
        request.done();
        Ok(())
    }
}

/// The storage, and the state of the driver's writes to it.
pub(super) struct Persistence {
    pub storage: Box<dyn Storage>,
    /// The status at the last poll.
    pub status: Status,
    pub saves: Saves,
    /// The last commit-history record that was saved.
    history: HistoryRecord,
    /// The ID of the timeline that the stored metadata names.
    pub stored_timeline: u64,
    /// The earliest time at which the next commit-history record may be written.
    next_history_write_at: u64,
    pub snapshot_log_bytes: Option<u64>,
    pub snapshots: Snapshots,
    /// Whether a snapshot did not fit, until the volume's watch has handled that.
    pub has_snapshot_overflow: bool,
    /// The last op of the log that was stored at startup.
    replay_end: OpNumber,
    /// Whether the endpoint acknowledges on receipt. Otherwise the driver does, after the sync.
    pub acks_early: bool,
    /// Until when the queued writes wait for the rest of their group. It is decided again in each step.
    pub delayed_until: Option<u64>,
    /// Whether the queued writes wait for the end of this step, because the run loop may then [perform them itself](super::relay).
    pub waits_for_loop: bool,
    sync_policy: Option<SyncPolicy>,
    handled_sync: Option<SyncStatus>,
    pinned_log: Option<KernelLog>,
    pub state_dirs: Option<Arc<Directories>>,
}

impl Persistence {
    pub(crate) fn new(
        storage: Box<dyn Storage>,
        status: Status,
        pinned_log: Option<KernelLog>,
        state_dirs: Option<Arc<Directories>>,
        acks_early: bool,
        replica: &Replica<impl StateMachine>,
    ) -> Self {
        Self {
            storage,
            status,
            saves: Saves::default(),
            history: HistoryRecord { state: replica.state_record(), ..Default::default() },
            stored_timeline: replica.config().meta.timeline.id,
            next_history_write_at: 0,
            snapshot_log_bytes: None,
            snapshots: Snapshots::default(),
            has_snapshot_overflow: false,
            replay_end: replica.log().last_op(),
            acks_early,
            delayed_until: None,
            waits_for_loop: false,
            sync_policy: None,
            handled_sync: None,
            pinned_log,
            state_dirs,
        }
    }

    pub(super) fn refresh(&mut self) -> Result<(), StorageError> {
        self.storage.poll().map(|status| self.status = status)
    }

    pub(crate) fn is_replaying(&self, replica: &Replica<impl StateMachine>) -> bool {
        replica.applied() < self.replay_end.min(replica.log().last_op())
    }

    fn sync_progress(&self) -> Option<SyncStatus> {
        self.status.sync.map(|status| SyncStatus { unsynced_since: None, ..status })
    }

    /// Records that the rest of this step acts on the background sync's progress so far.
    pub(crate) fn mark_sync_handled(&mut self) {
        self.handled_sync = self.sync_progress();
    }

    /// Whether a later poll of this step has consumed the wake-up for a sync, so that another step must follow.
    pub(crate) fn has_unhandled_sync(&self) -> bool {
        self.handled_sync != self.sync_progress()
    }

    pub(crate) fn save_history(
        &mut self,
        replica: &Replica<impl StateMachine>,
        now: u64,
        sync: bool,
    ) -> Result<(), StorageError> {
        // A start would discard the record of a timeline that is not stored yet, whereas it converts the parent's (D13).
        // Nor may a record describe a view whose save is still running.
        let (timeline, (current_timeline, history), saved) =
            (self.stored_timeline, replica.history(), &mut self.history);
        if (timeline != current_timeline || self.saves.is_blocked()) && !sync {
            return Ok(());
        }
        let mut state = replica.state_record();
        if sync {
            // The snapshot that has replaced a differing state may not be stored yet (H3).
            state.differs_at = state.differs_at.or(saved.state.differs_at);
        }
        let has_changed = (timeline, history, state) != (saved.timeline, &saved.history, saved.state);
        if replica.config().durable && (sync || has_changed) {
            *saved = HistoryRecord { timeline, history: history.clone(), state };
            self.storage.submit(Request::History(saved.clone(), sync))?;
            self.next_history_write_at = now + HISTORY_INTERVAL_NS;
        }
        Ok(())
    }

    /// Passes the storage's progress to the replica.
    fn report(&mut self, replica: &mut Replica<impl StateMachine>, now: u64) {
        if replica.config().durable {
            let Status { durable, snapshot, sync, .. } = self.status;
            replica.on_durable(now, durable);
            replica.on_snapshot_stored(snapshot);
            replica.release_stored_batches();
            sync.into_iter().for_each(|status| replica.on_sync_status(status));
            let checkpoint = sync.map_or(snapshot, |status| status.snapshot);
            self.snapshots.poll(snapshot, checkpoint, replica.applied(), now);
            self.state_dirs.iter().for_each(|dirs| dirs.on_checkpoint_stored(checkpoint.0));
        } else if let Some(dirs) = self.state_dirs.as_ref().filter(|_| replica.is_state_loaded()) {
            // Delete the previous run's files only once the state is loaded, because until then they may be its only copy.
            dirs.on_checkpoint_stored(replica.applied().0);
        }
    }

    /// Queues the commit-history record if it is due, and starts the writes of this step.
    pub(crate) fn end_step(
        &mut self,
        replica: &Replica<impl StateMachine>,
        now: u64,
    ) -> Result<(), StorageError> {
        if now >= self.next_history_write_at {
            self.save_history(replica, now, false)?;
        }
        self.start_writing(replica, now);
        Ok(())
    }

    pub(crate) fn start_writing(&mut self, replica: &Replica<impl StateMachine>, now: u64) {
        self.delayed_until = if self.acks_early { None } else { replica.sync_delayed_until(now) };
        if self.delayed_until.is_none() && !self.waits_for_loop {
            self.storage.start_writing();
        }
    }

    /// Starts the writes that have waited for the run loop. If it `can_write`, it may get them back to perform them.
    pub(super) fn end_wait_for_loop(&mut self, can_write: bool) -> Option<OwnWrite> {
        if std::mem::take(&mut self.waits_for_loop) && self.delayed_until.is_none() {
            if can_write {
                return self.storage.take_write();
            }
            self.storage.start_writing();
        }
        None
    }
}

impl Driver {
    pub(super) fn poll_storage(&mut self, now: u64) -> Result<(), DriverError> {
        let before = self.persistence.status.durable;
        self.poll_completions(now)?;
        let Self { persistence, replica, .. } = self;
        let is_storing = replica.is_storing() || persistence.saves.is_running();
        self.diagnostics.check_disk(now, persistence.status.durable, is_storing, &mut self.events);
        // The status may describe a log that the replica has replaced.
        if !persistence.saves.is_blocked() {
            persistence.report(replica, now);
            if replica.is_leading() && replica.syncs_each_write() {
                self.endpoint.confirm_sync(replica.confirmed_op(replica.config().me));
                // The followers' syncs end at about the same time, so their acks are worth polling for.
                self.endpoint.count_events(usize::from(persistence.status.durable != before));
            }
        }
        Ok(())
    }

    pub(super) fn poll_completions(&mut self, now: u64) -> Result<(), DriverError> {
        self.persistence.refresh()?;
        while let Some(completion) = self.persistence.storage.next_completion() {
            self.persistence.refresh()?;
            match completion {
                Completion::Saved(result) => self.on_saved(now, result)?,
                Completion::SnapshotFailed(reason) => self.on_snapshot_failed(now, reason),
                Completion::SnapshotDiscarded => {
                    self.replica.on_snapshot_discarded();
                    self.persistence.has_snapshot_overflow = true;
                    self.persistence.snapshots.fail_requests(&SnapshotError::NoSpace);
                }
            }
        }
        Ok(())
    }

    pub(super) fn on_snapshot_failed(&mut self, now: u64, reason: String) {
        self.replica.on_snapshot_fault(now, None);
        self.events.warn(&format!(
            "cannot create a snapshot: {reason}; this replica cannot serve state transfers or compact its log on disk"
        ));
        self.persistence.snapshots.fail_requests(&SnapshotError::Failed(reason));
    }

    /// In `process` mode, brings the endpoint and the storage in line with the replica's sync policy (D19).
    pub(super) fn apply_sync_policy(&mut self) -> Result<(), DriverError> {
        let Some(status) = self.persistence.status.sync.filter(|_| self.all_actions_executed()) else {
            return Ok(());
        };
        let policy = self.replica.sync_policy();
        // One planted bug never stops the early acks, and the other resumes them before the flag is cleared.
        let acks_early = !policy.acks_after_sync
            && (status.acks_early || self.bugs.has(PlantedBug::EarlyAcksBeforeFlagIsCleared))
            || self.bugs.has(PlantedBug::EarlyAcksNeverStop);
        if acks_early != self.persistence.acks_early {
            self.switch_acks(acks_early)?;
            // This queues the drained ops, so that the sync before the flag covers them.
            self.execute_actions()?;
            self.endpoint.flush()?;
        }
        if self.all_actions_executed() && self.persistence.sync_policy.replace(policy) != Some(policy) {
            self.persistence.storage.submit(Request::SyncPolicy(policy))?;
            self.persistence.refresh()?;
        }
        Ok(())
    }

    fn switch_acks(&mut self, acks_early: bool) -> Result<(), DriverError> {
        let Self { endpoint, replica, inbox, persistence, events, local, .. } = self;
        persistence.acks_early = acks_early;
        let mut sink = EventSink {
            replica,
            persistence,
            inbox,
            events,
            local: local.as_mut(),
            now: endpoint.now_ns(),
            result: Ok(()),
        };
        let acks = if acks_early { Acks::OnReceipt } else { Acks::ByCaller };
        let switched = endpoint.set_acks(acks, &mut |event| sink.dispatch(&event));
        sink.result?;
        switched?;
        if !acks_early {
            // The switch resets the endpoint's durable op, and the ack that it has sent may be lost (F8).
            replica.repeat_ack();
        }
        Ok(())
    }

    /// Shuts down cleanly: stops acknowledging, and makes all acknowledged ops durable.
    pub(crate) fn close(&mut self) -> Result<(), DriverError> {
        self.persistence.save_history(&self.replica, self.timer.start_ns, false)?;
        let Some(log) = self.persistence.pinned_log.take() else { return Ok(()) };
        self.freeze_gate()?;
        self.persistence.storage.end();
        self.persistence.storage.poll()?;
        log.close()?;
        Ok(self.endpoint.flush()?)
    }
}
