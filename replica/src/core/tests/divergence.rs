//! Tests of the divergence check.

use super::*;
use crate::wire::peer::StateReport;

/// Returns a leader and a follower that have applied `ops` ops, with different commands at op `divergent`.
fn pair(ops: u64, divergent: u64) -> (Replica, Replica) {
    let (mut leader, mut follower) = (leading(3), following(3));
    for at in 1..=ops {
        submit(&mut leader, 0, at, 1, &set("v"));
        let prepared =
            select!(drain(&mut leader), Action::Prepare { last, payload, .. } => (last, payload)).next();
        let (last, payload) = prepared.expect("each request is prepared");
        let payload = if at == divergent { self::payload(&[(at, 1, &set("w"))]) } else { payload };
        leader.on_quorum(0, last);
        follower.on_logged(0, View(0), last, last, last, &payload);
    }
    drain(&mut leader);
    drain(&mut follower);
    (leader, follower)
}

/// Exchanges fingerprints until `now`. Returns the warnings and the number of messages.
fn exchange(leader: &mut Replica, follower: &mut Replica, now: u64) -> (Vec<Warning>, usize) {
    let (mut warnings, mut messages) = (Vec::new(), 0);
    for now in (0..=now).step_by(50) {
        leader.on_tick(now * MS);
        let mut to_follower = drain(leader);
        while !to_follower.is_empty() {
            for message in sent(&to_follower, 1) {
                if matches!(message, PeerMessage::Fingerprint { .. }) {
                    messages += 1;
                    receive(follower, now * MS, 0, message.clone());
                }
            }
            let to_leader = drain(follower);
            warnings.extend(select!(&to_leader, Action::Warn(warning) => *warning));
            for message in sent(&to_leader, 0) {
                messages += 1;
                receive(leader, now * MS, 1, message.clone());
            }
            to_follower = drain(leader);
        }
    }
    (warnings, messages)
}

#[test]
fn first_divergent_op_is_reported_once() {
    for divergent in [1, 2, 37, 99, 100] {
        let (mut leader, mut follower) = pair(100, divergent);
        let (warnings, messages) = exchange(&mut leader, &mut follower, 450);
        let (me, leader_id) = (id(1), id(0));
        let expected =
            Warning::Diverged { me, leader: leader_id, agreed: op(divergent - 1), differ: op(divergent) };
        assert_eq!(warnings, [expected]);
        assert!(messages < 20, "{messages} messages");
        assert!(expected.to_string().contains(&format!(", at op {divergent}:")), "{expected}");
        let status = follower.status();
        assert_eq!((status.role, status.diverged), (RoleName::Follower, Some(op(divergent))));
        let json = serde_json::to_string(&status).unwrap();
        assert_eq!(serde_json::from_str::<Status>(&json).unwrap(), status);

        // A further op causes no second warning.
        submit(&mut leader, 450 * MS, 101, 1, &set("v"));
        drain(&mut leader);
        leader.on_quorum(450 * MS, op(101));
        assert_eq!(exchange(&mut leader, &mut follower, 1000).0, []);
    }
}

#[test]
fn only_member_has_no_alarm() {
    let mut leader = leading(1);
    leader.divergence.on_responses_differ(&mut leader.ctx, id(1), op(0), op(0));
    leader.divergence.on_states_differ(&mut leader.ctx, id(1), op(0));
    leader.on_tick(10_000 * MS);
    assert_eq!(leader.status().diverged, None);
}

#[test]
fn differing_state_is_reported_until_the_digests_agree() {
    let mut follower = following(3);
    let mut compare = |own, leaders| {
        let report = |digest| StateReport { op: op(0), version: 0, digest, history: 0, has_alarm: false };
        follower.on_state_report(id(0), report(leaders));
        follower.on_state_hashed(0, Some(report(own)), 0);
        let events = select!(drain_all(&mut follower), Action::Report(event) => event.to_string());
        (events.collect::<String>(), follower.status().diverged)
    };
    let (text, diverged) = compare(1, 2);
    assert!(text.contains("their states differ") && diverged.is_some(), "{text}");
    assert_eq!(compare(3, 2), (String::new(), diverged));
    assert_eq!(compare(2, 2), (ReplicaEvent::Converged.to_string(), None));
}

#[test]
fn equal_replicas_exchange_one_message() {
    let (mut leader, mut follower) = pair(100, 0);
    assert_eq!(exchange(&mut leader, &mut follower, 1000), (Vec::new(), 1), "an idle leader sends no more");
    let status = serde_json::to_value(follower.status()).unwrap();
    assert_eq!(status.get("diverged"), None, "the field is omitted");
}

/// A replica has no fingerprints for the ops before its snapshot.
#[test]
fn divergence_before_snapshot_is_reported_as_range() {
    let (mut leader, follower) = pair(100, 37);
    let snapshot = follower.service().snapshot(op(100)).encode();
    let stored = StoredState::Log {
        view: View(0),
        last_normal_view: View(0),
        snapshot: Some((op(100), snapshot)),
        log: Vec::new(),
    };
    let mut follower = Replica::start(0, ReplicaConfig { durable: true, ..config(1, 3) }, stored).unwrap();
    complete_handshakes(&mut follower);
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(100), commit: op(100) };
    deliver(&mut follower, 0, 0, PeerMessage::StartView { view: View(0), start });
    follower.on_frozen(0, 0);
    drain(&mut follower);
    assert_eq!(follower.role(), RoleName::Follower);
    let (warnings, _) = exchange(&mut leader, &mut follower, 450);
    let [warning @ Warning::Diverged { agreed: OpNumber(0), differ: OpNumber(100), .. }] = warnings[..]
    else {
        panic!("{warnings:?}")
    };
    assert!(warning.to_string().contains("at one of the ops 1 to 100:"), "{warning}");
}

/// Only the leader's fingerprint starts a search, and only the leader answers queries.
#[test]
fn followers_do_not_compare_with_each_other() {
    let (_, mut replica) = pair(3, 0);
    complete_handshake(&mut replica, 0, 2);
    drain(&mut replica);
    let fingerprint = PeerMessage::Fingerprint { op: op(3), fingerprint: 1, oldest: op(0) };
    assert_eq!(deliver(&mut replica, 0, 2, fingerprint.clone()), []);
    assert_eq!(deliver(&mut replica, 0, 2, PeerMessage::AskFingerprint { op: op(1) }), []);
    assert_ne!(deliver(&mut replica, 0, 0, fingerprint), []);
}
