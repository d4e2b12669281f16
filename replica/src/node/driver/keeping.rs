//! Durability `process`: what outlives this process, and what an orderly end leaves behind.

use electrode::types::OpNumber;
use electrode::{Event, Keeping};

use super::inbox::Inbox;
use super::{Driver, DriverError};
use crate::core::Replica;
use crate::courtesy::Courtesy;
use crate::machine::StateMachine;
use crate::storage::{KernelLog, Storage, StorageError};

/// Ops that are applied between two looks at the clock.
const STEP_OPS: u64 = 16;

/// Takes what an endpoint hands over. A failure to keep it ends the replica.
pub(super) struct Taking<'a, M> {
    pub replica: &'a mut Replica<M>,
    pub storage: &'a mut dyn Storage,
    pub inbox: &'a mut Inbox,
    pub now: u64,
    pub kept: Result<(), StorageError>,
}

impl<M: StateMachine> Taking<'_, M> {
    pub fn take(&mut self, event: &Event<'_>) {
        match event {
            Event::Keep(keeping) => self.kept = self.keep(keeping),
            event => self.inbox.take(self.replica, self.now, event),
        }
    }

    /// The same where nobody waits for it. One commit number may stand for thousands of ops: they are applied a few at a time.
    pub fn take_in_steps(&mut self, event: &Event<'_>, courtesy: &mut Courtesy) {
        if let Event::Commit { view, commit } = *event {
            while let step = OpNumber(self.replica.applied().0 + STEP_OPS)
                && step < commit
            {
                self.take(&Event::Commit { view, commit: step });
                if self.replica.applied() < step {
                    break;
                }
                courtesy.after_step();
            }
        }
        self.take(event);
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

impl<M: StateMachine> Driver<M> {
    /// The endpoint keeps its part of the log there.
    pub(crate) fn close_with(&mut self, log: Option<KernelLog>) {
        self.kernel_log = log;
    }

    /// The end of an orderly life: nothing is acknowledged any more, and what was outlives the machine.
    pub(super) fn close(&mut self) -> Result<(), DriverError> {
        let Some(log) = self.kernel_log.take() else { return Ok(()) };
        self.freeze_gate()?;
        self.storage.end();
        self.storage.poll()?;
        Ok(log.close()?)
    }
}
