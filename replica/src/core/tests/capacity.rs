//! Tests of the limit on the state's size.

use super::large::upload;
use super::*;
use crate::wire::message::{ClientReply, Fragment};

const MAX: u64 = 10_000;

fn leader_with_limit(members: usize, state_bytes: u64) -> Replica {
    let mut replica = leading(members);
    replica.set_state_bytes_max(state_bytes);
    replica
}

fn set_key(key: u64, bytes: usize) -> Vec<u8> {
    encoded(Command::Set { key: &key.to_le_bytes(), value: &vec![7; bytes] })
}

fn del_key(key: u64) -> Vec<u8> {
    encoded(Command::Del { key: &key.to_le_bytes() })
}

fn limit_report(state_bytes: u64) -> PeerMessage {
    info_message(|info| info.host = Some((0, state_bytes)))
}

fn ok_reply() -> (ReplyStatus, Vec<u8>) {
    (ReplyStatus::Ok, vec![1])
}

fn full_reply() -> (ReplyStatus, Vec<u8>) {
    (ReplyStatus::BadRequest, ClientReply::FULL.to_vec())
}

/// Sets keys until one is refused, and returns the number accepted.
fn fill(replica: &mut Replica) -> u64 {
    let accepted =
        (1..).find(|key| first_write(replica, *key, &set_key(*key, 200)) == full_reply()).unwrap() - 1;
    assert!(replica.status().state_bytes <= replica.state_bytes_max().unwrap());
    accepted
}

#[test]
fn full_state_refuses_growth_but_allows_deletes() {
    let mut replica = leader_with_limit(3, MAX);
    let accepted = fill(&mut replica);
    assert!((40..50).contains(&accepted), "{accepted}");
    let before = replica.status();
    assert_eq!((before.last_op, before.refused_writes), (op(accepted), 1), "the refused write is not logged");

    // A retry of an applied write still gets its cached reply.
    assert_eq!(first_write(&mut replica, 1, &set_key(1, 200)), ok_reply());
    assert_eq!(first_write(&mut replica, 1000, &set_key(1000, 200)), full_reply());
    assert_eq!(first_write(&mut replica, 1001, &del_key(1)), ok_reply());
    assert_eq!(first_write(&mut replica, 1002, &set_key(1000, 200)), ok_reply());
}

#[test]
fn writes_in_flight_count_towards_limit() {
    let mut replica = leader_with_limit(3, MAX);
    let clients = 1..=100;
    for client in clients.clone() {
        submit(&mut replica, 0, client, 1, &set_key(client, 200));
    }
    let mut actions = drain(&mut replica);
    let refused = replies(&actions).len();
    assert!((51..=65).contains(&refused), "{refused}");
    while replica.commit() < replica.log().last_op() {
        replica.on_quorum(0, replica.log().last_op());
        actions.extend(drain(&mut replica));
    }
    assert_eq!(replies(&actions).len(), clients.count(), "every client gets a reply");
    assert_eq!(replica.status().keys, 100 - refused as u64);
}

#[test]
fn extra_growth_counts_until_its_write_is_applied() {
    let mut replica = leader_with_limit(3, MAX);
    let growing = encoded(Command::Set { key: crate::test_store::GROWING_KEY, value: b"" });
    (1..=4).for_each(|client| submit(&mut replica, 0, client, 1, &growing));
    submit(&mut replica, 0, 5, 1, &set_key(5, 2000));
    let postponed = replies(&drain(&mut replica)).into_iter().map(|(client, status, _)| (client, status));
    assert_eq!(Vec::from_iter(postponed), [(4, ReplyStatus::TryAgain), (5, ReplyStatus::TryAgain)]);
    while replica.commit() < replica.log().last_op() {
        replica.on_quorum(0, replica.log().last_op());
        drain(&mut replica);
    }
    assert_eq!(first_write(&mut replica, 6, &set_key(5, 9000)), ok_reply());
}

#[test]
fn large_write_is_refused_before_logging() {
    let mut replica = leader_with_limit(3, MAX);
    let long = set_key(1, 9_000);
    // Another client's incomplete upload counts towards the limit. Its fragments request no ack (`asks`).
    let fragment = Fragment {
        client: 9,
        request: 1,
        attempt: 1,
        total_bytes: 5000,
        offset: 0,
        asks: false,
        bytes: &[0; 300],
    };
    (0..4).for_each(|at| replica.on_fragment(0, address(9), Fragment { offset: at * 300, ..fragment }));
    let refused = upload(&mut replica, 1, 1, &long);
    assert_eq!(replies(&refused), [(1, full_reply().0, full_reply().1)]);
    assert_eq!(replica.log().last_op(), op(0));
    // The incomplete upload expires.
    replica.on_tick(60_000 * MS);
    drain(&mut replica);
    assert_eq!(replies(&upload(&mut replica, 2, 1, &long)), []);
    assert!(replica.log().last_op() > op(20));
}

#[test]
fn lowest_limit_applies() {
    let mut replica = leader_with_limit(3, 1 << 40);
    assert_eq!(replica.status().state_bytes_max, Some(1 << 40));
    deliver(&mut replica, 0, 1, limit_report(MAX));
    deliver(&mut replica, 0, 2, limit_report(2 * MAX));
    assert_eq!(replica.status().state_bytes_max, Some(MAX));
    let accepted = fill(&mut replica);
    deliver(&mut replica, 0, 1, limit_report(2 * MAX));
    assert!(fill(&mut replica) > accepted);
}

#[test]
fn follower_reports_limit_on_change_and_on_fingerprint() {
    let fingerprint = PeerMessage::Fingerprint { op: op(0), fingerprint: 0, oldest: op(0) };
    let mut replica = following(3);
    let limit = |replica: &mut Replica| sent_info(replica, 0)?.host.map(|(_, bytes)| bytes);
    receive(&mut replica, 0, 0, fingerprint.clone());
    assert_eq!(limit(&mut replica), None, "there is no limit to report");
    // A change is reported immediately, because the leader sends no fingerprints while it rejects all writes.
    replica.set_state_bytes_max(MAX);
    assert_eq!(limit(&mut replica), Some(MAX));
    receive(&mut replica, 0, 0, fingerprint);
    assert_eq!(limit(&mut replica), Some(MAX));
}

#[test]
fn warns_once_each_time_state_fills() {
    let mut replica = leader_with_limit(3, MAX);
    let mut warnings = |client: u64, command: &[u8]| {
        submit(&mut replica, 0, client, 1, command);
        let actions = drain(&mut replica);
        commit_all(&mut replica);
        actions.iter().filter(|action| matches!(action, Action::Warn(Warning::Full { .. }))).count()
    };
    let set = |client: u64| set_key(client, 1000);
    let first: Vec<usize> = (1..=20).map(|client| warnings(client, &set(client))).collect();
    assert_eq!(first.iter().sum::<usize>(), 1);
    // Free the state, then fill it again.
    (1..=9).for_each(|key| assert_eq!(warnings(100 + key, &del_key(key)), 0));
    let second: Vec<usize> = (201..=220).map(|client| warnings(client, &set(client))).collect();
    assert_eq!(second.iter().sum::<usize>(), 1);
}

#[test]
fn new_leader_applies_log_before_enforcing_limit() {
    let write = set(&"v".repeat(200));
    let entry =
        |at| LogEntry { view: View(0), first: op(at), last: op(at), payload: payload(&[(7, at, &write)]) };
    let stored = stored_log(0, (1..=100).map(entry).collect());
    let mut replica = Replica::start(0, ReplicaConfig { durable: true, ..config(0, 1) }, stored).unwrap();
    replica.set_state_bytes_max(10_000);
    submit(&mut replica, 0, 8, 1, &write);
    assert_eq!(replies(&drain(&mut replica))[0].1, ReplyStatus::TryAgain);
    replica.on_durable(0, op(101));
    commit_to(&mut replica, 0, op(101));
    submit(&mut replica, 0, 8, 1, &write);
    assert_eq!(prepares(&drain(&mut replica)), [(102, 102)]);
}
