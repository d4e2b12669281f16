//! No write that makes the state larger than a member can hold.

use super::large::upload;
use super::*;
use crate::wire::message::{ClientReply, Part};

const MAX: u64 = 10_000;

fn bounded(members: usize, state_bytes: u64) -> Replica {
    let mut replica = leading(members);
    replica.set_state_bytes_max(state_bytes);
    replica
}

fn set_key(key: u64, bytes: usize) -> Vec<u8> {
    let mut command = Vec::new();
    Command::Set { key: &key.to_le_bytes(), value: &vec![7; bytes] }.encode(&mut command).unwrap();
    command
}

fn del_key(key: u64) -> Vec<u8> {
    let mut command = Vec::new();
    Command::Del { key: &key.to_le_bytes() }.encode(&mut command).unwrap();
    command
}

/// A client's first write, and what it hears once all is committed.
fn write(replica: &mut Replica, client: u64, command: &[u8]) -> (ReplyStatus, Vec<u8>) {
    ask(replica, 0, client, 1, command);
    let mut actions = drain(replica);
    replica.on_quorum(0, replica.log().last_op());
    actions.extend(drain(replica));
    let [(_, status, result)] = &replies(&actions)[..] else { panic!("{actions:?}") };
    (*status, result.clone())
}

fn holds(state_bytes: u64) -> PeerMessage {
    PeerMessage::Host { unix_ms: 0, state_bytes }
}

fn done() -> (ReplyStatus, Vec<u8>) {
    (ReplyStatus::Ok, vec![1])
}

fn full() -> (ReplyStatus, Vec<u8>) {
    (ReplyStatus::BadRequest, ClientReply::FULL.to_vec())
}

/// Sets keys until one is refused; how many were taken.
fn fill(replica: &mut Replica) -> u64 {
    let taken = (1..).find(|key| write(replica, *key, &set_key(*key, 200)) == full()).unwrap() - 1;
    assert!(replica.status().state_bytes <= replica.state_bytes_max().unwrap());
    taken
}

#[test]
fn what_grows_is_refused_and_what_deletes_is_not() {
    let mut replica = bounded(3, MAX);
    let taken = fill(&mut replica);
    assert!((40..50).contains(&taken), "{taken}");
    let before = replica.status();
    assert_eq!((before.last_op, before.refused_writes), (op(taken), 1), "it is in no log");

    // What was applied is told again, to whoever asks again.
    assert_eq!(write(&mut replica, 1, &set_key(1, 200)), done());
    assert_eq!(write(&mut replica, 1000, &set_key(1000, 200)), full());
    assert_eq!(write(&mut replica, 1001, &del_key(1)), done());
    assert_eq!(write(&mut replica, 1002, &set_key(1000, 200)), done());
}

#[test]
fn what_is_on_its_way_counts() {
    let mut replica = bounded(3, MAX);
    let clients = 1..=100;
    for client in clients.clone() {
        ask(&mut replica, 0, client, 1, &set_key(client, 200));
    }
    let mut actions = drain(&mut replica);
    let refused = replies(&actions).len();
    assert!((51..=65).contains(&refused), "{refused}");
    while replica.commit() < replica.log().last_op() {
        replica.on_quorum(0, replica.log().last_op());
        actions.extend(drain(&mut replica));
    }
    assert_eq!(replies(&actions).len(), clients.count(), "everybody is answered");
    assert_eq!(replica.status().keys, 100 - refused as u64);
}

#[test]
fn a_long_value_is_refused_before_it_enters_the_log() {
    let mut replica = bounded(3, MAX);
    let long = set_key(1, 9_000);
    // Another one is half there.
    let part = Part {
        client: 9,
        request: 1,
        attempt: 1,
        total_bytes: 5000,
        offset: 0,
        asks: false,
        bytes: &[0; 300],
    };
    (0..4).for_each(|at| replica.on_part(0, address(9), Part { offset: at * 300, ..part }));
    let refused = upload(&mut replica, 1, 1, &long);
    assert_eq!(replies(&refused), [(1, full().0, full().1)]);
    assert_eq!(replica.log().last_op(), op(0));
    // It is given up after a while.
    replica.on_tick(60_000 * MS);
    drain(&mut replica);
    assert_eq!(replies(&upload(&mut replica, 2, 1, &long)), []);
    assert!(replica.log().last_op() > op(20));
}

#[test]
fn the_member_that_holds_the_least_counts() {
    let mut replica = bounded(3, 1 << 40);
    assert_eq!(replica.status().state_bytes_max, Some(1 << 40));
    from(&mut replica, 0, 1, holds(MAX));
    from(&mut replica, 0, 2, holds(2 * MAX));
    assert_eq!(replica.status().state_bytes_max, Some(MAX));
    let taken = fill(&mut replica);
    from(&mut replica, 0, 1, holds(2 * MAX));
    assert!(fill(&mut replica) > taken);
}

#[test]
fn a_follower_tells_at_once_and_when_its_leader_compares() {
    let told = PeerMessage::Fingerprint { op: op(0), fingerprint: 0, oldest: op(0) };
    let mut replica = following(3);
    assert_eq!(from(&mut replica, 0, 0, told.clone()), [], "nothing is known");
    // While all writes are refused there is nothing to compare.
    replica.set_state_bytes_max(MAX);
    let answer = Action::Send { to: id(0), message: holds(MAX) };
    assert_eq!(drain(&mut replica), std::slice::from_ref(&answer));
    assert_eq!(from(&mut replica, 0, 0, told), [answer]);
}

#[test]
fn the_operator_hears_of_it_once_each_time() {
    let mut replica = bounded(3, MAX);
    let mut warnings = |client: u64, command: &[u8]| {
        ask(&mut replica, 0, client, 1, command);
        let actions = drain(&mut replica);
        replica.on_quorum(0, replica.log().last_op());
        drain(&mut replica);
        actions.iter().filter(|action| matches!(action, Action::Warn(Warning::Full { .. }))).count()
    };
    let set = |client: u64| set_key(client, 1000);
    let first: Vec<usize> = (1..=20).map(|client| warnings(client, &set(client))).collect();
    assert_eq!(first.iter().sum::<usize>(), 1);
    // There is room again, and then not.
    (1..=9).for_each(|key| assert_eq!(warnings(100 + key, &del_key(key)), 0));
    let second: Vec<usize> = (201..=220).map(|client| warnings(client, &set(client))).collect();
    assert_eq!(second.iter().sum::<usize>(), 1);
}

#[test]
fn a_new_leader_judges_the_size_of_the_state_only_after_applying_its_log() {
    let write = set(&"v".repeat(200));
    let entry =
        |at| LogEntry { view: View(0), first: op(at), last: op(at), payload: payload(&[(7, at, &write)]) };
    let memory = Memory::Log {
        view: View(0),
        last_normal_view: View(0),
        snapshot: None,
        log: (1..=100).map(entry).collect(),
    };
    let mut replica = Replica::start(0, ReplicaConfig { durable: true, ..config(0, 1) }, memory).unwrap();
    replica.set_state_bytes_max(10_000);
    ask(&mut replica, 0, 8, 1, &write);
    assert_eq!(replies(&drain(&mut replica))[0].1, ReplyStatus::TryAgain);
    replica.on_durable(0, op(101));
    replica.on_quorum(0, op(101));
    ask(&mut replica, 0, 8, 1, &write);
    assert_eq!(prepares(&drain(&mut replica)), [(102, 102)]);
}
