//! Writes what must be stored before the replica continues: its metadata and, with durability `process`, drained log entries.

use electrode::{Event, Keeping};

use super::inbox::Inbox;
use super::{Driver, DriverError};
use crate::core::{About, Action, Replica};
use crate::machine::StateMachine;
use crate::storage::{HistoryRecord, KernelLog, Storage, StorageError};

/// The least time between two writes of the commit number.
const HISTORY_INTERVAL_NS: u64 = 10_000_000;

/// Takes what an endpoint hands over. A failure to keep it ends the replica.
pub(super) struct EventSink<'a, M> {
    pub replica: &'a mut Replica<M>,
    pub storage: &'a mut dyn Storage,
    pub inbox: &'a mut Inbox,
    pub now: u64,
    pub kept: Result<(), StorageError>,
}

impl<M: StateMachine> EventSink<'_, M> {
    pub fn take(&mut self, event: &Event<'_>) {
        match event {
            Event::Keep(keeping) => self.kept = self.keep(keeping),
            event => self.inbox.take(self.replica, self.now, event),
        }
    }

    /// Writes what the kernel forgets, or others hear of, after this.
    fn keep(&mut self, keeping: &Keeping<'_>) -> Result<(), StorageError> {
        while let Some(entry) = self.replica.next_logged() {
            self.storage.append(&entry)?;
        }
        self.storage.poll()?;
        keeping.done();
        Ok(())
    }
}

/// What is to be written next.
#[derive(Debug, Default)]
pub(super) struct Saving {
    pub next: Option<Action>,
    /// The operator knows that it cannot be written.
    told: bool,
    /// What the storage was last given, and when it gets more at the earliest.
    history: HistoryRecord,
    history_at: u64,
}

impl<M: StateMachine> Driver<M> {
    /// Writes what must be on disk before anything that follows; whether it is. A replica that holds in memory what the group may
    /// need waits for a disk that takes nothing.
    pub(super) fn save(&mut self, action: Action) -> Result<bool, DriverError> {
        // What was said before need not wait for the disk.
        self.endpoint.flush()?;
        let saved = match &action {
            Action::SaveState { view, last_normal_view } => self.storage.save_state(*view, *last_normal_view),
            Action::SavePast(past) => self.storage.save_past(past),
            Action::SaveMember { peer, born } => self.storage.save_member(*peer, *born),
            _ => Ok(()),
        };
        match saved {
            Err(StorageError::Io { what, path, source }) if !self.replica.config().durable => {
                if !std::mem::replace(&mut self.saving.told, true) {
                    self.inbox.events.warn(
                        About::default(),
                        &format!(
                            "{what} {}: {source}. This replica keeps its state and waits until the write \
                         succeeds: is the disk full?",
                            path.display()
                        ),
                    );
                }
                self.saving.next = Some(action);
                Ok(false)
            }
            saved => {
                self.saving.told = false;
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
            self.replica.set_pace(|config| config.snapshot_bytes = bytes);
        }
    }

    /// The endpoint keeps its part of the log there.
    pub(crate) fn close_with(&mut self, log: Option<KernelLog>) {
        self.kernel_log = log;
    }

    /// The end of an orderly life: nothing is acknowledged any more, and what was outlives the machine.
    pub(crate) fn close(&mut self) -> Result<(), DriverError> {
        self.save_history(false);
        let Some(log) = self.kernel_log.take() else { return Ok(()) };
        self.freeze_gate()?;
        self.storage.end();
        self.storage.poll()?;
        Ok(log.close()?)
    }
}
