//! The number with which a client starts its sessions (W6).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::wire::stamp;

/// The latest number for a first write that the group has handed out. All clones share it, so only the sessions that
/// start before the first reply have to ask for it. A wrong number can get a write refused, but never applied twice.
#[derive(Clone, Debug, Default)]
pub(crate) struct FirstRequest(Arc<AtomicU64>);

impl FirstRequest {
    /// Returns `None` until a member has told the number.
    pub(crate) fn get(&self) -> Option<u64> {
        Some(self.0.load(Relaxed)).filter(|number| *number != 0)
    }

    /// Takes `number` if it is later than the known one.
    pub(crate) fn advance(&self, number: u64) {
        // Writing the same value would take the cache line from the other threads.
        if self.0.load(Relaxed) < number {
            self.0.fetch_max(number, Relaxed);
        }
    }

    /// Handles the body of a `SessionUnknown`. A leader that offers no stamp accepts none.
    pub(super) fn on_session_unknown(&self, body: &[u8]) {
        match body.try_into().map(u64::from_le_bytes) {
            Ok(number) if stamp::is_first(number) => self.advance(number),
            _ => self.0.store(stamp::UNSTAMPED, Relaxed),
        }
    }
}
