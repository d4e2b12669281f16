//! Threads that run application code. That code may hang, so the node joins them only with a timeout.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A thread that can be joined with a timeout. Dropping the handle detaches it.
pub(super) struct AppThread<T> {
    thread: Option<JoinHandle<T>>,
    /// Disconnects when the thread ends.
    ended: Receiver<()>,
}

impl<T: Send + 'static> AppThread<T> {
    pub(crate) fn spawn(name: String, run: impl FnOnce() -> T + Send + 'static) -> io::Result<Self> {
        let (alive, ended) = channel();
        let thread = thread::Builder::new().name(name).spawn(move || {
            let _alive = alive;
            run()
        })?;
        Ok(Self { thread: Some(thread), ended })
    }

    /// Waits for the thread to end, and returns its result or panic. Returns `None` on timeout, or if the
    /// thread was already joined.
    pub(crate) fn join_within(&mut self, timeout: Duration) -> Option<thread::Result<T>> {
        let has_ended = self.ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected);
        self.thread.take_if(|_| has_ended).map(JoinHandle::join)
    }
}
