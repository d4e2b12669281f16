//! Finds voters that respond but acknowledge no new op, for example because their disk has stalled.
//!
//! A follower's own status does not show this: it receives and applies ops before they are on its disk.

use std::time::{Duration, Instant};

use electrode::types::{OpNumber, View};

use crate::ambient;
use crate::wire::progress::{ProgressQuery, ProgressReport};

/// The target stays fixed for this long, so that a slow voter can reach it while the log grows.
const TARGET_LIFETIME: Duration = Duration::from_secs(1);

/// The op that voters must acknowledge: the leader's last op after a probe, which makes an idle leader append a no-op.
#[derive(Copy, Clone, Debug)]
struct Target {
    view: View,
    op: OpNumber,
    set_at: Instant,
}

/// Compares the leader's reports over successive status rounds.
#[derive(Debug, Default)]
pub(super) struct ProgressCheck {
    target: Option<Target>,
}

impl ProgressCheck {
    /// Returns the next round's query for the leader.
    pub(crate) fn query(&self) -> ProgressQuery {
        match self.target {
            Some(target) if ambient::elapsed(target.set_at) < TARGET_LIFETIME => ProgressQuery::Report,
            _ => ProgressQuery::Probe,
        }
    }

    /// Processes the leader's response to `query`. Returns the voters that have not acknowledged the target
    /// op, or `None` if another round is needed.
    pub(crate) fn stalled(
        &mut self,
        query: ProgressQuery,
        view: View,
        last_op: OpNumber,
        report: &ProgressReport,
    ) -> Option<Vec<usize>> {
        let target = self.target.filter(|target| target.view == view);
        self.target = match query {
            ProgressQuery::Probe => Some(Target { view, op: last_op, set_at: ambient::now() }),
            _ => target,
        };
        Some(report.behind(target?.op).map(|voter| voter.index()).collect())
    }

    /// Makes the next round start with a new probe.
    pub(crate) fn reset(&mut self) {
        self.target = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProgressQuery::{Probe, Report};

    #[test]
    fn a_slow_voter_reaches_the_target_and_a_stalled_one_does_not() {
        let mut check = ProgressCheck::default();
        let mut round = |query, view, last_op: u64| {
            // Voter 1 is always 5 ops behind, and voter 2 stays at op 9.
            let report = ProgressReport::new(OpNumber(last_op), [(1, 5), (2, last_op - 9)].into());
            check.stalled(query, View(view), OpNumber(last_op), &report)
        };
        assert_eq!(round(Probe, 0, 10), None);
        assert_eq!(round(Report, 0, 14), Some(vec![1, 2]));
        assert_eq!(round(Report, 0, 15), Some(vec![2]));
        assert_eq!(round(Report, 1, 15), None, "a new view needs a new probe");
        assert_eq!(check.query(), Probe);
    }
}
