//! Stamped request numbers, by which a leader tells a new session from a late copy of an evicted one (W6).
//!
//! A *stamp* is a logical time that the group hands out. From protocol version 5 on, a session numbers its writes
//! from a stamp instead of from 1:
//!
//! | write | request number |
//! |---|---|
//! | the first | bit 60, and the stamp |
//! | the second | bit 61, and the stamp |
//! | each later one | the previous number plus 1 |

use super::message::READ;

const FIRST: u64 = 1 << 60;
const STAMP_MASK: u64 = FIRST - 1;
/// Leaves every session room to count. Only a client that invents its numbers can take the stamps this far.
const STAMP_MAX: u64 = STAMP_MASK / 2;

/// The number of the first write of a session without a stamp.
pub(crate) const UNSTAMPED: u64 = 1;

/// Returns the number of a first write whose stamp is later than `time`, unless the stamps are used up.
pub(crate) fn first_after(time: u64) -> Option<u64> {
    (time < STAMP_MAX).then(|| FIRST | (time + 1))
}

/// Returns whether `request` is the number of a stamped first write.
pub(crate) fn is_first(request: u64) -> bool {
    request & !STAMP_MASK == FIRST
}

/// Returns the number of the write that follows `request` in its session.
pub(crate) fn next(request: u64) -> u64 {
    request + if is_first(request) { FIRST } else { 1 }
}

/// Returns the logical time of a write or of its cancellation, which is at least its session's stamp. It is 0 without a stamp.
pub(crate) fn time_of(request: u64) -> u64 {
    if request & !READ >= FIRST { request & STAMP_MASK } else { 0 }
}
