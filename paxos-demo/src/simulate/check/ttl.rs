//! Checks key expiry (invariant C14): a TTL lock has one holder at a time, and expired keys do not keep the store full.
//!
//! Both checks use the clients' observations and the simulator's own clock, because the timestamps in the log
//! are what is being tested.

use std::ops::Range;

use crate::store::Command;
use electrode_replica::internal::simulate::{Checked, Committed, MS, Violation};

/// The key of the lock.
pub(in super::super) const LOCK_KEY: &[u8] = b"lock";
/// The TTL of the lock and of every other expiring key.
pub(in super::super) const TTL_MS: u64 = 500;
/// The tolerance of the checks. The timestamps in the log can lag by the network delay of the clock readings
/// that followers report to the leader. Injected faults keep that delay below this value.
const SLACK_MS: u64 = 200;

/// Returns the key of a command that sets a TTL.
pub(in super::super) fn expiring_key(command: &[u8]) -> Option<&[u8]> {
    if let Ok(Command::SetWith { key, .. }) = Command::parse(command) { Some(key) } else { None }
}

/// The history of expiring keys.
#[derive(Debug, Default)]
pub(in super::super) struct TtlChecker {
    /// The interval from request to response of each successful lock acquisition.
    grants: Vec<Range<u64>>,
    ops_seen: usize,
    /// When an expiring key other than the lock was last committed.
    filled_at: u64,
}

impl TtlChecker {
    /// Notes newly committed ops.
    pub(in super::super) fn observe(&mut self, now: u64, log: &[Committed]) {
        let is_filler_write = |op: &Committed| expiring_key(&op.command).is_some_and(|key| key != LOCK_KEY);
        if log[self.ops_seen..].iter().any(is_filler_write) {
            self.filled_at = now;
        }
        self.ops_seen = log.len();
    }

    /// Checks an acquisition of the lock, which happened at some time during `call`.
    pub(in super::super) fn check_lock_grant(&mut self, call: Range<u64>) -> Checked {
        let max_distance_ms = |other: &Range<u64>| {
            call.end.saturating_sub(other.start).max(other.end.saturating_sub(call.start)) / MS
        };
        if let Some(ms) = self.grants.iter().map(max_distance_ms).find(|ms| ms + SLACK_MS < TTL_MS) {
            let what = format!("a lock with a TTL of {TTL_MS} ms was granted twice within {ms} ms");
            return Err(Violation::new("C14", 0, what));
        }
        self.grants.push(call);
        Ok(())
    }

    /// Checks a write that was sent at `sent_at` and refused because the store is full.
    pub(in super::super) fn check_store_full(&self, sent_at: u64) -> Checked {
        let expired_ms = (sent_at.saturating_sub(self.filled_at) / MS).saturating_sub(TTL_MS);
        if expired_ms <= SLACK_MS {
            return Ok(());
        }
        Err(Violation::new("C14", 0, format!("the store is full {expired_ms} ms after its keys expired")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_grants_must_be_a_ttl_apart_in_some_order() {
        let accepts = |calls: [Range<u64>; 2]| {
            let mut checker = TtlChecker::default();
            calls.into_iter().all(|call| checker.check_lock_grant(call.start * MS..call.end * MS).is_ok())
        };
        assert!(accepts([0..1, 500..501]));
        assert!(accepts([600..601, 0..602]), "the first response was delayed");
        assert!(!accepts([0..1, 130..131]));
    }
}
