//! Tests of the commands that support optimistic script execution: key reservations, watched patterns and loaded scripts.

use electrode::types::OpNumber;
use electrode_replica::internal::wire::batch::BatchEntry;
use electrode_replica::{Invalidations, RequestKind, StateMachine};
use proptest::prelude::*;

use super::*;
use crate::databases::prefixed_key;
use crate::scripting::{Reserve, SOURCE_BYTES_MAX, ScriptCommand, listing_name};

fn apply(store: &mut KvStore, command: &[u8]) -> Vec<u8> {
    let mut result = Vec::new();
    store.apply(command, &mut result);
    assert!(result.len() <= WRITE_RESULT_BYTES_MAX);
    result
}

fn begin_command(round: u64, reserve: Reserve, names: &[&[u8]]) -> Vec<u8> {
    ScriptCommand::Begin { round, reserve, lease_ms: 100, names: Strings::new(names) }.encoded().unwrap()
}

/// Begins a round (one optimistic execution) and returns its watched keys, or `None` if it must wait for another round.
fn begin(store: &mut KvStore, round: u64, reserve: Reserve, names: &[&[u8]]) -> Option<Watched> {
    let result = apply(store, &begin_command(round, reserve, names));
    let Outcome::Results(results) = Outcome::parse(&result).unwrap() else { return None };
    let Ok(Outcome::Integer(seq)) = Outcome::parse(results.iter().next()??) else { panic!("{result:?}") };
    let mut watched = Watched::default();
    watched.add(names, seq as u64);
    Some(watched)
}

fn finish_command(round: u64, watched: &Watched) -> Vec<u8> {
    let set = encoded(Command::Set { key: b"k", value: b"v" });
    let commit = &encoded(Command::Commit { watched: &watched.bytes(), commands: Strings::new(&[&set]) });
    ScriptCommand::Finish { round, commit }.encoded().unwrap()
}

fn try_commit(store: &mut KvStore, round: u64, watched: &Watched) -> bool {
    Outcome::parse(&apply(store, &finish_command(round, watched))) == Ok(Outcome::Done)
}

fn load_command(name: u8, source: &[u8]) -> Vec<u8> {
    ScriptCommand::Load { sha: [name; 40], source }.encoded().unwrap()
}

#[test]
fn contending_rounds_take_turns_in_order_of_arrival() {
    let store = &mut KvStore::default();
    let unreserved = begin(store, 9, Reserve::IfContended, &[b"k"]).unwrap();
    let first = begin(store, 1, Reserve::Always, &[b"k"]).unwrap();
    assert!(begin(store, 2, Reserve::IfContended, &[b"a", b"k"]).is_none());
    assert!(begin(store, 3, Reserve::Always, &[b"k"]).is_none());
    assert!(begin(store, 4, Reserve::Always, &[b"other"]).is_some());
    assert!(!try_commit(store, 0, &unreserved) && try_commit(store, 1, &first));
    assert!(begin(store, 3, Reserve::Always, &[b"k"]).is_none());
    let second = begin(store, 2, Reserve::IfContended, &[b"a", b"k"]).unwrap();
    store.set(b"a", b"plain write", None);
    assert!(!try_commit(store, 2, &second));
    assert!(begin(store, 3, Reserve::Always, &[b"k"]).is_some());
}

#[test]
fn expired_or_preempted_round_neither_blocks_nor_overwrites() {
    for (now_ms, reserve) in [(100, Reserve::Always), (0, Reserve::Preempt)] {
        let store = &mut KvStore::default();
        let stalled = begin(store, 1, Reserve::Always, &[b"k"]).unwrap();
        store.advance(now_ms);
        let next = begin(store, 2, reserve, &[b"k"]).unwrap();
        assert!(try_commit(store, 2, &next) && !try_commit(store, 1, &stalled));
    }
}

#[test]
fn pattern_watch_conflicts_on_matching_key_or_eviction() {
    let commits_after = |change: fn(&mut KvStore)| {
        let store = &mut KvStore::default();
        store.set(&prefixed_key(1, b"a:1"), b"", Some(10));
        store.set(&prefixed_key(1, b"b:1"), b"", Some(5));
        let watched = begin(store, 1, Reserve::IfContended, &[&listing_name(1, b"a:*")]).unwrap();
        change(store);
        try_commit(store, 0, &watched)
    };
    assert!(commits_after(|store| store.set(&prefixed_key(1, b"b:2"), b"", None)));
    assert!(commits_after(|store| store.set(&prefixed_key(1, b"a:1"), b"new", None)));
    assert!(commits_after(|store| store.set(b"a:2", b"", None)));
    assert!(commits_after(|store| store.advance(5)));
    assert!(!commits_after(|store| store.set(&prefixed_key(1, b"a:2"), b"", None)));
    assert!(!commits_after(|store| assert!(store.remove(&prefixed_key(1, b"a:1")))));
    assert!(!commits_after(|store| store.advance(10)));
    assert!(!commits_after(|store| store.flush(Some(1))));
    assert!(!commits_after(|store| {
        store.set(&prefixed_key(1, b"a:1"), b"", None);
        store.advance(60_000);
    }));
    assert!(!commits_after(|store| {
        (0..64).for_each(|n| drop(begin(store, 2, Reserve::IfContended, &[&listing_name(0, &[n])])));
    }));
}

#[test]
fn the_oldest_scripts_are_evicted() {
    let store = &mut KvStore::default();
    (0..200).for_each(|name| drop(apply(store, &load_command(name, &vec![name; SOURCE_BYTES_MAX]))));
    [73, 200]
        .into_iter()
        .for_each(|name| drop(apply(store, &load_command(name, &vec![name; SOURCE_BYTES_MAX]))));
    assert_eq!([73, 74].map(|name| store.scripting.sources.get(&[name; 40]).is_some()), [true, false]);
    assert!((15 << 20..=16 << 20).contains(&store.memory_bytes()));
    assert_eq!([0, 199].map(|name| store.scripting.sources.get(&[name; 40]).is_some()), [false, true]);
    assert_eq!(store.check(&load_command(0, &vec![0; SOURCE_BYTES_MAX + 1]), RequestKind::Write), None);
}

#[test]
fn finish_is_classified_like_its_nested_commit() {
    let (store, finish) = (KvStore::default().with_bytes_max(10), finish_command(1, &Watched::default()));
    let (mut invalidations, mut expected) = (Invalidations::default(), Invalidations::default());
    store.invalidations(&finish, &mut invalidations);
    expected.key(b"k");
    assert_eq!(invalidations, expected);
    assert!(store.grows(&finish) && !store.has_room_for(&finish, 0));
    assert!(store.is_version_gated(&finish) && store.required_protocol_version(&finish) == 3);
    assert_eq!(store.check(&finish, RequestKind::Read), None);
}

fn command() -> impl Strategy<Value = Vec<u8>> {
    let valid = (0..7, 1..4_u8, 0..1100_usize).prop_map(|(kind, n, length)| match kind {
        0 => begin_command(n.into(), Reserve::Always, &[b"k", &[n]]),
        1 => begin_command(n.into(), Reserve::IfContended, &[&listing_name(0, &[n, b'*'])]),
        2 => finish_command(n.into(), &Watched::default()),
        3 => load_command(n, &vec![n; length]),
        4 => ScriptCommand::Flush.encoded().unwrap(),
        5 => encoded(Command::Del { key: &[n] }),
        _ => encoded(Command::Set { key: &[n], value: &vec![n; length] }),
    });
    (valid, proptest::option::weighted(0.1, 1..30_usize)).prop_map(|(mut command, length)| {
        command.truncate(length.unwrap_or(usize::MAX));
        command
    })
}

proptest! {
    #[test]
    fn a_store_that_is_restored_after_each_op_stays_equal(commands in proptest::collection::vec(command(), 1..20)) {
        let (mut original, mut restored) = (Service::new(4), Service::new(4));
        for (op, command) in (1..).zip(&commands) {
            let [expected, actual] = [&mut original, &mut restored].map(|service| {
                let result = service.apply(OpNumber(op), 20 * op, BatchEntry::whole(1, op, command)).unwrap().to_vec();
                (result, service.snapshot(OpNumber(op)).encode())
            });
            prop_assert!(Outcome::parse(&actual.0).is_ok());
            prop_assert_eq!(&actual, &expected);
            restored = Service::restore(&actual.1, 4).unwrap().0;
        }
    }
}
