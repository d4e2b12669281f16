//! The safe-to-stop check: whether a group can spare one of its replicas.

mod progress;

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use electrode::types::OpNumber;

use self::progress::ProgressCheck;
use super::status_client::{ANSWER_TIMEOUT, StatusClient, leader, voters};
use crate::client::session::random_id;
use crate::core::status::{RoleName, Status};
use crate::node::process::{Leaving, NodeStatus};
use crate::wire::progress::ProgressReport;

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(50);

/// Why the group cannot spare a member now. The numbers are member IDs.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotSafe {
    /// No leader responded.
    #[error("there is no leader")]
    NoLeader,
    /// A voter, with its role and view, has not joined the leader's view.
    #[error("replica {0} is not ready ({1:?} in view {2})")]
    NotReady(u8, RoleName, u64),
    /// A follower does not hear the leader.
    #[error("replica {0} has no contact with a leader")]
    Partitioned(u8),
    /// A voter lacks committed ops.
    #[error("replica {0} has not caught up")]
    Lagging(u8),
    /// A needed voter has announced its own stop.
    #[error("replica {0} is shutting down")]
    Stopping(u8),
    /// A needed voter is down or unreachable.
    #[error("replica {0} does not respond")]
    Unreachable(u8),
    /// A needed voter responds, but makes no progress.
    #[error("replica {0} does not acknowledge new ops (check its disk and its link to the leader)")]
    Stalled(u8),
    /// The member holds the only copy.
    #[error("there is no other voter")]
    OnlyVoter,
    /// The check needs another round.
    #[error("replication progress is not confirmed yet")]
    Unconfirmed,
    /// The socket failed.
    #[error("cannot query the group: {0}")]
    Io(io::ErrorKind),
}

/// Compares successive status rounds.
#[derive(Debug, Default)]
pub struct StopCheck {
    /// The commit number of the previous round. Replicas respond at different times, so all must hold this one, not the current one.
    committed: Option<OpNumber>,
    progress: ProgressCheck,
    /// Voters that had not acknowledged the probe in the last round.
    stalled: Vec<usize>,
}

/// The statuses of a round, and why a stop is not safe, if it is not.
pub type Round = (Vec<Option<NodeStatus>>, Option<NotSafe>);

impl StopCheck {
    /// Checks whether `leaving`, or else any one replica, may stop. That takes at least two rounds.
    pub fn round(&mut self, client: &StatusClient, leaving: Option<usize>) -> io::Result<Round> {
        let (query, mut reports) = (self.progress.query(), BTreeMap::new());
        let founders = client.group.voters();
        // Removed members stay listed, and may never respond again.
        let sufficient = |statuses: &[Option<NodeStatus>]| {
            let mut needed = voters(statuses, founders).into_iter().chain(leaving);
            leader(statuses).is_some() && needed.all(|id| statuses.get(id).is_some_and(Option::is_some))
        };
        let statuses =
            client.statuses_with(ANSWER_TIMEOUT, query.mark(random_id()), sufficient, |status, json| {
                reports.insert(status.replica.id, ProgressReport::parse(json));
            })?;
        let stalled = match leader(&statuses).and_then(|leader| Some((leader, reports.remove(&leader.id)??)))
        {
            Some((leader, report)) => self.progress.stalled(query, leader.view, leader.last_op, &report),
            // No replica leads, or the leader runs a release that reports no progress.
            None => Some(Vec::new()),
        };
        // Nobody needs who has no vote.
        let voters = voters(&statuses, founders);
        let obstacle = match leaving {
            Some(leaving) if !voters.contains(&leaving) => None,
            _ => obstacle(&statuses, &voters, self.committed, stalled.as_deref(), leaving),
        };
        self.stalled = stalled.unwrap_or_default();
        let is_joining =
            |id: &usize| statuses.get(*id).and_then(Option::as_ref).is_some_and(|status| !serves(status));
        if voters.iter().filter(|id| Some(**id) != leaving).any(is_joining) {
            // It gets the current target by state transfer, which it does not acknowledge.
            self.progress.reset();
        }
        self.committed = statuses.iter().flatten().map(|status| status.replica.commit).max();
        Ok((statuses, obstacle))
    }

    /// Voters that made no progress, as of the last round.
    pub fn stalled(&self) -> &[usize] {
        &self.stalled
    }

    /// Repeats rounds until a stop is safe or the time is up, and returns the last.
    pub fn wait(
        &mut self,
        client: &StatusClient,
        leaving: Option<usize>,
        timeout: Duration,
    ) -> io::Result<Round> {
        let started = Instant::now();
        let mut is_first = self.committed.is_none();
        loop {
            let round = self.round(client, leaving)?;
            if round.1.is_none() || !std::mem::take(&mut is_first) && started.elapsed() >= timeout {
                return Ok(round);
            }
            std::thread::sleep(PAUSE);
        }
    }
}

fn serves(status: &NodeStatus) -> bool {
    matches!(status.replica.role, RoleName::Leader | RoleName::Follower) && !status.node.cut_off
}

/// Whether the remaining voters can commit.
pub fn has_quorum_without(
    statuses: &[Option<NodeStatus>],
    voters: &[usize],
    stalled: &[usize],
    leaving: usize,
) -> bool {
    let stay = voters.iter().filter(|id| **id != leaving && !stalled.contains(id));
    stay.filter(|id| statuses.get(**id).and_then(Option::as_ref).is_some_and(serves)).count()
        > voters.len() / 2
}

/// Those that stay must be enough to go on, and to give back what a replica without a log on disk forgets. One that is on
/// its way back is waited for; one that is silent may never return. A `stalled` voter counts like a silent one;
/// `None` means that progress is not known yet.
fn obstacle(
    statuses: &[Option<NodeStatus>],
    voters: &[usize],
    committed: Option<OpNumber>,
    stalled: Option<&[usize]>,
    leaving: Option<usize>,
) -> Option<NotSafe> {
    let answers = || voters.iter().filter_map(|id| Some(&statuses.get(*id)?.as_ref()?.replica));
    let cut_off = |id: usize| statuses[id].as_ref().is_some_and(|status| status.node.cut_off);
    if answers().any(|replica| Some(replica.id.index()) == leaving && replica.last_op == OpNumber(0)) {
        // It has nothing that others could miss.
        return None;
    }
    let Some(leader) = leader(statuses) else {
        return Some(NotSafe::NoLeader);
    };
    let goes = |id: usize| {
        statuses.get(id).and_then(Option::as_ref).is_some_and(|status| status.node.leaving == Leaving::Now)
    };
    let stay =
        || answers().filter(|replica| Some(replica.id.index()) != leaving && !goes(replica.id.index()));
    for replica in stay() {
        let (id, view, last_op) = (replica.id, replica.view, replica.last_op);
        if !matches!(replica.role, RoleName::Leader | RoleName::Follower) || view != leader.view {
            return Some(NotSafe::NotReady(id.0, replica.role, view.0));
        }
        if replica.role == RoleName::Follower && cut_off(id.index()) {
            return Some(NotSafe::Partitioned(id.0));
        }
        if committed.is_some_and(|committed| last_op < committed) {
            return Some(NotSafe::Lagging(id.0));
        }
    }
    let members = voters.len();
    let left = stay().count() - usize::from(leaving.is_none());
    // Of two, one alone cannot go on, but it keeps everything.
    let needed = (members / 2 + 1).min(members - 1).max(1);
    if left < needed {
        if let Some(id) = voters.iter().find(|id| Some(**id) != leaving && goes(**id)) {
            return Some(NotSafe::Stopping(*id as u8));
        }
        let silent = voters.iter().find(|id| statuses.get(**id).is_none_or(Option::is_none));
        return Some(silent.map_or(NotSafe::OnlyVoter, |id| NotSafe::Unreachable(*id as u8)));
    }
    let is_stalled = |replica: &&Status| stalled.is_some_and(|stalled| stalled.contains(&replica.id.index()));
    if let Some(Status { id, .. }) = stay().find(is_stalled)
        && left < needed + stay().filter(is_stalled).count()
    {
        return Some(NotSafe::Stalled(id.0));
    }
    (committed.is_none() || stalled.is_none()).then_some(NotSafe::Unconfirmed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use electrode::types::{ReplicaId, View};

    fn everybody(statuses: &[Option<NodeStatus>]) -> Vec<usize> {
        (0..statuses.len()).collect()
    }

    fn obstacle(
        statuses: &[Option<NodeStatus>],
        committed: Option<OpNumber>,
        leaving: Option<usize>,
    ) -> Option<String> {
        super::obstacle(statuses, &everybody(statuses), committed, Some(&[]), leaving)
            .map(|reason| reason.to_string())
    }

    fn has_quorum_without(statuses: &[Option<NodeStatus>], leaving: usize) -> bool {
        super::has_quorum_without(statuses, &everybody(statuses), &[], leaving)
    }

    fn group(roles: &[RoleName]) -> Vec<Option<NodeStatus>> {
        let one = |(id, role): (usize, &RoleName)| {
            let json = serde_json::json!({
                "id": id, "view": 4, "last_normal_view": 4, "role": role, "leader": 1, "last_op": 90, "commit": 90,
                "applied": 90, "digest": "00000000000000000000000000000000", "log_first_op": 1, "log_bytes": 0, "keys": 0,
                "client_sessions": 0, "counters": {},
            });
            Some(serde_json::from_value(json).unwrap())
        };
        roles.iter().enumerate().map(one).collect()
    }

    #[test]
    fn a_group_that_is_gone_is_not_waited_for() {
        // It hears, and says nothing.
        let nobody = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let config = crate::node::config::ClusterConfig::new(7, vec![nobody.local_addr().unwrap()]);
        let client = StatusClient::open(crate::client::session::Group::new(&config)).unwrap();
        let (statuses, obstacle) = StopCheck::default().wait(&client, None, Duration::ZERO).unwrap();
        assert_eq!((statuses, obstacle), (vec![None], Some(NotSafe::NoLeader)));
    }

    /// The obstacles for any one of them, and for the first one.
    fn whys(statuses: &[Option<NodeStatus>]) -> [String; 2] {
        [None, Some(0)].map(|leaving| obstacle(statuses, Some(OpNumber(90)), leaving).unwrap_or_default())
    }

    #[test]
    fn one_may_go_only_when_those_that_stay_have_everything() {
        use RoleName::{Follower, Forming, Leader, Recovering, ViewChange};
        let well = group(&[Follower, Leader, Follower]);
        assert_eq!(whys(&well), [""; 2]);
        assert!(obstacle(&well, None, None).is_some(), "what was committed meanwhile is not known yet");
        for role in [Forming, ViewChange, Recovering] {
            whys(&group(&[Follower, Leader, role]))
                .iter()
                .for_each(|why| assert!(why.contains("replica 2 is not ready")));
            let [any, first] = whys(&group(&[role, Leader, Follower]));
            assert!(any.contains("replica 0 is not ready"));
            assert_eq!(first, "", "itself it does not need");
        }
        assert_eq!(whys(&group(&[Follower, Follower, Follower])), ["there is no leader"; 2]);
        let with = |change: fn(&mut Option<NodeStatus>)| {
            let mut statuses = well.clone();
            change(&mut statuses[2]);
            whys(&statuses)
        };
        assert_eq!(with(|status| *status = None), ["replica 2 does not respond"; 2]);
        let old = with(|status| status.as_mut().unwrap().replica.view = View(3));
        assert!(old[1].contains("in view 3"), "{old:?}");
        let leaves = with(|status| status.as_mut().unwrap().node.leaving = Leaving::Now);
        assert_eq!(leaves, ["replica 2 is shutting down"; 2]);
        let cut_off = with(|status| status.as_mut().unwrap().node.cut_off = true);
        assert_eq!(cut_off, ["replica 2 has no contact with a leader"; 2]);
        let behind = with(|status| status.as_mut().unwrap().replica.last_op = OpNumber(89));
        assert!(behind[1].contains("has not caught up"), "{behind:?}");
    }

    #[test]
    fn a_large_group_can_spare_one_more_and_a_small_one_nobody() {
        use RoleName::{Follower, Leader};
        let mut five = group(&[Follower, Leader, Follower, Follower, Follower]);
        five[4] = None;
        assert_eq!(whys(&five), [""; 2]);
        five[3] = None;
        assert_eq!(whys(&five), ["replica 3 does not respond"; 2]);
        assert!(has_quorum_without(&five, 4) && !has_quorum_without(&five, 0));
        assert_eq!(whys(&group(&[Follower, Leader])), [""; 2], "the other one keeps everything");
        assert!(!has_quorum_without(&group(&[Follower, Leader]), 0), "but it cannot go on");
        assert_eq!(whys(&group(&[Leader])), ["there is no other voter"; 2]);
    }

    #[test]
    fn a_stalled_voter_counts_like_a_silent_one() {
        use RoleName::{Follower, Leader};
        let five = group(&[Follower, Leader, Follower, Follower, Follower]);
        let why = |stalled, leaving| {
            super::obstacle(&five, &everybody(&five), Some(OpNumber(90)), stalled, leaving)
        };
        for leaving in [None, Some(0)] {
            assert!(why(None, leaving).is_some(), "progress is not known yet");
            assert_eq!(why(Some(&[3]), leaving), None);
            assert!(
                why(Some(&[3, 4]), leaving)
                    .unwrap()
                    .to_string()
                    .starts_with("replica 3 does not acknowledge")
            );
        }
        assert_eq!(why(Some(&[3, 4]), Some(4)), None);
    }

    #[test]
    fn who_votes_is_what_the_latest_leader_says() {
        use RoleName::{Follower, Leader};
        let mut four = group(&[Leader, Leader, Follower, Follower]);
        assert_eq!(voters(&four, 3), [0, 1, 2]);
        let leader = &mut four[1].as_mut().unwrap().replica;
        (leader.view, leader.voters) = (View(5), Some(vec![ReplicaId(1), ReplicaId(3)]));
        assert_eq!(voters(&four, 3), [1, 3]);
        four[3] = None;
        let why = super::obstacle(&four, &[1, 3], Some(OpNumber(90)), Some(&[]), Some(1));
        assert_eq!(why, Some(NotSafe::Unreachable(3)));
        assert!(!super::has_quorum_without(&four, &[1, 3], &[], 1));
        // Whoever asks may have an older file.
        let why = super::obstacle(&four[..3], &[1, 3], Some(OpNumber(90)), Some(&[]), Some(1));
        assert_eq!(why, Some(NotSafe::Unreachable(3)));
        assert!(!super::has_quorum_without(&four[..3], &[1, 3], &[], 1));
    }
}
