//! The outcomes of the calls that a graceful stop meets (W5).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, RwLock};

use electrode_replica::{Call, Client, Durability, Group, Node, Reason, WriteError};
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::{TestGroup, Visits, eventually, start, wait_until};

type Write = Call<u64, WriteError>;

/// Hands `count` writes to a node without waiting for them.
fn begin_writes(
    node: &Node<Visits>,
    page: &str,
    count: usize,
) -> impl Future<Output = Vec<Result<u64, WriteError>>> + use<> {
    let begin = |mut write: Write| match (&mut write).now_or_never() {
        Some(result) => std::future::ready(result).left_future(),
        None => write.right_future(),
    };
    join_all(Vec::from_iter((0..count).map(|_| begin(node.write(page.into())))))
}

#[test]
fn calls_in_flight_complete_and_later_ones_are_refused() {
    for is_leader in [true, false] {
        let mut testbed = TestGroup::new(3, Durability::Disk);
        testbed.group.timeouts.leader_timeout_ms = 5000;
        let nodes = [0, 1, 2].map(|id| testbed.app(id).bootstrap(true).requests_max(16).start().unwrap());
        let ticket = nodes[0].session().wait().unwrap();
        let node = &nodes[usize::from(!is_leader)];
        node.admin().prepare_stop(|_| true).unwrap();
        let (writer, writes) = (node.writer(), begin_writes(node, "home", 640));
        let ordered = Vec::from_iter(
            (0..8)
                .map(|_| writer.write("ordered".into()))
                .map(|mut write| ((&mut write).now_or_never(), write)),
        );
        node.admin().request_stop();

        assert!(matches!(node.write("home".into()).wait(), Err(WriteError::NotApplied(Reason::Stopped(_)))));
        assert!(matches!(
            writer.write("home".into()).wait(),
            Err(WriteError::NotApplied(Reason::Stopped(_)))
        ));
        assert!(matches!(
            node.write_as(ticket, "home".into()).wait(),
            Err(WriteError::Unknown(Reason::Stopped(_)))
        ));
        node.clone().join().wait().unwrap();
        assert_eq!(pollster::block_on(writes).into_iter().find(Result::is_err), None);
        for (count, (result, write)) in (1..).zip(ordered) {
            assert_eq!(result.unwrap_or_else(|| write.wait()), Ok(count));
        }
        assert_eq!(nodes[2].read("home".into()).wait(), Ok(640));
    }
}

#[test]
fn without_a_quorum_only_the_writes_that_were_never_sent_count_as_not_applied() {
    let mut testbed = TestGroup::new(3, Durability::Disk);
    testbed.group.timeouts.leader_timeout_ms = 200;
    let mut nodes =
        Vec::from([0, 1, 2].map(|id| testbed.app(id).bootstrap(true).requests_max(4).start().unwrap()));
    nodes[1].write("home".into()).wait().unwrap();
    nodes.truncate(1);
    let writes = begin_writes(&nodes[0], "home", 6);
    nodes[0].clone().stop().wait().unwrap();
    let stopped = || Reason::Stopped("shutdown was requested".into());
    let expected =
        [vec![Err(WriteError::Unknown(stopped())); 4], vec![Err(WriteError::NotApplied(stopped())); 2]];
    assert_eq!(pollster::block_on(writes), expected.concat());
}

#[test]
fn a_dropped_call_does_not_delay_the_stop() {
    let mut group = Group::loopback(3).unwrap();
    (group.timeouts.leader_timeout_ms, group.timeouts.request_timeout_ms) = (600_000, 600_000);
    let mut nodes = start::<Visits>(&group);
    nodes[1].write("home".into()).wait().unwrap();
    let follower = nodes.pop().unwrap();
    drop(nodes);
    drop(begin_writes(&follower, "home", 4));
    follower.stop().wait().unwrap();
}

#[test]
fn rolling_restart_under_load_leaves_no_write_in_doubt() {
    let mut testbed = TestGroup::new(3, Durability::Disk);
    (testbed.group.timeouts.leader_timeout_ms, testbed.group.timeouts.request_timeout_ms) = (2000, 60_000);
    let nodes = [0, 1, 2].map(|id| RwLock::new(testbed.app(id).bootstrap(true).start().unwrap()));
    let node = |id: usize| nodes[id].read().unwrap().clone();
    let client = Client::<Visits>::connect(&testbed.group).unwrap();
    let (is_over, applied, failures) = (AtomicBool::new(false), AtomicU64::new(0), Mutex::new(Vec::new()));
    let repeat = |burst: &dyn Fn() -> Vec<Write>, may_be_refused: bool| {
        while !is_over.load(Relaxed) {
            for result in pollster::block_on(join_all(burst())) {
                match result {
                    Ok(_) => _ = applied.fetch_add(1, Relaxed),
                    Err(WriteError::NotApplied(Reason::Stopped(_))) if may_be_refused => {
                        std::thread::yield_now()
                    }
                    Err(error) => failures.lock().unwrap().push(error),
                }
            }
        }
    };
    let burst = |write: &dyn Fn(String) -> Write| Vec::from_iter((0..16).map(|_| write("home".into())));
    let ordered_burst = |writer: electrode_replica::Writer<_, _>| burst(&|page| writer.write(page));
    std::thread::scope(|scope| {
        let (repeat, burst, ordered_burst, node) = (&repeat, &burst, &ordered_burst, &node);
        for id in 0..3 {
            scope.spawn(move || repeat(&|| burst(&|page| node(id).write(page)), true));
            scope.spawn(move || repeat(&|| ordered_burst(node(id).writer()), true));
        }
        scope.spawn(|| repeat(&|| burst(&|page| client.write(page)), false));
        scope.spawn(|| repeat(&|| ordered_burst(client.writer()), false));
        let restarts = scope.spawn(|| {
            for id in [0, 1, 2, 0] {
                let before = applied.load(Relaxed);
                eventually(|| (applied.load(Relaxed) > before + 200).then_some(()).ok_or("no load"));
                node(id).admin().prepare_stop(|_| true).unwrap();
                node(id).stop().wait().unwrap();
                let restarted = testbed.app(id as u8).start().unwrap();
                wait_until(&restarted, "it has rejoined", |status| status.quorum);
                *nodes[id].write().unwrap() = restarted;
            }
        });
        let result = restarts.join();
        is_over.store(true, Relaxed);
        result.unwrap();
    });
    assert_eq!(*failures.lock().unwrap(), []);
    assert_eq!(client.read("home".into()).wait(), Ok(applied.load(Relaxed)));
}
