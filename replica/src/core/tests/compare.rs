//! Two members that applied the same ops, and not with the same outcome.

use super::*;
use crate::wire::peer::ViewStart;

/// A leader and its follower that applied `ops` ops; of op `odd` the follower's command was another.
fn pair(ops: u64, odd: u64) -> (Replica, Replica) {
    let (mut leader, mut follower) = (leading(3), following(3));
    for at in 1..=ops {
        ask(&mut leader, 0, at, 1, &set("v"));
        let prepared = drain(&mut leader).into_iter().find_map(|action| match action {
            Action::Prepare { last, payload, .. } => Some((last, payload)),
            _ => None,
        });
        let (last, payload) = prepared.expect("one op a request");
        let payload = if at == odd { self::payload(&[(at, 1, &set("w"))]) } else { payload };
        leader.on_quorum(0, last);
        follower.on_logged(0, View(0), last, last, last, &payload);
    }
    drain(&mut leader);
    drain(&mut follower);
    (leader, follower)
}

/// Lets them talk about fingerprints until `now`, every heartbeat. The warnings, and how many messages it took.
fn talk(leader: &mut Replica, follower: &mut Replica, now: u64) -> (Vec<Warning>, usize) {
    let (mut warnings, mut messages) = (Vec::new(), 0);
    for now in (0..=now).step_by(50) {
        leader.on_tick(now * MS);
        let mut to_follower = drain(leader);
        while !to_follower.is_empty() {
            for message in sent(&to_follower, 1) {
                if matches!(message, PeerMessage::Fingerprint { .. }) {
                    messages += 1;
                    follower.on_peer_message(now * MS, id(0), life(0), message.clone());
                }
            }
            let to_leader = drain(follower);
            warnings.extend(to_leader.iter().filter_map(|action| match action {
                Action::Warn(warning) => Some(*warning),
                _ => None,
            }));
            for message in sent(&to_leader, 0) {
                messages += 1;
                leader.on_peer_message(now * MS, id(1), life(1), message.clone());
            }
            to_follower = drain(leader);
        }
    }
    (warnings, messages)
}

#[test]
fn the_first_op_with_another_outcome_is_named_once_and_the_group_goes_on() {
    for odd in [1, 2, 37, 99, 100] {
        let (mut leader, mut follower) = pair(100, odd);
        let (warnings, messages) = talk(&mut leader, &mut follower, 450);
        let (me, leader_id) = (id(1), id(0));
        let expected = Warning::Diverged { me, leader: leader_id, agreed: op(odd - 1), differ: op(odd) };
        assert_eq!(warnings, [expected]);
        assert!(messages < 20, "{messages} messages");
        assert!(expected.to_string().contains(&format!(", at op {odd}:")), "{expected}");
        let status = follower.status();
        assert_eq!((status.role, status.diverged), (RoleName::Follower, Some(op(odd))));
        let json = serde_json::to_string(&status).unwrap();
        assert_eq!(serde_json::from_str::<Status>(&json).unwrap(), status);

        // One more op, and nothing more is said.
        ask(&mut leader, 450 * MS, 101, 1, &set("v"));
        drain(&mut leader);
        leader.on_quorum(450 * MS, op(101));
        assert_eq!(talk(&mut leader, &mut follower, 1000).0, []);
    }
}

#[test]
fn who_is_alike_hears_one_message_and_says_nothing() {
    let (mut leader, mut follower) = pair(100, 0);
    assert_eq!(talk(&mut leader, &mut follower, 1000), (Vec::new(), 1), "for no op came after it");
    let status = serde_json::to_value(follower.status()).unwrap();
    assert_eq!(status.get("diverged"), None, "no room is taken for what is not");
}

/// What came from a snapshot says nothing of the ops before it.
#[test]
fn ops_that_are_forgotten_are_told_as_a_range() {
    let (mut leader, follower) = pair(100, 37);
    let snapshot = follower.service().snapshot(op(100)).encode();
    let memory = Memory::Log {
        view: View(0),
        last_normal_view: View(0),
        snapshot: Some((op(100), snapshot)),
        log: Vec::new(),
    };
    let mut follower = Replica::start(0, ReplicaConfig { durable: true, ..config(1, 3) }, memory).unwrap();
    introduce(&mut follower, 0, 0);
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(100), commit: op(100) };
    from(&mut follower, 0, 0, PeerMessage::StartView { view: View(0), start });
    follower.on_frozen(0, 0);
    drain(&mut follower);
    assert_eq!(follower.status().role, RoleName::Follower);
    let (warnings, _) = talk(&mut leader, &mut follower, 450);
    let [warning @ Warning::Diverged { agreed: OpNumber(0), differ: OpNumber(100), .. }] = warnings[..]
    else {
        panic!("{warnings:?}")
    };
    assert!(warning.to_string().contains("at one of the ops 1 to 100:"), "{warning}");
}

/// Only a leader's word starts a search, and only a leader answers.
#[test]
fn followers_do_not_compare_with_each_other() {
    let (_, mut replica) = pair(3, 0);
    introduce(&mut replica, 0, 2);
    drain(&mut replica);
    let word = PeerMessage::Fingerprint { op: op(3), fingerprint: 1, oldest: op(0) };
    assert_eq!(from(&mut replica, 0, 2, word.clone()), []);
    assert_eq!(from(&mut replica, 0, 2, PeerMessage::AskFingerprint { op: op(1) }), []);
    assert_ne!(from(&mut replica, 0, 0, word), []);
}
