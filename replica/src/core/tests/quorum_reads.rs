//! Tests of quorum reads at followers (L16).

use super::*;

const OK: ReplyStatus = ReplyStatus::Ok;
const REDIRECT: ReplyStatus = ReplyStatus::NotLeader;

/// Returns a follower with quorum reads enabled, in a group with one learner.
fn reader(me: u8, voters: usize) -> Replica {
    let config = ReplicaConfig { follower_reads: true, learners: 1, ..config(me, voters) };
    connected(config)
}

fn read(replica: &mut Replica, now: u64, client: u64) -> Vec<Action> {
    submit(replica, now, client, READ | 1, &get());
    drain(replica)
}

/// Delivers `(member, last op)` responses to query `number`.
fn respond(replica: &mut Replica, number: u64, last_ops: &[(u8, u64)]) -> Vec<Action> {
    last_ops.iter().for_each(|(member, last)| replica.on_tail(id(*member), View(0), number, op(*last)));
    drain(replica)
}

fn log(replica: &mut Replica, number: u64, command: &[u8]) {
    replica.on_logged(0, View(0), op(number), op(number), op(0), &payload(&[(7, number, command)]));
}

fn statuses(actions: &[Action]) -> Vec<(u16, ReplyStatus)> {
    replies(actions).into_iter().map(|(to, status, _)| (to, status)).collect()
}

#[test]
fn read_waits_for_longest_log_in_quorum() {
    let mut replica = reader(3, 5);
    assert_eq!(
        queries(&read(&mut replica, 0, 8)),
        [(1, 0b10010)],
        "the next two voters, skipping the leader"
    );
    assert_eq!(
        respond(&mut replica, 1, &[(3, 0), (4, 0), (4, 0), (5, 0)]),
        [],
        "duplicates and learners do not count"
    );
    assert_eq!(respond(&mut replica, 1, &[(1, 1)]), []);
    assert!(replica.awaits_commit());
    log(&mut replica, 1, &set("v"));
    assert_eq!(drain(&mut replica), [], "the op is not committed yet");
    replica.on_commit(View(0), op(1));
    assert_eq!(replies(&drain(&mut replica)), [(8, OK, b"\x02v".to_vec())]);
    assert!(!replica.awaits_commit());
}

#[test]
fn reads_share_only_next_query() {
    let mut replica = reader(1, 3);
    assert_eq!(queries(&read(&mut replica, 0, 8)), [(1, 0b100)]);
    assert_eq!([9, 10].map(|client| read(&mut replica, 0, client)), [[], []]);
    let actions = respond(&mut replica, 1, &[(1, 0), (2, 0)]);
    assert_eq!((statuses(&actions), queries(&actions)), (vec![(8, OK)], vec![(2, 0b100)]));
    assert_eq!(respond(&mut replica, 1, &[(1, 0), (2, 0)]), []);
    replica.on_tail(id(2), View(3), 2, op(0));
    assert_eq!(respond(&mut replica, 2, &[(1, 0)]), [], "another view does not count");
    assert_eq!(statuses(&respond(&mut replica, 2, &[(2, 0)])), [(9, OK), (10, OK)]);
}

#[test]
fn learner_queries_full_quorum() {
    let mut replica = reader(3, 3);
    assert_eq!(queries(&read(&mut replica, 0, 8)), [(1, 0b110)]);
    assert_eq!(respond(&mut replica, 1, &[(3, 0), (1, 0)]), []);
    assert_eq!(statuses(&respond(&mut replica, 1, &[(2, 0)])), [(8, OK)]);
}

#[test]
fn query_widens_if_voter_is_unresponsive() {
    let mut replica = reader(1, 3);
    read(&mut replica, 0, 8);
    respond(&mut replica, 1, &[(1, 0)]);
    assert_eq!(replica.next_deadline(), Some(5 * MS));
    replica.on_tick(5 * MS);
    assert_eq!(queries(&drain(&mut replica)), [(1, 0b101)]);
    assert_eq!(statuses(&respond(&mut replica, 1, &[(0, 0)])), [(8, OK)]);
    assert_eq!(queries(&read(&mut replica, 6 * MS, 9)), [(2, 0b011)], "the slow voter is skipped");
    respond(&mut replica, 2, &[(1, 0), (0, 0)]);
    assert_eq!(queries(&read(&mut replica, 1000 * MS, 10)), [(3, 0b100)], "the slow voter is tried again");
}

#[test]
fn lagging_follower_redirects_reads_temporarily() {
    let mut replica = reader(1, 3);
    read(&mut replica, 0, 8);
    respond(&mut replica, 1, &[(1, 0), (2, 50)]);
    read(&mut replica, MS, 9);
    read(&mut replica, MS, 10);
    replica.on_tick(20 * MS);
    assert_eq!(statuses(&drain(&mut replica)), [8, 9, 10].map(|client| (client, REDIRECT)));
    assert_eq!(statuses(&read(&mut replica, 21 * MS, 11)), [(11, REDIRECT)]);
    assert_eq!(queries(&read(&mut replica, 1000 * MS, 12)).len(), 1);
}

#[test]
fn timeout_grows_with_commit_notice_delay() {
    let mut replica = reader(1, 3);
    replica.ctx.config.commit_notice_delay_ns = 10 * MS;
    read(&mut replica, 0, 8);
    respond(&mut replica, 1, &[(1, 0), (2, 50)]);
    for (ms, redirected) in [(79, 0), (80, 1)] {
        replica.on_tick(ms * MS);
        assert_eq!(statuses(&drain(&mut replica)).len(), redirected);
    }
}

#[test]
fn redirects_writes_and_expiring_or_large_reads() {
    let mut replica = reader(1, 3);
    let expiring = encoded(Command::Get { key: EXPIRING_KEY });
    submit(&mut replica, 0, 8, READ | 1, &expiring);
    submit(&mut replica, 0, 9, 1, &set("v"));
    assert_eq!(statuses(&drain(&mut replica)), [(8, REDIRECT), (9, REDIRECT)]);
    replica.executor.service_mut().unwrap().apply(op(0), 0, BatchEntry::whole(0, 0, &set(&"v".repeat(1000))));
    read(&mut replica, 0, 10);
    assert_eq!(statuses(&respond(&mut replica, 1, &[(1, 0), (2, 0)])), [(10, REDIRECT)]);
}

/// After two voter changes, the queried voters need not overlap with the quorum that commits ops.
#[test]
fn voter_change_invalidates_query() {
    let mut replica = reader(1, 3);
    read(&mut replica, 0, 8);
    respond(&mut replica, 1, &[(1, 0), (2, 1)]);
    let batch = payload(&[(0, 0, &ReplicaSet::all(4).mask().to_le_bytes())]);
    replica.on_logged(0, View(0), op(1), op(1), op(1), &batch);
    assert_eq!(replica.voters().size(), 4);
    assert_eq!(statuses(&drain(&mut replica)), [(8, REDIRECT)]);
}

#[test]
fn reads_end_with_the_view() {
    let mut replica = reader(1, 3);
    read(&mut replica, 0, 8);
    deliver(&mut replica, 0, 2, start_view_change(2));
    assert_eq!(replies(&respond(&mut replica, 1, &[(1, 0), (2, 0)])), []);
}

#[test]
fn timers_follow_the_round_trip() {
    let mut replica = reader(1, 3);
    replica.ctx.config.leader_timeout_ns = 1000 * MS;
    for number in 1..30 {
        let start = number * 4000 * MS;
        read(&mut replica, start, 8);
        respond(&mut replica, number, &[(1, 0)]);
        replica.on_tick(start + 200 * MS);
        let actions = respond(&mut replica, number, &[(2, 0)]);
        assert_eq!(statuses(&actions), [(8, if number == 1 { REDIRECT } else { OK })]);
        assert_eq!(queries(&actions), []);
    }
}
