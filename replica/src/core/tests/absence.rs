//! What an operator hears of members that come and go.

use super::*;

/// What the operator is told until then, by a replica that is ticked as often as a driver does.
fn told_until(replica: &mut Replica, from_ms: u64, to_ms: u64, answering: &[u8]) -> Vec<String> {
    let mut told = Vec::new();
    for now in (from_ms..to_ms).step_by(10) {
        replica.on_tick(now * MS);
        for peer in answering {
            replica.on_member_heard(now * MS, id(*peer), life(*peer));
            welcomed_by(replica, now * MS, *peer, life(*peer));
        }
        while let Some(action) = replica.next_action() {
            match action {
                Action::Warn(warning) => told.push(warning.to_string()),
                Action::Say(news) => told.push(news.to_string()),
                Action::Freeze => replica.on_frozen(now * MS, 0),
                _ => {}
            }
        }
    }
    told
}

#[test]
fn a_leader_names_who_does_not_answer_and_who_is_back() {
    let mut leader = leading(3);
    assert_eq!(told_until(&mut leader, 0, 2900, &[1]), [""; 0], "a restart takes that long");
    let told = told_until(&mut leader, 2900, 60_000, &[1]);
    assert!(told.len() == 1 && told[0].contains("replica 2 does not respond"), "{told:?}");
    assert_eq!(told_until(&mut leader, 60_000, 70_000, &[1, 2]), ["replica 2 is reachable again"]);
    assert_eq!(told_until(&mut leader, 70_000, 80_000, &[1]).len(), 1, "once more");
}

#[test]
fn a_group_that_does_not_form_says_who_is_missing() {
    let mut alone = Replica::new(0, config(1, 3)).unwrap();
    let told = told_until(&mut alone, 0, 60_000, &[]);
    for member in [0, 2] {
        let silent = format!("replica {member} does not respond");
        assert_eq!(told.iter().filter(|told| told.contains(&silent)).count(), 1, "{told:?}");
    }
}

/// A follower hears nothing of the others. What it said of one before must not stand for ever.
#[test]
fn a_follower_leaves_who_is_missing_to_its_leader() {
    let mut late = Replica::new(0, config(1, 3)).unwrap();
    told_until(&mut late, 0, 60_000, &[]);
    assert!(late.is_silent(id(0)) && late.is_silent(id(2)));
    introduce(&mut late, 60_000 * MS, 0);
    let told = told_until(&mut late, 60_000, 70_000, &[0]);
    let about_2: Vec<_> = told.iter().filter(|told| told.contains("replica 2")).collect();
    assert!(about_2.len() == 1 && about_2[0].contains("the leader, replica 0, now reports"), "{told:?}");
    assert!(!late.is_silent(id(2)));
}

/// Members without a vote are awaited by a leader alone, and this one leads again before the other is back.
#[test]
fn who_is_missing_stays_so_between_two_views() {
    let mut leader = leading_with(ReplicaConfig { observers: 1, ..config(0, 3) });
    let told = told_until(&mut leader, 0, 20_000, &[1, 2]);
    assert!(told.len() == 1 && told[0].contains("replica 3 does not respond"), "{told:?}");
    from(&mut leader, 20_000 * MS, 1, left(3));
    assert!(!leader.is_leading());
    let told = told_until(&mut leader, 20_000, 25_000, &[1, 2]);
    assert!(told.iter().all(|told| !told.contains("replica 3 ")), "{told:?}");
    assert!(leader.is_silent(id(3)));
}

#[test]
fn a_view_that_ends_says_why() {
    let mut alone = leading(3);
    let told = told_until(&mut alone, 0, 2000, &[]);
    assert_eq!(told[0], "leaves view 0: this leader cannot reach a quorum");
    let mut follower = follower(1, 3);
    from(&mut follower, 400 * MS, 2, PeerMessage::Suspect { view: View(0) });
    assert_eq!(told_until(&mut follower, 400, 420, &[])[0], "leaves view 0: the leader is unreachable");
}

#[test]
fn a_follower_that_is_cut_off_names_its_leader() {
    let mut alone = follower(1, 3);
    let told = told_until(&mut alone, 0, 60_000, &[]);
    assert!(told.len() == 1 && told[0].contains("replica 0 does not respond"), "{told:?}");
    assert!(alone.is_silent(id(0)) && !alone.is_silent(id(2)), "nothing is expected of the others");
    // The kernel may hear it where the process does not.
    alone.on_leader_heard(60_000 * MS);
    assert_eq!(told_until(&mut alone, 60_000, 61_000, &[]), ["replica 0 is reachable again"]);
}

/// Its kernel acknowledges, and it suspects the leader that it does not hear.
#[test]
fn a_member_that_hears_nothing_is_named_though_it_speaks() {
    let mut leader = leading(3);
    let mut told = Vec::new();
    for now in (0..5000).step_by(10) {
        leader.on_tick(now * MS);
        leader.on_member_heard(now * MS, id(1), life(1));
        leader.on_acked(id(1), op(0));
        welcomed_by(&mut leader, now * MS, 2, life(2));
        let silent = |action| matches!(action, Action::Warn(Warning::Silent { .. })).then_some(now);
        told.extend(drain(&mut leader).into_iter().filter_map(silent));
    }
    assert_eq!(told.len(), 1, "{told:?}");
    assert!(leader.is_silent(id(1)) && !leader.is_silent(id(2)));
}

#[test]
fn a_leader_asks_whoever_has_not_answered_for_a_while() {
    let mut leader = leading(3);
    let mut asked = 0;
    for now in (0..60_000).step_by(10) {
        leader.on_tick(now * MS);
        leader.on_member_heard(now * MS, id(1), life(1));
        let actions = drain(&mut leader);
        let asks = |message: &&PeerMessage| matches!(message, PeerMessage::Hello { .. });
        if sent(&actions, 2).iter().any(asks) {
            asked += 1;
            welcomed_by(&mut leader, now * MS, 2, life(2));
        }
        assert!(!leader.is_silent(id(2)));
    }
    assert!((10..100).contains(&asked), "{asked}");
}
