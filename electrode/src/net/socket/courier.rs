//! A second thread that sends a part of each flush, by the same socket and at the same time as the first.
//!
//! Whoever takes the lock first sends that part, so the second thread is waited for only once it has begun. A flush ends when both parts
//! have left: nothing overtakes, and whoever flushes knows at once what was refused.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use socket2::Socket;

use super::Calls;
use super::lane::Lane;

/// For so long after a flush the thread looks for the next one instead of sleeping: to be woken takes longer than to send.
const LOOK: Duration = Duration::from_millis(1);

struct Shared {
    lane: Mutex<Lane>,
    /// There was a flush since the thread looked, and its part may be unsent.
    is_called: AtomicBool,
    /// The part is complete.
    is_due: AtomicBool,
    ends: AtomicBool,
}

pub(super) struct Courier {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Courier {
    pub fn start(socket: Socket, calls: Calls) -> io::Result<Self> {
        let [is_called, is_due, ends] = Default::default();
        let shared = Arc::new(Shared { lane: Mutex::new(Lane::new()), is_called, is_due, ends });
        let theirs = Arc::clone(&shared);
        let thread =
            thread::Builder::new().name("courier".into()).spawn(move || theirs.serve(&socket, calls))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Its part. It is held for microseconds, and to sleep on it would take longer.
    pub fn lane(&self) -> MutexGuard<'_, Lane> {
        loop {
            match self.shared.lane.try_lock() {
                Ok(lane) => return lane,
                Err(TryLockError::Poisoned(lane)) => return PoisonError::into_inner(lane),
                Err(TryLockError::WouldBlock) => thread::yield_now(),
            }
        }
    }

    /// Sends its part and `own`, which takes over what came of both.
    pub fn send_beside(&self, socket: &Socket, calls: Calls, own: &mut Lane) -> io::Result<()> {
        if self.lane().outbox.is_empty() {
            return own.send(socket.as_raw_fd(), calls);
        }
        self.shared.is_due.store(true, Ordering::Relaxed);
        self.call();
        let sent = own.send(socket.as_raw_fd(), calls);
        let mut other = self.lane();
        self.shared.is_due.store(false, Ordering::Relaxed);
        // Nothing, unless the thread has not come, or has found the socket broken.
        let sent = other.send(socket.as_raw_fd(), calls).and(sent);
        own.absorb(&mut other);
        sent
    }

    fn call(&self) {
        self.shared.is_called.store(true, Ordering::Release);
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }
}

impl Drop for Courier {
    fn drop(&mut self) {
        self.shared.ends.store(true, Ordering::Relaxed);
        self.call();
        // Its copy of the socket holds the address.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Shared {
    fn serve(&self, socket: &Socket, calls: Calls) {
        let mut called_at = None::<Instant>;
        while !self.ends.load(Ordering::Relaxed) {
            if self.is_called.swap(false, Ordering::Acquire) {
                if let Ok(mut lane) = self.lane.try_lock()
                    && self.is_due.load(Ordering::Relaxed)
                {
                    // After an error all is still there, and the first thread meets it, too.
                    let _ = lane.send(socket.as_raw_fd(), calls);
                    lane.stats.sent_beside = lane.stats.sent;
                }
                called_at = Some(Instant::now());
            } else if called_at.is_some_and(|at| at.elapsed() < LOOK) {
                thread::yield_now();
            } else {
                thread::park();
            }
        }
    }
}
