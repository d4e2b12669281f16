//! Tests of learners, which replicate the log but affect no quorum.

use super::*;

/// Returns the learner, following view 0.
fn following_learner() -> Replica {
    let replica = connected(with_learner(LEARNER));
    assert_eq!(replica.role(), RoleName::Follower);
    assert!(replica.status().is_learner);
    replica
}

#[test]
fn learner_counts_for_neither_bootstrap_nor_check_quorum() {
    let mut leader = Replica::new(0, with_learner(0)).unwrap();
    complete_handshake(&mut leader, 0, LEARNER);
    leader.on_tick(1000 * MS);
    assert!(!leader.is_leading(), "one of three voters");
    complete_handshake(&mut leader, 1000 * MS, 1);
    complete_handshake(&mut leader, 1000 * MS, 2);
    assert!(leader.is_leading(), "all voters are admitted");
    drain(&mut leader);
    // Only the learner responds from now on.
    for now in (1000..4000).step_by(10) {
        leader.on_tick(now * MS);
        respond_to_ping(&mut leader, now * MS, LEARNER);
        leader.on_member_heard(now * MS, id(LEARNER), incarnation_of(LEARNER));
        drain(&mut leader);
    }
    assert!(!leader.is_leading(), "a learner does not count for check-quorum");
}

#[test]
fn learner_follows_without_joining_elections() {
    let mut learner = following_learner();
    for now in (0..10_000).step_by(10) {
        learner.on_tick(now * MS);
        for message in sent(&drain(&mut learner), 1) {
            assert!(!message.requires_voter()[0], "{message:?}");
        }
    }
    let view = View(1);
    deliver(&mut learner, 10_000 * MS, 2, PeerMessage::StartViewChange { view });
    deliver(&mut learner, 10_000 * MS, 2, PeerMessage::PreVote { view: View(0) });
    assert_eq!((learner.view(), learner.role()), (View(0), RoleName::Follower));
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(0), commit: op(0) };
    deliver(&mut learner, 10_000 * MS, 1, PeerMessage::StartView { view, start });
    learner.on_frozen(10_000 * MS, 0);
    drain(&mut learner);
    assert_eq!((learner.view(), learner.role()), (view, RoleName::Follower));
}

/// A leader that restarts before it has stored view 0 bootstraps again, and no voter leaves that view.
#[test]
fn learner_stays_in_the_view_of_a_restarted_leader() {
    let mut learner = following_learner();
    learner.on_admitted(id(0), true);
    learner.on_frozen(0, 0);
    assert_eq!((learner.view(), learner.role()), (View(0), RoleName::Follower));
}

#[test]
fn learner_cannot_start_view_change() {
    let mut follower = connected(with_learner(1));
    let late = 2 * follower.ctx.config.leader_timeout_ns;
    follower.on_tick(late);
    for message in [
        PeerMessage::PreVote { view: View(0) },
        start_view_change(1),
        PeerMessage::Recovery { nonce: 1, view: View(0) },
    ] {
        assert!(!deliver(&mut follower, late, LEARNER, message).contains(&Action::Freeze));
    }
    let actions = deliver(&mut follower, late, 2, PeerMessage::PreVote { view: View(0) });
    assert!(actions.contains(&Action::Freeze));
}

/// No quorum relies on a learner, so its directory may be lost, rolled back or replaced.
#[test]
fn wiped_learner_is_admitted() {
    let mut leader = connected(with_learner(0));
    let incarnation = incarnation_of(LEARNER) + 1;
    leader.introduce(0, id(LEARNER), incarnation, incarnation);
    assert_eq!(leader.peers[id(LEARNER)].incarnation(), Some(incarnation));
}

#[test]
fn added_learner_is_admitted_in_every_role() {
    // Members other than the initial voters take part only in reconfigurable views.
    let reconfigurable_view = View(RECONFIGURABLE.0 + 1);
    let mut candidate = following(3);
    receive(&mut candidate, 0, 0, PeerMessage::StartViewChange { view: reconfigurable_view });
    candidate.on_frozen(0, 0);
    assert_eq!(candidate.role(), RoleName::ViewChange);
    let stored = StoredState::View { view: reconfigurable_view, last_normal_view: reconfigurable_view };
    let recovering = Replica::start(0, config(2, 3), stored).unwrap();
    for mut replica in
        [Replica::new(0, config(0, 3)).unwrap(), leading(3), following(3), candidate, recovering]
    {
        let role = replica.role();
        replica.add_member(0);
        complete_handshake(&mut replica, 0, LEARNER);
        let admitted = Action::ExpectIncarnation { peer: id(LEARNER), incarnation: incarnation_of(LEARNER) };
        assert!(drain(&mut replica).contains(&admitted), "{role:?}");
        let (view, nonce) = (replica.view(), u64::from(incarnation_of(2)) << 32 | 1);
        let vote = vote(0, 0, 0);
        for message in [
            info_message(|info| info.host = Some((1, 1))),
            // A lease grant.
            info_message(|info| info.lease_grant_ns = 1),
            PeerMessage::PreVote { view },
            PeerMessage::StartViewChange { view },
            PeerMessage::DoViewChange { view, vote },
            PeerMessage::RecoveryResponse { nonce, view, start: None },
            // `have` is the sender's last op.
            PeerMessage::NeedPrepares { view, have: op(0), upto: op(1) },
        ] {
            replica.on_member_heard(0, id(LEARNER), incarnation_of(LEARNER));
            receive(&mut replica, 0, LEARNER, message);
        }
        replica.on_tick(100 * MS);
        assert_eq!(replica.role(), role);
    }
}
