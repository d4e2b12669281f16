//! Fuzzes the parsing and applying of a Prepare's payload: [`batch::open`] and [`Service::apply`].

use electrode::types::OpNumber;
use electrode_replica::internal::core::Service;
use electrode_replica::internal::wire::batch;
use electrode_replica::internal::wire::batch::{BATCH_HEADER_BYTES, BatchEntry};
use electrode_store::scripting::ScriptCommand;
use electrode_store::{Command, KvStore, Outcome, WRITE_RESULT_BYTES_MAX};

use super::Target;
use super::client_message::{check_command, check_outcome, commands};
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "batch",
    run,
    seeds,
    dictionary: &[
        b"\x02\x00\x03\x00\x00\x00keyvalue",
        b"\x09\x00\x03\x00\x00\x00keyvalue",
        b"\x08\x00\x03\x00\x00\x00key\x01\x00\x00\x00\x00\x00\x00\x00",
        b"\x0b\x00\x03\x00\x00\x00key\xff\xff\xff\xff\xff\xff\xff\x7f",
        b"\x00\x00\x02\x00\x00\x00",
        b"\x01\x00\x02\x00\x00\x00",
    ],
    bytes_max: 1400,
    kilo_executions: 1000,
};

const SESSIONS: usize = 4;

fn seeds() -> Vec<Vec<u8>> {
    let commands = commands();
    let (front, back) = commands[1].split_at(4);
    let fragment =
        |fragment, command| BatchEntry { part: fragment, parts: 2, ..BatchEntry::whole(7, 1, command) };
    let mut batches: Vec<Vec<BatchEntry<'_>>> =
        (1..).zip(&commands).map(|(request, command)| vec![BatchEntry::whole(4, request, command)]).collect();
    batches.push(
        (1..).zip(&commands).map(|(request, command)| BatchEntry::whole(4, request, command)).collect(),
    );
    batches.push(vec![
        fragment(0, front),
        fragment(1, back),
        BatchEntry::NO_OP,
        BatchEntry::whole(7, 2, &commands[0]),
    ]);
    batches.push(Vec::new());
    batches.iter().map(|entries| encode_batch(5, entries)).collect()
}

fn encode_batch(time_ms: u64, entries: &[BatchEntry<'_>]) -> Vec<u8> {
    let mut payload = Vec::new();
    batch::encode_header(time_ms, &mut payload);
    entries.iter().for_each(|entry| entry.encode(&mut payload));
    payload
}

fn run(input: &[u8]) {
    let Ok((time_ms, entries)) = bounded(0, || batch::open(input)) else { return };
    let mut valid = Vec::new();
    let mut errors = 0;
    for entry in entries {
        match entry {
            Ok(entry) => valid.push(entry),
            Err(_) => errors += 1,
        }
    }
    assert!(errors <= 1, "iteration stops at the first error");
    let consumed = BATCH_HEADER_BYTES + valid.iter().map(BatchEntry::encoded_bytes).sum::<usize>();
    assert_eq!(consumed == input.len(), errors == 0, "no trailing bytes");
    // The highest bit of the timestamp marks an outage, and is no part of the time.
    let mut unmarked = input[..consumed].to_vec();
    unmarked[BATCH_HEADER_BYTES - 1] &= 0x7f;
    assert_eq!(encode_batch(time_ms, &valid), unmarked, "the encoding is canonical");

    let (mut service, mut second_service) =
        (Service::<KvStore>::new(SESSIONS), Service::<KvStore>::new(SESSIONS));
    for (op, entry) in (1..).map(OpNumber).zip(&valid) {
        check_command(entry.command);
        // The allocation limit allows for the stored key-value pairs, and for a multi-command entry in which
        // every command returns all of them.
        let result =
            bounded(4096 * input.len() + 65536, || service.apply(op, time_ms, *entry).map(<[u8]>::to_vec));
        if let Some(result) = &result {
            check_outcome(result);
            assert!(Outcome::parse(result).is_ok(), "the result parses");
            assert!(result.len() <= WRITE_RESULT_BYTES_MAX, "cached results are bounded");
        }
        assert_eq!(second_service.apply(op, time_ms, *entry), result.as_deref(), "apply is deterministic");
        assert_eq!(service.digest(), second_service.digest());
        assert_eq!(service.apply(op, time_ms, *entry), None, "a request is executed once");
        second_service.apply(op, time_ms, *entry);
        check_read(&service, entry.command);
    }
    let op = OpNumber(valid.len() as u64);
    let snapshot = service.snapshot(op);
    let bytes = snapshot.encode();
    let (restored, at) = Service::<KvStore>::restore(&bytes, SESSIONS).expect("the snapshot restores");
    assert_eq!((at, restored.digest(), restored.clock_ms()), (op, service.digest(), service.clock_ms()));
    assert_eq!(restored.snapshot(op).encode(), bytes, "the encoding is canonical");
}

/// Passes `command` to the read-only path. The result must parse. If the command is not a read, it must be
/// rejected as invalid, or one of its nested commands must be.
fn check_read(service: &Service<KvStore>, command: &[u8]) {
    let mut result = Vec::new();
    service.read(command, &mut result);
    let parsed = Outcome::parse(&result).expect("the result parses");
    if Command::parse(command).is_ok_and(|command| command.is_read())
        || ScriptCommand::parse(command).is_ok_and(|command| command.is_read())
    {
        return;
    }
    let invalid =
        |result: Option<&[u8]>| result.is_some_and(|result| Outcome::parse(result) == Ok(Outcome::Invalid));
    match parsed {
        Outcome::Results(results) => assert!(results.iter().any(invalid), "{parsed:?}"),
        // The transaction was aborted because a watched key has changed.
        Outcome::Absent => assert!(matches!(Command::parse(command), Ok(Command::IfUnchanged { .. }))),
        parsed => assert_eq!(parsed, Outcome::Invalid),
    }
}
