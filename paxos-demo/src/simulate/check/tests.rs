//! The replay accepts correct histories and rejects incorrect ones.

use super::replay::Replay;
use crate::store::Command;
use electrode_replica::simulate::workload::Answer;
use electrode_replica::simulate::{Checked, Committed};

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
    Committed { value: 0, time_ms: 0, client, request, command: increment(), part: 0, parts: 0 }
}

fn answer(client: u64, request: u64, result: Vec<u8>, after: usize) -> Answer {
    Answer { client, request, command: increment(), result, after }
}

fn answered(log: &[Committed], answers: impl IntoIterator<Item = Answer>) -> Checked {
    let mut replay = Replay::default();
    for answer in answers {
        replay.answered(log, answer)?;
    }
    replay.finish(log)
}

fn fires(checker: &str, checked: Checked) {
    assert_eq!(checked.expect_err("a wrong history").checker, checker);
}

#[test]
fn c9_each_request_is_executed_once() {
    // The second request of client 1 is in the log twice: it was retried in another view.
    let log = [op(1, 1), op(1, 2), op(1, 2), op(2, 1)];
    answered(&log, [answer(1, 1, number(1), 0), answer(1, 2, number(2), 1), answer(2, 1, number(3), 2)])
        .expect("executed once");
    fires("C9", answered(&log, [answer(1, 2, number(3), 1)]));
    fires("C9", answered(&log, [answer(2, 1, number(4), 2)]));
}

#[test]
fn c9_an_answer_needs_its_op() {
    let log = [op(1, 1)];
    fires("C9", answered(&log, [answer(1, 2, number(2), 1)]));
    // It may be told before the log shows it.
    let mut replay = Replay::default();
    replay.answered(&[], answer(1, 1, number(1), 0)).expect("open");
    replay.finish(&log).expect("explained by now");
}

#[test]
fn c9_time_does_not_go_back() {
    let log = [op(1, 1), op(2, 1)];
    fires("C9", answered(&log, [answer(1, 1, number(1), 2)]));

    let get = |result, after| Answer { command: read(), ..answer(1, 1 << 63, result, after) };
    answered(&log, [get(text("2"), 2)]).expect("what the key holds");
    answered(&log, [get(text("1"), 1), get(text("2"), 1)]).expect("of two at the same time, either");
    fires("C9", answered(&log, [get(text("1"), 2)]));
    fires("C9", answered(&log, [get(text("3"), 0)]));
}
