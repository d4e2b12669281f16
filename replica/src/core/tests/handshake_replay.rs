//! Tests of handshake messages replayed from earlier incarnations or clusters. They must not admit or stop a
//! member, and must be cheap to handle.

use super::*;

/// Replays what a process of a peer has sent to an earlier process of this replica.
fn replay_handshake(
    replica: &mut Replica,
    now: u64,
    from: u8,
    incarnation: u32,
    storage_id: u32,
) -> Vec<Action> {
    let earlier = bootstrapping(ReplicaConfig { incarnation: 7, ..config(replica.config().me.0, 3) });
    let introduction = earlier.introduction(earlier.identity_of(id(from), incarnation, storage_id), None);
    for message in [hello_message(storage_id), PeerMessage::Challenge { nonce: 1 }, introduction] {
        replica.on_old_message(now, id(from), incarnation, message);
    }
    drain_all(replica)
}

/// Counts the sent messages by kind: Challenge, Introduction, Refused, others.
fn message_counts(actions: &[Action]) -> [usize; 4] {
    let mut message_counts = [0; 4];
    for action in actions {
        let Action::Send { message, .. } = action else { continue };
        let kind = match message {
            PeerMessage::Challenge { .. } => 0,
            PeerMessage::Introduction(_) => 1,
            PeerMessage::Refused { .. } => 2,
            _ => 3,
        };
        message_counts[kind] += 1;
    }
    message_counts
}

fn admits_peer(actions: &[Action]) -> bool {
    actions
        .iter()
        .any(|action| matches!(action, Action::ExpectIncarnation { .. } | Action::SaveMember { .. }))
}

/// Restarts replica 2 of three in `disk` mode, in a view that replica 1 led.
fn restarted(peer_storage_ids: Vec<u32>) -> Replica {
    let config = ReplicaConfig { incarnation: INCARNATION, durable: true, ..config(2, 3) }
        .with_storage_id(incarnation_of(2))
        .with_peer_storage_ids(peer_storage_ids);
    started_with(config, stored_log(1, Vec::new()))
}

/// The leader died while this replica was down, and its old messages are replayed.
#[test]
fn replay_does_not_revive_dead_leader() {
    let mut replica = restarted(vec![incarnation_of(0), incarnation_of(1), 0]);
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(0), commit: op(0) };
    let start_view = PeerMessage::StartView { view: View(1), start };
    for now in (0..2000).step_by(10) {
        let actions = replay_handshake(&mut replica, now * MS, 1, incarnation_of(1), incarnation_of(1));
        assert!(!admits_peer(&actions), "{actions:?}");
        // After a restart, the endpoint does not recognise this as a replay.
        replica.on_member_heard(now * MS, id(1), incarnation_of(1));
        receive(&mut replica, now * MS, 1, start_view.clone());
        replica.on_tick(now * MS);
        let actions = drain(&mut replica);
        assert!(!admits_peer(&actions), "{actions:?}");
        assert_eq!(replica.role(), RoleName::ViewChange);
    }
    // Once replica 0 returns, the two move to the next view.
    complete_handshake(&mut replica, 2000 * MS, 0);
    receive(&mut replica, 2000 * MS, 0, start_view_change(1));
    (2000..3000).step_by(10).for_each(|now| replica.on_tick(now * MS));
    assert!(replica.view() > View(1));
}

/// The group was bootstrapped again with the same key and new directories.
#[test]
fn handshake_from_earlier_cluster_stops_no_member() {
    // The clocks may have advanced or been set back in between.
    for old in [incarnation_of(0) - 50, incarnation_of(0) + 50] {
        let mut replica = bootstrapping(config(1, 3));
        let actions = replay_handshake(&mut replica, 0, 0, old, old);
        assert!(!admits_peer(&actions), "{actions:?}");
        assert_eq!(replica.role(), RoleName::Forming, "the old cluster's leader is not followed");
        complete_handshake(&mut replica, 0, 0);
        assert!(admits_peer(&drain(&mut replica)));
        assert_eq!(replica.role(), RoleName::Follower);
        assert_eq!(
            message_counts(&replay_handshake(&mut replica, 0, 0, old, old))[2],
            0,
            "nobody is refused"
        );
        assert_eq!(replica.role(), RoleName::Follower);
    }
}

/// Each replayed challenge gets one response. Only a timer sends further challenges.
#[test]
fn repeated_handshake_gets_only_an_introduction() {
    let mut replica = following(3);
    let mut replay = |now, incarnation| {
        message_counts(&replay_handshake(&mut replica, now, 2, incarnation, incarnation_of(2)))
    };
    assert_eq!(replay(0, incarnation_of(2) + 1), [1, 1, 0, 1]);
    for now in 0..100 {
        // Alternating with an earlier incarnation triggers no further challenge.
        assert_eq!([0, 1].map(|step| replay(now, incarnation_of(2) + step)), [[0, 1, 0, 0]; 2]);
    }
    replica.on_tick(replica.config().hello_ns);
    assert_eq!(message_counts(&drain_all(&mut replica))[0], 1, "the first challenge may have been lost");
}

/// A message from the leader's new incarnation may be a replay, so only its admission ends the view (L11).
#[test]
fn restarted_leader_ends_view_once_admitted() {
    let mut replica = following(3);
    let new_incarnation = incarnation_of(0) + 1;
    let actions = replay_handshake(&mut replica, 0, 0, new_incarnation, incarnation_of(0));
    assert_eq!(message_counts(&actions), [1, 1, 0, 1], "a challenge with a Hello, and an introduction");
    assert!(!actions.contains(&Action::Freeze));
    // The admitted incarnation counts until the new one responds.
    respond_to_ping(&mut replica, 0, 0);
    assert_eq!(drain(&mut replica), []);
    for hello_at in [20, 60, 140] {
        replica.on_tick(hello_at * MS);
        assert_eq!(message_counts(&drain_all(&mut replica))[0], 1, "replica 2 is asked until it answers");
    }
    rejoin(&mut replica, 0, 0, new_incarnation);
    let actions = drain(&mut replica);
    assert_eq!(
        actions,
        [Action::ExpectIncarnation { peer: id(0), incarnation: new_incarnation }, Action::Freeze]
    );
}

/// A peer ignores requests that arrive before the handshake. They are resent right after it, without
/// waiting for their retry timers.
#[test]
fn pending_requests_follow_the_handshake() {
    let mut voter = restarted(vec![incarnation_of(0), incarnation_of(1), 0]);
    let assert_repeats = |replica: &mut Replica, message: PeerMessage| {
        complete_handshake(replica, 0, 0);
        complete_handshake(replica, 0, 1);
        let actions = drain(replica);
        assert!(actions.contains(&send_to(1, message.clone())), "{message:?}: {actions:?}");
        hello(replica, 0, 1);
        assert_eq!(drain(replica), [], "once");
    };
    assert_repeats(&mut voter, start_view_change(1));
    let stored = stored_view(0);
    let start = |recover_at_ns| {
        let config = ReplicaConfig { incarnation: INCARNATION, recover_at_ns, ..config(2, 3) };
        started_with(config, stored.clone())
    };
    assert_repeats(
        &mut start(0),
        PeerMessage::Recovery { nonce: u64::from(INCARNATION) << 32 | 1, view: View(0) },
    );
    // No Recovery is sent before `recover_at_ns`, because the previous incarnation's kernel programs may
    // still acknowledge ops (D4).
    let mut early = start(MS);
    complete_handshake(&mut early, 0, 1);
    assert!(sent(&drain(&mut early), 1).is_empty());
}
