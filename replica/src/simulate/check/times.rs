//! Checks rule C12: cluster time (the leader's timestamp on each batch) never runs ahead of real time, so nothing expires early.

use crate::wire::batch;

use super::{Checked, Violation};

/// The tolerated skew between correct clocks, including the delay of clock reports.
const SLACK_MS: u64 = 100;

/// Checks the cluster time that a leader put on a batch.
pub(in super::super) fn check_timestamp(node: usize, payload: &[u8], true_time_ms: u64) -> Checked {
    let Ok((time_ms, _)) = batch::open(payload) else { return Ok(()) };
    if time_ms <= true_time_ms + SLACK_MS {
        return Ok(());
    }
    let detail = format!("the time on a batch is {} ms ahead", time_ms - true_time_ms);
    Err(Violation::new("C12", node, detail))
}
