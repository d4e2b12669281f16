//! Computes a member's room for new data, and schedules the snapshots that free space (D28).
//!
//! The sizes here are estimates. They keep a volume from filling up so far that only the operator can help. If they
//! are wrong, a snapshot fails or the reserve runs low, and the member then has no room either.

use crate::storage::VolumeReport;
use crate::storage::reserve::SEGMENT_PIECES;

/// An early snapshot must free at least this fraction of its own size.
const GAIN_DIVISOR: u64 = 4;
/// The pause between snapshots that may be futile doubles up to this many seconds, or one per piece of the snapshot.
const PAUSE_SECONDS_MAX: u64 = 16;

#[derive(Default)]
pub(super) struct Room {
    piece_bytes: u64,
    second_ns: u64,
    /// How many bytes of commands the member can still store.
    pub bytes: u64,
    /// How much more space it would need for any room.
    pub shortfall: u64,
    /// Whether the member should free what it can.
    pub is_low: bool,
    /// The expected size of the next snapshot.
    pub next_snapshot: u64,
    /// Whether the last snapshot did not fit.
    pub has_overflowed: bool,
    /// The space that the next snapshot would leave, at the last probe and at the last overflow.
    surplus: i128,
    surplus_at_overflow: i128,
    pause_seconds: u64,
    retry_at: u64,
}

impl Room {
    pub fn new(piece_bytes: u64, second_ns: u64) -> Self {
        Self { piece_bytes, second_ns, ..Self::default() }
    }

    pub fn on_snapshot_overflow(&mut self, now: u64) {
        (self.has_overflowed, self.surplus_at_overflow, self.bytes) = (true, self.surplus, 0);
        self.pause(now);
    }

    /// Returns whether the log has grown so much since the last probe that the next one should not wait.
    pub fn is_outdated_by(&self, logged_bytes: u64) -> bool {
        logged_bytes > self.bytes.max(self.piece_bytes) / 2
    }

    fn pause(&mut self, now: u64) {
        let seconds_max = PAUSE_SECONDS_MAX.max(self.next_snapshot / self.piece_bytes);
        self.pause_seconds = (2 * self.pause_seconds).clamp(1, seconds_max);
        self.retry_at = now + self.pause_seconds * self.second_ns;
    }

    /// Evaluates a probe, and returns whether to start a snapshot. `state_bytes` is the size of that snapshot, if the
    /// state machine tells it.
    pub fn update(
        &mut self,
        now: u64,
        report: &VolumeReport,
        state_bytes: Option<u64>,
        has_reserve: bool,
    ) -> bool {
        let segment = SEGMENT_PIECES * self.piece_bytes;
        self.next_snapshot = state_bytes.unwrap_or(report.snapshot_bytes + report.log_bytes);
        let gain_min = self.next_snapshot / GAIN_DIVISOR;
        // Deletions and refusals are logged too. The snapshot must still fit when they have made it worthwhile.
        let needed = self.next_snapshot
            + (gain_min + segment).saturating_sub(report.log_bytes)
            + segment
            + report.unreserved_bytes;
        let free = report.free_bytes.unwrap_or(u64::MAX);
        let available = free.saturating_add(report.transient_bytes);
        let has_failed = self.has_overflowed || !has_reserve;
        // New data needs space twice: in the log, and in the next snapshot.
        self.bytes = if has_failed { 0 } else { available.saturating_sub(needed) / 2 };
        self.shortfall = needed.saturating_sub(available);
        self.is_low = has_failed || free < needed + 2 * segment;
        self.surplus = i128::from(available) - i128::from(self.next_snapshot);

        if self.has_overflowed {
            return now >= self.retry_at || self.surplus >= self.surplus_at_overflow + i128::from(segment);
        }
        if self.bytes >= segment + gain_min {
            self.pause_seconds = 0;
        }
        // A state of unknown size may have shrunk through a short command, which only a snapshot shows.
        if state_bytes.is_none() && self.bytes < self.piece_bytes / 2 && now >= self.retry_at {
            self.pause_seconds = self.pause_seconds.max(PAUSE_SECONDS_MAX / 2);
            self.pause(now);
            return true;
        }
        let gain = report.log_bytes - report.last_segment_bytes
            + report.snapshot_bytes.saturating_sub(self.next_snapshot);
        self.bytes < segment && gain >= gain_min.max(self.piece_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 4;
    const STATE: u64 = 1000;

    fn report(free: u64, log_bytes: u64) -> VolumeReport {
        let (free_bytes, last_segment_bytes) = (Some(free), log_bytes % (SEGMENT_PIECES * PIECE));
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
        let mut room = Room::new(PIECE, 1);
        room.update(0, &report(0, 0), Some(STATE), true);
        let free = room.shortfall;
        let log =
            (0..free).find(|log| room.update(*log, &report(free - log, *log), Some(STATE), true)).unwrap();
        assert!(log >= STATE / 4 && free - log > STATE, "{log} of {free}");
    }

    #[test]
    fn overflow_overrules_the_reported_space_and_backs_off() {
        let (mut room, mut attempts) = (Room::new(PIECE, 1), Vec::new());
        let ample = report(1 << 40, 0);
        room.update(0, &ample, Some(1), true);
        room.on_snapshot_overflow(0);
        for now in 0..50 {
            if room.update(now, &ample, Some(1), true) {
                attempts.push(now);
                room.on_snapshot_overflow(now);
            }
            assert_eq!(room.bytes, 0);
        }
        assert_eq!(attempts, [1, 3, 7, 15, 31, 47]);
        assert!(room.update(50, &report(2 << 40, 0), Some(1), true), "new space ends the pause");
    }
}
