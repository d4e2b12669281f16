//! Computes a member's room for new data, and schedules the snapshots that free space (D28).
//!
//! The sizes here are estimates. They keep a volume from filling up so far that only the operator can help. If they
//! are wrong, a snapshot fails or the log cannot allocate its next segment, and the member then has no room either.

use crate::storage::disk::SEGMENT_UNITS;
use crate::storage::{GAIN_DIVISOR, VolumeReport};

/// The pause between snapshots that may be futile doubles up to this many seconds, or one per unit of the snapshot.
const PAUSE_SECONDS_MAX: u64 = 16;
/// A snapshot that did not fit is retried at least this often, because nothing shows that a quota was raised.
const RETRY_SECONDS_MAX: u64 = 120;

#[derive(Default)]
pub(super) struct Room {
    unit_bytes: u64,
    second_ns: u64,
    /// How many bytes of commands the member can still store.
    pub bytes: u64,
    /// How much more space it would need for any room.
    pub shortfall: u64,
    /// Whether the member should free what it can.
    pub is_low: bool,
    /// The expected size of the next snapshot.
    next_snapshot: u64,
    /// Whether the last snapshot did not fit.
    pub has_overflowed: bool,
    /// The space that the next snapshot would leave, at the last probe and at the last overflow.
    surplus: i128,
    surplus_at_overflow: i128,
    /// The space that a snapshot should free.
    gain: u64,
    /// The replica's count of logged bytes at the start of the last early snapshot, and the expected size of that.
    logged_at_start: u64,
    size_at_start: u64,
    pause_seconds: u64,
    retry_at: u64,
}

impl Room {
    pub(crate) fn new(unit_bytes: u64, second_ns: u64) -> Self {
        Self { unit_bytes, second_ns, ..Self::default() }
    }

    pub(crate) fn on_snapshot_overflow(&mut self, now: u64) {
        (self.has_overflowed, self.surplus_at_overflow, self.bytes) = (true, self.surplus, 0);
        self.pause(now, RETRY_SECONDS_MAX);
    }

    /// Returns whether the log has grown so much since the last probe that the next one should not wait.
    pub(crate) fn is_outdated_by(&self, logged_bytes: u64) -> bool {
        logged_bytes > self.bytes.max(self.unit_bytes) / 2
    }

    fn pause(&mut self, now: u64, limit: u64) {
        let seconds_max = PAUSE_SECONDS_MAX.max(self.next_snapshot / self.unit_bytes).min(limit);
        self.pause_seconds = (2 * self.pause_seconds).clamp(1, seconds_max);
        self.retry_at = now + self.pause_seconds * self.second_ns;
    }

    /// Evaluates a probe. `state_bytes` is the size of the next snapshot, if the state machine tells it.
    pub(crate) fn update(&mut self, report: &VolumeReport, state_bytes: Option<u64>, has_log_space: bool) {
        let segment = SEGMENT_UNITS * self.unit_bytes;
        self.next_snapshot = state_bytes.unwrap_or(report.snapshot_bytes + report.log_bytes);
        let gain_min = self.next_snapshot / GAIN_DIVISOR;
        let needed = report.bytes_for_snapshot(self.next_snapshot, self.unit_bytes)
            + report.log_surplus_bytes.min(0).unsigned_abs();
        let free = report.free_bytes.unwrap_or(u64::MAX);
        let available = free
            .saturating_add(report.transient_bytes)
            .saturating_add_signed(report.log_surplus_bytes.max(0));
        let has_failed = self.has_overflowed || !has_log_space;
        // New data needs space twice: in the log, and in the next snapshot.
        self.bytes = if has_failed { 0 } else { available.saturating_sub(needed) / 2 };
        self.shortfall = needed.saturating_sub(available);
        self.is_low = has_failed || free < needed + 2 * segment;
        self.surplus = i128::from(available) - i128::from(self.next_snapshot);
        self.gain = report.log_bytes - report.last_segment_bytes
            + report.snapshot_bytes.saturating_sub(self.next_snapshot);
        if !has_failed && self.bytes >= 2 * (segment + gain_min) {
            self.pause_seconds = 0;
        }
    }

    /// Decides whether the caller starts a snapshot now. `may_have_shrunk` is true if commands have changed a state of
    /// unknown size, whose deletions only a snapshot shows.
    pub(crate) fn starts_snapshot(&mut self, now: u64, logged_bytes: u64, may_have_shrunk: bool) -> bool {
        let segment = SEGMENT_UNITS * self.unit_bytes;
        if self.has_overflowed {
            return now >= self.retry_at
                || self.surplus > (self.surplus_at_overflow + i128::from(segment)).max(0);
        }
        let gain_min = (self.next_snapshot / GAIN_DIVISOR).max(self.unit_bytes);
        let is_worthwhile = self.gain >= gain_min && self.bytes < segment + gain_min;
        // The gain may be one that the last snapshot has failed to bring, unless enough has changed since.
        let changed =
            logged_bytes - self.logged_at_start + self.size_at_start.saturating_sub(self.next_snapshot);
        if !(is_worthwhile && changed >= gain_min / 2) {
            if now < self.retry_at || self.bytes >= self.unit_bytes / 2 || !(is_worthwhile || may_have_shrunk)
            {
                return false;
            }
            self.pause_seconds = self.pause_seconds.max(PAUSE_SECONDS_MAX / 2);
            self.pause(now, u64::MAX);
        }
        (self.logged_at_start, self.size_at_start) = (logged_bytes, self.next_snapshot);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: u64 = 4;
    const STATE: u64 = 1000;

    fn report(free: u64, log_bytes: u64) -> VolumeReport {
        let (free_bytes, last_segment_bytes) = (Some(free), log_bytes % (SEGMENT_UNITS * UNIT));
        VolumeReport {
            free_bytes,
            log_bytes,
            last_segment_bytes,
            snapshot_bytes: STATE,
            ..Default::default()
        }
    }

    #[test]
    fn early_snapshot_waits_for_a_quarter_of_its_size_and_still_fits() {
        let mut room = Room::new(UNIT, 1);
        room.update(&report(0, 0), Some(STATE), true);
        let free = room.shortfall;
        let log = (0..free)
            .find(|log| {
                room.update(&report(free - log, *log), Some(STATE), true);
                room.starts_snapshot(*log, *log, false)
            })
            .unwrap();
        assert!(log >= STATE / 4 && free - log > STATE, "{log} of {free}");
    }

    #[test]
    fn state_that_understates_its_size_causes_few_snapshots() {
        let mut room = Room::new(UNIT, 1);
        room.update(&report(0, 0), Some(STATE / 2), true);
        let starts: Vec<_> = (0..200).filter(|now| room.starts_snapshot(*now, 0, false)).collect();
        assert_eq!(starts, [0, 16, 48, 112]);
    }

    #[test]
    fn overflow_overrules_the_reported_space_and_backs_off() {
        let (mut room, mut attempts) = (Room::new(UNIT, 1), Vec::new());
        let ample = report(1 << 40, 0);
        room.update(&ample, Some(1), true);
        room.on_snapshot_overflow(0);
        for now in 0..50 {
            room.update(&ample, Some(1), true);
            if room.starts_snapshot(now, 0, false) {
                attempts.push(now);
                room.on_snapshot_overflow(now);
            }
            assert_eq!(room.bytes, 0);
        }
        assert_eq!(attempts, [1, 3, 7, 15, 31, 47]);
        room.update(&report(2 << 40, 0), Some(1), true);
        assert!(room.starts_snapshot(50, 0, false), "new space ends the pause");
    }
}
