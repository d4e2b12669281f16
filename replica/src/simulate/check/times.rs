//! C12: what is due expires then, and not before.

use crate::wire::batch;

use super::{Checked, Violation};

/// As far as clocks that are right may differ, with the time that a leader needs to hear of the others.
const SLACK_MS: u64 = 100;

/// A leader wrote the group's time on a batch.
pub(in super::super) fn stamped(node: usize, payload: &[u8], true_time_ms: u64) -> Checked {
    let Ok((time_ms, _)) = batch::open(payload) else { return Ok(()) };
    if time_ms <= true_time_ms + SLACK_MS {
        return Ok(());
    }
    let what = format!("the time on a batch is {} ms ahead", time_ms - true_time_ms);
    Err(Violation::new("C12", node, what))
}
