//! Check-quorum: a leader steps down when it no longer hears from a quorum. If only its incoming traffic is
//! lost, its followers still get heartbeats and would never start an election.
//!
//! Acknowledgements show that a quorum is reachable. An idle leader pings instead.

use crate::core::context::NEVER;

/// The check-quorum timer. In its methods, `heard_at` returns when the leader last heard from a quorum.
#[derive(Debug)]
pub(crate) struct CheckQuorum {
    ping_at: u64,
    /// When the first unanswered ping was sent. The timeout counts from here, so that a leader whose process
    /// was paused sends pings before it steps down.
    pinging_since: u64,
}

impl CheckQuorum {
    pub(crate) fn new(start: u64, timeout: u64) -> Self {
        Self { ping_at: start + timeout / 2, pinging_since: NEVER }
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.ping_at
    }

    /// Returns whether a quorum is reachable. This is assumed until the first ping has had time to be answered.
    pub(crate) fn has_quorum(&self, now: u64, timeout: u64, heard_at: impl FnOnce() -> u64) -> bool {
        now < self.pinging_since.saturating_add(timeout / 8) || heard_at() >= self.pinging_since
    }

    /// Returns whether to ping, and whether the quorum is lost.
    pub(crate) fn tick(&mut self, now: u64, timeout: u64, heard_at: impl FnOnce() -> u64) -> (bool, bool) {
        if now < self.ping_at {
            return (false, false);
        }
        let quiet_until = heard_at().saturating_add(timeout / 2);
        if now < quiet_until {
            (self.ping_at, self.pinging_since) = (quiet_until, NEVER);
            return (false, false);
        }
        (self.ping_at, self.pinging_since) = (now + (timeout / 8).max(1), self.pinging_since.min(now));
        (true, now >= self.pinging_since + timeout / 2)
    }
}

#[cfg(test)]
mod tests {
    use electrode::types::ReplicaId;

    use super::*;
    use crate::core::{Context, Peers, ReplicaConfig, Voters};

    const TIMEOUT: u64 = 800;

    /// Returns when replica 0 last heard from a quorum, given when it last heard from each other member.
    fn quorum_heard_at(others: &[u64]) -> u64 {
        let members = others.len() + 1;
        let mut peers = Peers::new(&Context::new(0, ReplicaConfig::new(ReplicaId(0), members, 1, 0)), true);
        peers.activities().skip(1).zip(others).for_each(|(activity, at)| activity.heard_at = *at);
        peers.quorum_heard_at(Voters::initial(members))
    }

    #[test]
    fn leader_pings_before_stepping_down() {
        let mut check = CheckQuorum::new(0, TIMEOUT);
        assert_eq!(check.tick(399, TIMEOUT, || 0), (false, false));
        assert_eq!(check.tick(400, TIMEOUT, || 0), (true, false));
        assert!(check.has_quorum(499, TIMEOUT, || 0), "there was no time for a response");
        assert!(!check.has_quorum(500, TIMEOUT, || 0));
        assert!(check.has_quorum(500, TIMEOUT, || quorum_heard_at(&[500, 0, 0, 500])));
        assert_eq!(check.tick(499, TIMEOUT, || 0), (false, false));
        assert_eq!(check.tick(500, TIMEOUT, || quorum_heard_at(&[450, 0, 0, 0])), (true, false));
        assert_eq!(check.tick(600, TIMEOUT, || quorum_heard_at(&[450, 0, 0, 550])), (false, false));
        assert_eq!(check.deadline(), 450 + 400);
        for now in [850, 950, 1050, 1150] {
            assert_eq!(check.tick(now, TIMEOUT, || 450), (true, false));
        }
        assert_eq!(check.tick(1250, TIMEOUT, || 450), (true, true));
        assert_eq!(CheckQuorum::new(0, TIMEOUT).tick(10_000, TIMEOUT, || 0), (true, false), "after a pause");
    }

    #[test]
    fn single_voter_is_quorum() {
        let mut check = CheckQuorum::new(0, 1);
        assert_eq!(check.tick(1_000_000, 1, || quorum_heard_at(&[])), (false, false));
        assert_eq!(check.deadline(), NEVER);
    }
}
