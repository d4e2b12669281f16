//! Tests of the leader: deduplication, batching, commits and replies.

use super::*;
use crate::core::batcher::Batching;
use crate::test_store::COMMAND_HEADER_BYTES;

#[test]
fn request_is_prepared_immediately_and_answered_on_quorum() {
    let mut replica = leading(3);
    let command = set("v");
    submit(&mut replica, 0, 7, 1, &command);
    let expected =
        Action::Prepare { first: op(1), last: op(1), commit: op(0), payload: payload(&[(7, 1, &command)]) };
    assert_eq!(drain(&mut replica), [expected]);
    assert_eq!(replica.status().applied, op(0), "nothing is applied before its quorum");

    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)), [(7, ReplyStatus::Ok, vec![1])]);
}

#[test]
fn single_member_group_commits() {
    let mut replica = leading(1);
    submit(&mut replica, 0, 1, 1, &set("v"));
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)]);
    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)).len(), 1);
    replica.on_tick(50 * MS);
    assert_eq!(replica.status().log_bytes, 0);
}

#[test]
fn deduplicates_in_flight_cached_and_stale_requests() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("a"));
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)]);

    // A retry of a request in flight only updates the reply address.
    let retry = ClientRequest { client: 1, request: 1, attempt: 2, command: &set("a") };
    replica.on_request(0, address(99), retry);
    assert_eq!(drain(&mut replica), []);
    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)), [(99, ReplyStatus::Ok, vec![1])]);

    // A retry of a committed request gets the cached reply, and no second op.
    submit(&mut replica, 0, 1, 1, &set("a"));
    assert_eq!(replies(&drain(&mut replica)), [(1, ReplyStatus::Ok, vec![1])]);
    assert_eq!(replica.status().last_op, op(1));

    // Stale: the session has since sent a later request.
    submit(&mut replica, 0, 1, 2, &set("b"));
    drain(&mut replica);
    submit(&mut replica, 0, 1, 1, &set("a"));
    assert_eq!(replies(&drain(&mut replica)), [(1, ReplyStatus::Stale, vec![])]);
    replica.on_quorum(0, op(2));
    drain(&mut replica);
    submit(&mut replica, 0, 1, 1, &set("a"));
    assert_eq!(replies(&drain(&mut replica)), [(1, ReplyStatus::Stale, vec![])]);
    assert_eq!(replica.status().last_op, op(2));
}

#[test]
fn evicted_session_is_rejected() {
    let mut replica = leading_with(ReplicaConfig { client_sessions_max: 1, ..config(0, 3) });
    for (at, client) in [(1, 10), (2, 11)] {
        commit_write(&mut replica, client, at);
    }
    drain(&mut replica);
    submit(&mut replica, 0, 10, 2, &set("v"));
    assert_eq!(replies(&drain(&mut replica)), [(10, ReplyStatus::SessionUnknown, vec![])]);
}

#[test]
fn invalid_request_gets_no_op() {
    let mut replica = leading(3);
    let too_long = set(&"x".repeat(config(0, 3).command_bytes_max()));
    for (request, command) in [(1, &b"nonsense"[..]), (1, &too_long), (0, &set("v"))] {
        submit(&mut replica, 0, 1, request, command);
        assert_eq!(replies(&drain(&mut replica)), [(1, ReplyStatus::BadRequest, vec![])]);
    }
    // The longest value that fits one op can be read back in one datagram.
    let room = config(0, 3).fragment_bytes_max() - COMMAND_HEADER_BYTES - "k".len();
    let longest = "x".repeat(room);
    submit(&mut replica, 0, 1, 1, &set(&longest));
    replica.next_action();
    replica.on_quorum(0, op(1));
    submit(&mut replica, 0, 1, READ | 1, &get());
    confirm_reads(&mut replica);
    let actions = drain(&mut replica);
    assert_eq!(replies(&actions)[0].2.len(), longest.len() + 1);
    assert!(matches!(&actions[0], Action::Reply { bytes, .. } if bytes.len() <= 400));
}

#[test]
fn follower_redirects_to_leader() {
    let mut replica = following(3);
    submit(&mut replica, 0, 5, 1, &set("v"));
    let [Action::Reply { bytes, .. }] = &drain(&mut replica)[..] else { panic!() };
    let Ok(Packet::Reply(reply)) = Packet::parse(bytes) else { panic!() };
    assert_eq!((reply.status, reply.leader, reply.request), (ReplyStatus::NotLeader, id(0), 1));
}

#[test]
fn auto_batches_while_pipeline_is_full() {
    let mut replica = leading_with(ReplicaConfig { pipeline_batches: 2, ..config(0, 3) });
    for client in 1..=2 {
        submit(&mut replica, 0, client, 1, &set("v"));
        assert_eq!(prepares(&drain(&mut replica)), [(client, client)], "no delay while there is room");
    }
    for client in 3..=6 {
        submit(&mut replica, 0, client, 1, &set("v"));
        assert_eq!(drain(&mut replica), []);
    }
    replica.on_quorum(0, op(1));
    assert_eq!(prepares(&drain(&mut replica)), [(3, 6)]);
    // A burst of requests shares batches, up to the payload limit.
    replica.on_quorum(0, op(6));
    for client in 10..30 {
        submit(&mut replica, 0, client, 1, &set("v"));
    }
    assert_eq!(prepares(&drain(&mut replica)), [(7, 16), (17, 26)]);
}

#[test]
fn unbatched_requests_pipeline_up_to_window() {
    let batching = Batching::One;
    let mut replica = leading_with(ReplicaConfig { batching, window_ops: 3, ..config(0, 3) });
    for client in 1..=5 {
        submit(&mut replica, 0, client, 1, &set("v"));
    }
    let actions = drain(&mut replica);
    assert_eq!(prepares(&actions), [(1, 1), (2, 2), (3, 3)]);
    let refused = |client, reason: &[u8]| (client, ReplyStatus::TryAgain, reason.to_vec());
    assert_eq!(replies(&actions), [], "two wait in the backlog");
    // The reason "alone" means that the leader has no quorum.
    let late = hang_timeout_ns(replica.config());
    submit(&mut replica, late, 6, 1, &set("v"));
    assert_eq!(
        replies(&drain(&mut replica)),
        [refused(6, &b"alone"[..])],
        "nobody has acknowledged anything"
    );
    replica.on_quorum(late, op(1));
    assert_eq!(prepares(&drain(&mut replica)), [(4, 4)]);
    submit(&mut replica, late, 6, 1, &set("v"));
    assert_eq!(replies(&drain(&mut replica)), [refused(6, b"busy")], "the backlog moves too slowly");
    replica.on_quorum(late, op(3));
    drain(&mut replica);
    submit(&mut replica, late, 6, 1, &set("v"));
    assert_eq!(prepares(&drain(&mut replica)), [(6, 6)], "a write that got TryAgain is accepted later");
}

#[test]
fn backlog_serves_writes_in_order() {
    let mut replica =
        leading_with(ReplicaConfig { batching: Batching::One, window_ops: 100, ..config(0, 3) });
    (1..=1000).for_each(|client| submit(&mut replica, 0, client, 1, &set("v")));
    for done in 0..3000 {
        let (now, client) = (2 * MS * done, done % 1000 + 1);
        assert_eq!(replies(&drain(&mut replica)), []);
        replica.on_quorum(now, op(done + 1));
        assert_eq!(replies(&drain(&mut replica))[0].0, client as u16);
        submit(&mut replica, now, client, done / 1000 + 2, &set("v"));
    }
}

#[test]
fn abandoned_request_commits_without_reply() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("a"));
    drain(&mut replica);
    submit(&mut replica, 0, 1, 2, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(2));
    assert_eq!(replies(&drain(&mut replica)), [(1, ReplyStatus::Ok, vec![1])]);
}

#[test]
fn quorum_within_batch_commits_prefix() {
    let mut replica = leading_with(ReplicaConfig { pipeline_batches: 1, ..config(0, 3) });
    for client in 1..=3 {
        submit(&mut replica, 0, client, 1, &set("v"));
    }
    assert_eq!(prepares(&drain(&mut replica)), [(1, 3)]);
    replica.on_quorum(0, op(2));
    assert_eq!(replies(&drain(&mut replica)).len(), 2);
    replica.on_quorum(0, op(1));
    assert_eq!(drain(&mut replica), [], "an outdated quorum report changes nothing");
    replica.on_quorum(0, op(3));
    assert_eq!(replies(&drain(&mut replica)), [(3, ReplyStatus::Ok, vec![1])]);
}

#[test]
fn busy_leader_delays_commit_notice() {
    let mut replica = leading(3);
    let mut delay_after = |ops: std::ops::RangeInclusive<u64>, now: u64| {
        for number in ops {
            submit(&mut replica, now, number, 1, &set("v"));
            drain(&mut replica);
            [1, 2].into_iter().for_each(|peer| replica.on_acked(id(peer), op(number)));
            replica.on_quorum(now, op(number));
            drain(&mut replica);
        }
        (1..10).find(|ms| {
            replica.on_tick(now + ms * MS);
            drain(&mut replica).iter().any(|action| matches!(action, Action::CommitNotice { .. }))
        })
    };
    assert_eq!(delay_after(1..=10, 0), Some(1));
    assert_eq!(delay_after(11..=100, 10 * MS), Some(4));
    assert_eq!(delay_after(101..=101, 20 * MS), Some(1));
}

#[test]
fn commit_is_piggybacked_or_announced_when_idle() {
    let mut replica = leading(3);
    prepare_write(&mut replica, 1);
    replica.on_quorum(10, op(1));
    submit(&mut replica, 20, 2, 1, &set("v"));
    let actions = drain(&mut replica);
    assert!(matches!(actions[..], [Action::Reply { .. }, Action::Prepare { commit: OpNumber(1), .. }]));

    replica.on_acked(id(1), op(2));
    replica.on_acked(id(2), op(2));
    replica.on_quorum(30, op(2));
    drain(&mut replica);
    assert_eq!(replica.next_deadline(), Some(30 + MS));
    replica.on_tick(30 + MS);
    assert_eq!(drain(&mut replica), [Action::CommitNotice { commit: op(2) }]);

    // From then on, the leader sends only heartbeats.
    for beat in 1..=3 {
        let at = 30 + MS + beat * 50 * MS;
        while let Some(deadline) = replica.next_deadline().filter(|deadline| *deadline < at) {
            replica.on_tick(deadline);
            let notice = |action: &Action| matches!(action, Action::CommitNotice { .. });
            assert!(!drain(&mut replica).iter().any(notice), "at {deadline}");
        }
        assert_eq!(replica.next_deadline(), Some(at));
        replica.on_tick(at);
        assert_eq!(drain(&mut replica), [Action::CommitNotice { commit: op(2) }]);
    }
}

#[test]
fn evicted_first_write_is_not_reapplied() {
    const CAPACITY: u64 = 4;
    let mut replica = leading_with(ReplicaConfig { client_sessions_max: CAPACITY as usize, ..config(0, 3) });
    for newest in 1..=30 * CAPACITY {
        assert_eq!(
            first_write(&mut replica, newest, &set("v")).0,
            ReplyStatus::Ok,
            "a new session is never refused"
        );
        for age in 0..newest.min(8 * CAPACITY) {
            let expected = if age < CAPACITY { ReplyStatus::Ok } else { ReplyStatus::SessionUnknown };
            assert_eq!(
                first_write(&mut replica, newest - age, &set("v")).0,
                expected,
                "{age} sessions before {newest}"
            );
        }
        assert_eq!(replica.applied(), op(newest));
    }
}
