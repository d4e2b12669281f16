//! Tests of the reports about unreachable members.

use super::*;

/// Ticks the replica while the `responsive` peers respond, and returns the text of its warnings and events (`Report`).
fn events_until(replica: &mut Replica, from_ms: u64, to_ms: u64, responsive: &[u8]) -> Vec<String> {
    let mut events = Vec::new();
    for now in (from_ms..to_ms).step_by(10) {
        replica.on_tick(now * MS);
        for peer in responsive {
            replica.on_member_heard(now * MS, id(*peer), incarnation_of(*peer));
            respond_to_ping(replica, now * MS, *peer);
        }
        while let Some(action) = replica.next_action() {
            match action {
                Action::Warn(warning) => events.push(warning.to_string()),
                Action::Report(event) => events.push(event.to_string()),
                Action::Freeze => replica.on_frozen(now * MS, 0),
                _ => {}
            }
        }
    }
    events
}

#[test]
fn leader_reports_unreachable_and_recovered_member() {
    let mut leader = leading(3);
    assert_eq!(
        events_until(&mut leader, 0, 2900, &[1]),
        [""; 0],
        "no report within the time allowed for a restart"
    );
    let events = events_until(&mut leader, 2900, 60_000, &[1]);
    assert!(events.len() == 1 && events[0].contains("replica 2 does not respond"), "{events:?}");
    assert_eq!(events_until(&mut leader, 60_000, 70_000, &[1, 2]), ["replica 2 is reachable again"]);
    assert_eq!(events_until(&mut leader, 70_000, 80_000, &[1]).len(), 1, "a second outage is reported too");
}

#[test]
fn bootstrap_reports_missing_members() {
    let mut isolated = Replica::new(0, config(1, 3)).unwrap();
    let events = events_until(&mut isolated, 0, 60_000, &[]);
    for member in [0, 2] {
        let silent = format!("replica {member} does not respond");
        assert_eq!(events.iter().filter(|events| events.contains(&silent)).count(), 1, "{events:?}");
    }
}

/// Followers do not hear from each other, so a replica that becomes a follower must withdraw its earlier
/// reports about other followers.
#[test]
fn follower_leaves_monitoring_to_leader() {
    let mut late_joiner = Replica::new(0, config(1, 3)).unwrap();
    events_until(&mut late_joiner, 0, 60_000, &[]);
    assert!(late_joiner.is_unreachable(id(0)) && late_joiner.is_unreachable(id(2)));
    complete_handshake(&mut late_joiner, 60_000 * MS, 0);
    let events = events_until(&mut late_joiner, 60_000, 70_000, &[0]);
    let about_2: Vec<_> = events.iter().filter(|events| events.contains("replica 2")).collect();
    assert!(about_2.len() == 1 && about_2[0].contains("the leader, replica 0, now reports"), "{events:?}");
    assert!(!late_joiner.is_unreachable(id(2)));
}

/// Only a leader monitors learners. It must remember an unreachable learner during a view change, because it may lead again.
#[test]
fn unreachable_state_survives_view_change() {
    // Replica 3 is a learner.
    let mut leader = leading_with(ReplicaConfig { learners: 1, ..config(0, 3) });
    let events = events_until(&mut leader, 0, 20_000, &[1, 2]);
    assert!(events.len() == 1 && events[0].contains("replica 3 does not respond"), "{events:?}");
    deliver(&mut leader, 20_000 * MS, 1, start_view_change(3));
    assert!(!leader.is_leading());
    let events = events_until(&mut leader, 20_000, 25_000, &[1, 2]);
    assert!(events.iter().all(|events| !events.contains("replica 3 ")), "{events:?}");
    assert!(leader.is_unreachable(id(3)));
}

#[test]
fn view_change_reports_reason() {
    let mut isolated = leading(3);
    let events = events_until(&mut isolated, 0, 2000, &[]);
    assert_eq!(events[0], "leaves view 0: this leader cannot reach a quorum");
    let mut follower = follower(1, 3);
    // Replica 2's pre-vote completes a quorum.
    deliver(&mut follower, 400 * MS, 2, PeerMessage::PreVote { view: View(0) });
    assert_eq!(events_until(&mut follower, 400, 420, &[])[0], "leaves view 0: the leader is unreachable");
}

#[test]
fn partitioned_follower_reports_leader() {
    let mut isolated = follower(1, 3);
    let events = events_until(&mut isolated, 0, 60_000, &[]);
    assert!(events.len() == 1 && events[0].contains("replica 0 does not respond"), "{events:?}");
    assert!(
        isolated.is_unreachable(id(0)) && !isolated.is_unreachable(id(2)),
        "only the leader is monitored"
    );
    // The kernel may hear the leader although the process does not.
    isolated.on_leader_heard(60_000 * MS);
    assert_eq!(events_until(&mut isolated, 60_000, 61_000, &[]), ["replica 0 is reachable again"]);
}

/// The member's kernel acknowledges ops and its process sends messages, but it never responds to a ping.
#[test]
fn member_that_only_sends_is_unreachable() {
    let mut leader = leading(3);
    let mut events = Vec::new();
    for now in (0..5000).step_by(10) {
        leader.on_tick(now * MS);
        leader.on_member_heard(now * MS, id(1), incarnation_of(1));
        leader.on_acked(id(1), op(0));
        respond_to_ping(&mut leader, now * MS, 2);
        let silent = |action| matches!(action, Action::Warn(Warning::Silent { .. })).then_some(now);
        events.extend(drain(&mut leader).into_iter().filter_map(silent));
    }
    assert_eq!(events.len(), 1, "{events:?}");
    assert!(leader.is_unreachable(id(1)) && !leader.is_unreachable(id(2)));
}

#[test]
fn leader_pings_quiet_member() {
    let mut leader = leading(3);
    let mut pings = 0;
    for now in (0..60_000).step_by(10) {
        leader.on_tick(now * MS);
        leader.on_member_heard(now * MS, id(1), incarnation_of(1));
        let actions = drain(&mut leader);
        let is_ping = |message: &&PeerMessage| matches!(message, PeerMessage::Hello { .. });
        if sent(&actions, 2).iter().any(is_ping) {
            pings += 1;
            respond_to_ping(&mut leader, now * MS, 2);
        }
        assert!(!leader.is_unreachable(id(2)));
    }
    assert!((10..100).contains(&pings), "{pings}");
}
