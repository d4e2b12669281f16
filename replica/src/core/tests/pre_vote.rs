//! Tests of pre-vote and check-quorum.

use super::*;

#[test]
fn pre_vote_needs_quorum() {
    let mut replica = follower(1, 5);
    let timeout = replica.config().leader_timeout_ns;
    replica.on_tick(timeout);
    let pre_vote = PeerMessage::PreVote { view: View(0) };
    assert!(sent(&drain(&mut replica), 3).contains(&&pre_vote));
    assert_eq!(deliver(&mut replica, timeout, 2, pre_vote.clone()), []);
    assert_eq!(deliver(&mut replica, timeout, 2, pre_vote.clone()), [], "a duplicate does not count");
    assert_eq!(deliver(&mut replica, timeout, 3, pre_vote.clone()), [Action::Freeze], "three of five");

    // A follower that hears the leader does not join.
    let mut replica = follower(1, 5);
    replica.on_leader_heard(timeout - 1);
    for peer in 2..5 {
        assert_eq!(deliver(&mut replica, timeout, peer, pre_vote.clone()), []);
    }
}

/// The first leader of two members has crashed after its follower had entered view 0, but before it had stored that view.
#[test]
fn restarted_follower_leaves_a_view_that_its_leader_gives_up() {
    let mut replica =
        started_with(ReplicaConfig { durable: true, ..config(1, 2) }, stored_log(0, Vec::new()));
    complete_handshakes(&mut replica);
    let timeout = replica.config().view_change_timeout_ns;
    for now in (0..20).map(|quarter| quarter * timeout / 4) {
        replica.on_tick(now);
    }
    assert_eq!((replica.role(), replica.view()), (RoleName::ViewChange, View(0)));
    for now in (20..40).map(|quarter| quarter * timeout / 4) {
        deliver(&mut replica, now, 0, PeerMessage::PreVote { view: View(0) });
        replica.on_tick(now);
    }
    assert_eq!(replica.view(), View(1));
}

/// A heartbeat counts even if the kernel receives it while the replica is freezing (stopping) its fast path
/// for a view change (U9).
#[test]
fn heartbeat_during_freeze_cancels_view_change() {
    let mut replica = follower(1, 3);
    let timeout = replica.config().leader_timeout_ns;
    replica.on_tick(timeout);
    drain(&mut replica);
    deliver(&mut replica, timeout, 2, PeerMessage::PreVote { view: View(0) });
    replica.on_frozen(timeout, timeout - 1);
    let actions = drain(&mut replica);
    position(&actions, |action| {
        matches!(action, Action::OpenGate { role: GateRole::Follow, view: View(0), .. })
    });
    assert_eq!(replica.role(), RoleName::Follower);
}

/// The leader keeps hearing a follower, so only the missing acks show the problem.
#[test]
fn leader_without_acks_steps_down() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    for now in (0..600).step_by(100) {
        deliver(&mut replica, now * MS, 1, PeerMessage::PreVote { view: View(0) });
        replica.on_tick(now * MS);
    }
    assert!(replica.is_leading());
    replica.on_tick(600 * MS);
    assert_eq!(drain(&mut replica).last(), Some(&Action::Freeze));
}

/// The followers respond, but their acks wait for their disks. Another leader would be no faster.
#[test]
fn slow_disks_extend_step_down_timeout() {
    let leads_until = |suspected: bool| {
        let mut replica = leading_with(ReplicaConfig { durable: true, ..config(0, 3) });
        submit(&mut replica, 0, 1, 1, &set("v"));
        replica.on_durable(0, op(1));
        let identity = identity_message(&replica, 1, View(0));
        let leads = |now: &u64| {
            deliver(&mut replica, now * MS, 1, identity.clone());
            if suspected {
                deliver(&mut replica, now * MS, 1, PeerMessage::PreVote { view: View(0) });
            }
            replica.on_tick(now * MS);
            replica.is_leading()
        };
        (0..).step_by(100).take_while(leads).last()
    };
    assert_eq!(leads_until(false), Some(5900));
    assert_eq!(leads_until(true), Some(500), "a follower suspects the leader");
}

/// The leader's heartbeats may reach all followers although the leader receives nothing.
#[test]
fn isolated_idle_leader_steps_down() {
    let tick = |replica: &mut Replica, now: u64| {
        replica.on_tick(now * MS);
        let actions = drain(replica);
        let hello =
            actions.iter().any(|a| matches!(a, Action::Send { message: PeerMessage::Hello { .. }, .. }));
        (hello, actions.contains(&Action::Freeze))
    };
    let mut replica = leading(3);
    assert_eq!(tick(&mut replica, 299), (false, false));
    assert_eq!(tick(&mut replica, 300), (true, false));
    // One follower's response completes a quorum.
    let identity = identity_message(&replica, 2, View(0));
    deliver(&mut replica, 301 * MS, 2, identity);
    assert_eq!(tick(&mut replica, 600), (false, false));
    assert_eq!(tick(&mut replica, 700), (true, false));
    assert_eq!(tick(&mut replica, 800), (true, false), "a datagram may be lost");
    assert_eq!(tick(&mut replica, 900), (true, false));
    assert_eq!(tick(&mut replica, 1000), (true, true));
}

/// U9: neither a replayed response nor a replayed repair request counts as a heartbeat.
#[test]
fn replays_do_not_satisfy_check_quorum() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    let identity = identity_message(&replica, 1, View(0));
    let request = need_prepares(0, 1);
    for now in (0..1500).step_by(50) {
        receive(&mut replica, now * MS, 1, identity.clone());
        receive(&mut replica, now * MS, 1, request.clone());
        replica.on_tick(now * MS);
    }
    assert!(drain(&mut replica).contains(&Action::Freeze));
}

/// Neither voter could start the next view alone, and the follower may need the leader's log.
#[test]
fn leader_of_two_does_not_step_down() {
    let mut replica = leading(2);
    submit(&mut replica, 0, 1, 1, &set("v"));
    for now in (0..5000).step_by(100) {
        replica.on_tick(now * MS);
    }
    assert!(replica.is_leading());
}

/// The quorum may depend on a follower that takes long to catch up.
#[test]
fn leader_stays_while_follower_catches_up() {
    for request in [
        need_prepares(0, 1),
        PeerMessage::GetState { view: View(0), after: op(0), upto: op(1) },
        get_snapshot(0, 0),
    ] {
        let mut replica = leading(3);
        submit(&mut replica, 0, 1, 1, &set("v"));
        for now in (0..3000).step_by(500) {
            deliver(&mut replica, now * MS, 1, request.clone());
            replica.on_tick(now * MS);
        }
        assert!(replica.is_leading(), "{request:?}");
        replica.on_tick(3100 * MS);
        assert_eq!(drain(&mut replica).last(), Some(&Action::Freeze), "{request:?}");
    }
}

/// When the leader dies, some members have entered its view and some still wait for it. Together they are a quorum.
#[test]
fn start_view_change_counts_as_pre_vote() {
    let mut replica = follower(1, 3);
    let after_timeout = replica.config().leader_timeout_ns + 1;
    assert_eq!(deliver(&mut replica, 0, 2, start_view_change(0)), [], "the leader is heard");
    replica.on_tick(after_timeout);
    assert!(!drain(&mut replica).contains(&Action::Freeze), "that pre-vote has expired");
    assert_eq!(deliver(&mut replica, after_timeout, 2, start_view_change(0)), [Action::Freeze]);
}

/// The old leader missed a view change, and returns after the new leader has failed.
#[test]
fn pre_vote_in_later_view_is_joined() {
    let mut replica = leading(3);
    let pre_vote = PeerMessage::PreVote { view: View(1) };
    assert_eq!(deliver(&mut replica, 0, 2, pre_vote), [Action::Freeze]);
    replica.on_frozen(0, 0);
    assert!(sent(&drain(&mut replica), 2).contains(&&start_view_change(1)));
}
