//! The expiry workload: a TTL lock, expiring keys that fill the store, and idle periods.
//!
//! ```text
//!  | requests, lock attempts, faults | fill the store | idle: no request, no new fault | requests ...
//!                                                        the leader may stall here ---^
//! ```
//!
//! Random faults pause while the clients are idle. Every view change writes the current time into the log,
//! which would hide expiry bugs that need the log's last timestamp to be old.

use fastrand::Rng;

use super::check::ttl::{LOCK_KEY, TTL_MS};
use crate::store::{Command, Expiry, SetCondition, SetOptions};
use electrode_replica::internal::simulate::{FaultProfile, MS};

/// The store's size limit. It has room for the permanent keys, the lock and the requests in flight, so only
/// expiring keys can fill the store.
pub(super) const STATE_BYTES_MAX: u64 = 6000;
/// Clients fill the store for this long before each idle period.
const FILL_NS: u64 = 100 * MS;

/// Returns whether a seed runs this workload. Other seeds draw no random numbers for it.
pub(super) fn is_expiry_seed(seed: u64) -> bool {
    seed % 8 == 7
}

/// The schedule of the workload, with its own random number generator.
pub(super) struct ExpiryWorkload {
    pub rng: Rng,
    /// The current or next idle period.
    pub idle: std::ops::Range<u64>,
    pub clock_reports_lost_until: u64,
}

impl ExpiryWorkload {
    /// Creates the workload, and disables the clock faults under which a lock may legitimately expire early (L15).
    pub(super) fn new(seed: u64, faults: &mut FaultProfile) -> Self {
        faults.fast_clocks = None;
        faults.wrong_clock = faults.wrong_clock.map(|(node, ahead_ms)| (node, ahead_ms.abs()));
        // Disable the replay of old packets: to the leader, a replayed report of a member's time looks like a
        // clock that is behind.
        faults.playback_every_ns = 0;
        faults.value_bytes_max = faults.value_bytes_max.min(40);
        let mut workload = Self { rng: Rng::with_seed(!seed), idle: 0..0, clock_reports_lost_until: 0 };
        workload.plan_idle_period(0);
        workload
    }

    pub(super) fn plan_idle_period(&mut self, now: u64) {
        let start = now + self.rng.u64(300..900) * MS;
        self.idle = start..start + self.rng.u64(TTL_MS..3 * TTL_MS) * MS;
    }

    /// Returns a command to send in place of a regular one, if any.
    pub(super) fn next_command(&mut self, now: u64) -> Option<Vec<u8>> {
        let filler = [b't', self.rng.u8(..)];
        let (key, condition) = match self.rng.u8(0..4) {
            draw if draw == 0 || now < self.clock_reports_lost_until => {
                (LOCK_KEY, Some(SetCondition::Absent))
            }
            _ if now + FILL_NS >= self.idle.start => (&filler[..], None),
            _ => return None,
        };
        let options = SetOptions { condition, expiry: Expiry::In(TTL_MS as i64), return_old: false };
        Some(Command::SetWith { key, value: &[0; 32], options }.encoded().expect("a short key"))
    }
}
