//! The WATCH state of a connection.
//!
//! WATCH needs an op here, so it can fail where Redis's cannot. Many clients pipeline it or ignore its reply. EXEC must not
//! run unguarded then.

use crate::redis::outcome::Refusal;
use crate::redis::wire::Reply;
use crate::store::Watched;

/// Reset by EXEC, DISCARD, UNWATCH and RESET.
#[derive(Debug, Default)]
pub(super) struct WatchState {
    pub keys: Watched,
    any_failed: bool,
    last_failed: bool,
}

impl WatchState {
    /// Records the outcome of a WATCH.
    pub fn record(&mut self, succeeded: bool) {
        self.last_failed = !succeeded;
        self.any_failed |= !succeeded;
    }

    /// The reply to EXEC if a WATCH failed. If a later WATCH succeeded, a retry can too, and nil makes clients retry.
    pub fn abort(&self) -> Option<Result<Reply, Refusal>> {
        if self.last_failed {
            return Some(Err(Refusal::Plain("EXECABORT Transaction discarded because WATCH failed.")));
        }
        self.any_failed.then_some(Ok(Reply::NullArray))
    }
}

/// Whether a request that begins with these bytes can be a WATCH. Its name may not have arrived yet.
pub(super) fn may_be_watch(request: &[u8]) -> bool {
    let name = match request {
        [b'*', ..] => request.splitn(3, |byte| *byte == b'\n').nth(2).unwrap_or_default(),
        inline => inline.trim_ascii_start(),
    };
    name.iter().zip(b"watch").all(|(a, b)| a.eq_ignore_ascii_case(b))
}
