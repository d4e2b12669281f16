//! Decides when to stop retrying a connection's request.
//!
//! The server must do so once the client has disconnected, because the request could overwrite data that the client has
//! since written through another connection. It also does so before it [closes the connection](super::closing) itself.
//!
//! This makes a late write unlikely, but not impossible. A request can still be applied after the disconnect if:
//!
//! - it has waited for less than `STALLED_AFTER`;
//! - a copy of it is already in the network or in a member's log;
//! - it is a script that shares a round with that of a connected client;
//! - the server cannot see the disconnect, because the client's host is unreachable or its unread requests fill the
//!   socket buffer.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::closing::Closing;

/// How long a request must wait before a disconnect ends it. A half-closed client looks disconnected but still
/// expects replies, and a healthy group sends them within this time. A shutdown lets requests run for as long.
const STALLED_AFTER: Duration = Duration::from_millis(500);
/// How often a waiting request checks whether it is abandoned.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A handle for checking whether a connection's requests are still wanted. The default never abandons one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(Option<Arc<State>>);

#[derive(Debug)]
struct State {
    socket: RawFd,
    closing: Arc<Closing>,
    /// Whether the client has sent READONLY, and so can use an isolated replica.
    is_read_only: AtomicBool,
    has_refused: AtomicBool,
    has_given_up: AtomicBool,
}

impl State {
    fn polls(&self, events: libc::c_short) -> bool {
        let mut poll = libc::pollfd { fd: self.socket, events, revents: 0 };
        // SAFETY: the pointer refers to one valid `pollfd`.
        unsafe { libc::poll(&raw mut poll, 1, 0) > 0 }
    }
}

impl Presence {
    /// Creates a handle for `socket`, which must stay open while its connection has a request in progress.
    pub(super) fn new(socket: RawFd, closing: Arc<Closing>) -> Self {
        let (is_read_only, has_refused, has_given_up) = Default::default();
        Self(Some(Arc::new(State { socket, closing, is_read_only, has_refused, has_given_up })))
    }

    pub(crate) fn set_read_only(&self, is_read_only: bool) {
        self.0.iter().for_each(|state| state.is_read_only.store(is_read_only, Relaxed));
    }

    /// Returns whether the replica is isolated, and this connection has no use for it.
    pub(crate) fn is_isolated(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.closing.is_isolated() && !state.is_read_only.load(Relaxed))
    }

    /// Returns whether to abandon a request that has `waited` so far. Once a request that was already sent is
    /// abandoned, so are all later ones, because they could overtake it.
    pub(crate) fn is_abandoned(&self, waited: Duration) -> bool {
        let Some(state) = self.0.as_deref() else { return false };
        let is_isolated = self.is_isolated();
        if is_isolated {
            state.has_refused.store(true, Relaxed);
        }
        // Unlike a read, `POLLRDHUP` detects the close even if unread requests precede it, and also works on TLS connections.
        if is_isolated && !waited.is_zero()
            || state.closing.has_shut_down_for(STALLED_AFTER)
            || waited >= STALLED_AFTER && state.polls(libc::POLLRDHUP)
        {
            state.has_given_up.store(true, Relaxed);
        }
        is_isolated || self.has_given_up()
    }

    /// Awaits work that has no effect, unless the server gives the connection up first. The replies to earlier requests
    /// may be waiting behind it.
    pub(crate) async fn unless_closing<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(CHECK_INTERVAL, &mut work).await {
                Ok(done) => return Some(done),
                Err(_) if self.is_abandoned(Duration::ZERO) => return None,
                Err(_) => {}
            }
        }
    }

    /// Returns whether a request has failed because the replica was isolated.
    pub(crate) fn has_refused(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.has_refused.load(Relaxed))
    }

    /// Returns whether the connection executes no further request.
    pub(crate) fn has_given_up(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.has_given_up.load(Relaxed))
    }

    /// Returns whether the socket has input that the connection has not read.
    pub(crate) fn has_unread_input(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.polls(libc::POLLIN))
    }
}
