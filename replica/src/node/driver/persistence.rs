//! Writes what must be stored before the replica continues: its metadata and, with durability `process`, drained log entries.

use electrode::{Event, PersistRequest};

use super::inbox::Inbox;
use super::{Driver, DriverError};
use crate::core::{Action, EventFields, Replica};
use crate::machine::StateMachine;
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

/// The state of metadata writes.
#[derive(Debug, Default)]
pub(super) struct MetadataWrites {
    pub pending: Option<Action>,
    /// Whether the failure of the pending write was reported.
    has_warned: bool,
    /// The last history passed to the storage, and the earliest time of the next.
    history: HistoryRecord,
    history_at: u64,
}

impl<M: StateMachine> Driver<M> {
    /// Writes metadata that must be durable before any later action, and returns whether that succeeded. In
    /// `memory` mode, the replica retries after an I/O error instead of stopping, because the group may need
    /// its state.
    pub(super) fn save(&mut self, action: Action) -> Result<bool, DriverError> {
        // Earlier messages need not wait for the disk.
        self.endpoint.flush()?;
        let saved = match &action {
            Action::SaveState { view, last_normal_view } => self.storage.save_state(*view, *last_normal_view),
            Action::SavePast(meta) => self.storage.save_past(meta),
            Action::SaveMember { peer, born: storage_id } => self.storage.save_member(*peer, *storage_id),
            _ => Ok(()),
        };
        match saved {
            Err(StorageError::Io { what, path, source }) if !self.replica.config().durable => {
                if !std::mem::replace(&mut self.saving.has_warned, true) {
                    self.inbox.events.warn(
                        EventFields::default(),
                        &format!(
                            "{what} {}: {source}. This replica keeps its state and waits until the write \
                         succeeds: is the disk full?",
                            path.display()
                        ),
                    );
                }
                self.saving.pending = Some(action);
                Ok(false)
            }
            saved => {
                self.saving.has_warned = false;
                self.replica.on_saved(self.endpoint.now_ns());
                Ok(saved.map(|()| true)?)
            }
        }
    }

    pub(super) fn save_history_if_due(&mut self) {
        if self.timer.start_ns >= self.saving.history_at {
            self.save_history(false);
        }
    }

    pub(super) fn save_history(&mut self, sync: bool) {
        let ((timeline, history), saved) = (self.replica.history(), &mut self.saving.history);
        if self.replica.config().durable && (sync || (timeline, history) != (saved.timeline, &saved.history))
        {
            *saved = HistoryRecord { timeline, history: history.clone() };
            self.storage.save_history(saved, sync);
            self.saving.history_at = self.timer.start_ns + HISTORY_INTERVAL_NS;
        }
    }

    /// Defers each snapshot until the log is as large as the previous one, which bounds write amplification for any size of state.
    /// Without this call, the replica's `snapshot_bytes` is a fixed interval.
    pub(crate) fn scale_snapshot_interval(&mut self) {
        self.snapshot_bytes_min = Some(self.replica.config().snapshot_bytes);
        self.update_snapshot_interval();
    }

    /// The storage compares the sizes, because the replica's own count restarts at each view change.
    pub(super) fn update_snapshot_interval(&mut self) {
        let Some(min) = self.snapshot_bytes_min else { return };
        let bytes = if self.storage.is_snapshot_premature() { u64::MAX } else { min };
        if bytes != self.replica.config().snapshot_bytes {
            self.replica.update_config(|config| config.snapshot_bytes = bytes);
        }
    }

    /// Sets the pinned log, which `close` removes.
    pub(crate) fn set_pinned_log(&mut self, log: Option<KernelLog>) {
        self.kernel_log = log;
    }

    /// Shuts down cleanly: stops acknowledging, and makes all acknowledged ops durable.
    pub(crate) fn close(&mut self) -> Result<(), DriverError> {
        self.save_history(false);
        let Some(log) = self.kernel_log.take() else { return Ok(()) };
        self.freeze_gate()?;
        self.storage.end();
        self.storage.poll()?;
        Ok(log.close()?)
    }
}
