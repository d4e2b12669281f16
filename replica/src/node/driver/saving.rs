//! What must be on disk before anything that follows is done.

use super::{Driver, DriverError};
use crate::core::{About, Action};
use crate::machine::StateMachine;
use crate::storage::StorageError;

/// What is to be written next.
#[derive(Debug, Default)]
pub(super) struct Saving {
    pub next: Option<Action>,
    /// The operator knows that it cannot be written.
    told: bool,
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
}
