//! The driver's writes to storage: the replica's metadata and, with durability `process`, the entries drained
//! from the kernel log. Both must be stored before the replica continues.

use std::sync::Arc;

use electrode::config::Acks;
use electrode::types::OpNumber;
use electrode::{Endpoint, Event, PersistRequest};

use super::events::Events;
use super::inbox::Inbox;
use super::local::Local;
use super::snapshots::Snapshots;
use super::{Driver, DriverError};
use crate::core::plant::PlantedBug;
use crate::core::{Action, Replica};
use crate::machine::StateMachine;
use crate::machine::on_disk::Directories;
use crate::storage::{HistoryRecord, KernelLog, ShortWrite, Storage, StorageError, SyncPolicy, SyncStatus};

/// The minimum time between two writes of the commit number.
const HISTORY_INTERVAL_NS: u64 = 10_000_000;
/// For this long after a read, the storage's thread does all writes, so that reads do not wait for a sync.
const READ_PRIORITY_NS: u64 = 1_000_000_000;
/// The storage's thread also does all writes after a job of the state machine that took longer than this.
const QUICK_JOB_NS: u64 = 100_000;

/// Receives the endpoint's events, and stores drained log entries. A storage error stops the replica.
pub(super) struct EventSink<'a> {
    pub replica: &'a mut Replica<Box<dyn StateMachine>>,
    pub storage: &'a mut dyn Storage,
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
            self.storage.enqueue(&entry)?;
        }
        self.storage.poll()?;
        request.done();
        Ok(())
    }
}

/// The storage, and the state of the driver's writes to it.
pub(super) struct Persistence {
    pub storage: Box<dyn Storage>,
    /// A metadata write, which blocks all later actions until it succeeds.
    pub pending: Option<Action>,
    /// Whether the failure of the pending write was reported.
    has_warned: bool,
    /// The last commit-history record that was saved.
    history: HistoryRecord,
    /// The ID of the timeline that the stored metadata names.
    pub stored_timeline: u64,
    /// The earliest time at which the next commit-history record may be written.
    next_history_write_at: u64,
    /// The minimum number of log bytes between two snapshots, unless the operator has set `snapshot_log_bytes`.
    snapshot_bytes_min: u64,
    pub snapshot_log_bytes: Option<u64>,
    /// Whether the last probe has found space for the log and the next snapshot.
    pub has_room: bool,
    pub snapshots: Snapshots,
    suspends_snapshots: bool,
    /// The op of the stored snapshot.
    pub snapshot_op: OpNumber,
    /// Whether a snapshot did not fit, until the volume's watch has handled that.
    pub has_snapshot_overflow: bool,
    /// The last op of the log that was stored at startup.
    replay_end: OpNumber,
    /// Whether the endpoint acknowledges on receipt. Otherwise the driver does, after the sync.
    pub acks_early: bool,
    /// Whether this step leaves a short write to the run loop, instead of waking the storage's thread.
    pub defers_short_write: bool,
    /// Until when the queued writes wait for the rest of their group. It is decided again in each step.
    pub delayed_until: Option<u64>,
    /// The number of reads that this replica has accepted or confirmed, and until when writes make way for further ones.
    reads: (u64, u64),
    sync_policy: Option<SyncPolicy>,
    handled_sync: Option<SyncStatus>,
    pinned_log: Option<KernelLog>,
    pub state_dirs: Option<Arc<Directories>>,
}

impl Persistence {
    pub(crate) fn new(
        storage: Box<dyn Storage>,
        pinned_log: Option<KernelLog>,
        state_dirs: Option<Arc<Directories>>,
        acks_early: bool,
        replica: &mut Replica<impl StateMachine>,
    ) -> Self {
        let mut persistence = Self {
            storage,
            pending: None,
            has_warned: false,
            history: HistoryRecord { state: replica.state_record(), ..Default::default() },
            stored_timeline: replica.config().meta.timeline.id,
            next_history_write_at: 0,
            snapshot_bytes_min: replica.config().snapshot_bytes,
            snapshot_log_bytes: None,
            has_room: false,
            snapshots: Snapshots::default(),
            suspends_snapshots: false,
            snapshot_op: OpNumber(0),
            has_snapshot_overflow: false,
            replay_end: replica.log().last_op(),
            acks_early,
            defers_short_write: false,
            delayed_until: None,
            reads: (0, 0),
            sync_policy: None,
            handled_sync: None,
            pinned_log,
            state_dirs,
        };
        persistence.update_snapshot_interval(replica);
        persistence
    }

    pub(crate) fn is_replaying(&self, replica: &Replica<impl StateMachine>) -> bool {
        replica.applied() < self.replay_end.min(replica.log().last_op())
    }

    /// Stops or resumes the snapshots that the growth of the log triggers.
    pub(crate) fn suspend_snapshots(&mut self, replica: &mut Replica<impl StateMachine>, suspends: bool) {
        if std::mem::replace(&mut self.suspends_snapshots, suspends) != suspends {
            self.update_snapshot_interval(replica);
        }
    }

    fn sync_progress(&self) -> Option<SyncStatus> {
        self.storage.sync_status().map(|status| SyncStatus { unsynced_since: None, ..status })
    }

    /// Records that the rest of this step acts on the background sync's progress so far.
    pub(crate) fn mark_sync_handled(&mut self) {
        self.handled_sync = self.sync_progress();
    }

    /// Whether a later poll of this step has consumed the wake-up for a sync, so that another step must follow.
    pub(crate) fn has_unhandled_sync(&self) -> bool {
        self.handled_sync != self.sync_progress()
    }

    /// Writes metadata that must be durable before any later action, and returns whether that succeeded. In
    /// `memory` mode, the replica retries after an I/O error instead of stopping, because the group may need
    /// its state. In the other modes, it retries only if the file did not fit and the log is unharmed (D5).
    pub(crate) fn save(
        &mut self,
        action: Action,
        endpoint: &mut Endpoint,
        replica: &mut Replica<impl StateMachine>,
        events: &mut Events,
    ) -> Result<bool, DriverError> {
        // Send the messages that are already queued, because they do not depend on this write.
        endpoint.flush()?;
        let saved = match &action {
            Action::SaveState { view, last_normal_view } => self.storage.save_state(*view, *last_normal_view),
            Action::SaveMeta(meta) => self.storage.save_meta(meta),
            Action::SaveMember { peer, storage_id } => self.storage.save_member(*peer, *storage_id),
            _ => Ok(()),
        };
        let may_retry = !replica.config().durable
            || saved.as_ref().is_err_and(StorageError::is_out_of_space) && self.storage.poll().is_ok();
        match saved {
            Err(StorageError::Io { what, path, source }) if may_retry => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    events.warn(&format!(
                        "{what} {}: {source}. This replica keeps its state and waits until the write succeeds",
                        path.display()
                    ));
                }
                self.pending = Some(action);
                Ok(false)
            }
            saved => {
                if let (Action::SaveMeta(meta), Ok(())) = (&action, &saved) {
                    self.stored_timeline = meta.timeline.id;
                }
                self.has_warned = false;
                replica.on_saved(endpoint.now_ns());
                Ok(saved.map(|()| true)?)
            }
        }
    }

    pub(crate) fn save_history(&mut self, replica: &Replica<impl StateMachine>, now: u64, sync: bool) {
        // A start would discard the record of a timeline that is not stored yet, whereas it converts the parent's (D13).
        let (timeline, (current_timeline, history), saved) =
            (self.stored_timeline, replica.history(), &mut self.history);
        if timeline != current_timeline && !sync {
            return;
        }
        let mut state = replica.state_record();
        if sync || self.pending.is_some() {
            // The snapshot that has replaced a differing state may not be stored yet (H3).
            state.differs_at = state.differs_at.or(saved.state.differs_at);
        }
        let has_changed = (timeline, history, state) != (saved.timeline, &saved.history, saved.state);
        if replica.config().durable && (sync || has_changed) {
            *saved = HistoryRecord { timeline, history: history.clone(), state };
            self.storage.save_history(saved, sync);
            self.next_history_write_at = now + HISTORY_INTERVAL_NS;
        }
    }

    /// By default, suspends snapshots while the log is smaller than the last snapshot, which bounds write amplification for any size of state.
    ///
    /// They also wait for the replay after a restart. An earlier snapshot would replace little of the log, and
    /// would hold an old copy of the state in memory while the replay changes it at full speed.
    fn update_snapshot_interval(&mut self, replica: &mut Replica<impl StateMachine>) {
        let bytes = match self.snapshot_log_bytes {
            _ if self.suspends_snapshots || self.is_replaying(replica) => u64::MAX,
            // Without room, the volume's watch decides which early snapshots are worth their space.
            Some(bytes) if self.has_room && replica.applied() > self.snapshot_op => bytes,
            Some(_) if self.has_room => u64::MAX,
            _ if self.storage.is_snapshot_premature() => u64::MAX,
            _ => self.snapshot_bytes_min,
        };
        if bytes != replica.config().snapshot_bytes {
            replica.update_config(|config| config.snapshot_bytes = bytes);
        }
    }

    /// Passes the storage's progress to the replica. Returns the last durable op, unless the log is only in memory.
    pub(crate) fn poll(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        now: u64,
    ) -> Result<Option<OpNumber>, StorageError> {
        if replica.config().durable {
            let progress = self.storage.poll()?;
            replica.on_durable(now, progress.durable);
            replica.on_snapshot_stored(progress.snapshot);
            self.snapshot_op = progress.snapshot;
            replica.release_stored_batches();
            let status = self.storage.sync_status().inspect(|status| replica.on_sync_status(*status));
            let checkpoint = status.map_or(progress.snapshot, |status| status.snapshot);
            self.snapshots.poll(progress.snapshot, checkpoint, replica.applied(), now);
            self.state_dirs.iter().for_each(|dirs| dirs.on_checkpoint_stored(checkpoint.0));
            self.update_snapshot_interval(replica);
            return Ok(Some(progress.durable));
        }
        if let Some(dirs) = self.state_dirs.as_ref().filter(|_| replica.is_state_loaded()) {
            // Delete the previous run's files only once the state is loaded, because until then they may be its only copy.
            dirs.on_checkpoint_stored(replica.applied().0);
        }
        Ok(None)
    }

    /// Queues the commit-history record if it is due, and starts the writes of this step.
    pub(crate) fn end_step(&mut self, replica: &Replica<impl StateMachine>, now: u64) {
        if now >= self.next_history_write_at {
            self.save_history(replica, now, false);
        }
        self.start_writing(replica, now);
    }

    pub(crate) fn start_writing(&mut self, replica: &Replica<impl StateMachine>, now: u64) {
        self.delayed_until = if self.acks_early { None } else { replica.sync_delayed_until(now) };
        if self.delayed_until.is_some() {
            return;
        }
        if !self.defers_short_write || self.storage.short_write().is_none() {
            self.storage.start_writing();
        }
    }
}

impl Driver {
    /// Decides whether the next step may leave a short write to the run loop. That saves two thread switches, but
    /// the driver does nothing else during the sync, and the write waits for the step's state machine calls.
    pub(super) fn defer_short_write(&mut self) {
        self.persistence.defers_short_write = !self.persistence.acks_early
            && !self.serves_reads()
            && self.replica.last_job_ns() <= QUICK_JOB_NS;
    }

    /// Whether reads have recently depended on this thread: this replica's own, or those of a member whose query the
    /// kernel has left to this process.
    fn serves_reads(&mut self) -> bool {
        let (now, (reads, reads_until)) = (self.timer.start_ns, &mut self.persistence.reads);
        if std::mem::replace(reads, self.replica.reads_accepted() + self.endpoint.tails_sent()) != *reads {
            *reads_until = now + READ_PRIORITY_NS;
        }
        now < *reads_until
    }

    /// Takes the write that the last step has deferred, or hands it to the storage's thread.
    pub(super) fn take_short_write(&mut self) -> Option<ShortWrite> {
        if !std::mem::take(&mut self.persistence.defers_short_write)
            || self.persistence.delayed_until.is_some()
        {
            return None;
        }
        // The first read may have arrived during the step.
        let write = self.persistence.storage.short_write().filter(|_| !self.serves_reads());
        if write.is_none() {
            self.persistence.storage.start_writing();
        }
        write
    }

    /// In `process` mode, brings the endpoint and the storage in line with the replica's sync policy (D19).
    pub(super) fn apply_sync_policy(&mut self) -> Result<(), DriverError> {
        let Some(status) = self.persistence.storage.sync_status() else { return Ok(()) };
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
        if self.persistence.sync_policy.replace(policy) != Some(policy) {
            self.persistence.storage.set_sync_policy(policy)?;
        }
        Ok(())
    }

    fn switch_acks(&mut self, acks_early: bool) -> Result<(), DriverError> {
        let Self { endpoint, replica, inbox, persistence, events, local, .. } = self;
        persistence.acks_early = acks_early;
        let mut sink = EventSink {
            replica,
            storage: &mut *persistence.storage,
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
        self.persistence.save_history(&self.replica, self.timer.start_ns, false);
        let Some(log) = self.persistence.pinned_log.take() else { return Ok(()) };
        self.freeze_gate()?;
        self.persistence.storage.end();
        self.persistence.storage.poll()?;
        log.close()?;
        Ok(self.endpoint.flush()?)
    }
}

#[cfg(test)]
mod tests {
    use electrode::types::{ReplicaId, View};

    use super::*;
    use crate::core::log::LogEntry;
    use crate::core::{ReplicaConfig, StoredState};
    use crate::storage::MemoryStorage;
    use crate::test_store::Store;

    #[test]
    fn snapshots_wait_for_the_replay_of_the_stored_log() {
        let (view, op) = (View(0), OpNumber(1));
        for log in [vec![], vec![LogEntry { view, first: op, last: op, payload: Default::default() }]] {
            let has_replay = !log.is_empty();
            let stored = StoredState::Log { view, last_normal_view: view, snapshot: None, log };
            let mut replica =
                Replica::<Store>::start(0, ReplicaConfig::new(ReplicaId(1), 3, 2, 5), stored).unwrap();
            let storage = MemoryStorage::without_directory(ReplicaId(1), 5).storage;
            Persistence::new(storage, None, None, false, &mut replica);
            assert_eq!(replica.config().snapshot_bytes == u64::MAX, has_replay);
        }
    }
}
