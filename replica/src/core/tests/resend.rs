//! Tests of the leader's retransmissions (L6).

use super::*;

/// A leader that has prepared `ops` batches of one op at time 0.
fn with_prepared(members: usize, ops: u64, change: impl FnOnce(&mut ReplicaConfig)) -> Replica {
    let mut config = ReplicaConfig { pipeline_batches: 1000, ..config(0, members) };
    change(&mut config);
    let mut replica = leading_with(config);
    for client in 1..=ops {
        submit(&mut replica, 0, client, 1, &set("v"));
        assert_eq!(drain(&mut replica).len(), 1);
    }
    replica
}

fn tick(replica: &mut Replica, at: u64) -> Vec<(u64, u32)> {
    replica.on_tick(at);
    resends(&drain(replica))
}

#[test]
fn resend_is_identical_and_targets_lagging_members() {
    let mut replica = leading_with(ReplicaConfig { pipeline_batches: 1, ..config(0, 5) });
    for client in 1..=4 {
        submit(&mut replica, 0, client, 1, &set("v"));
    }
    let [Action::Prepare { first, last, payload, .. }] = &drain(&mut replica)[..] else { panic!() };
    replica.on_acked(id(2), op(4));
    replica.on_tick(20 * MS);
    let resend = Action::Resend {
        first: *first,
        last: *last,
        commit: op(0),
        payload: payload.clone(),
        targets: ReplicaSet::from_mask(0b11010),
    };
    assert_eq!(drain(&mut replica)[0], resend);
}

#[test]
fn each_batch_is_resent_once_for_all_targets() {
    let mut replica = with_prepared(4, 6, |config| config.resend_batches = 4);
    replica.on_acked(id(1), op(4));
    replica.on_acked(id(2), op(1));
    assert_eq!(
        tick(&mut replica, 20 * MS),
        [(1, 0b1000), (2, 0b1000), (3, 0b1000), (4, 0b1000), (6, 0b1000)],
        "members that made progress get no resend"
    );
    assert_eq!(
        tick(&mut replica, 40 * MS),
        [(2, 0b0100), (3, 0b0100), (4, 0b0100), (5, 0b0110), (6, 0b0110)],
        "replica 3 is backing off; the others get up to four batches each, plus the newest"
    );
}

#[test]
fn probes_back_off() {
    let mut replica = with_prepared(3, 10, |_| ());
    replica.on_acked(id(1), op(10));
    replica.on_quorum(0, op(10));
    assert_eq!(tick(&mut replica, 20 * MS).len(), 10, "the first timeout resends all batches");
    let mut at = 20 * MS;
    for wait in [40, 80, 160, 320, 640, 1000, 1000] {
        // Replica 1 keeps responding, or the leader would step down.
        complete_handshake(&mut replica, at + (wait - 1) * MS, 1);
        assert_eq!(tick(&mut replica, at + (wait - 1) * MS), []);
        at += wait * MS;
        assert_eq!(
            tick(&mut replica, at),
            [(1, 0b100), (2, 0b100), (10, 0b100)],
            "then a probe, after {wait} ms"
        );
    }
    // Replica 2 responds, and gets the rest as soon as it reports the gap after its last op (`have`).
    replica.on_acked(id(2), op(2));
    let gap = PeerMessage::Nack { view: View(0), have: op(2), after: op(2), upto: op(9) };
    assert_eq!(resends(&deliver(&mut replica, at, 2, gap)).len(), 7);
}

#[test]
fn progress_suppresses_resends() {
    let mut replica = with_prepared(3, 10, |_| ());
    for round in 1..=9 {
        replica.on_acked(id(1), op(round));
        replica.on_acked(id(2), op(round));
        assert_eq!(tick(&mut replica, round * 20 * MS), []);
    }
    replica.on_acked(id(1), op(10));
    replica.on_acked(id(2), op(10));
    assert_eq!(tick(&mut replica, 1000 * MS), []);
}

#[test]
fn repair_is_immediate_and_deduplicated() {
    let mut replica = with_prepared(3, 10, |_| ());
    let mut request_repair = |now: u64, last_op: u64, upto: u64, view: u64| {
        let request =
            PeerMessage::Nack { view: View(view), have: op(last_op), after: op(last_op), upto: op(upto) };
        receive(&mut replica, now, 2, request);
        let sent = resends(&drain(&mut replica));
        sent.iter().map(|resend| resend.0).collect::<Vec<u64>>()
    };
    assert_eq!(request_repair(1, 2, 6, 0), [3, 4], "three later ones have arrived");
    assert_eq!(request_repair(2, 2, 8, 0), [5, 6], "batches in flight are not resent");
    assert_eq!(request_repair(3, 2, 8, 0), [0u64; 0]);
    assert!(request_repair(2 * MS, 2, 5, 0).starts_with(&[3, 4, 5]), "the retransmission was lost too");
    assert_eq!(request_repair(4 * MS, 10, u64::MAX, 0), [0u64; 0], "the log has no further ops");
    assert_eq!(request_repair(4 * MS, 2, 4, 1), [0u64; 0], "another view");
}

#[test]
fn late_member_gets_whole_log() {
    let mut replica = Replica::new(0, config(0, 3)).unwrap();
    complete_handshake(&mut replica, 0, 1);
    replica.on_tick(200 * MS);
    drain(&mut replica);
    submit(&mut replica, 200 * MS, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_acked(id(1), op(1));
    assert_eq!(tick(&mut replica, 300 * MS), [], "no resends before the handshake");
    complete_handshake(&mut replica, 300 * MS, 2);
    assert_eq!(tick(&mut replica, 320 * MS), [(1, 0b100)]);
}

/// Bursts must be small so that client requests fit in between, and frequent so that the follower catches up under load.
#[test]
fn catch_up_uses_small_frequent_bursts() {
    const OPS: u64 = 1000;
    let mut leader = with_prepared(3, OPS, |_| ());
    // The follower acknowledges the batches that its window admitted. The leader has not sent it the others.
    let was_sent = |number: &u64| leader.peers[id(1)].activity.progress.was_sent(op(*number));
    let mut acked = (1..=OPS).take_while(was_sent).last().unwrap();
    assert!(acked < OPS / 2);
    let mut now = 0;
    while acked < OPS && now < 20 * MS {
        now += 100_000;
        leader.on_tick(now);
        let burst = resends(&drain(&mut leader));
        assert!(burst.len() <= 32, "{} at once", burst.len());
        for resend in burst {
            assert_eq!(resend.0, acked + 1);
            acked += 1;
        }
        leader.on_acked(id(1), op(acked));
    }
    assert!(now <= 4 * MS, "{now} ns");
}

#[test]
fn far_behind_follower_gets_two_ops_per_commit() {
    let mut leader = with_prepared(3, 1000, |config| config.repair_ops = 30);
    let mut burst = |now, commit, acked| {
        leader.on_quorum(now, op(commit));
        leader.on_acked(id(2), op(acked));
        tick(&mut leader, now).len()
    };
    assert_eq!(burst(MS, 800, 200), 32);
    // After a pause, 48 ops commit at once. That adds 96 ops to the catch-up budget, and each burst sends a
    // sixteenth of what is left.
    assert_eq!(burst(2 * MS, 848, 232), 6);
    assert_eq!([1, 2, 4].map(|n| burst(2 * MS + n * 100_000, 848, 232)), [0, 5, 5]);
    assert_eq!(burst(5 * MS, 848, 248), 32, "nothing commits any more");
    assert_eq!(burst(6 * MS, 906, 800), 32, "a nearly current follower is not paced");
}

#[test]
fn follower_that_has_fetched_for_long_is_probed_before_the_leader_steps_down() {
    for fetch_ms in (1000..3000).step_by(250) {
        let mut replica = with_prepared(3, 1, |_| ());
        let (heartbeat_ms, step_down_ms) =
            (replica.config().heartbeat_ns / MS, replica.config().step_down_ns / MS);
        let mut probed_ms = Vec::new();
        let stepped_down_ms = (1..10_000).find(|&ms| {
            if ms <= fetch_ms && ms % 50 == 0 {
                replica.on_member_heard(ms * MS, id(1), incarnation_of(1));
                let request = PeerMessage::GetState { view: View(0), after: op(0), upto: op(1) };
                receive(&mut replica, ms * MS, 1, request);
            }
            if tick(&mut replica, ms * MS).iter().any(|(_, targets)| targets & 0b10 != 0) {
                probed_ms.push(ms);
            }
            !replica.is_leading()
        });
        let next_probe_ms = probed_ms.into_iter().find(|ms| *ms > fetch_ms);
        assert!(
            next_probe_ms.is_some_and(|ms| ms <= fetch_ms + heartbeat_ms),
            "{fetch_ms}: {next_probe_ms:?}"
        );
        assert_eq!(stepped_down_ms, Some(fetch_ms + step_down_ms), "no ack has arrived");
    }
}
