//! Tests of watches and conditional transactions.

use super::Service;
use super::model::{KEYS, Model, Step, any_step, perform};
use super::*;
use electrode::types::OpNumber;
use electrode_replica::internal::wire::batch::BatchEntry;
use proptest::prelude::*;

fn watch(store: &mut KvStore, keys: &[&[u8]]) -> Watched {
    let result = run(store, Command::Watch { keys: Strings::new(keys) });
    let Ok(Outcome::Integer(seq)) = Outcome::parse(&result) else { panic!("{result:?}") };
    let mut watched = Watched::default();
    watched.add(keys, seq as u64);
    watched
}

/// Encodes a SET that is conditional on `watched`.
fn set_if_unchanged(watched: &Watched) -> Vec<u8> {
    let set = encoded(Command::Set { key: b"done", value: b"" });
    encoded(Command::IfUnchanged { watched: &watched.bytes(), commands: Strings::new(&[&set]) })
}

#[test]
fn changed_key_aborts_transaction() {
    let mut store = KvStore::default();
    let watched = watch(&mut store, &[b"k"]);
    let command = set_if_unchanged(&watched);
    assert!(!Command::parse(&command).unwrap().is_read());
    store.set(b"k", b"", None);
    let (mut result, before) = (Vec::new(), store.content_hash());
    store.apply(&command, &mut result);
    assert_eq!((Outcome::parse(&result), store.content_hash()), (Ok(Outcome::Absent), before));

    let watched = watch(&mut store, &[b"k"]);
    result.clear();
    store.apply(&set_if_unchanged(&watched), &mut result);
    let Ok(Outcome::Results(results)) = Outcome::parse(&result) else { panic!("{result:?}") };
    assert_eq!(results.iter().collect::<Vec<_>>(), [Some(&[1][..])]);
    assert!(store.get(b"done").is_some());
}

/// A read bypasses the log, so it does not advance the store's clock. It must still detect the expiry of a watched key.
#[test]
fn watched_read_is_valid_until_next_expiry() {
    let mut store = KvStore::at(10);
    store.set(b"k", b"v", Some(20));
    let watched = watch(&mut store, &[b"k"]).bytes();
    let get = encoded(Command::Get { key: b"other" });
    let exec = encoded(Command::IfUnchanged { watched: &watched, commands: Strings::new(&[&get]) });
    assert_eq!((store.result_deadline(&exec), store.result_deadline(&get)), (Some(20), None));
}

#[test]
fn watches_survive_snapshot() {
    let mut service = Service::new(4);
    let mut op = 0;
    let mut apply = |service: &mut Service, command: &[u8]| {
        op += 1;
        service.apply(OpNumber(op), 5, BatchEntry::whole(1, op, command)).unwrap().to_vec()
    };
    apply(&mut service, &encoded(Command::Set { key: b"k", value: b"v" }));
    assert_eq!(service.snapshot(OpNumber(1)).encode()[8..16], [2, 0, 0, 0, 0, 0, 0, 0]);

    let mut watched = [Watched::default(), Watched::default()];
    for (key, watched) in [&b"k"[..], b"other"].into_iter().zip(&mut watched) {
        let seq = apply(&mut service, &encoded(Command::Watch { keys: Strings::new(&[key]) }));
        let Ok(Outcome::Integer(seq)) = Outcome::parse(&seq) else { panic!("{seq:?}") };
        watched.add(&[key], seq as u64);
    }
    apply(&mut service, &encoded(Command::Set { key: b"k", value: b"v" }));
    let bytes = service.snapshot(OpNumber(4)).encode();
    let (mut restored, _) = Service::restore(&bytes, 4).unwrap();
    assert_eq!(restored.snapshot(OpNumber(4)).encode(), bytes);
    for (watched, executed) in watched.iter().zip([false, true]) {
        let command = set_if_unchanged(watched);
        let results = [&mut service, &mut restored].map(|service| {
            service
                .apply(OpNumber(5), 5, BatchEntry::whole(2 + u64::from(executed), 1, &command))
                .unwrap()
                .to_vec()
        });
        assert_eq!(results[0], results[1]);
        assert_eq!(Outcome::parse(&results[0]) != Ok(Outcome::Absent), executed);
    }
    assert_eq!(service.digest(), restored.digest());
}

fn writes_key(step: &Step, key: u8) -> bool {
    match step {
        Step::Set(k, ..)
        | Step::IncrBy(k, _)
        | Step::Append(k, _)
        | Step::SetRange(k, ..)
        | Step::GetAnd(k, _)
        | Step::Expire(k, ..)
        | Step::Persist(k) => *k == key,
        Step::Del(keys) => keys.contains(&key),
        Step::MSet(pairs) => pairs.iter().any(|(k, _)| *k == key),
        Step::Rename(from, to, _) => *from == key || *to == key,
        Step::Get(_)
        | Step::GetRange(..)
        | Step::Exists(_)
        | Step::MGet(_)
        | Step::Strlen(_)
        | Step::Ttl(_)
        | Step::DbSize => false,
    }
}

proptest! {
    /// Every visible change is reported, and writes to other keys are not.
    #[test]
    fn watch_detects_visible_changes(
        before in proptest::collection::vec(any_step(), 0..20),
        after in proptest::collection::vec((any_step(), 0i64..30), 0..20),
    ) {
        let (mut store, mut model, mut now) = (KvStore::default(), Model::default(), 1);
        store.advance(1);
        model.advance(1);
        for step in &before {
            prop_assert_eq!(perform(&mut store, step), model.perform(step));
        }
        let watched: Vec<Watched> = (0..KEYS).map(|key| watch(&mut store, &[&[key]])).collect();
        let first = model.pairs.clone();
        let (mut seen, mut written) = ([false; KEYS as usize], [false; KEYS as usize]);
        for (step, ms) in &after {
            now += ms;
            store.advance(now as u64);
            model.advance(now);
            let mut observe = |model: &Model| for key in 0..KEYS {
                seen[usize::from(key)] |= model.pairs.get(&key) != first.get(&key);
            };
            observe(&model);
            prop_assert_eq!(perform(&mut store, step), model.perform(step));
            observe(&model);
            (0..KEYS).for_each(|key| written[usize::from(key)] |= writes_key(step, key));
        }
        for ((watched, seen), written) in watched.iter().zip(seen).zip(written) {
            let mut result = Vec::new();
            let command = Command::IfUnchanged { watched: &watched.bytes(), commands: Strings::new(&[]) };
            store.read(&encoded(command), &mut result);
            let has_changed = Outcome::parse(&result) == Ok(Outcome::Absent);
            prop_assert!(has_changed || !seen);
            prop_assert!(!has_changed || seen || written);
        }
    }
}

#[test]
fn keyspace_watch_detects_added_and_removed_keys() {
    let changes = |change: fn(&mut KvStore)| {
        let mut store = KvStore::at(10);
        store.set(b"k", b"", Some(20));
        let watched = watch(&mut store, &[&databases::keyspace_watch_name(0)]);
        change(&mut store);
        store.watches.have_changed(&watched.bytes())
    };
    assert!(changes(|store| store.set(b"new", b"", None)));
    assert!(changes(|store| assert!(store.remove(b"k"))));
    assert!(changes(|store| store.advance(20)));
    assert!(changes(|store| store.flush(None)));
    assert!(!changes(|store| store.set(b"k", b"other", None)));
    assert!(!changes(|store| store.set(&databases::prefixed_key(1, b"new"), b"", None)));
}
