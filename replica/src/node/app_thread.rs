//! Threads that run application code, for which the node never waits without a limit.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::driver::{Notice, NoticeCallback};

/// The capacity of the callback's queue. Further notices are counted and dropped.
const NOTICES_MAX: usize = 1024;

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

/// Moves a callback to a thread, which ends when the returned sender and its clones are dropped.
pub(super) fn forward_notices(
    mut callback: Box<NoticeCallback>,
) -> io::Result<(impl FnMut(Notice<'_>) + Clone + Send, AppThread<()>)> {
    let (queue, notices) = sync_channel::<(u64, bool, String)>(NOTICES_MAX);
    let thread = AppThread::spawn("electrode-notices".into(), move || {
        // The panic hook has reported a panic.
        let mut call = |notice: Notice<'_>| drop(catch_unwind(AssertUnwindSafe(|| callback(notice))));
        for (dropped, is_warning, text) in notices {
            if dropped > 0 {
                call(Notice::Warning(&format!(
                    "dropped {dropped} notices, because their callback is too slow"
                )));
            }
            call(if is_warning { Notice::Warning(&text) } else { Notice::News(&text) });
        }
    })?;
    let mut dropped = 0;
    let send = move |notice: Notice<'_>| {
        let (Notice::News(text) | Notice::Warning(text)) = notice;
        let is_queued =
            queue.try_send((dropped, matches!(notice, Notice::Warning(_)), text.to_owned())).is_ok();
        dropped = if is_queued { 0 } else { dropped + 1 };
    };
    Ok((send, thread))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_beyond_the_queue_are_counted() {
        let (sender, received) = channel();
        let (unblock, blocked) = channel::<()>();
        let (mut send, _thread) = forward_notices(Box::new(move |notice| {
            sender.send(notice.to_string()).unwrap();
            let _ = blocked.recv();
        }))
        .unwrap();
        // Block the thread in the callback first, so that it frees no slot during the burst.
        send(Notice::News("first"));
        assert_eq!(received.recv().unwrap(), "first");
        (0..NOTICES_MAX + 7).for_each(|_| send(Notice::News("burst")));
        drop(unblock);
        assert_eq!(Vec::from_iter(received.iter().take(NOTICES_MAX)), ["burst"; NOTICES_MAX]);

        send(Notice::News("late"));
        send(Notice::News("last"));
        drop(send);
        let warning = "warning: dropped 7 notices, because their callback is too slow";
        assert_eq!(Vec::from_iter(received), [warning, "late", "last"]);
    }
}
