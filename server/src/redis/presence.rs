//! Detects that the client of a stalled request has disconnected.
//!
//! The server must stop retrying such a request, which could overwrite data that the client has since written
//! through another connection.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// How long a request must wait before the server checks for a disconnect. A half-closed client looks
/// disconnected but still expects replies, and a healthy group sends them within this time.
const STALLED_AFTER: Duration = Duration::from_millis(500);

/// A handle for checking whether a client is still connected. The default never reports a disconnect.
#[derive(Clone, Debug, Default)]
pub struct DisconnectDetector(Option<Arc<(RawFd, AtomicBool)>>);

impl DisconnectDetector {
    /// Creates a handle for `socket`, which must stay open while its connection has a request in progress.
    pub fn new(socket: RawFd) -> Self {
        Self(Some(Arc::new((socket, AtomicBool::new(false)))))
    }

    /// Returns whether the client is known to have disconnected. The socket is checked only if `waited` shows
    /// that the request has stalled. Once a disconnect is detected, all later calls return true.
    pub fn is_disconnected(&self, waited: Duration) -> bool {
        let Some((socket, is_disconnected)) = self.0.as_deref() else { return false };
        if waited >= STALLED_AFTER {
            // Unlike a read, `POLLRDHUP` detects the close even if unread requests precede it, and also works on TLS connections.
            let mut poll = libc::pollfd { fd: *socket, events: libc::POLLRDHUP, revents: 0 };
            // SAFETY: the pointer refers to one valid `pollfd`.
            is_disconnected.fetch_or(unsafe { libc::poll(&raw mut poll, 1, 0) } > 0, Relaxed);
        }
        is_disconnected.load(Relaxed)
    }
}
