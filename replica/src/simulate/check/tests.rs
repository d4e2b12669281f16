//! The checkers checked: right histories pass, and each wrong one is told apart from its right twin.
//!
//! Most checkers are seen to fire by a planted bug (`simulate::tests` in `paxos-demo`). What no plant breaks first is here.

use electrode::types::{OpNumber, View};
use electrode::words::GateState;

use super::super::disk::Disk;
use super::{Checked, Checker, Promise};
use crate::config::Durability;
use crate::wire::batch::{self, BatchEntry};

fn fires(checker: &str, checked: Checked) {
    let violation = checked.expect_err("a wrong history");
    assert_eq!(violation.checker, checker, "{violation}");
}

/// A batch of one request.
fn payload(request: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    batch::encode_header(0, &mut bytes);
    BatchEntry::whole(1, request, b"command").encode(&mut bytes);
    bytes
}

/// Three replicas in view 0; replica 0 leads it and has ordered one op, which replica 2 acknowledged.
fn one_op() -> Checker {
    let mut checker = Checker::new(3, 3, Durability::Memory);
    let blank = Disk::default();
    let disk = {
        let mut disk = blank.clone();
        disk.state = Some((View(0), View(0)));
        disk
    };
    for node in 0..3 {
        checker.born(node, 1, &blank, false).expect("a first life");
        checker.opens(node, node == 0, View(0), OpNumber(0), &disk).expect("the group forms");
    }
    checker.prepared(0, OpNumber(1), &payload(1)).expect("the first op");
    let promise = Promise { view: View(0), op: OpNumber(1) };
    checker.acked(2, promise, None).expect("mode memory");
    checker
}

fn logs(checker: &mut Checker, node: usize, request: u64) {
    checker
        .logged(node, OpNumber(1), OpNumber(1), &payload(request), GateState::Frozen)
        .expect("the next op");
}

#[test]
fn c1_an_op_has_one_value() {
    let mut checker = one_op();
    logs(&mut checker, 1, 1);
    logs(&mut checker, 2, 2);
    checker.commits(0, OpNumber(1), Some(OpNumber(0))).expect("a quorum");
    checker.commits(1, OpNumber(1), None).expect("the same value");
    fires("C1", checker.commits(2, OpNumber(1), None));
}

#[test]
fn c4_a_commit_needs_its_quorum() {
    let mut checker = one_op();
    fires("C4", checker.commits(1, OpNumber(1), None));
    checker.has_quorum(0, OpNumber(1)).expect("the leader and replica 2");
    checker.prepared(0, OpNumber(2), &payload(2)).expect("the second op");
    fires("C4", checker.has_quorum(0, OpNumber(2)));
    fires("C4", checker.commits(0, OpNumber(2), Some(OpNumber(0))));
}
