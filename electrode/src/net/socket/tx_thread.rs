//! The TX thread, which sends part of each flush in parallel, from the same port.
//!
//! A flush has two queues: the caller's and the TX thread's. Whichever thread locks the TX thread's queue
//! first sends it, so the caller waits only if the TX thread has already started sending. A flush returns
//! when both queues are sent. Flushes therefore stay in order, and send errors are known at once.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::SyscallMode;
use super::port::Port;
use super::tx_queue::TxQueue;

/// How long the thread busy-polls after a flush. Waking it takes longer than sending.
const BUSY_POLL: Duration = Duration::from_millis(1);

struct Shared {
    queue: Mutex<TxQueue>,
    /// Set by a flush, and cleared by the TX thread.
    notified: AtomicBool,
    /// Whether the queue is complete and may be sent.
    ready: AtomicBool,
    stop: AtomicBool,
}

pub(super) struct TxThread {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl TxThread {
    pub(crate) fn start(port: Arc<Port>, syscall_mode: SyscallMode) -> io::Result<Self> {
        let [notified, ready, stop] = Default::default();
        let shared = Arc::new(Shared { queue: Mutex::new(TxQueue::new()), notified, ready, stop });
        let thread_shared = Arc::clone(&shared);
        // Operators know the TX thread as "courier", so the name is kept for compatibility.
        let thread = thread::Builder::new()
            .name("courier".into())
            .spawn(move || thread_shared.run(&port, syscall_mode))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Locks the TX thread's queue. This spins, because the lock is held only for microseconds.
    pub(crate) fn queue(&self) -> MutexGuard<'_, TxQueue> {
        loop {
            match self.shared.queue.try_lock() {
                Ok(queue) => return queue,
                Err(TryLockError::Poisoned(queue)) => return PoisonError::into_inner(queue),
                Err(TryLockError::WouldBlock) => thread::yield_now(),
            }
        }
    }

    /// Sends both queues, and collects their counters and errors in `own`.
    pub(crate) fn send_parallel(
        &self,
        port: &Port,
        syscall_mode: SyscallMode,
        own: &mut TxQueue,
    ) -> io::Result<()> {
        if self.queue().outbox.is_empty() {
            return own.send(port, syscall_mode);
        }
        self.shared.ready.store(true, Ordering::Relaxed);
        self.notify();
        let sent = own.send(port, syscall_mode);
        let mut other = self.queue();
        self.shared.ready.store(false, Ordering::Relaxed);
        // The queue is empty by now, unless the TX thread has not run or found the socket broken.
        let sent = other.send(port, syscall_mode).and(sent);
        own.merge_stats_from(&mut other);
        sent
    }

    fn notify(&self) {
        self.shared.notified.store(true, Ordering::Release);
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }
}

impl Drop for TxThread {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.notify();
        // Wait for the thread, because its reference to the port keeps the address bound.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Shared {
    fn run(&self, port: &Port, syscall_mode: SyscallMode) {
        let mut notified_at = None::<Instant>;
        while !self.stop.load(Ordering::Relaxed) {
            if self.notified.swap(false, Ordering::Acquire) {
                if let Ok(mut queue) = self.queue.try_lock()
                    && self.ready.load(Ordering::Relaxed)
                {
                    // An error leaves the queue intact, so the flushing thread gets the same error.
                    let _ = queue.send(port, syscall_mode);
                    // `sent_beside` counts the datagrams that the TX thread sent.
                    queue.stats.sent_beside = queue.stats.sent;
                }
                notified_at = Some(Instant::now());
            } else if notified_at.is_some_and(|at| at.elapsed() < BUSY_POLL) {
                thread::yield_now();
            } else {
                thread::park();
            }
        }
    }
}
