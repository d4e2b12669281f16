//! Runs a save on a thread of its own. Saves are rare, and must delay neither the driver nor the log's writer.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{Receiver, channel};
use std::thread::{self, JoinHandle};

use super::StorageError;

type Outcome<T> = thread::Result<Result<T, StorageError>>;

/// The save that is running, if any, and its result of type `T`.
pub(super) struct Saving<T> {
    result: Option<Receiver<Outcome<T>>>,
    thread: Option<JoinHandle<()>>,
}

impl<T: Send + 'static> Saving<T> {
    pub(super) const NONE: Self = Self { result: None, thread: None };

    /// Starts `save`, and calls `wake` once its result can be taken.
    pub(super) fn start(
        &mut self,
        save: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
        wake: impl FnOnce() + Send + 'static,
    ) {
        assert!(!self.is_running(), "saves run one at a time");
        let (sender, result) = channel();
        let on_failure = sender.clone();
        let run = move || {
            _ = sender.send(catch_unwind(AssertUnwindSafe(save)));
            wake();
        };
        let thread = thread::Builder::new().name("save".into()).spawn(run);
        let thread = thread.map_err(StorageError::io("starting a thread for", "a save".into()));
        self.thread = thread.map_err(|error| on_failure.send(Ok(Err(error)))).ok();
        self.result = Some(result);
    }

    pub(super) fn is_running(&self) -> bool {
        self.result.is_some()
    }

    /// Returns the result once there is one, and resumes a panic.
    pub(super) fn take(&mut self) -> Option<Result<T, StorageError>> {
        let result = self.result.as_ref()?.try_recv().ok()?;
        self.join();
        Some(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Waits for the thread, which keeps the directory locked.
    pub(super) fn join(&mut self) {
        self.result = None;
        if let Some(thread) = self.thread.take() {
            _ = thread.join();
        }
    }
}
