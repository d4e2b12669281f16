//! Tests of replay protection (U9). A replayed message must not extend a timeout, end a view or get a response.

use super::*;

fn replay(replica: &mut Replica, now: u64, peer: u8, message: &PeerMessage) -> Vec<Action> {
    replica.on_old_message(now, id(peer), incarnation_of(peer), message.clone());
    drain(replica)
}

/// Returns the start of a view whose log has `last_op` ops and comes from view 0 (`origin`).
fn start(last_op: u64) -> ViewStart {
    ViewStart { origin: View(0), length: op(last_op), last_op: op(last_op), commit: op(0) }
}

/// Returns replica 2 of three in the view change to view 1, which replica 1 has announced.
fn in_view_change() -> Replica {
    let mut replica = follower(2, 3);
    leave_view(&mut replica, 1, 1);
    deliver(&mut replica, 0, 1, start_view_change(1));
    replica
}

/// Responses are much larger than requests, so replays could be used for amplification.
#[test]
fn replayed_request_gets_no_response() {
    for request in [
        need_prepares(0, 1),
        PeerMessage::GetState { view: View(0), after: op(0), upto: op(1) },
        get_snapshot(0, 0),
        PeerMessage::AskFingerprint { op: op(1) },
        PeerMessage::AskStartView { view: View(0) },
        PeerMessage::Recovery { nonce: 7, view: View(0) },
    ] {
        let mut replica = leader_with_one_op();
        drain(&mut replica);
        assert_eq!(replay(&mut replica, 1000 * MS, 1, &request), [], "{request:?}");
        assert_ne!(deliver(&mut replica, 1000 * MS, 1, request.clone()), [], "{request:?}");
    }
}

/// The next leader may be down while its messages are replayed.
#[test]
fn replay_does_not_extend_view_change() {
    for message in [
        PeerMessage::Fetching { view: View(1) },
        // The view has started with a log that only its leader has.
        start_view(1, 0, 9, 0),
    ] {
        let mut replica = in_view_change();
        deliver(&mut replica, 0, 1, message.clone());
        for now in (0..5000).step_by(20) {
            replay(&mut replica, now * MS, 1, &message);
            deliver(&mut replica, now * MS, 0, start_view_change(1));
            replica.on_tick(now * MS);
            drain(&mut replica);
        }
        assert!(replica.view() > View(1), "{message:?} keeps a view alive whose leader is gone");
    }
}

#[test]
fn replayed_batch_does_not_extend_view_change() {
    let mut replica = in_view_change();
    deliver(&mut replica, 0, 1, start_view(1, 0, 9, 0));
    deliver(&mut replica, 0, 1, batch_of(1, 0, 1, "v"));
    for now in (0..5000).step_by(20) {
        replay(&mut replica, now * MS, 1, &batch_of(1, 0, 1, "v"));
        deliver(&mut replica, now * MS, 0, start_view_change(1));
        replica.on_tick(now * MS);
        drain(&mut replica);
    }
    assert!(replica.view() > View(1));
    // A batch that was only reordered is accepted.
    let mut replica = in_view_change();
    deliver(&mut replica, 0, 1, start_view(1, 0, 2, 0));
    deliver(&mut replica, 0, 1, batch_of(1, 0, 2, "v"));
    replay(&mut replica, 0, 1, &batch_of(1, 0, 1, "v"));
    assert_eq!((replica.role(), replica.status().last_op), (RoleName::Follower, op(2)));
}

#[test]
fn replayed_batch_does_not_extend_recovery() {
    let stored = stored_view(0);
    let mut replica =
        Replica::start(0, ReplicaConfig { incarnation: INCARNATION, ..config(2, 3) }, stored).unwrap();
    complete_handshakes(&mut replica);
    replica.on_tick(0);
    let nonce = u64::from(INCARNATION) << 32 | 1;
    for (from, start) in [(0, Some(start(9))), (1, None)] {
        let view = View(0);
        deliver(&mut replica, 0, from, PeerMessage::RecoveryResponse { nonce, view, start });
    }
    deliver(&mut replica, 0, 0, batch_of(0, 0, 1, "v"));
    let mut has_retried = false;
    for now in (0..2000).step_by(20) {
        replay(&mut replica, now * MS, 0, &batch_of(0, 0, 1, "v"));
        replica.on_tick(now * MS);
        let retry = PeerMessage::Recovery { nonce: nonce + 1, view: View(0) };
        has_retried |= drain(&mut replica).contains(&send_to(1, retry));
    }
    assert!(has_retried);
}

/// The sender of a replayed NotNormal may have recovered in the meantime.
#[test]
fn replay_does_not_declare_state_lost() {
    let mut replica = Replica::start(0, config(2, 3), stored_view(0)).unwrap();
    complete_handshakes(&mut replica);
    let not_normal =
        PeerMessage::NotNormal { nonce: u64::from(incarnation_of(2)) << 32 | 1, recovering: true };
    deliver(&mut replica, 0, 1, not_normal.clone());
    for now in (0..20_000).step_by(20) {
        replay(&mut replica, now * MS, 1, &not_normal);
        replica.on_tick(now * MS);
        assert!(!drain(&mut replica).iter().any(|action| matches!(action, Action::Fatal(_))));
    }
}

/// Other packets may overtake a report of the voters.
#[test]
fn reordered_voters_report_is_accepted() {
    let mut replica = Replica::start(0, config(2, 3), stored_view(0)).unwrap();
    complete_handshake(&mut replica, 0, 1);
    let [earlier, later] = [5, 9].map(|at| Voters::new(op(at), ReplicaSet::all(2)));
    for voters in [later, earlier] {
        replay(&mut replica, 0, 1, &info_message(|info| info.voters = Some((voters, 3))));
        assert_eq!(replica.voters(), later);
    }
}

/// The leader recovered long ago, and the follower has briefly lost contact with it.
#[test]
fn replayed_recovery_does_not_end_view() {
    let recovery = PeerMessage::Recovery { nonce: 7, view: View(0) };
    let mut replica = following(3);
    let after_timeout = replica.config().leader_timeout_ns + 1;
    assert_eq!(replay(&mut replica, after_timeout, 0, &recovery), []);
    assert_eq!(
        deliver(&mut replica, after_timeout, 0, recovery.clone()),
        [Action::Freeze],
        "the leader has just lost its log"
    );
}

/// One follower is partitioned, and gets old pre-votes of members that now hear the leader.
#[test]
fn replayed_pre_votes_do_not_end_view() {
    for pre_vote in [PeerMessage::PreVote { view: View(0) }, start_view_change(0)] {
        let mut replica = follower(1, 5);
        let after_timeout = replica.config().leader_timeout_ns + 1;
        replica.on_tick(after_timeout);
        drain(&mut replica);
        for peer in 2..5 {
            assert_eq!(replay(&mut replica, after_timeout, peer, &pre_vote), [], "{pre_vote:?}");
        }
        deliver(&mut replica, after_timeout, 2, pre_vote.clone());
        assert_eq!(
            deliver(&mut replica, after_timeout, 3, pre_vote.clone()),
            [Action::Freeze],
            "{pre_vote:?}"
        );
    }
}

/// A genuine keepalive postpones the next request, but a replayed one must not.
#[test]
fn replayed_keepalive_does_not_stall_download() {
    let mut replica = following(3);
    deliver(&mut replica, 0, 0, PeerMessage::StateGone { view: View(0), oldest: op(9) });
    let keepalive = keepalive(8);
    deliver(&mut replica, 0, 0, keepalive.clone());
    let mut requests = 0;
    for now in 0..1000 {
        replay(&mut replica, now * MS, 0, &keepalive);
        replica.on_leader_heard(now * MS);
        replica.on_tick(now * MS);
        let is_request =
            |a: &&Action| matches!(a, Action::Send { message: PeerMessage::GetSnapshot { .. }, .. });
        requests += drain(&mut replica).iter().filter(is_request).count();
    }
    assert!(requests > 0);
}

/// Messages that cannot become outdated are processed, and change nothing.
#[test]
fn idempotent_messages_are_harmless() {
    let mut replica = leading(3);
    let hello = hello_message(incarnation_of(1));
    for _ in 0..3 {
        assert_eq!(replay(&mut replica, 0, 1, &hello), [], "it gets only the info and the identity");
    }
    let vote = vote(0, 0, 0);
    let before = replica.status();
    for message in [
        PeerMessage::Stable { view: View(0), op: op(3) },
        PeerMessage::DoViewChange { view: View(0), vote },
        PeerMessage::RecoveryResponse { nonce: 1, view: View(0), start: None },
        batch_of(0, 0, 1, "v"),
        PeerMessage::StateGone { view: View(0), oldest: op(2) },
        PeerMessage::Fingerprint { op: op(0), fingerprint: 1, oldest: op(0) },
    ] {
        replay(&mut replica, 0, 1, &message);
        let now = replica.status();
        assert_eq!(
            (now.view, now.role, now.last_op),
            (before.view, before.role, before.last_op),
            "{message:?}"
        );
    }
}

/// The peer may have restarted with the right configuration.
#[test]
fn outdated_refusal_is_ignored() {
    let refusal = |own_incarnation| PeerMessage::Refused {
        incarnation: own_incarnation,
        reason: Refusal::ConfigMismatch { theirs: 1, yours: HASH },
    };
    let mut replica = Replica::new(0, config(1, 3)).unwrap();
    let restarted = incarnation_of(0) + 1;
    drain(&mut replica);
    replica.on_old_message(0, id(0), restarted, refusal(incarnation_of(1) - 1));
    assert_eq!(drain(&mut replica), [], "for an earlier incarnation");
    replica.on_old_message(0, id(0), restarted, refusal(incarnation_of(1)));
    assert!(matches!(drain(&mut replica)[..], [Action::Fatal(_)]), "a rejection by the leader is fatal");
}

/// The path MTU may have grown since the replayed report (`Reach`) was sent.
#[test]
fn replayed_path_mtu_is_ignored() {
    let report = |payload_bytes| info_message(|info| info.payload_bytes = Some(payload_bytes));
    let mut leader = leading(3);
    let full_size = leader.batch_bytes_max();
    deliver(&mut leader, 0, 1, report(300));
    assert!(leader.batch_bytes_max() < full_size);
    deliver(&mut leader, 0, 1, report(9000));
    replay(&mut leader, 0, 1, &report(300));
    assert_eq!(leader.batch_bytes_max(), full_size);
}

/// The limit may have been raised since the replayed report was sent.
#[test]
fn replayed_state_limit_is_ignored() {
    let report = |state_bytes| info_message(|info| info.host = Some((0, state_bytes)));
    let mut leader = leading(3);
    deliver(&mut leader, 0, 1, report(5));
    deliver(&mut leader, 0, 1, report(9));
    replay(&mut leader, 0, 1, &report(5));
    assert_eq!(leader.state_bytes_max(), Some(9));
}
