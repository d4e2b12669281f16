//! Detects that the client of a stalled request has disconnected. Retrying the request could overwrite what was written elsewhere since.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// The wait before checking for a disconnect, because a half-closed client looks disconnected but still
/// expects replies. A healthy group responds sooner.
const STALLED_AFTER: Duration = Duration::from_millis(500);

/// A handle for checking whether a client is still connected. The default never reports a disconnect.
#[derive(Clone, Debug, Default)]
pub struct Presence(Option<Arc<(RawFd, AtomicBool)>>);

impl Presence {
    /// The socket must stay open while its connection has a request in progress.
    pub fn new(socket: RawFd) -> Self {
        Self(Some(Arc::new((socket, AtomicBool::new(false)))))
    }

    /// Whether to abandon a request that has waited this long. After that, all requests of the connection are abandoned.
    pub fn is_disconnected(&self, waited: Duration) -> bool {
        let Some((socket, is_disconnected)) = self.0.as_deref() else { return false };
        if waited >= STALLED_AFTER {
            // Unlike a read, this sees the end of the stream behind pipelined requests, and below TLS.
            let mut poll = libc::pollfd { fd: *socket, events: libc::POLLRDHUP, revents: 0 };
            // SAFETY: the pointer refers to one valid `pollfd`.
            is_disconnected.fetch_or(unsafe { libc::poll(&raw mut poll, 1, 0) } > 0, Relaxed);
        }
        is_disconnected.load(Relaxed)
    }
}
