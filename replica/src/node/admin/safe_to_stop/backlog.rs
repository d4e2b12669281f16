//! Finds voters whose state machines are far behind, as after a restart with a long log.
//!
//! Such a voter acknowledges new ops, but as the next leader it would respond to no request until it has applied its log.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use electrode::types::{OpNumber, ReplicaSet};

use crate::client::node_status::NodeStatus;

/// A voter may be this far behind. That is more than flow control allows a slow follower, and less than a request's default timeout.
const LAG_MAX: Duration = Duration::from_secs(3);

/// The commit numbers of the recent rounds.
#[derive(Debug, Default)]
pub(super) struct BacklogCheck(VecDeque<(Instant, OpNumber)>);

impl BacklogCheck {
    /// Returns the members that have not applied what was committed [`LAG_MAX`] ago, or at the start of a younger check.
    pub(super) fn behind(&mut self, statuses: &[Option<NodeStatus>], now: Instant) -> ReplicaSet {
        let replicas = || statuses.iter().flatten().map(|status| &status.replica);
        self.0.retain(|(at, _)| now < *at + LAG_MAX);
        self.0.extend(replicas().map(|replica| (now, replica.commit)).max());
        // The oldest is not always the lowest, because a recovery can lower the commit number.
        let target = self.0.iter().map(|(_, commit)| *commit).min();
        replicas().filter(|replica| Some(replica.applied) < target).map(|replica| replica.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::group;
    use super::*;
    use crate::RoleName;

    #[test]
    fn a_steady_small_lag_passes_and_a_long_replay_does_not() {
        let (mut check, start) = (BacklogCheck::default(), Instant::now());
        for second in 0..10 {
            // The group commits 100 ops per second. Member 1 is two seconds behind, and member 2 replays at twice that rate.
            let commit = 1000 + 100 * second;
            let mut statuses = group(&[RoleName::Follower; 3]);
            for (status, applied) in statuses.iter_mut().flatten().zip([commit, commit - 200, 200 * second]) {
                (status.replica.commit, status.replica.applied) = (OpNumber(commit), OpNumber(applied));
            }
            let behind = check.behind(&statuses, start + Duration::from_secs(second));
            assert_eq!(
                behind.mask(),
                u32::from(second < 2) << 1 | u32::from(second < 8) << 2,
                "second {second}"
            );
        }
    }
}
