//! The 0.1.0 API for the replicated service, its snapshots and the linearizability checker.

use electrode::types::OpNumber;
use paxos_demo::batch::BatchEntry;
use paxos_demo::client_table::{ClientTable, Lookup};
use paxos_demo::digest::{Chain, Digest};
use paxos_demo::encoder::{Encoder, ThreadEncoder};
use paxos_demo::linearize::number::{Answer, NumberOperation, Request};
use paxos_demo::linearize::{self, Failure, Operation};
use paxos_demo::service::Service;
use paxos_demo::snapshot::SnapshotError;
use paxos_demo::state_machine::{Command, Expiry, KvStore, Outcome, SetOptions, Strings};

fn encoded(command: Command<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    bytes
}

fn service() -> Service {
    let mut service = Service::new(8);
    let options = SetOptions { expiry: Expiry::In(5000), ..SetOptions::default() };
    let commands = [
        Command::Set { key: b"a", value: b"1" },
        Command::IncrBy { key: b"a", delta: 41 },
        Command::SetWith { key: b"b", value: b"2", options },
        Command::MSet { pairs: Strings::new(&[b"c", b"3", b"d", b"4"]) },
    ];
    for (number, command) in (1..).zip(commands) {
        let command = encoded(command);
        assert!(service.apply(OpNumber(number), 1000, BatchEntry::whole(7, number, &command)).is_some());
    }
    service
}

#[test]
fn service_snapshot_round_trips() {
    let service = service();
    let mut result = Vec::new();
    service.read(&encoded(Command::Get { key: b"a" }), &mut result);
    assert_eq!(Outcome::parse(&result), Ok(Outcome::Value(b"42")));
    assert_eq!((service.keys(), service.client_sessions(), service.clock_ms()), (4, 1, 1000));

    let snapshot = service.snapshot(OpNumber(4));
    assert_eq!((snapshot.op(), snapshot.digest()), (OpNumber(4), service.digest()));
    let bytes = snapshot.encode();
    let (restored, op) = Service::restore(&bytes, 8).unwrap();
    assert_eq!((op, restored.digest()), (OpNumber(4), service.digest()));
    assert_eq!(restored.lookup(7, 4), service.lookup(7, 4));
    assert!(matches!(restored.lookup(7, 4), Lookup::Cached(_)));

    let mut corrupted = bytes.to_vec();
    *corrupted.last_mut().unwrap() ^= 1;
    assert_eq!(Service::restore(&corrupted, 8).unwrap_err(), SnapshotError::Checksum);
}

/// Digests are stored on disk and compared between releases.
#[test]
fn digest_is_stable() {
    let digest = service().digest();
    assert_eq!(digest.to_string().parse(), Ok(digest));
    assert_eq!(digest.to_string(), "0d421278f9c86063b18893f0c1dd3e3b");
    assert_ne!(digest, Digest::default());
    assert_eq!(Chain::default().word(1).bytes(b"ab").value(), 0xd229_a3e3_6014_0ede);
}

#[test]
fn snapshot_is_encoded_in_background() {
    let service = service();
    let mut encoder = ThreadEncoder::default();
    encoder.encode(Box::new(service.snapshot(OpNumber(4))));
    let (op, bytes) = loop {
        match encoder.take() {
            Some(done) => break done,
            None => std::thread::yield_now(),
        }
    };
    assert_eq!((op, bytes), (OpNumber(4), service.snapshot(OpNumber(4)).encode()));
}

#[test]
fn client_table_caches_and_evicts() {
    let mut table = ClientTable::new(1);
    assert_eq!(table.commit(1, 1, |result| result.push(9)), Some(&[9][..]));
    assert_eq!(table.commit(1, 1, |_| panic!("executed before")), None);
    assert_eq!((table.lookup(1, 1), table.lookup(1, 2)), (Lookup::Cached(&[9]), Lookup::New));
    table.commit(2, 1, |_| {});
    assert_eq!((table.lookup(1, 1), table.len()), (Lookup::Unknown, 1));
    assert_eq!(table.snapshot().iter().collect::<Vec<_>>(), [(2, 1, &[][..])]);
}

#[test]
fn store_works_standalone() {
    let mut store = KvStore::at(10);
    store.set(b"k", b"v", Some(20));
    assert_eq!(store.get(b"k").map(|pair| &*pair.value), Some(&b"v"[..]));
    store.advance(20);
    assert!(store.is_empty());
}

#[test]
fn histories_are_checked() {
    let write = Operation { called: 1, request: Request::Set(1), answered: Some((2, Answer::Done)) };
    let read =
        |number| Operation { called: 3, request: Request::Get, answered: Some((4, Answer::Number(number))) };
    let good: [NumberOperation; 2] = [write.clone(), read(1)];
    assert_eq!(linearize::check(&good, linearize::BUDGET), Ok(()));
    let bad = [write, read(2)];
    assert!(matches!(
        linearize::check(&bad, linearize::BUDGET),
        Err(Failure::NotLinearizable { placed: 1, of: 2, .. })
    ));
    assert_eq!(linearize::check_keys([("k", &good[..])], linearize::BUDGET), Ok(2));
}
