//! The 0.1.0 API for the replica core and its components, driven without I/O.

use std::net::SocketAddr;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};
use paxos_demo::batch::{self, BatchEntry};
use paxos_demo::batcher::{Batcher, Batching};
use paxos_demo::in_flight::{InFlight, InFlightLookup};
use paxos_demo::log::{Log, LogEntry};
use paxos_demo::message::{ClientRequest, Packet, ReplyStatus};
use paxos_demo::peer::PeerMessage;
use paxos_demo::plant::{Plant, Plants};
use paxos_demo::replica::{Action, GateRole, Memory, Replica, ReplicaConfig, leader_of};
use paxos_demo::state_machine::{Command, Outcome};
use paxos_demo::status::RoleName;

const HASH: u64 = 7;

fn client() -> SocketAddr {
    ([127, 0, 0, 1], 9).into()
}

fn set(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Command::Set { key, value }.encode(&mut bytes).unwrap();
    bytes
}

/// Completes the handshake with `peer`.
fn handshake(replica: &mut Replica, peer: u8) {
    let (id, peer_incarnation) = (ReplicaId(peer), 10 + u32::from(peer));
    replica.on_member_heard(0, id, peer_incarnation);
    replica.on_peer_message(
        0,
        id,
        peer_incarnation,
        PeerMessage::Hello { config_hash: HASH, born: peer_incarnation },
    );
    let incarnation = replica.config().incarnation;
    let welcome = PeerMessage::Welcome { config_hash: HASH, incarnation, born: peer_incarnation };
    replica.on_peer_message(0, id, peer_incarnation, welcome);
}

#[test]
fn leader_commits_request_and_replies() {
    let config = ReplicaConfig { heartbeat_ns: 1_000_000, ..ReplicaConfig::new(ReplicaId(0), 3, 10, HASH) };
    let mut replica = Replica::new(0, config).unwrap();
    (1..3).for_each(|peer| handshake(&mut replica, peer));
    let mut opened = false;
    while let Some(action) = replica.next_action() {
        opened |= matches!(action, Action::OpenGate { role: GateRole::Lead, view: View(0), .. });
    }
    assert!(opened && replica.is_leading());

    replica.set_wall_clock(1000);
    let command = set(b"k", b"v");
    replica.on_request(1, client(), ClientRequest { client: 5, request: 1, attempt: 1, command: &command });
    let Some(Action::Prepare { first, last, payload, .. }) = replica.next_action() else { panic!() };
    assert_eq!((first, last), (OpNumber(1), OpNumber(1)));
    let (time_ms, mut entries) = batch::open(&payload).unwrap();
    assert_eq!((time_ms, entries.next()), (1000, Some(Ok(BatchEntry::whole(5, 1, &command)))));

    replica.on_quorum(2, last);
    let mut reply = None;
    while let Some(action) = replica.next_action() {
        if let Action::Reply { to, bytes } = action {
            assert_eq!(to, client());
            reply = Some(bytes);
        }
    }
    let reply = reply.expect("a quorum holds it");
    let Ok(Packet::Reply(reply)) = Packet::parse(&reply) else { panic!() };
    assert_eq!((reply.status, reply.client, reply.request), (ReplyStatus::Ok, 5, 1));
    assert_eq!(Outcome::parse(reply.result), Ok(Outcome::Done));
    let status = replica.status();
    assert_eq!((status.role, status.commit, status.applied, status.keys), (RoleName::Leader, last, last, 1));
    assert_eq!((replica.log().last_op(), replica.commit()), (last, last));
}

#[test]
fn replica_starts_from_persisted_state() {
    let mut payload = Vec::new();
    batch::encode_header(1, &mut payload);
    BatchEntry::whole(5, 1, &set(b"k", b"v")).encode(&mut payload);
    let entry = LogEntry { view: View(1), first: OpNumber(1), last: OpNumber(1), payload: payload.into() };
    let memory =
        Memory::Log { view: View(1), last_normal_view: View(1), snapshot: None, log: vec![entry.clone()] };
    let mut config = ReplicaConfig::new(ReplicaId(0), 3, 11, HASH);
    config.durable = true;
    let replica = Replica::start(0, config, memory).unwrap();
    assert_eq!((replica.view(), replica.leader()), (View(1), leader_of(View(1), 3)));
    assert_eq!(replica.log().get(OpNumber(1)), Some(&entry));

    let memory = Memory::View { view: View(4), last_normal_view: View(3) };
    let replica = Replica::start(0, ReplicaConfig::new(ReplicaId(0), 3, 11, HASH), memory).unwrap();
    assert_eq!((replica.status().role, replica.view()), (RoleName::Recovering, View(4)));
}

#[test]
fn log_is_contiguous() {
    let mut log = Log::default();
    let entry = |op| LogEntry {
        view: View(0),
        first: OpNumber(op),
        last: OpNumber(op + 1),
        payload: Bytes::from_static(b"ab"),
    };
    log.append(entry(1)).unwrap();
    assert_eq!(log.append(entry(2)).unwrap_err().end, OpNumber(2));
    log.append(entry(3)).unwrap();
    assert_eq!(log.entries_from(OpNumber(3)).count(), 1);
    log.truncate_prefix(OpNumber(2));
    assert_eq!((log.first_op(), log.last_op(), log.len()), (OpNumber(3), OpNumber(4), 1));
}

#[test]
fn requests_are_batched() {
    let mut batcher = Batcher::new(Batching::Auto, 1000);
    batcher.push_request(1, 1, b"one");
    batcher.push_request(2, 1, b"two");
    let taken = batcher.take(9).unwrap();
    assert_eq!((taken.ops, batcher.queued_ops()), (2, 0));
    assert_eq!(batch::open(&taken.payload).unwrap().1.count(), 2);

    let mut in_flight = InFlight::default();
    in_flight.insert(1, 1, client());
    assert_eq!(in_flight.lookup(1, 1, client()), InFlightLookup::Duplicate);
    assert_eq!(in_flight.complete(1, 1), Some(client()));
}

#[test]
fn planted_bug_parses_by_name() {
    let plant: Plant = "B1".parse().unwrap();
    assert!(Plants::NONE.with(plant).has(Plant::B1));
    assert_eq!((plant.rule(), Plant::ALL.contains(&plant)), ("U4", true));
}
