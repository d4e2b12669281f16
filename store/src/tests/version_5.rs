//! Tests of the commands that protocol version 5 adds.

use electrode_replica::internal::wire::batch::BatchEntry;
use electrode_replica::{RequestKind, StateMachine};
use proptest::prelude::*;

use super::*;
use crate::pair_hash::BLOCK_BYTES;
use electrode::types::OpNumber;

const fn copy(to: &[u8], replaces: bool, bytes_max: u32) -> Command<'_> {
    Command::Copy { key: b"k", to, replaces, bytes_max }
}

#[test]
fn no_log_of_an_older_version_can_hold_them() {
    let store = KvStore::default();
    for command in [copy(b"l", true, 7), Command::HashBlocks] {
        let bytes = encoded(command);
        assert_eq!((Command::parse(&bytes), store.required_protocol_version(&bytes)), (Ok(command), 5));
        for compound in version_4::compounds(command) {
            assert_eq!(store.check(&compound, RequestKind::Write), None, "{command:?}");
        }
    }
}

#[test]
fn copy_stores_no_more_than_it_has_declared() {
    let mut store = KvStore::at(1).with_bytes_max(2500);
    assert_eq!(show(&mut store, copy(b"l", true, 1000)), "absent");
    store.set(b"k", &[1; 1000], Some(9));
    assert_eq!(store.extra_growth(&encoded(copy(b"l", false, 1000))), 1000);
    assert_eq!(show(&mut store, copy(b"l", false, 999)), Failure::ValueTooLong.to_string());
    assert_eq!(show(&mut store, copy(b"l", false, 1000)), "done");
    assert_eq!(show(&mut store, copy(b"l", false, 1000)), "absent");
    assert_eq!(show(&mut store, copy(b"m", false, 1000)), Failure::OutOfMemory.to_string());
    run(&mut store, Command::SetRange { key: b"k", offset: 0, value: b"" });
    let copied = store.get(b"l").unwrap();
    assert_eq!((&*copied.value, copied.deadline_ms, store.len()), (&[1; 1000][..], Some(9), 2));
    store.advance(9);
    assert_eq!((store.len(), store.bytes()), (0, 0));
}

#[test]
fn watch_notices_a_copy_only_at_its_destination() {
    for (key, expected) in [(b"k", true), (b"l", false)] {
        let (mut store, mut watched) = (KvStore::default(), Watched::default());
        store.set(b"k", b"old", None);
        watched.add(&[key], show(&mut store, Command::Watch { keys: Strings::new(&[key]) }).parse().unwrap());
        run(&mut store, copy(b"l", true, 3));
        let check = Command::IfUnchanged { watched: &watched.bytes(), commands: Strings::new(&[]) };
        assert_eq!(show(&mut store, check) != "absent", expected);
    }
}

/// Members compare these digests, and snapshots record them. The values come from a separate implementation.
#[test]
fn digests_never_change() {
    let mut store = KvStore::default();
    store.set(b"long", &Vec::from_iter((0..10_000).map(|at| (at % 251) as u8)), None);
    store.set(b"short", &[7; BLOCK_BYTES], Some(5));
    let chained = store.content_hash();
    run(&mut store, Command::HashBlocks);
    assert_eq!([chained, store.content_hash()], [16186334055277388946, 2332650001707251045]);
}

#[test]
fn digest_shows_the_order_of_blocks() {
    let digest = |bytes: [u8; 2]| {
        let mut store = KvStore::default();
        store.hash_blocks();
        store.set(b"k", bytes.map(|byte| [byte; BLOCK_BYTES]).as_flattened(), None);
        store.content_hash()
    };
    assert_ne!(digest([1, 2]), digest([2, 1]));
}

proptest! {
    /// A member that restores a snapshot, from before or after the change of the hash, agrees with one that has applied every op.
    #[test]
    fn digest_depends_only_on_the_pairs_and_the_logged_method(
        steps in proptest::collection::vec((0..12u8, 0..3u8, 0..3u8, 0..9usize, 0..9usize), 0..40),
    ) {
        let lengths = [0, 1, 20, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES, 9000, 3 * BLOCK_BYTES];
        let (mut whole, mut restored) = (Service::new(8), Service::new(8));
        let (mut values, mut has_blocks) = ([const { None::<Vec<u8>> }; 3], false);
        for (op, (kind, from, other, length, offset)) in (1..).zip(steps) {
            let (key, to, offset) = (&[from][..], &[other][..], lengths[offset]);
            let (from, other) = (usize::from(from), usize::from(other));
            let value = &Vec::from_iter((op..).take(lengths[length]).map(|at| (at % 251) as u8))[..];
            let old_length = values[from].as_ref().map_or(0, Vec::len);
            let mut write = |offset: usize| {
                if offset <= old_length {
                    let replaced = offset..old_length.min(offset + value.len());
                    values[from].get_or_insert_default().splice(replaced, value.iter().copied());
                }
            };
            let command = match kind {
                0..=2 => (write(old_length), Command::Append { key, value }).1,
                3..=5 => (write(offset), Command::SetRange { key, offset: offset as u32, value }).1,
                6 | 7 => {
                    values[from] = Some(value.into());
                    Command::Set { key, value }
                }
                8 => {
                    values[other] = values[from].take().or(values[other].take());
                    Command::Rename { key, to, replaces: true }
                }
                9 | 10 => {
                    values[other] = values[from].clone().or(values[other].take());
                    Command::Copy { key, to, replaces: true, bytes_max: u32::MAX }
                }
                _ => {
                    has_blocks = true;
                    Command::HashBlocks
                }
            };
            let command = encoded(command);
            for service in [&mut whole, &mut restored] {
                service.apply(OpNumber(op), 0, BatchEntry::whole(1, op, &command));
            }
            (restored, _) = Service::restore(&restored.snapshot(OpNumber(op)).encode(), 8).unwrap();
            prop_assert_eq!(whole.digest(), restored.digest());
        }
        let mut fresh = KvStore::default();
        if has_blocks {
            fresh.hash_blocks();
        }
        (0..).zip(&values).for_each(|(key, value)| value.iter().for_each(|value| fresh.set(&[key], value, None)));
        prop_assert_eq!((whole.machine().pairs(), whole.digest().contents), (fresh.pairs(), fresh.content_hash()));
    }
}
