//! Members without a vote follow, and change nothing about the others.

use super::*;
use crate::wire::peer::ViewStart;

/// Three that vote and one that does not, which is the last.
fn with_observer(me: u8) -> ReplicaConfig {
    ReplicaConfig { observers: 1, ..config(me, 3) }
}

const OBSERVER: u8 = 3;

/// The observer, in view 0 with everybody.
fn observing() -> Replica {
    let mut replica = Replica::new(0, with_observer(OBSERVER)).unwrap();
    (0..3).for_each(|peer| introduce(&mut replica, 0, peer));
    drain(&mut replica);
    assert_eq!(replica.status().role, RoleName::Follower);
    assert!(replica.status().observes);
    replica
}

#[test]
fn a_group_begins_and_ends_without_them() {
    let mut leader = Replica::new(0, with_observer(0)).unwrap();
    introduce(&mut leader, 0, OBSERVER);
    leader.on_tick(1000 * MS);
    assert!(!leader.is_leading(), "one of three that vote is there");
    introduce(&mut leader, 1000 * MS, 1);
    introduce(&mut leader, 1000 * MS, 2);
    assert!(leader.is_leading(), "nobody else is waited for");
    drain(&mut leader);
    // Only the observer is heard from now on.
    for now in (1000..4000).step_by(10) {
        leader.on_tick(now * MS);
        welcomed_by(&mut leader, now * MS, OBSERVER, life(OBSERVER));
        leader.on_member_heard(now * MS, id(OBSERVER), life(OBSERVER));
        drain(&mut leader);
    }
    assert!(!leader.is_leading(), "it is no company");
}

#[test]
fn they_suspect_nobody_and_follow_whoever_leads() {
    let mut observer = observing();
    for now in (0..10_000).step_by(10) {
        observer.on_tick(now * MS);
        for message in sent(&drain(&mut observer), 1) {
            assert!(!message.among_voters()[0] || matches!(message, PeerMessage::Host { .. }), "{message:?}");
        }
    }
    let view = View(1);
    from(&mut observer, 10_000 * MS, 2, PeerMessage::StartViewChange { view });
    from(&mut observer, 10_000 * MS, 2, PeerMessage::Suspect { view: View(0) });
    assert_eq!((observer.view(), observer.status().role), (View(0), RoleName::Follower));
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(0), commit: op(0) };
    from(&mut observer, 10_000 * MS, 1, PeerMessage::StartView { view, start });
    observer.on_frozen(10_000 * MS, 0);
    drain(&mut observer);
    assert_eq!((observer.view(), observer.status().role), (view, RoleName::Follower));
}

#[test]
fn nobody_counts_their_voices() {
    let mut follower = Replica::new(0, with_observer(1)).unwrap();
    [0, 2, OBSERVER].into_iter().for_each(|peer| introduce(&mut follower, 0, peer));
    drain(&mut follower);
    let late = 2 * follower.ctx.config.leader_timeout_ns;
    follower.on_tick(late);
    for message in [
        PeerMessage::Suspect { view: View(0) },
        PeerMessage::StartViewChange { view: View(1) },
        PeerMessage::Recovery { nonce: 1, view: View(9) },
    ] {
        assert!(!from(&mut follower, late, OBSERVER, message).contains(&Action::Freeze));
    }
    let heard = from(&mut follower, late, 2, PeerMessage::Suspect { view: View(0) });
    assert!(heard.contains(&Action::Freeze));
}

/// Its directory is lost, is an older copy, or belonged to another one at its index: nobody turns it away, or asks what it forgot.
#[test]
fn whoever_comes_without_a_memory_is_taken() {
    let mut leader = Replica::new(0, with_observer(0)).unwrap();
    (1..=OBSERVER).for_each(|peer| introduce(&mut leader, 0, peer));
    drain(&mut leader);
    let incarnation = life(OBSERVER) + 1;
    let hello = PeerMessage::Hello { config_hash: HASH, born: incarnation };
    leader.on_peer_message(0, id(OBSERVER), incarnation, hello);
    let actions = drain(&mut leader);
    assert!(matches!(sent(&actions, OBSERVER)[..], [PeerMessage::Welcome { .. }, ..]), "{actions:?}");
}

#[test]
fn one_that_is_added_is_heard_in_every_role_and_counts_for_nothing() {
    // Only in such views is anybody listened to who did not found the group.
    let late = View(CHANGEABLE.0 + 1);
    let mut candidate = following(3);
    candidate.on_peer_message(0, id(0), life(0), PeerMessage::StartViewChange { view: late });
    candidate.on_frozen(0, 0);
    assert_eq!(candidate.status().role, RoleName::ViewChange);
    let memory = Memory::View { view: late, last_normal_view: late };
    let recovering = Replica::start(0, config(2, 3), memory).unwrap();
    for mut replica in
        [Replica::new(0, config(0, 3)).unwrap(), leading(3), following(3), candidate, recovering]
    {
        let role = replica.status().role;
        replica.add_member(0);
        introduce(&mut replica, 0, OBSERVER);
        let met = Action::ExpectIncarnation { peer: id(OBSERVER), incarnation: life(OBSERVER) };
        assert!(drain(&mut replica).contains(&met), "{role:?}");
        let (view, nonce) = (replica.view(), u64::from(life(2)) << 32 | 1);
        let vote = crate::wire::peer::Vote { last_normal_view: View(0), last_op: op(0), commit: op(0) };
        for message in [
            PeerMessage::Host { unix_ms: 1, state_bytes: 1 },
            PeerMessage::Vow { ns: 1 },
            PeerMessage::Suspect { view },
            PeerMessage::StartViewChange { view },
            PeerMessage::DoViewChange { view, vote },
            PeerMessage::RecoveryResponse { nonce, view, start: None },
            PeerMessage::NeedPrepares { view, have: op(0), upto: op(1) },
        ] {
            replica.on_member_heard(0, id(OBSERVER), life(OBSERVER));
            replica.on_peer_message(0, id(OBSERVER), life(OBSERVER), message);
        }
        replica.on_tick(100 * MS);
        assert_eq!(replica.status().role, role);
    }
}
