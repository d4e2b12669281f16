//! Tests of requests under backpressure, and of futures that are dropped or never polled.

use std::io::Read;
use std::time::Duration;

use electrode_replica::{
    At, Client, Group, Halt, Image, Node, RawClient, RawNode, Reason, RequestKind, RestoreError,
    StateMachine, WriteError,
};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::{Visits, WAIT_LIMIT, eventually};

fn sole_node(requests_max: usize) -> (Group, Node<Visits>) {
    let mut group = Group::loopback(1).unwrap();
    group.timeouts.request_timeout_ms = WAIT_LIMIT.as_millis() as u64;
    group.timeouts.busy_poll_us = 0;
    let node = Node::builder(group.clone(), 0).requests_max(requests_max).start().unwrap();
    assert_eq!(node.read(String::new()).wait(), Ok(0));
    (group, node)
}

#[test]
fn unpolled_writes_do_not_block_reads() {
    let (group, node) = sole_node(16);
    let client = Client::<Visits>::connect(&group).unwrap();
    let writes = (0..1500).flat_map(|_| [node.write("a".into()), client.write("a".into())]);
    let mut writes: FuturesUnordered<_> = writes.collect();
    while let Some(count) = pollster::block_on(writes.next()) {
        let seen = [node.read("a".into()), client.read("a".into())].map(|read| read.wait().unwrap());
        assert!(seen[0].min(seen[1]) >= count.unwrap());
    }
    assert_eq!(node.read("a".into()).wait(), Ok(3000));
}

#[test]
fn waiting_calls_start_in_order_and_dropped_ones_send_nothing() {
    let (_, node) = sole_node(1);
    let ((resume, paused), (pauses, has_paused)) =
        (std::sync::mpsc::channel::<()>(), std::sync::mpsc::channel());
    let mut pause = node.inspect(move |_| (pauses.send(()), paused.recv()));
    assert!((&mut pause).now_or_never().is_none());
    has_paused.recv().unwrap();
    let mut writes = Vec::from_iter((0..50).map(|_| node.write("a".into())));
    assert!(writes.iter_mut().all(|write| write.now_or_never().is_none()));
    assert!(node.write("a".into()).now_or_never().is_none());
    let mut send = node.writer().send("a".into());
    assert!((&mut send).now_or_never().is_none());
    drop(resume);
    assert_eq!(node.write("a".into()).wait(), Ok(51));
    drop(send);
    assert!(writes.into_iter().map(|write| write.wait().unwrap()).eq(1..=50));
    assert_eq!(node.read("a".into()).wait(), Ok(51));
}

#[test]
fn timeout_below_retry_interval_fires() {
    let mut group = Group::loopback(3).unwrap();
    group.timeouts.client_retry_ms = 600_000;
    let node = Node::<Visits>::builder(group, 0).timeout(Duration::from_millis(10)).start().unwrap();
    assert!(matches!(node.write("a".into()).wait(), Err(WriteError::NotApplied(Reason::NotServed(_)))));
}

#[test]
fn new_watch_waits_for_change() {
    let (_, node) = sole_node(1);
    eventually(|| node.watch().changed().now_or_never().map_or(Ok(()), Err));
    let mut watch = node.watch();
    drop(node);
    assert!(pollster::block_on(watch.changed()).is_some());
}

/// A lock whose `check` rejects `take` while it is held. An empty command does nothing.
#[derive(Default)]
struct Lease(bool);

impl StateMachine for Lease {
    fn check(&self, request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        (!self.0 || request != b"take").then_some(kind)
    }

    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        self.0 = command == b"take" || self.0 && command.is_empty();
        response.extend(at.op().to_le_bytes());
        Ok(())
    }

    fn read(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn image(&self) -> Image {
        unreachable!("a sole member in memory takes no snapshot")
    }

    fn restore(&mut self, version: u32, _: &mut dyn Read) -> Result<(), RestoreError> {
        Err(RestoreError::Version(version))
    }
}

#[test]
fn retry_gets_stored_response_despite_failing_check() {
    let group = Group::loopback(1).unwrap();
    let (_node, client) = (
        RawNode::builder(group.clone(), 0, Lease::default).start().unwrap(),
        RawClient::connect(&group).unwrap(),
    );
    let (ticket, take) =
        (client.session(Vec::new()).wait().unwrap(), |ticket| client.write_as(ticket, b"take".into()).wait());
    let response = take(ticket).unwrap();
    assert_eq!(take(ticket), Ok(response));
    assert_eq!(client.write(b"take".into()).wait(), Err(WriteError::NotApplied(Reason::Refused)));
    // A refusal does not use up a ticket.
    assert_eq!(take(ticket.next()), Err(WriteError::Unknown(Reason::Refused)));
    client.write(b"release".into()).wait().unwrap();
    take(ticket.next()).unwrap();
}
