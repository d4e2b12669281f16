//! Reads of the local state.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Instant;

use electrode_replica::{Durability, Group, Node, Reason};

use super::{TestGroup, Visits, WAIT_LIMIT, wait_until};

const WRITES: u64 = 50;

/// Returns the result of the first local read that succeeds. It retries without a pause, to catch any read of
/// a partly loaded state.
fn first_successful_read(node: &Node<Visits>) -> u64 {
    let since = Instant::now();
    loop {
        match node.read_local("home".into()).wait() {
            Ok(count) => return count,
            Err(reason) => assert!(since.elapsed() < WAIT_LIMIT, "{reason}"),
        }
    }
}

#[test]
fn restarted_member_serves_reads_only_after_loading() {
    for durability in [Durability::Disk, Durability::Memory] {
        let testbed = TestGroup::new(3, durability);
        let start = |id, bootstrap| testbed.app(id).bootstrap(bootstrap).start().unwrap();
        let mut nodes = vec![start(0, true)];
        assert_eq!(nodes[0].read_local("home".into()).wait(), Ok(0), "a new group has nothing to load");
        nodes.extend([start(1, true), start(2, true)]);
        for write in 1..=WRITES {
            assert_eq!(nodes[0].write("home".into()).wait(), Ok(write));
        }
        for node in &nodes {
            wait_until(node, "it has applied the writes", |status| status.applied >= WRITES);
        }
        nodes.pop();
        assert_eq!(first_successful_read(&start(2, false)), WRITES);
        drop(nodes);

        let alone = start(1, false);
        let reason = alone.read_local("home".into()).wait().unwrap_err();
        assert!(reason.to_string().contains("has not loaded its state"), "{reason}");
        if durability == Durability::Disk {
            let other = start(0, false);
            assert_eq!([&alone, &other].map(first_successful_read), [WRITES; 2]);
        }
    }
}

#[test]
fn closures_read_the_local_state_and_wait_for_it() {
    let nodes = super::start::<Visits>(&Group::loopback(3).unwrap());
    let waiter = nodes[2].wait_until(|visits| visits.0.get("home").copied().filter(|count| *count == WRITES));
    let waiter = std::thread::spawn(move || waiter.wait());
    for count in 1..=WRITES {
        nodes[0].write("home".into()).wait().unwrap();
        let op = nodes.iter().map(|node| node.wait_applied(0).wait().unwrap()).max().unwrap();
        assert!(nodes[1].wait_applied(op).wait().unwrap() >= op);
        assert!(nodes[1].status().applied >= op);
        assert_eq!(nodes[1].inspect(|visits| visits.0["home"]).wait(), Ok(count));
    }
    assert_eq!(waiter.join().unwrap(), Ok(WRITES));
    assert_eq!(nodes[1].inspect(|visits| visits.0["missing"]).wait(), Err(Reason::Refused));
    assert_eq!(nodes[1].read_local("home".into()).wait(), Ok(WRITES), "the node survives the panic");
}

#[test]
fn cancelled_waits_do_not_pile_up_on_an_idle_node() {
    let (node, held) =
        (Node::<Visits>::builder(Group::loopback(1).unwrap(), 0).start().unwrap(), Arc::new(()));
    for _ in 0..100 {
        let held = Arc::clone(&held);
        let wait = pin!(node.wait_until(move |visits| visits.0.get("never").map(|_| Arc::clone(&held))));
        assert!(wait.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        node.inspect(|_| ()).wait().unwrap();
    }
    assert!(Arc::strong_count(&held) < 10);
}
