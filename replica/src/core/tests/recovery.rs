//! Tests of restarts with and without a stored log.

use super::*;

/// Restarts replica 2 without a log in `view`, and completes its handshakes.
fn recovering(members: usize, view: u64) -> Replica {
    let config = ReplicaConfig { incarnation: INCARNATION, ..config(2, members) };
    let mut replica = Replica::start(0, config, stored_view(view)).unwrap();
    complete_handshakes(&mut replica);
    replica.on_tick(0);
    drain(&mut replica);
    replica
}

fn nonce(attempt: u64) -> u64 {
    u64::from(INCARNATION) << 32 | attempt
}

/// Returns the description of a leader's log. Its view started with an empty log from view 0 (`origin`).
fn view_start(last_op: u64, commit: u64) -> Option<ViewStart> {
    let (last_op, commit) = (op(last_op), op(commit));
    Some(ViewStart { origin: View(0), length: op(0), last_op, commit })
}

fn respond(replica: &mut Replica, from: u8, nonce: u64, view: u64, start: Option<ViewStart>) -> Vec<Action> {
    let message = PeerMessage::RecoveryResponse { nonce, view: View(view), start };
    receive(replica, 0, from, message);
    drain(replica)
}

fn fetches(actions: &[Action]) -> bool {
    actions.iter().any(|a| matches!(a, Action::Send { message: PeerMessage::GetState { .. }, .. }))
}

/// A replica without a log must not vote, serve or acknowledge (U5).
#[test]
fn recovering_replica_does_not_participate() {
    let mut replica = recovering(3, 4);
    for message in [
        start_view_change(9),
        // A pre-vote.
        PeerMessage::PreVote { view: View(4) },
        PeerMessage::GetState { view: View(4), after: op(0), upto: op(9) },
        get_snapshot(0, 0),
        PeerMessage::StartView { view: View(7), start: view_start(3, 3).unwrap() },
    ] {
        receive(&mut replica, 0, 1, message);
    }
    assert_eq!(drain(&mut replica), []);
    assert_eq!((replica.role(), replica.view()), (RoleName::Recovering, View(4)));
    receive(&mut replica, 0, 1, PeerMessage::Recovery { nonce: 5, view: View(0) });
    let not_normal = PeerMessage::NotNormal { nonce: 5, recovering: true };
    assert_eq!(drain(&mut replica), [send_to(1, not_normal)]);
}

/// On some kernels, eBPF programs outlive their process for a while (D4).
#[test]
fn recovery_waits_for_old_programs_to_expire() {
    let config = ReplicaConfig { incarnation: INCARNATION, recover_at_ns: 500 * MS, ..config(2, 3) };
    let mut replica = Replica::start(0, config, stored_view(0)).unwrap();
    complete_handshakes(&mut replica);
    let requests_recovery = |replica: &mut Replica, now: u64| {
        replica.on_tick(now * MS);
        let is_recovery =
            |a: &Action| matches!(a, Action::Send { message: PeerMessage::Recovery { .. }, .. });
        drain(replica).iter().any(is_recovery)
    };
    assert!(!requests_recovery(&mut replica, 499));
    assert!(requests_recovery(&mut replica, 500));
}

#[test]
fn recovery_needs_quorum_including_latest_leader() {
    // Views 0 and 3 are led by replica 0, view 4 by replica 1.
    let mut replica = recovering(3, 3);
    assert!(!fetches(&respond(&mut replica, 0, nonce(1), 3, view_start(5, 4))), "one response");
    assert!(
        !fetches(&respond(&mut replica, 1, nonce(1), 4, None)),
        "the leader of view 4 has not offered its log"
    );
    assert!(fetches(&respond(&mut replica, 1, nonce(1), 4, view_start(5, 5))));

    let mut replica = recovering(3, 3);
    respond(&mut replica, 0, nonce(1), 0, view_start(5, 4));
    assert!(!fetches(&respond(&mut replica, 1, nonce(1), 0, None)), "D4: below the stored view");

    let mut replica = recovering(3, 3);
    respond(&mut replica, 0, nonce(7), 3, view_start(5, 4));
    assert!(!fetches(&respond(&mut replica, 1, nonce(7), 3, None)), "answers to another attempt");
}

#[test]
fn recovery_completes_with_leaders_log() {
    let mut replica = recovering(3, 0);
    respond(&mut replica, 1, nonce(1), 0, None);
    respond(&mut replica, 0, nonce(1), 0, view_start(2, 1));
    for at in [2, 1] {
        assert_eq!(replica.role(), RoleName::Recovering);
        receive(&mut replica, 0, 0, batch_of(0, 0, at, "v"));
    }
    let actions = drain(&mut replica);
    assert!(matches!(actions[0], Action::InstallLog { .. }), "{actions:?}");
    assert!(matches!(actions[1], Action::SaveState { .. }), "D3: {actions:?}");
    assert!(matches!(actions[2], Action::OpenGate { role: GateRole::Follow, last_op: OpNumber(2), .. }));
    assert_eq!((replica.status().commit, replica.status().applied), (op(1), op(1)));
}

/// The leader may fail or leave its view before the fetch is complete.
#[test]
fn stalled_recovery_retries_with_new_nonce() {
    let mut replica = recovering(3, 0);
    respond(&mut replica, 1, nonce(1), 0, None);
    respond(&mut replica, 0, nonce(1), 0, view_start(2, 1));
    let timeout = replica.config().view_change_timeout_ns;
    replica.on_tick(timeout);
    let request = PeerMessage::Recovery { nonce: nonce(2), view: View(0) };
    assert!(drain(&mut replica).contains(&send_to(1, request)));
}

/// A short stall ends a recovery attempt, which must not discard the progress of a long transfer.
#[test]
fn retry_resumes_fetch_within_same_view() {
    let from_start = PeerMessage::GetState { view: View(3), after: op(0), upto: op(9) };
    for (view, message) in [(0, get_snapshot(5, 4)), (3, from_start)] {
        let mut replica = recovering(3, 0);
        respond(&mut replica, 1, nonce(1), 0, None);
        respond(&mut replica, 0, nonce(1), 0, view_start(5, 5));
        receive(&mut replica, 0, 0, PeerMessage::StateGone { view: View(0), oldest: op(6) });
        let chunk = PeerMessage::SnapshotChunk {
            view: View(0),
            op: op(5),
            total_bytes: 1000,
            offset: 0,
            bytes: "some".into(),
        };
        receive(&mut replica, 0, 0, chunk);
        replica.on_tick(replica.config().view_change_timeout_ns);
        respond(&mut replica, 1, nonce(2), view, None);
        assert_eq!(respond(&mut replica, 0, nonce(2), view, view_start(9, 9)), [send_to(0, message)]);
    }
}

/// Returns the error with which a recovery stops, while each `(peer, recovering)` keeps responding with NotNormal.
fn recovery_error(members: usize, peers: &[(u8, bool)]) -> Option<Fatal> {
    let mut replica = recovering(members, 0);
    (0..5_000).step_by(20).find_map(|now| {
        for &(peer, recovering) in peers {
            receive(&mut replica, now * MS, peer, PeerMessage::NotNormal { nonce: nonce(1), recovering });
        }
        replica.on_tick(now * MS);
        select!(drain(&mut replica), Action::Fatal(fatal) => fatal).next()
    })
}

#[test]
fn losing_majority_of_logs_is_fatal() {
    assert_eq!(recovery_error(3, &[(1, true)]), Some(Fatal::StateLost { lost: 2, members: 3 }));
    assert_eq!(recovery_error(5, &[(1, true)]), None);
}

/// The surviving half is not a quorum, but its leader can serve the recovery if its view is still running.
#[test]
fn losing_half_of_logs_is_fatal_without_running_view() {
    let peers = [(0, true), (1, false), (3, false)];
    assert_eq!(recovery_error(4, &peers[..2]), None, "an unresponsive member may still lead");
    assert_eq!(recovery_error(4, &peers), Some(Fatal::StateLost { lost: 2, members: 4 }));
}

#[test]
fn peers_serve_recovery_and_fence_old_incarnation() {
    let mut leader = leading(3);
    rejoin(&mut leader, 0, 2, INCARNATION);
    let fence = Action::ExpectIncarnation { peer: id(2), incarnation: INCARNATION };
    assert!(drain(&mut leader).contains(&fence), "D4");
    leader.on_peer_message(0, id(2), INCARNATION, PeerMessage::Recovery { nonce: 5, view: View(0) });
    let [Action::Send { message: PeerMessage::RecoveryResponse { nonce: 5, start: Some(_), .. }, .. }] =
        &drain(&mut leader)[..]
    else {
        panic!()
    };
    // The member was in view 2, which it would lead itself, so the group moves to view 3.
    leader.on_peer_message(0, id(2), INCARNATION, PeerMessage::Recovery { nonce: 5, view: View(2) });
    assert_eq!(drain(&mut leader), [Action::Freeze]);
    leader.on_frozen(0, 0);
    assert_eq!(leader.view(), View(3));

    // L11: a leader that restarts loses its view.
    let mut follower = following(3);
    rejoin(&mut follower, 0, 0, INCARNATION);
    assert!(drain(&mut follower).contains(&Action::Freeze));
}

#[test]
fn stored_log_needs_no_recovery() {
    let restart = |me: u8, view: u64, last_normal_view: u64| {
        let config = ReplicaConfig { incarnation: INCARNATION, durable: true, ..config(me, 3) };
        let log = entries(1, 2);
        let (view, last_normal_view) = (View(view), View(last_normal_view));
        let stored = StoredState::Log { view, last_normal_view, snapshot: None, log };
        let mut replica = Replica::start(0, config, stored).unwrap();
        complete_handshakes(&mut replica);
        let at_start = drain(&mut replica);
        (replica, at_start)
    };

    // L11: a restarted leader does not resume its view.
    let (leader, actions) = restart(1, 1, 1);
    assert_eq!(leader.view(), View(2));
    assert!(actions.contains(&Action::SaveState { view: View(2), last_normal_view: View(1) }));

    // An outdated StartView does not truncate what a follower has acknowledged.
    let (mut follower, _) = restart(2, 1, 1);
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(1), commit: op(1) };
    receive(&mut follower, 0, 1, PeerMessage::StartView { view: View(1), start });
    assert_eq!(follower.role(), RoleName::Follower);
    assert_eq!(follower.status().last_op, op(2));
    assert!(drain(&mut follower).contains(&Action::Acknowledge { op: op(2) }));

    // A member that had voted votes again.
    let (mut voter, _) = restart(2, 4, 1);
    voter.on_tick(20 * MS);
    let voted = |action: &Action| {
        matches!(action, Action::Send { to: ReplicaId(1), message: PeerMessage::DoViewChange { .. } })
    };
    assert!(drain(&mut voter).iter().any(voted));
}

/// The threshold is three batches, two of which an earlier incarnation stored. If those did not count, a
/// replica that restarts often would never compact its log.
#[test]
fn stored_log_triggers_one_snapshot_at_a_time() {
    let payload = payload(&[(1, 1, &set("a"))]);
    let entry = |at| LogEntry { view: View(1), first: op(at), last: op(at), payload: payload.clone() };
    let snapshot_bytes = 3 * payload.len() as u64;
    let config = ReplicaConfig { incarnation: INCARNATION, durable: true, ..config(2, 3) };
    let (view, log) = (View(1), vec![entry(1), entry(2)]);
    let stored = StoredState::Log { view, last_normal_view: view, snapshot: None, log };
    let mut replica = Replica::start(0, config, stored).unwrap();
    complete_handshakes(&mut replica);
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(2), commit: op(2) };
    receive(&mut replica, 0, 1, PeerMessage::StartView { view, start });
    drain(&mut replica);
    let takes_snapshot = |replica: &mut Replica, now, at| {
        replica.on_logged(now, view, op(at), op(at), op(at - 1), &payload);
        if replica.bytes_since_snapshot() >= snapshot_bytes {
            replica.store_snapshot();
        }
        drain(replica).iter().any(|action| matches!(action, Action::EncodeSnapshot(_)))
    };
    assert!(takes_snapshot(&mut replica, 0, 3));
    assert!(!takes_snapshot(&mut replica, 0, 4), "a snapshot is already being written");
    replica.on_snapshot_stored(op(1));
    assert!(!takes_snapshot(&mut replica, 0, 5), "the stored snapshot was not the pending one");
    replica.on_snapshot_stored(op(2));
    assert!(takes_snapshot(&mut replica, 0, 6), "batches stored meanwhile count");
    replica.on_snapshot_failed(0);
    assert!(!takes_snapshot(&mut replica, 9_999 * MS, 7), "a failed snapshot is not retried at once");
    assert!(takes_snapshot(&mut replica, 10_000 * MS, 8));
}
