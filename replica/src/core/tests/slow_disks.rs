//! A `disk` group whose disks lag (L21, D29, D33).

use super::*;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::wire::sync::{SYNC, SyncRequest};

fn leader(plants: PlantedBugs) -> Replica {
    leading_with(ReplicaConfig { durable: true, unsynced_bytes_max: 10_000, plants, ..config(0, 3) })
}

/// Reports that both followers have synced the leader's whole log.
fn sync_followers(leader: &mut Replica, now: u64) -> Vec<Action> {
    let last = leader.log().last_op();
    leader.on_quorum(now, last);
    leader.on_acks(now, ids(&[1, 2]), |_| last);
    drain(leader)
}

/// Returns the time in ms at which the leader leaves its view, if it does within 20 s. `each_tick` supplies the inputs.
fn leaves_at(mut leader: Replica, mut each_tick: impl FnMut(&mut Replica, u64)) -> Option<u64> {
    (0..20_000).step_by(50).find(|ms| {
        each_tick(&mut leader, ms * MS);
        leader.on_tick(ms * MS);
        !leader.is_leading()
    })
}

#[test]
fn write_commits_before_the_leaders_sync_but_a_sync_request_waits() {
    let mut leader = leader(PlantedBugs::NONE);
    prepare_write(&mut leader, 1);
    assert_eq!(replies(&sync_followers(&mut leader, MS)).len(), 1);
    submit(&mut leader, MS, 2, READ | SYNC | 1, &SyncRequest::SYNCED.encode());
    leader.on_tick(10 * MS);
    drain(&mut leader);
    assert_eq!(replies(&sync_followers(&mut leader, 10 * MS)), []);
    assert_eq!(leader.commit(), op(2));
    leader.on_durable(11 * MS, op(2));
    assert_eq!(replies(&drain(&mut leader)).len(), 1);
}

#[test]
fn unsynced_log_of_the_leader_is_bounded() {
    for (plants, is_bounded) in [(PlantedBugs::NONE, true), (PlantedBug::UnsyncedLogUnbounded.into(), false)]
    {
        let mut leader = leader(plants);
        for client in 1..=100 {
            submit(&mut leader, client * MS, client, 1, &set("v"));
            drain(&mut leader);
            sync_followers(&mut leader, client * MS);
        }
        assert_eq!(leader.log().last_op() < op(40), is_bounded);
        leader.on_durable(200 * MS, leader.log().last_op());
        leader.on_tick(300 * MS);
        drain(&mut leader);
        sync_followers(&mut leader, 300 * MS);
        assert!(leader.commit() > op(40), "the writes go on after the sync");
    }
}

#[test]
fn follower_leaves_a_leader_that_outruns_its_disk() {
    let mut follower =
        following_with(ReplicaConfig { durable: true, unsynced_bytes_max: 2500, ..config(1, 3) });
    let batch = payload(&[(1, 1, &set("v"))]);
    let stops_at = (1..100).find(|at| {
        follower.on_logged(0, View(0), op(*at), op(*at), op(0), &batch);
        drain(&mut follower).contains(&Action::Freeze)
    });
    assert!(stops_at.is_some_and(|at| at < 40), "{stops_at:?}");
}

/// The followers would otherwise take the leader's log for a restored copy after a power cut (D7).
#[test]
fn ops_are_stable_only_once_the_leader_has_synced_them() {
    for (plants, is_early) in [(PlantedBugs::NONE, false), (PlantedBug::StableIgnoresLeaderSync.into(), true)]
    {
        let mut leader = leader(plants);
        let announces = |leader: &mut Replica, now| {
            leader.on_tick(now);
            sent(&drain(leader), 1).contains(&&PeerMessage::Stable { view: View(0), op: op(1) })
        };
        prepare_write(&mut leader, 1);
        sync_followers(&mut leader, MS);
        assert_eq!(announces(&mut leader, 100 * MS), is_early);
        leader.on_durable(100 * MS, op(1));
        assert_eq!(announces(&mut leader, 200 * MS), !is_early);
    }
}

#[test]
fn leader_with_a_hung_disk_hands_over_only_to_a_quorum_that_does_better() {
    // The followers that have synced the write, whether their disks hang later, and whether others reach a missing voter.
    for (synced, hang_later, misses_voters, expected) in [
        (&[1, 2][..], false, false, Some(3000)),
        (&[1, 2], true, false, None),
        (&[1], false, false, None),
        (&[1], false, true, Some(6000)),
    ] {
        let mut leader = leader(PlantedBugs::NONE);
        prepare_write(&mut leader, 1);
        leader.on_acks(MS, ids(synced), |_| op(1));
        leader.on_quorum(MS, op((synced.len() == 2).into()));
        leader.set_misses_voters(misses_voters);
        let left_at = leaves_at(leader, |leader, now| {
            for follower in synced {
                deliver(leader, now, *follower, identity_message(leader, *follower, View(0)));
                if hang_later {
                    deliver(leader, now, *follower, PeerMessage::Syncing);
                }
            }
        });
        assert_eq!(left_at, expected, "{synced:?}, {hang_later}, {misses_voters}");
    }
}

/// The returning follower cannot acknowledge, because the leader cannot store its identity.
#[test]
fn leader_with_a_hung_disk_hands_over_when_a_follower_returns() {
    let mut leader = leader(PlantedBugs::NONE);
    prepare_write(&mut leader, 1);
    leader.on_acks(MS, ids(&[1]), |_| op(1));
    let left_at = leaves_at(leader, |leader, now| {
        for follower in 1..=if now < 10_000 * MS { 1 } else { 2 } {
            deliver(leader, now, follower, identity_message(leader, follower, View(0)));
        }
    });
    assert_eq!(left_at, Some(10_000));
}

#[test]
fn leader_waits_for_followers_that_report_their_stalled_disks() {
    let mut follower = following_with(ReplicaConfig { durable: true, ..config(1, 3) });
    follower.on_logged(0, View(0), op(1), op(1), op(0), &payload(&[(1, 1, &set("v"))]));
    let mut reports = |now| {
        follower.on_leader_heard(now);
        follower.on_tick(now);
        sent(&drain(&mut follower), 0).contains(&&PeerMessage::Syncing)
    };
    assert_eq!([100, 300, 310, 350].map(|ms| reports(ms * MS)), [false, true, false, true]);

    let mut leader = leader(PlantedBugs::NONE);
    prepare_write(&mut leader, 1);
    leader.on_durable(MS, op(1));
    assert_eq!(leaves_at(leader, |leader, now| drop(deliver(leader, now, 1, PeerMessage::Syncing))), None);
}

#[test]
fn follower_waits_for_the_leaders_save_only_as_long_as_its_own_would_take() {
    for (own_sync_ms, expected_ms) in [(1, 300), (200, 1050), (60_000, 12_250)] {
        let mut follower = connected(ReplicaConfig { durable: true, ..config(1, 3) });
        follower.on_logged(0, View(0), op(1), op(1), op(0), &payload(&[(1, 1, &set("v"))]));
        follower.on_leader_heard(own_sync_ms * MS);
        follower.on_durable(own_sync_ms * MS, op(1));
        let suspects_after_ms = (0..20_000).step_by(50).find(|ms| {
            let now = (own_sync_ms + ms) * MS;
            deliver(&mut follower, now, 0, PeerMessage::Syncing);
            follower.on_tick(now);
            sent(&drain(&mut follower), 2)
                .iter()
                .any(|message| matches!(message, PeerMessage::PreVote { .. }))
        });
        assert_eq!(suspects_after_ms, Some(expected_ms), "own sync: {own_sync_ms} ms");
    }
}
