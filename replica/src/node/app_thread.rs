//! Threads that run application code, for which the node never waits without a limit.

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
    pub fn spawn(name: String, run: impl FnOnce() -> T + Send + 'static) -> io::Result<Self> {
        let (alive, ended) = channel();
        let thread = thread::Builder::new().name(name).spawn(move || {
            let _alive = alive;
            run()
        })?;
        Ok(Self { thread: Some(thread), ended })
    }

    /// Returns the thread's result or panic once, when it has ended.
    pub fn join_within(&mut self, timeout: Duration) -> Option<thread::Result<T>> {
        let has_ended = self.ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected);
        self.thread.take_if(|_| has_ended).map(JoinHandle::join)
    }
}
