//! The driver's writes to storage: the replica's metadata and, with durability `process`, the entries drained
//! from the kernel log. Both must be stored before the replica continues.

use std::sync::Arc;

use electrode::types::OpNumber;
use electrode::{Endpoint, Event, PersistRequest};

use super::events::Events;
use super::inbox::Inbox;
use super::{Driver, DriverError};
use crate::core::{Action, Replica};
use crate::machine::StateMachine;
use crate::machine::on_disk::Directories;
use crate::storage::{HistoryRecord, KernelLog, Storage, StorageError};

/// The minimum time between two writes of the commit number.
const HISTORY_INTERVAL_NS: u64 = 10_000_000;

/// Receives the endpoint's events, and stores drained log entries. A storage error stops the replica.
pub(super) struct EventSink<'a, M> {
    pub replica: &'a mut Replica<M>,
    pub storage: &'a mut dyn Storage,
    pub inbox: &'a mut Inbox,
    pub now: u64,
    pub result: Result<(), StorageError>,
}

impl<M: StateMachine> EventSink<'_, M> {
    pub fn dispatch(&mut self, event: &Event<'_>) {
        match event {
            // The endpoint requests that the entries drained from the pinned log be stored.
            Event::Keep(request) => self.result = self.store_drained(request),
            event => self.inbox.dispatch(self.replica, self.now, event),
        }
    }

    /// Writes the drained entries, before the kernel reuses their slots or the endpoint acknowledges them.
    fn store_drained(&mut self, request: &PersistRequest<'_>) -> Result<(), StorageError> {
        while let Some(entry) = self.replica.next_logged() {
            self.storage.append(&entry)?;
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
    /// The earliest time at which the next commit-history record may be written.
    next_history_write_at: u64,
    /// The minimum number of log bytes between two snapshots. It is `None` if the snapshot interval is fixed,
    /// instead of growing with the state.
    snapshot_bytes_min: Option<u64>,
    pinned_log: Option<KernelLog>,
    state_dirs: Option<Arc<Directories>>,
}

impl Persistence {
    pub fn new(storage: Box<dyn Storage>) -> Self {
        Self {
            storage,
            pending: None,
            has_warned: false,
            history: HistoryRecord::default(),
            next_history_write_at: 0,
            snapshot_bytes_min: None,
            pinned_log: None,
            state_dirs: None,
        }
    }

    pub fn has_pinned_log(&self) -> bool {
        self.pinned_log.is_some()
    }

    /// Writes metadata that must be durable before any later action, and returns whether that succeeded. In
    /// `memory` mode, the replica retries after an I/O error instead of stopping, because the group may need
    /// its state.
    pub fn save(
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
            // Stores the metadata for rollback detection.
            Action::SavePast(meta) => self.storage.save_past(meta),
            Action::SaveMember { peer, born: storage_id } => self.storage.save_member(*peer, *storage_id),
            _ => Ok(()),
        };
        match saved {
            Err(StorageError::Io { what, path, source }) if !replica.config().durable => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    events.warn(&format!(
                        "{what} {}: {source}. This replica keeps its state and waits until the write \
                         succeeds: is the disk full?",
                        path.display()
                    ));
                }
                self.pending = Some(action);
                Ok(false)
            }
            saved => {
                self.has_warned = false;
                replica.on_saved(endpoint.now_ns());
                Ok(saved.map(|()| true)?)
            }
        }
    }

    pub fn save_history(&mut self, replica: &Replica<impl StateMachine>, now: u64, sync: bool) {
        let ((timeline, history), saved) = (replica.history(), &mut self.history);
        if replica.config().durable && (sync || (timeline, history) != (saved.timeline, &saved.history)) {
            *saved = HistoryRecord { timeline, history: history.clone() };
            self.storage.save_history(saved, sync);
            self.next_history_write_at = now + HISTORY_INTERVAL_NS;
        }
    }

    /// Suspends snapshots while the log is smaller than the last snapshot. The storage compares the sizes,
    /// because the replica's own count restarts at each view change.
    fn update_snapshot_interval(&mut self, replica: &mut Replica<impl StateMachine>) {
        let Some(min) = self.snapshot_bytes_min else { return };
        let bytes = if self.storage.is_snapshot_premature() { u64::MAX } else { min };
        if bytes != replica.config().snapshot_bytes {
            replica.update_config(|config| config.snapshot_bytes = bytes);
        }
    }

    /// Passes the storage's progress to the replica. Returns the last durable op, unless the log is only in memory.
    pub fn poll(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        now: u64,
    ) -> Result<Option<OpNumber>, StorageError> {
        if replica.config().durable {
            let progress = self.storage.poll()?;
            replica.on_durable(now, progress.durable);
            replica.on_snapshot_stored(progress.snapshot);
            self.state_dirs.iter().for_each(|dirs| dirs.on_checkpoint_stored(progress.snapshot.0));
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
    pub fn end_step(&mut self, replica: &Replica<impl StateMachine>, now: u64) {
        if now >= self.next_history_write_at {
            self.save_history(replica, now, false);
        }
        self.storage.start_writing();
    }
}

impl<M: StateMachine> Driver<M> {
    /// Takes ownership of the pinned kernel log and of an on-disk state machine's directories.
    ///
    /// From now on, a snapshot also waits until the log is as large as the previous snapshot, which bounds
    /// write amplification for any size of state. Without this call, the replica's `snapshot_bytes` is a
    /// fixed interval.
    pub(crate) fn manage_files(
        &mut self,
        pinned_log: Option<KernelLog>,
        state_dirs: Option<Arc<Directories>>,
    ) {
        (self.persistence.pinned_log, self.persistence.state_dirs) = (pinned_log, state_dirs);
        self.persistence.snapshot_bytes_min = Some(self.replica.config().snapshot_bytes);
        self.persistence.update_snapshot_interval(&mut self.replica);
    }

    /// Shuts down cleanly: stops acknowledging, and makes all acknowledged ops durable.
    pub(crate) fn close(&mut self) -> Result<(), DriverError> {
        self.persistence.save_history(&self.replica, self.timer.start_ns, false);
        let Some(log) = self.persistence.pinned_log.take() else { return Ok(()) };
        self.freeze_gate()?;
        self.persistence.storage.end();
        self.persistence.storage.poll()?;
        Ok(log.close()?)
    }
}
