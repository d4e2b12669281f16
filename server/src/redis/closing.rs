//! Decides when the server gives up its connections: at a graceful shutdown, and while the replica is isolated.
//!
//! Clients send an unanswered request again, and several repeat its whole pipeline. A connection therefore answers
//! every request that it has started, and the rest of that pipeline, before it closes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The state that a server shares with its connections.
#[derive(Debug, Default)]
pub(super) struct Closing {
    is_shutting_down: AtomicBool,
    shutdown_start: OnceLock<Instant>,
    is_isolated: AtomicBool,
    changed: Notify,
    busy_connections: AtomicUsize,
}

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

    /// Returns whether no request is in progress. If this is true after shutdown has started, no further request will execute.
    pub(crate) fn is_done(&self) -> bool {
        self.busy_connections.load(SeqCst) == 0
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
