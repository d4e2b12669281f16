//! Graceful shutdown. The server finishes the requests in progress and starts no others, so a request without
//! a reply was not executed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// The shutdown state, shared by a server and its connections.
#[derive(Debug, Default)]
pub(super) struct ShutdownState {
    started: AtomicBool,
    busy_connections: AtomicUsize,
}

/// A guard that a connection holds while it has unanswered requests.
pub(super) struct BusyGuard(Arc<ShutdownState>);

impl ShutdownState {
    /// Stops connections from starting requests.
    pub fn start(&self) {
        self.started.store(true, SeqCst);
    }

    pub fn has_started(&self) -> bool {
        self.started.load(SeqCst)
    }

    /// Returns whether no request is in progress. If this is true after shutdown has started, no further request will execute.
    pub fn is_done(&self) -> bool {
        self.busy_connections.load(SeqCst) == 0
    }

    /// Returns the guard that a connection must hold before it parses requests.
    pub fn mark_busy(self: &Arc<Self>) -> BusyGuard {
        self.busy_connections.fetch_add(1, SeqCst);
        BusyGuard(Arc::clone(self))
    }
}

impl BusyGuard {
    pub fn may_start_requests(&self) -> bool {
        !self.0.has_started()
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.busy_connections.fetch_sub(1, SeqCst);
    }
}
