//! Tests of ordered writes, timers, long responses, idempotency tickets and request queueing.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use electrode_replica::{App, At, Client, Group, Node, RawClient, RawNode, Reason, Typed, WriteError};
use serde::{Deserialize, Serialize};

use super::{Visits, WAIT_LIMIT, start, wait_until};

fn group_with_long_timeout() -> Group {
    let mut group = Group::loopback(3).unwrap();
    group.timeouts.request_timeout_ms = WAIT_LIMIT.as_millis() as u64;
    group
}

#[test]
fn pipelined_writes_keep_their_order_through_a_failover() {
    for is_remote in [false, true] {
        let group = group_with_long_timeout();
        let (mut nodes, client) = (start::<Visits>(&group), Client::<Visits>::connect(&group).unwrap());
        let leader = wait_until(&nodes[0], "a leader", |status| status.leader.is_some()).leader.unwrap();
        let mut leader = Some(nodes.remove(leader.into()));
        let writer = if is_remote { client.writer() } else { nodes[0].writer() };
        let send = |number| {
            leader.take_if(|_| number == 5000);
            (number, writer.send("home".into()).wait().unwrap())
        };
        // Drop every seventh call. Its write must still be applied.
        let calls: Vec<_> = (1..=10_000).map(send).filter(|(number, _)| number % 7 != 0).collect();
        calls.into_iter().for_each(|(number, call)| assert_eq!(call.wait(), Ok(number)));
    }
}

#[test]
fn a_write_for_a_past_view_is_not_applied() {
    let mut nodes = start::<Visits>(&group_with_long_timeout());
    let status = wait_until(&nodes[0], "a leader", |status| status.leader.is_some());
    nodes.remove(status.leader.unwrap().into());
    for node in &nodes {
        let writer = node.writer().in_view(status.view);
        for reason in [Reason::Fenced, Reason::EarlierWriteFailed] {
            assert_eq!(writer.write("home".into()).wait(), Err(WriteError::NotApplied(reason)));
        }
    }
    assert_eq!(nodes[0].read("home".into()).wait(), Ok(0));
}

#[test]
fn a_member_that_has_applied_the_last_op_sees_the_write() {
    let nodes = start::<Visits>(&group_with_long_timeout());
    for (count, node) in (1..=30).zip(nodes.iter().cycle()) {
        let writer = node.writer();
        assert_eq!((writer.last_op(), writer.write("home".into()).wait()), (0, Ok(count)));
        assert!(writer.last_op() >= count);
        wait_until(node, "the op is applied", |status| status.applied >= writer.last_op());
        assert_eq!(node.read_local("home".into()).wait(), Ok(count));
    }
}

#[test]
fn raw_nodes_and_clients_have_tickets() {
    let group = Group::loopback(1).unwrap();
    let node = RawNode::builder(group.clone(), 0, Typed::<Visits>::default).start().unwrap();
    let client = RawClient::connect(&group).unwrap();
    let visit = |page: &str| Typed::<Visits>::encode_command(&page.to_owned()).unwrap();
    for (page, session) in [("a", node.session(Vec::new())), ("b", client.session(Vec::new()))] {
        let ticket = session.wait().unwrap();
        assert_eq!(node.write_as(ticket, visit(page)).wait(), Ok(vec![1]));
        assert_eq!(client.write_as(ticket, visit(page)).wait(), Ok(vec![1]));
        assert_eq!(client.write_as(ticket.next(), visit(page)).wait(), Ok(vec![2]));
        assert_eq!(node.write_as(ticket, visit(page)).wait(), Err(WriteError::Unknown(Reason::Superseded)));
    }
    assert_eq!(node.session(b"no command".to_vec()).wait(), Err(WriteError::NotApplied(Reason::Refused)));
}

/// If their timeouts ran one after another, these calls would take 400 s.
#[test]
fn queued_calls_time_out_together() {
    let builder = Node::<Visits>::builder(Group::loopback(3).unwrap(), 0);
    let node = builder.requests_max(1).timeout(Duration::from_millis(400)).start().unwrap();
    let (mut calls, since): (Vec<_>, _) =
        ((0..1000).map(|_| node.write("home".into())).collect(), Instant::now());
    calls.retain_mut(|call| Pin::new(call).poll(&mut Context::from_waker(Waker::noop())) == Poll::Pending);
    for call in calls {
        assert!(matches!(call.wait(), Err(WriteError::NotApplied(Reason::NotServed(_)))));
        assert!(since.elapsed() < WAIT_LIMIT);
    }
}

#[test]
fn long_responses_reach_the_caller_and_survive_the_leader() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Swap(String);
    impl App for Swap {
        type Command = String;
        type Query = ();
        type Answer = String;
        const RESPONSE_BYTES_MAX: usize = 200_000;
        fn apply(&mut self, text: String, _: At) -> String {
            std::mem::replace(&mut self.0, text)
        }
        fn read(&self, (): ()) -> String {
            self.0.clone()
        }
    }
    let group = group_with_long_timeout();
    let (mut nodes, client) = (start::<Swap>(&group), Client::<Swap>::connect(&group).unwrap());
    let texts = [0, 1100, 1400, 150_000, 30_000, 0].map(|bytes| "v".repeat(bytes));
    for writer in [nodes[0].writer(), nodes[1].writer(), client.writer()] {
        let calls: Vec<_> = texts[1..].iter().map(|text| writer.send(text.clone()).wait().unwrap()).collect();
        assert!(calls.into_iter().zip(&texts).all(|(call, old)| call.wait().unwrap() == *old));
    }
    let writer = client.writer();
    writer.write("v".repeat(200_000)).wait().unwrap();
    assert_eq!(writer.write(String::new()).wait(), Err(WriteError::Applied(Reason::AnswerTooLong)));
    writer.write(texts[3].clone()).wait().unwrap();

    let ticket = client.session().wait().unwrap();
    assert!(client.write_as(ticket, "last".into()).wait().unwrap() == texts[3]);
    let leader = nodes[0].status().leader;
    nodes.retain(|node| Some(node.status().id) != leader);
    assert!(nodes.iter().all(|node| node.write_as(ticket, "last".into()).wait().unwrap() == texts[3]));
}

#[test]
fn timers_fire_at_the_same_ops_everywhere_without_requests() {
    /// The deadlines, latest first, and the ops at which they fired.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Alarms(Vec<u64>, Vec<u64>);
    impl App for Alarms {
        type Command = Vec<u64>;
        type Query = ();
        type Answer = Vec<u64>;
        fn apply(&mut self, delays_ms: Vec<u64>, at: At) -> Vec<u64> {
            self.0 = delays_ms.iter().map(|delay| at.time_ms() + delay).collect();
            Vec::new()
        }
        fn read(&self, (): ()) -> Vec<u64> {
            self.1.clone()
        }
        fn next_timer_ms(&self) -> Option<u64> {
            self.0.last().copied()
        }
        fn on_timer(&mut self, at: At) {
            assert!(self.0.pop().unwrap() <= at.time_ms());
            self.1.push(at.op());
        }
    }
    let mut nodes = start::<Alarms>(&group_with_long_timeout());
    nodes[0].write(vec![1500, 700, 10]).wait().unwrap();
    let leader = nodes[0].status().leader;
    nodes.retain(|node| Some(node.status().id) != leader);
    let fired = |node: &Node<Alarms>| node.read_local(()).wait().unwrap();
    for node in &nodes {
        wait_until(node, "all timers fire", |_| fired(node).len() == 3);
    }
    assert_eq!(fired(&nodes[0]), fired(&nodes[1]));
}
