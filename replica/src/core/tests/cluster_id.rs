//! Tests of cluster IDs, which distinguish the data directories of separately bootstrapped clusters (D8).

use super::*;

/// Returns a member's incarnation in the earlier cluster.
fn old_incarnation(member: u8) -> u32 {
    incarnation_of(member) - 50
}

/// Returns a cluster ID announcement, which is neither a response (`answers`) nor a request (`asks`).
fn cluster_id_message(cluster_id: u64) -> PeerMessage {
    PeerMessage::ClusterId { number: cluster_id, answers: 0, asks: false }
}

fn cluster_id(replica: &mut Replica) -> u64 {
    replica.state.meta().cluster_id()
}

/// Starts replica `me` of three with its directory from the earlier cluster.
fn from_old_cluster(me: u8, durable: bool) -> Replica {
    let mut meta = ReplicaMeta::default();
    meta.record_incarnation(0, old_incarnation(me));
    meta.set_cluster_id(77);
    let peer_storage_ids =
        (0..3).map(|member| if member == me { 0 } else { old_incarnation(member) }).collect();
    let config = ReplicaConfig { durable, ..config(me, 3) }
        .with_storage_id(old_incarnation(me))
        .with_peer_storage_ids(peer_storage_ids)
        .with_meta(meta);
    Replica::start(0, config, stored_log(4, Vec::new())).unwrap()
}

/// Commits op 1 at the leader `group[0]` and its followers.
fn commit(group: &mut [Replica]) {
    submit(&mut group[0], 0, 1, 1, &set("v"));
    drain(&mut group[0]);
    let payload = group[0].log().get(op(1)).unwrap().payload.clone();
    group[1..].iter_mut().for_each(|replica| replica.on_logged(0, View(0), op(1), op(1), op(1), &payload));
    group[0].on_quorum(0, op(1));
    group.iter_mut().for_each(Replica::run_jobs);
}

#[test]
fn first_op_determines_cluster_id() {
    let mut group: Vec<Replica> = (0..3).map(|me| Replica::new(0, config(me, 3)).unwrap()).collect();
    exchange(&mut group);
    assert!(group.iter_mut().all(|replica| cluster_id(replica) == 0));
    commit(&mut group);
    let ids: Vec<u64> = group.iter_mut().map(cluster_id).collect();
    assert!(ids[0] != 0 && ids.iter().all(|number| *number == ids[0]), "{ids:?}");

    let mut other = leading(3);
    other.on_tick(5 * MS);
    submit(&mut other, 5 * MS, 2, 1, &set("v"));
    drain(&mut other);
    other.on_quorum(5 * MS, op(1));
    other.run_jobs();
    assert!(![0, ids[0]].contains(&cluster_id(&mut other)));
}

/// A follower that starts from a snapshot cannot derive the cluster ID from op 1. It keeps requesting the ID,
/// because a request may be lost.
#[test]
fn follower_requests_missing_cluster_id() {
    let mut follower = following(3);
    let request = PeerMessage::ClusterId { number: 0, answers: 0, asks: true };
    let fingerprint = PeerMessage::Fingerprint { op: op(0), fingerprint: 0, oldest: op(0) };
    let sends_request = |follower: &mut Replica| {
        receive(follower, 0, 0, fingerprint.clone());
        std::iter::from_fn(|| follower.next_action()).any(|action| action == send_to(0, request.clone()))
    };
    assert!(sends_request(&mut follower) && sends_request(&mut follower));
    receive(&mut follower, 0, 2, cluster_id_message(77));
    assert_eq!(cluster_id(&mut follower), 0, "the ID is accepted only from the leader");
    receive(&mut follower, 0, 0, cluster_id_message(78));
    assert_eq!(cluster_id(&mut follower), 78);
    assert!(!sends_request(&mut follower));
}

/// Two of three members were bootstrapped again. The third returns with its old directory, and has to stop.
#[test]
fn old_directory_does_not_stop_new_cluster() {
    for durable in [true, false] {
        let mut group: Vec<Replica> = (0..2).map(|me| Replica::new(0, config(me, 3)).unwrap()).collect();
        exchange(&mut group);
        group[0].on_tick(1000 * MS);
        exchange(&mut group);
        commit(&mut group);
        group.push(from_old_cluster(2, durable));
        let mut actions = exchange(&mut group);
        group[2].on_tick(100 * MS);
        actions.extend(exchange(&mut group));
        assert!(group[0].is_leading() && group[1].is_normal(), "{actions:?}");
        let fatal = (2, Action::Fatal(Fatal::OtherFounding { members: ids(&[0, 1]) }));
        assert_eq!(actions.contains(&fatal), durable, "an in-memory log may be the last copy: {actions:?}");
        let warns = |by| actions.contains(&(by, Action::Warn(Warning::OtherFounding { member: id(2) })));
        assert!(durable || warns(0) && warns(1), "{actions:?}");
    }
}

/// The new bootstrap may be a mistake, so a member with state keeps an empty group from serving (D6).
#[test]
fn member_with_state_rejects_new_bootstrap() {
    let mut group = vec![Replica::new(0, config(0, 3)).unwrap(), from_old_cluster(2, true)];
    let actions = exchange(&mut group);
    assert!(
        actions.iter().any(|(by, action)| *by == 0 && matches!(action, Action::Fatal(Fatal::Refused { .. }))),
        "{actions:?}"
    );
    assert_ne!(group[1].role(), RoleName::Stopped);
}

/// A new member may admit a member of the old cluster before it learns its own cluster ID.
#[test]
fn foreign_peer_is_dropped_once_cluster_id_is_known() {
    let mut new = Replica::new(0, config(1, 5)).unwrap();
    complete_handshake(&mut new, 0, 4);
    receive(&mut new, 0, 4, cluster_id_message(77));
    complete_handshake(&mut new, 0, 0);
    drain(&mut new);
    receive(&mut new, 0, 0, cluster_id_message(78));
    assert_eq!(cluster_id(&mut new), 78);
    let expected = [
        Action::SaveMember { peer: id(4), storage_id: 0 },
        Action::ExpectIncarnation { peer: id(4), incarnation: 0 },
        Action::Warn(Warning::OtherFounding { member: id(4) }),
    ];
    assert_eq!(drain(&mut new), expected);
}

/// The voters in this replica's log may since have been demoted, so it takes a majority of all members to stop it.
#[test]
fn only_foreign_majority_stops_replica_after_voter_change() {
    for (members, foreign_members) in
        [(5, [(3, false), (4, false), (0, true)]), (4, [(3, false), (0, false), (2, true)])]
    {
        let mut meta = ReplicaMeta::default();
        meta.record_incarnation(0, old_incarnation(1));
        meta.set_cluster_id(77);
        meta.set_voters(Voters::new(op(9), ids(&[1, 3])));
        let peer_storage_ids =
            (0..members).map(|member| if member == 1 { 0 } else { old_incarnation(member) }).collect();
        let config = ReplicaConfig { durable: true, ..config(1, members.into()) }
            .with_storage_id(old_incarnation(1))
            .with_peer_storage_ids(peer_storage_ids)
            .with_meta(meta);
        let stored = stored_log(RECONFIGURABLE.0, Vec::new());
        let mut replica = Replica::start(0, config, stored).unwrap();
        for (foreign, stops) in foreign_members {
            let mut identity =
                replica.identity_of(id(foreign), incarnation_of(foreign), incarnation_of(foreign));
            identity.cluster_id = 5;
            let introduction = replica.introduction(identity, None);
            receive(&mut replica, 0, foreign, introduction);
            let actions = drain(&mut replica);
            let warning = Action::Warn(Warning::OtherFounding { member: id(foreign) });
            assert_eq!(actions.contains(&warning), !stops, "{foreign}: {actions:?}");
            assert_eq!(replica.role() == RoleName::Stopped, stops);
        }
    }
}

/// Without this check (D14), members restored with ops 1 to 9 would follow an empty leader that reuses op number 1.
#[test]
fn restored_member_rejects_leader_without_backup() {
    // Planted bug R1: a restored member admits an initial voter that lacks the backup.
    for (planted_bugs, follows) in
        [(PlantedBugs::NONE, false), (PlantedBug::AdmitsVoterWithoutBackup.into(), true)]
    {
        let restored = |me| {
            let mut config = ReplicaConfig { plants: planted_bugs, ..config(me, 3) };
            config.meta.mark_restored();
            config.meta.set_cluster_id(77);
            config.meta.starts.record_start(crate::core::identity::Entropy { unix_ms: 0, random: me.into() });
            let loaded = Some((service::Service::new(8), op(9)));
            Replica::start_loaded(
                0,
                config,
                StoredState::Nothing,
                Default::default(),
                loaded,
                Default::default(),
            )
            .unwrap()
        };
        let mut group = [
            Replica::new(0, ReplicaConfig { plants: planted_bugs, ..config(0, 3) }).unwrap(),
            restored(1),
            restored(2),
        ];
        exchange(&mut group);
        group.iter_mut().for_each(|replica| replica.on_tick(100 * MS));
        exchange(&mut group);
        assert_eq!(group[1].is_normal(), follows, "{:?}", group.each_ref().map(Replica::role));
        assert_eq!(group[0].role(), if follows { RoleName::Leader } else { RoleName::Stopped });
    }
}
