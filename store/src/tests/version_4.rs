//! Tests of the commands that protocol version 4 adds. The model in `model.rs` covers their ordinary results.

use electrode_replica::{RequestKind, StateMachine};

use super::*;

const GET_RANGE: Command<'_> = Command::GetRange { key: b"k", from: 0, to: -1 };
const UNNESTED: [Command<'_>; 4] = [
    Command::SetRange { key: b"k", offset: 0, value: b"v" },
    Command::GetAnd { key: b"k", then: KeyChange::Delete },
    Command::Rename { key: b"k", to: b"l", replaces: true },
    Command::MemoryUsage { key: b"k" },
];

/// Returns the compound commands that hold `command` behind a write.
pub(super) fn compounds(command: Command<'_>) -> [Vec<u8>; 2] {
    let commands = [Command::Del { key: b"other" }, command].map(encoded);
    let commands = commands.each_ref().map(Vec::as_slice);
    let commands = Strings::new(&commands);
    [Command::Many { commands }, Command::IfUnchanged { watched: &[7; 16], commands }].map(encoded)
}

#[test]
fn no_log_of_an_older_version_can_hold_them() {
    let store = KvStore::default();
    let alone = UNNESTED.into_iter().chain([GET_RANGE]).map(encoded);
    for command in alone.chain(compounds(GET_RANGE)) {
        assert_eq!(store.required_protocol_version(&command), 4, "{command:?}");
    }
    for command in UNNESTED.into_iter().flat_map(compounds) {
        assert_eq!(store.check(&command, RequestKind::Write), None, "{command:?}");
    }
    for command in compounds(Command::Get { key: b"k" }) {
        assert_eq!(store.required_protocol_version(&command), 1);
    }
}

#[test]
fn failed_command_changes_nothing() {
    let mut store = KvStore::at(1).with_bytes_max(2500);
    store.set(b"long", &[1; WRITE_RESULT_BYTES_MAX], Some(9));
    store.set(b"k", b"v", None);
    let (before, overflow) = (store.pairs(), KeyChange::Expire { ms: i64::MAX, absolute: false });
    for (command, failure) in [
        (Command::GetAnd { key: b"long", then: KeyChange::Delete }, Failure::ResultTooLong),
        (Command::GetAnd { key: b"long", then: KeyChange::Persist }, Failure::ResultTooLong),
        (Command::GetAnd { key: b"k", then: overflow }, Failure::Expiry),
        (Command::SetRange { key: b"k", offset: 2, value: b"v" }, Failure::OffsetBeyondEnd),
        (Command::SetRange { key: b"k", offset: 1, value: &[1; 2000] }, Failure::OutOfMemory),
        (Command::SetRange { key: b"k", offset: 1, value: &vec![1; VALUE_BYTES_MAX] }, Failure::ValueTooLong),
        (Command::Rename { key: b"k", to: &[1; 2000], replaces: true }, Failure::OutOfMemory),
    ] {
        assert_eq!((show(&mut store, command), store.pairs()), (failure.to_string(), before.clone()));
    }
}

#[test]
fn watches_notice_the_changes() {
    let changes = UNNESTED[..3].iter().map(|command| (*command, &b"k"[..]));
    for (command, key) in changes.chain([(UNNESTED[2], &b"l"[..])]) {
        let (mut store, mut watched) = (KvStore::default(), Watched::default());
        store.set(b"k", b"old", None);
        watched.add(&[key], show(&mut store, Command::Watch { keys: Strings::new(&[key]) }).parse().unwrap());
        run(&mut store, command);
        let check = Command::IfUnchanged { watched: &watched.bytes(), commands: Strings::new(&[]) };
        assert_eq!(show(&mut store, check), "absent", "{command:?}");
    }
}
