//! Tests of rollback detection and replacement in the legacy handshake (D7, D9).
//!
//! `Met` is the rollback query. It carries the last incarnation (`life`) and acknowledged op (`held`) that
//! the sender remembers. `Remembers` is its response, and `Forgot` the rollback warning.

use super::*;

fn meta_with(incarnations: &[u32]) -> ReplicaMeta {
    let mut meta = ReplicaMeta::default();
    incarnations.iter().for_each(|known| meta.record_incarnation(0, *known));
    meta
}

fn rollback_query(known: u32, held: u64) -> PeerMessage {
    PeerMessage::Met { incarnation: INCARNATION, life: known, in_view: View(5), held: op(held) }
}

/// Restarts replica 2 of three in mode `disk`, with ops 1 to 3 of view 4 and the given incarnation history.
fn restarted(incarnations: &[u32]) -> Replica {
    let config = ReplicaConfig { incarnation: INCARNATION, durable: true, ..config(2, 3) }
        .with_storage_id(incarnations[0])
        .with_meta(meta_with(incarnations))
        .with_peer_storage_ids(vec![incarnation_of(0), incarnation_of(1), 0]);

    started_with(config, stored_log(4, entries(4, 3)))
}

#[test]
fn restarted_peer_is_admitted_after_rollback_check() {
    let mut leader = leading(3);
    prepare_write(&mut leader, 7);
    leader.on_acked(id(2), op(1));
    let hello = hello_message(incarnation_of(2));
    leader.on_peer_message(0, id(2), INCARNATION, hello.clone());
    let (in_view, held) = (View(0), op(1));
    let query = PeerMessage::Met { incarnation: INCARNATION, life: incarnation_of(2), in_view, held };
    let ours = hello_message(incarnation_of(0));
    assert_eq!(sent(&drain(&mut leader), 2), [&query, &ours], "no Welcome yet");
    // Responses about the wrong incarnation, or from the wrong one, do not count.
    leader.on_peer_message(0, id(2), INCARNATION, PeerMessage::Remembers { life: incarnation_of(2) - 1 });
    leader.on_peer_message(0, id(2), INCARNATION - 1, PeerMessage::Remembers { life: incarnation_of(2) });
    leader.on_peer_message(0, id(2), INCARNATION, hello.clone());
    assert_eq!(sent(&drain(&mut leader), 2)[0], &query);

    leader.on_peer_message(0, id(2), INCARNATION, PeerMessage::Remembers { life: incarnation_of(2) });
    leader.on_peer_message(0, id(2), INCARNATION, hello);
    assert!(matches!(sent(&drain(&mut leader), 2)[0], PeerMessage::Welcome { .. }));
    receive_welcome(&mut leader, 0, 2, INCARNATION);
    assert_eq!(
        saved_meta_in(&drain_all(&mut leader)).peer_incarnation(id(2)),
        INCARNATION,
        "stored for the next rollback check"
    );
}

/// Release 0.1.0 does not understand the query.
#[test]
fn unanswered_rollback_query_is_waived() {
    let mut leader = leading(3);
    let queries = (0..).take_while(|_| {
        receive_welcome(&mut leader, 0, 2, INCARNATION);
        !drain(&mut leader).contains(&Action::ExpectIncarnation { peer: id(2), incarnation: INCARNATION })
    });
    assert_eq!(queries.count(), 8);
}

#[test]
fn intact_directory_passes_rollback_check() {
    let mut replica = restarted(&[100, 200, INCARNATION]);
    for (known, held) in [(100, 3), (200, 1)] {
        let actions = deliver(&mut replica, 0, 0, rollback_query(known, held));
        assert_eq!(sent(&actions, 0)[0], &PeerMessage::Remembers { life: known });
    }
    let outdated =
        PeerMessage::Met { incarnation: INCARNATION - 1, life: 300, in_view: View(5), held: op(9) };
    assert_eq!(deliver(&mut replica, 0, 0, outdated), []);
    assert_eq!((replica.role(), replica.view()), (RoleName::ViewChange, View(4)));
}

#[test]
fn rollback_is_persisted_and_skips_views() {
    // The directory lacks an incarnation, or an op of its last incarnation.
    for (known, held) in [(300, 3), (200, 4)] {
        let mut replica = restarted(&[100, 200, INCARNATION]);
        replica.on_peer_message(0, id(0), incarnation_of(0), rollback_query(known, held));
        let actions = drain_all(&mut replica);
        let recorded =
            position(&actions, |action| matches!(action, Action::SavePast(meta) if meta.needs_recovery()));
        let saved = position(&actions, |action| matches!(action, Action::SaveState { .. }));
        let answered = position(&actions, |action| matches!(action, Action::Send { .. }));
        assert!(recorded < saved && saved < answered, "{actions:?}");
        assert!(actions.contains(&Action::Warn(Warning::Forgot { life: known })));
        assert_eq!(replica.role(), RoleName::Recovering);
        assert!(replica.view() > View(1_000_000));

        // A second report changes nothing.
        let view = replica.view();
        deliver(&mut replica, 0, 1, rollback_query(400, 9));
        assert_eq!(replica.view(), view);

        // The rollback is remembered across a restart during recovery.
        let meta = saved_meta_in(&actions);
        let again =
            ReplicaConfig { incarnation: INCARNATION + 1, durable: true, ..config(2, 3) }.with_meta(meta);
        let stored = StoredState::Log {
            view,
            last_normal_view: View(4),
            snapshot: None,
            log: replica.log().entries_from(op(1)).cloned().collect(),
        };
        let again = Replica::start(0, again, stored).unwrap();
        assert_eq!(again.role(), RoleName::Recovering);
    }
}

fn saved_meta_in(actions: &[Action]) -> ReplicaMeta {
    select!(actions, Action::SavePast(meta) => meta.clone()).next_back().expect("the metadata was saved")
}

/// Recovery fetches everything after the known commit number.
#[test]
fn rolled_back_replica_fetches_from_commit() {
    let mut replica = restarted(&[100, 200, INCARNATION]);
    complete_handshakes(&mut replica);
    deliver(&mut replica, 0, 0, rollback_query(300, 3));
    replica.on_tick(0);
    drain(&mut replica);
    let view = View(replica.view().0.next_multiple_of(3));
    let nonce = (u64::from(INCARNATION) << 32) + (1 << 31) + 1;
    let start = ViewStart { origin: View(4), length: op(9), last_op: op(9), commit: op(9) };
    deliver(&mut replica, 0, 1, PeerMessage::RecoveryResponse { nonce, view, start: None });
    let actions =
        deliver(&mut replica, 0, 0, PeerMessage::RecoveryResponse { nonce, view, start: Some(start) });
    let request = PeerMessage::GetState { view, after: op(0), upto: op(9) };
    assert_eq!(sent(&actions, 0), [&request], "nothing is known to be committed");
}

#[test]
fn incarnations_of_older_releases_count_as_known() {
    let mut meta = ReplicaMeta::default();
    meta.record_incarnation(500, 501);
    meta.record_incarnation(501, 510);
    // An older release, which records no incarnations, ran on the directory in between.
    meta.record_incarnation(530, 540);
    let known: Vec<u32> = [1, 500, 501, 502, 510, 511, 530, 531, 540]
        .into_iter()
        .filter(|n| meta.has_incarnation(*n))
        .collect();
    assert_eq!(known, [1, 500, 501, 510, 511, 530, 540]);
    for incarnation in 541..3000 {
        meta.record_incarnation(incarnation - 1, incarnation);
    }
    assert!(meta.has_incarnation(541) && meta.has_incarnation(2999) && !meta.has_incarnation(3000));
}

/// The storage ID of a replacement.
const REPLACEMENT: u32 = 1 << 31 | 5;

/// Starts a replacement for replica 2 of three, whose directory is lost (D9).
fn replacement(meta: ReplicaMeta) -> Replica {
    let config = ReplicaConfig { incarnation: INCARNATION, durable: true, ..config(2, 3) }
        .with_storage_id(REPLACEMENT)
        .with_meta(meta);
    Replica::start(0, config, StoredState::Nothing).unwrap()
}

#[test]
fn replacement_skips_views_before_recovery() {
    let mut lost = meta_with(&[INCARNATION]);
    lost.mark_log_incomplete();
    let mut replica = replacement(lost);
    drain(&mut replica);
    assert_eq!((replica.role(), replica.view()), (RoleName::Recovering, View(0)));
    receive(&mut replica, 0, 0, rollback_query(0, 0));
    let view = replica.view();
    assert!(view > View(1_000_000));
    // The replica crashes after saving its metadata, and before saving its view.
    let recorded = saved_meta_in(&drain_all(&mut replica));
    let mut again = replacement(recorded);
    assert_eq!((again.role(), again.view()), (RoleName::Recovering, view));
    drain(&mut again);
    let actions = deliver(&mut again, 0, 1, rollback_query(0, 0));
    assert_eq!(sent(&actions, 1)[0], &PeerMessage::Remembers { life: 0 });
    assert_eq!(again.view(), view, "one recovery is enough");
}

/// The query is sent even if the peer never saw the lost directory, and is never waived, however often it is lost.
#[test]
fn replacement_always_gets_rollback_query() {
    for knows_predecessor in [false, true] {
        let mut leader = leading(3);
        if !knows_predecessor {
            leader = Replica::new(0, config(0, 3)).unwrap();
        }
        let hello = hello_message(REPLACEMENT);
        let mut welcomes = || {
            report_no_cluster_id(&mut leader, 0, 2, INCARNATION);
            leader.on_peer_message(0, id(2), INCARNATION, hello.clone());
            let actions = drain(&mut leader);
            let responses = sent(&actions, 2);
            let known = select!(&responses, PeerMessage::Met { life: known, .. } => *known).next();
            (responses.iter().any(|message| matches!(message, PeerMessage::Welcome { .. })), known)
        };
        let expected = if knows_predecessor { incarnation_of(2) } else { 0 };
        assert!((0..300).all(|_| welcomes() == (false, Some(expected))));
        leader.on_peer_message(0, id(2), INCARNATION, PeerMessage::Remembers { life: expected });
        report_no_cluster_id(&mut leader, 0, 2, INCARNATION);
        leader.on_peer_message(0, id(2), INCARNATION, hello);
        assert!(matches!(sent(&drain(&mut leader), 2)[0], PeerMessage::Welcome { .. }));
    }
}

/// Peers could not distinguish the replacement's acks from its predecessor's.
#[test]
fn replacement_with_reused_incarnation_is_rejected() {
    let mut leader = leading(3);
    let mut exchange = |storage_id: u32, message: PeerMessage| {
        report_no_cluster_id(&mut leader, 0, 2, INCARNATION);
        leader.on_peer_message(0, id(2), INCARNATION, message);
        report_no_cluster_id(&mut leader, 0, 2, INCARNATION);
        leader.on_peer_message(0, id(2), INCARNATION, hello_message(storage_id));
        let actions = drain(&mut leader);
        sent(&actions, 2).into_iter().cloned().collect::<Vec<_>>()
    };
    exchange(REPLACEMENT, hello_message(REPLACEMENT));
    exchange(REPLACEMENT, PeerMessage::Remembers { life: incarnation_of(2) });
    let welcome = PeerMessage::welcome(HASH, incarnation_of(0), REPLACEMENT);
    assert!(matches!(exchange(REPLACEMENT, welcome)[0], PeerMessage::Welcome { .. }));
    let refused =
        PeerMessage::Refused { incarnation: INCARNATION, reason: Refusal::Restarted { known: INCARNATION } };
    assert!(exchange(REPLACEMENT + 1, hello_message(REPLACEMENT + 1)).contains(&refused));
}

/// Rollback detection (D7) cannot prevent data loss if the replica has already rejoined, so the loss is reported.
#[test]
fn reports_truncation_and_late_rollback_detection() {
    let mut replica = restarted(&[100, 200, INCARNATION]);
    complete_handshake(&mut replica, 0, 0);
    receive(&mut replica, 0, 0, start_view(6, 5, 0, 0));
    receive(&mut replica, 0, 1, rollback_query(300, 3));
    let actions = drain_all(&mut replica);
    // `GivesUp` reports the truncation, and `ServedFromCopy` the late detection.
    assert!(actions.contains(&Action::Say(ReplicaEvent::GivesUp { first: op(1) })), "{actions:?}");
    assert!(actions.contains(&Action::Warn(Warning::ServedFromCopy)), "{actions:?}");
}

/// Replica 2 restarts and never answers the rollback query. Replica 3 is new and never answers the cluster ID query.
#[test]
fn queries_are_not_waived_for_newer_releases() {
    let version_signals: [fn(&mut Replica, u8); 3] = [
        |replica, _| replica.state.set_view(RECONFIGURABLE),
        |replica, _| replica.require_version(crate::wire::info::Version::RECONFIGURATION),
        |replica, peer| {
            let voters = PeerMessage::Voters { who: Voters::initial(5), members: 5 };
            replica.on_peer_message(0, id(peer), INCARNATION, voters);
        },
    ];
    for (signal_version, peer) in
        version_signals.into_iter().flat_map(|signal_version| [(signal_version, 2), (signal_version, 3)])
    {
        let mut replica = Replica::new(0, config(0, 5)).unwrap();
        complete_handshake(&mut replica, 0, 2);
        replica.state.update_meta(&mut replica.ctx, |meta| meta.set_cluster_id(77));
        signal_version(&mut replica, peer);
        for _ in 0..300 {
            let welcome = welcome_message(incarnation_of(0), peer);
            replica.on_peer_message(0, id(peer), INCARNATION, welcome);
        }
        assert_ne!(replica.peers[id(peer)].incarnation(), Some(INCARNATION), "replica {peer}");
    }
}

#[test]
fn rollback_overrides_view_change_during_freeze() {
    let rollback =
        PeerMessage::Met { incarnation: incarnation_of(1), life: 7, in_view: View(0), held: op(0) };
    for messages in [
        [rollback.clone(), start_view_change(RECONFIGURABLE.0)],
        [start_view_change(RECONFIGURABLE.0), rollback],
    ] {
        let mut replica = follower(1, 3);
        messages.into_iter().for_each(|message| receive(&mut replica, 0, 2, message));
        replica.on_frozen(0, 0);
        assert_eq!(replica.role(), RoleName::Recovering);
    }
}
