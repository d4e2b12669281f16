//! Tests of `process` mode: when acks wait for the sync (D19), sync requests (D21) and membership changes (D22).

use super::network::Network;
use super::*;
use crate::core::SyncStatus;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::wire::sync::{SYNC, SyncRequest, SyncResponse};

/// Starts a group whose disks sync only in [`sync`].
fn group(voters: usize, plants: PlantedBugs) -> Network {
    let mut group = Network::new(voters, 0);
    for replica in &mut group.replicas {
        *replica = Replica::new(0, ReplicaConfig { plants, ..replica.config().clone() }).unwrap();
        replica.configure_syncs(true, false);
        replica.on_sync_status(SyncStatus::default());
    }
    group.run(1000);
    group
}

fn sync(group: &mut Network, members: &[usize]) {
    for member in members {
        let replica = &mut group.replicas[*member];
        replica.on_sync_status(SyncStatus { synced: replica.log().last_op(), ..SyncStatus::default() });
    }
    group.run(20);
}

/// Writes every 20 ms. Returns the running members that then acknowledge early.
fn write_for(group: &mut Network, ms: u64) -> ReplicaSet {
    for _ in 0..ms / 20 {
        let now = group.now;
        submit(group.leader(), now, now, 1, &set("v"));
        group.run(20);
    }
    early(group)
}

fn early(group: &Network) -> ReplicaSet {
    let early = group.replicas.iter().filter(|replica| !replica.sync_policy().acks_after_sync);
    early.map(|replica| replica.config().me).collect::<ReplicaSet>().difference(group.down)
}

fn request_sync(group: &mut Network, request: SyncRequest) {
    let now = group.now;
    group.history.clear();
    submit(group.leader(), now, now, READ | SYNC | 1, &request.encode());
    group.run(50);
}

fn responses(group: &Network) -> Vec<Option<SyncResponse>> {
    let actions: Vec<_> = group.history.iter().map(|(_, action)| action.clone()).collect();
    replies(&actions).iter().map(|(.., result)| SyncResponse::parse(result)).collect()
}

#[test]
fn acks_are_early_only_while_the_group_is_busy() {
    let mut group = group(3, PlantedBugs::NONE);
    assert_eq!(write_for(&mut group, 20), ids(&[]), "one write is no load");
    assert_eq!(write_for(&mut group, 100), ids(&[0, 1, 2]));
    for _ in 0..100 {
        assert_eq!(write_for(&mut group, 20), ids(&[0, 1, 2]));
    }
    group.run(650);
    assert_eq!(early(&group), ids(&[]));
    group.history.clear();
    group.run(1000);
    let is_poll =
        |(_, action): &(_, _)| matches!(action, Action::Send { message: PeerMessage::Sync { .. }, .. });
    assert!(!group.history.iter().any(is_poll), "an idle leader does not poll");
}

#[test]
fn acks_are_early_only_with_a_spare_voter() {
    for (voters, down, expected) in
        [(3, ids(&[2]), ids(&[])), (5, ids(&[4]), ids(&[0, 1, 2, 3])), (5, ids(&[3, 4]), ids(&[]))]
    {
        let mut group = group(voters, PlantedBugs::NONE);
        write_for(&mut group, 200);
        group.down = down;
        assert_eq!(write_for(&mut group, 340), expected, "{voters} voters without {down:?}");
        group.down = ReplicaSet::EMPTY;
        assert_eq!(
            write_for(&mut group, 100).is_empty(),
            expected.is_empty(),
            "switching back takes a while"
        );
        assert_eq!(write_for(&mut group, 400), ReplicaSet::all(voters));
    }
}

#[test]
fn setting_keeps_acks_early() {
    let mut group = group(3, PlantedBugs::NONE);
    group.replicas[1].configure_syncs(false, false);
    assert_eq!(early(&group), ids(&[1]));
}

#[test]
fn sync_request_needs_the_leader_and_a_quorum() {
    for (first, second) in [(&[0][..], 2), (&[1, 2], 0)] {
        let mut group = group(3, PlantedBugs::NONE);
        write_for(&mut group, 200);
        request_sync(&mut group, SyncRequest::SYNCED);
        assert!(group.replicas.iter().all(|replica| replica.sync_policy().delay.is_zero()));
        sync(&mut group, first);
        assert_eq!(responses(&group), []);
        sync(&mut group, &[second]);
        let [Some(response)] = responses(&group)[..] else { panic!("{:?}", responses(&group)) };
        assert_eq!(response.members().len(), first.len() + 1);

        sync(&mut group, &[1]);
        request_sync(&mut group, SyncRequest::SYNCED.repeat(&response));
        assert_eq!(responses(&group)[0].unwrap().members(), ids(&[0, 1, 2]));
    }
}

#[test]
fn commit_completes_only_a_wait_for_replication() {
    for (request, plants, expected) in [
        (SyncRequest::REPLICATED, PlantedBugs::NONE, 1),
        (SyncRequest::SYNCED, PlantedBugs::NONE, 0),
        (SyncRequest::SYNCED, PlantedBug::SyncCompletesAtCommit.into(), 1),
    ] {
        let mut group = group(3, plants);
        request_sync(&mut group, request);
        assert_eq!(responses(&group).len(), expected);
    }
}

#[test]
fn voter_change_waits_for_syncs() {
    for plants in [PlantedBugs::NONE, PlantedBug::ChangeCommitsBeforeSync.into()] {
        let mut group = group(3, plants);
        write_for(&mut group, 200);
        // Repeats the request, and returns the numbers of logged and of committed voters.
        let demote = |group: &mut Network| {
            for _ in 0..8 {
                group.replicas[0].change_vote(group.now, id(2), false, false);
                group.run(20);
            }
            (group.leader().voters().size(), group.leader().state.committed_voters().size())
        };
        let mut steps = vec![demote(&mut group)];
        for members in [&[0, 1, 2][..], &[0, 2], &[1]] {
            sync(&mut group, members);
            steps.push(demote(&mut group));
        }
        assert_eq!(steps == [(3, 3), (2, 3), (2, 3), (2, 2)], plants == PlantedBugs::NONE, "{steps:?}");
    }
}

#[test]
fn commits_resume_after_an_abandoned_change() {
    let mut group = group(3, PlantedBugs::NONE);
    write_for(&mut group, 200);
    for _ in 0..8 {
        group.replicas[0].change_vote(group.now, id(2), false, false);
        group.run(20);
    }
    write_for(&mut group, 20);
    let last_op = group.leader().log().last_op();
    assert!(group.leader().commit() < last_op);
    // No further report arrives that could trigger the commit.
    group.down = ids(&[1, 2]);
    group.run(700);
    assert_eq!(group.replicas[0].commit(), last_op);
}

#[test]
fn repeated_request_leaves_no_timer_in_disk_mode() {
    let mut group = Network::new(3, 0);
    group.run(1000);
    request_sync(&mut group, SyncRequest::SYNCED);
    let request = SyncRequest::SYNCED.repeat(&responses(&group)[0].unwrap());
    request_sync(&mut group, request);
    assert!(group.leader().next_deadline() > Some(group.now));
}

#[test]
fn leadership_transfer_waits_for_sync_requests() {
    let mut group = group(3, PlantedBugs::NONE);
    request_sync(&mut group, SyncRequest::SYNCED);
    for _ in 0..3 {
        group.replicas[0].transfer_leadership(group.now);
        group.run(10);
    }
    sync(&mut group, &[0, 1]);
    assert!(matches!(responses(&group)[..], [Some(_)]));
}
