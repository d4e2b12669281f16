//! Tests that the checker accepts valid histories and rejects similar invalid ones.
//!
//! Deliberately planted bugs trigger most checks (`simulate::tests` in `paxos-demo`). These tests cover the
//! rest, for which an earlier check always catches the bug.

use electrode::types::{OpNumber, View};

use super::super::volume::Confirmed;
use super::{Ack, Checked, Checker};
use crate::config::Durability;
use crate::wire::batch::{self, BatchEntry};

fn assert_violates(checker: &str, checked: Checked) {
    let violation = checked.expect_err("the history is invalid");
    assert_eq!(violation.checker, checker, "{violation}");
}

/// Encodes a batch of one request.
fn payload(request: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    batch::encode_header(0, &mut bytes);
    BatchEntry::whole(1, request, b"command").encode(&mut bytes);
    bytes
}

/// Returns three replicas in view 0. Leader 0 has prepared one op, which replica 2 has acknowledged.
fn one_op() -> Checker {
    let mut checker = Checker::new(3, 3, Durability::Memory);
    let blank = Confirmed { incarnation: 1, ..Confirmed::default() };
    let disk = Confirmed { views: Some((View(0), View(0))), ..blank.clone() };
    for node in 0..3 {
        checker.on_start(node, &blank, (OpNumber(0), &[]), false).expect("the first start");
        // Opening the gate enables the kernel programs, and marks the start of normal operation in a view.
        checker.on_open_gate(node, node == 0, View(0), OpNumber(0), &disk).expect("the group forms");
    }
    checker.on_prepare(0, OpNumber(1), &payload(1)).expect("the first op");
    let ack = Ack { view: View(0), op: OpNumber(1) };
    checker.on_ack_sent(2, ack, None).expect("memory mode needs no sync");
    checker
}

fn append(checker: &mut Checker, node: usize, request: u64) {
    checker.on_logged(node, OpNumber(1), OpNumber(1), &payload(request), false).expect("the next op");
}

#[test]
fn c1_an_op_has_one_value() {
    let mut checker = one_op();
    append(&mut checker, 1, 1);
    append(&mut checker, 2, 2);
    checker.on_commit(0, OpNumber(1), Some(OpNumber(0))).expect("a quorum");
    checker.on_commit(1, OpNumber(1), None).expect("the same value");
    assert_violates("C1", checker.on_commit(2, OpNumber(1), None));
}

#[test]
fn c4_a_commit_needs_its_quorum() {
    let mut checker = one_op();
    assert_violates("C4", checker.on_commit(1, OpNumber(1), None));
    checker.on_quorum(0, OpNumber(1)).expect("the leader and replica 2");
    checker.on_prepare(0, OpNumber(2), &payload(2)).expect("the second op");
    assert_violates("C4", checker.on_quorum(0, OpNumber(2)));
    assert_violates("C4", checker.on_commit(0, OpNumber(2), Some(OpNumber(0))));
}
