//! Tests that the log replay checker (invariant C9) accepts correct histories and rejects incorrect ones.

use super::replay::Replay;
use crate::store::Command;
use electrode_replica::internal::simulate::workload::Response;
use electrode_replica::internal::simulate::{Checked, Committed};

fn encoded(command: &Command<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).expect("a short key");
    bytes
}

fn increment() -> Vec<u8> {
    encoded(&Command::IncrBy { key: b"n", delta: 1 })
}

fn read() -> Vec<u8> {
    encoded(&Command::Get { key: b"n" })
}

/// The result of an increment.
fn number(value: i64) -> Vec<u8> {
    [&[4], &value.to_le_bytes()[..]].concat()
}

/// The result of a read.
fn text(value: &str) -> Vec<u8> {
    [&[2], value.as_bytes()].concat()
}

fn op(client: u64, request: u64) -> Committed {
    Committed {
        value: 0,
        time_ms: 0,
        follows_outage: false,
        client,
        request,
        command: increment(),
        part: 0,
        parts: 0,
    }
}

/// Returns the response to an increment that was sent when clients had already observed op `after`.
fn response(client: u64, request: u64, result: Vec<u8>, after: usize) -> Response {
    Response { client, request, command: increment(), result, after }
}

fn check(log: &[Committed], responses: impl IntoIterator<Item = Response>) -> Checked {
    let mut replay = Replay::default();
    for response in responses {
        replay.check_response(log, response)?;
    }
    replay.finish(log)
}

fn assert_violates(checker: &str, checked: Checked) {
    assert_eq!(checked.expect_err("a wrong history").checker, checker);
}

#[test]
fn c9_each_request_is_executed_once() {
    // The second request of client 1 is in the log twice: it was retried in another view.
    let log = [op(1, 1), op(1, 2), op(1, 2), op(2, 1)];
    check(&log, [response(1, 1, number(1), 0), response(1, 2, number(2), 1), response(2, 1, number(3), 2)])
        .expect("executed once");
    assert_violates("C9", check(&log, [response(1, 2, number(3), 1)]));
    assert_violates("C9", check(&log, [response(2, 1, number(4), 2)]));
}

#[test]
fn c9_response_needs_committed_op() {
    let log = [op(1, 1)];
    assert_violates("C9", check(&log, [response(1, 2, number(2), 1)]));
    // A response may arrive before the checker sees its op.
    let mut replay = Replay::default();
    replay.check_response(&[], response(1, 1, number(1), 0)).expect("the check is deferred");
    replay.finish(&log).expect("the op is in the final log");
}

#[test]
fn c9_respects_real_time_order() {
    let log = [op(1, 1), op(2, 1)];
    assert_violates("C9", check(&log, [response(1, 1, number(1), 2)]));

    let get = |result, after| Response { command: read(), ..response(1, 1 << 63, result, after) };
    check(&log, [get(text("2"), 2)]).expect("the current value");
    check(&log, [get(text("1"), 1), get(text("2"), 1)]).expect("a concurrent read may see either value");
    assert_violates("C9", check(&log, [get(text("1"), 2)]));
    assert_violates("C9", check(&log, [get(text("3"), 0)]));
}
