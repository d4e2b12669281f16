//! Graceful shutdown. The server finishes the requests in progress and starts no others, so a request without
//! a reply was not executed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// The shutdown state, shared by a server and its connections.
#[derive(Debug, Default)]
pub(super) struct Closing {
    started: AtomicBool,
    busy: AtomicUsize,
}

/// A guard that a connection holds while it has unanswered requests.
pub(super) struct BusyGuard(Arc<Closing>);

impl Closing {
    /// Stops connections from starting requests.
    pub fn start(&self) {
        self.started.store(true, SeqCst);
    }

    /// Returns whether no request is in progress. This is final once shutdown has started.
    pub fn is_done(&self) -> bool {
        self.busy.load(SeqCst) == 0
    }

    /// Returns the guard that a connection must hold before it parses requests.
    pub fn busy(self: &Arc<Self>) -> BusyGuard {
        self.busy.fetch_add(1, SeqCst);
        BusyGuard(Arc::clone(self))
    }
}

impl BusyGuard {
    pub fn may_start_requests(&self) -> bool {
        !self.0.started.load(SeqCst)
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.busy.fetch_sub(1, SeqCst);
    }
}
