//! Decides when the server gives up its connections: at a graceful shutdown, and while the replica is isolated.
//!
//! Clients send an unanswered request again, and several repeat its whole pipeline. A connection therefore answers
//! every request that it has started, and the rest of that pipeline, before it closes. A shutdown also waits until the
//! clients have received those replies, because the kernel discards them if a request arrives at a closed socket.

use std::collections::BTreeSet;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// How often a closed connection checks whether its client has received the last replies.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The state that a server shares with its connections.
#[derive(Debug, Default)]
pub(super) struct Closing {
    is_shutting_down: AtomicBool,
    shutdown_start: OnceLock<Instant>,
    is_isolated: AtomicBool,
    changed: Notify,
    busy_connections: AtomicUsize,
    sockets: Mutex<BTreeSet<RawFd>>,
}

/// Makes a shutdown wait for the replies in a socket's send buffer. It must be dropped before the socket is closed.
pub(super) struct Delivery(Arc<Closing>, RawFd);

/// A guard that a connection holds while it has unanswered requests.
pub(super) struct BusyGuard(Arc<Closing>);

impl Closing {
    /// Stops connections from starting requests.
    pub(crate) fn shut_down(&self) {
        self.shutdown_start.get_or_init(Instant::now);
        if !self.is_shutting_down.swap(true, SeqCst) {
            self.changed.notify_waiters();
        }
    }

    pub(crate) fn has_shut_down_for(&self, time: Duration) -> bool {
        self.shutdown_start.get().is_some_and(|start| start.elapsed() >= time)
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(SeqCst)
    }

    /// Records whether the replica [cannot reach its group](super::isolation).
    pub(crate) fn set_isolated(&self, is_isolated: bool) {
        if !self.is_isolated.swap(is_isolated, SeqCst) && is_isolated {
            self.changed.notify_waiters();
        }
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.is_isolated.load(SeqCst)
    }

    /// Completes once a shutdown or an isolation has made `condition` true.
    pub(crate) async fn until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    /// Returns whether no request is in progress and no reply is on its way. If this is true after shutdown has started, no further request will execute.
    pub(crate) fn is_done(&self) -> bool {
        self.busy_connections.load(SeqCst) == 0 && !self.sockets().iter().copied().any(has_undelivered_output)
    }

    fn sockets(&self) -> MutexGuard<'_, BTreeSet<RawFd>> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn track_delivery(self: &Arc<Self>, socket: RawFd) -> Delivery {
        self.sockets().insert(socket);
        Delivery(Arc::clone(self), socket)
    }

    /// Returns the guard that a connection must hold before it checks for a shutdown and parses requests.
    pub(crate) fn mark_busy(self: &Arc<Self>) -> BusyGuard {
        self.busy_connections.fetch_add(1, SeqCst);
        BusyGuard(Arc::clone(self))
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.busy_connections.fetch_sub(1, SeqCst);
    }
}

impl Delivery {
    /// During a shutdown, waits until the client has received all replies.
    pub(crate) async fn finish(self) {
        while self.0.is_shutting_down() && has_undelivered_output(self.1) {
            tokio::time::sleep(DELIVERY_CHECK_INTERVAL).await;
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.0.sockets().remove(&self.1);
    }
}

/// Returns whether `socket` holds bytes that its peer has not acknowledged, and that closing it could lose.
fn has_undelivered_output(socket: RawFd) -> bool {
    let mut bytes: libc::c_int = 0;
    let mut poll = libc::pollfd { fd: socket, events: 0, revents: 0 };
    // SAFETY: the pointers refer to one valid `c_int`, which this request fills, and to one valid `pollfd`.
    unsafe {
        // After a hangup, the connection is either reset, or can get no further request that would reset it.
        libc::ioctl(socket, libc::TIOCOUTQ, &raw mut bytes) == 0
            && bytes > 0
            && libc::poll(&raw mut poll, 1, 0) == 0
    }
}
