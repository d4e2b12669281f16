//! Tests of wake-ups and cancellation in `AsyncEndpoint`.

use std::future::Future;
use std::time::Duration;

use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{AsyncEndpoint, Endpoint, Event, Round, WakePolicy};
use tokio::time::timeout;

use crate::loopback_group;

const DEADLINE: Duration = Duration::from_secs(30);
/// How long a wait must last to count as sleeping.
const IDLE_TIME: Duration = Duration::from_millis(100);

/// Runs a test on a multi-threaded runtime, and fails it after [`DEADLINE`].
fn run(test: impl Future<Output = ()> + Send + 'static) {
    let (done, outcome) = std::sync::mpsc::channel();
    // The deadline is enforced outside the runtime, because a spinning task would stall its timers.
    std::thread::spawn(move || {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let _ = done.send(runtime.block_on(runtime.spawn(test)));
    });
    if let Err(panic) = outcome.recv_timeout(DEADLINE).expect("the test timed out") {
        std::panic::resume_unwind(panic.into_panic());
    }
}

fn messages(endpoint: &mut Endpoint) -> usize {
    let mut messages = 0;
    let count = &mut |event: Event<'_>| messages += usize::from(matches!(event, Event::Message { .. }));
    endpoint.elec_poll_message(64, count).unwrap();
    messages
}

#[test]
fn async_members_replicate_a_log() {
    const OPS: u64 = 200;
    run(async {
        let [leader, others @ ..] = loopback_group::<3>(|_| ());
        let mut followers = vec![];
        for mut endpoint in others {
            endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
            let mut follower = AsyncEndpoint::new(endpoint).unwrap();
            followers.push(tokio::spawn(async move {
                while follower.last_op() < OpNumber(OPS) {
                    follower.wait(WakePolicy::Eager).await.unwrap();
                    follower.elec_poll_message(64, &mut |_| ()).unwrap();
                }
            }));
        }
        let mut leader = AsyncEndpoint::new(leader).unwrap();
        leader.gate().lead(View(0), OpNumber(0)).unwrap();
        for op in (1..=OPS).map(OpNumber) {
            let round = Round::majority(3, ReplicaId(0), op..=op, OpNumber(op.0 - 1));
            leader.elec_broadcast(&round, b"op").unwrap();
            while leader.rounds_in_flight() > 0 {
                leader.wait(WakePolicy::Eager).await.unwrap();
                leader.elec_poll_message(64, &mut |_| ()).unwrap();
            }
        }
        for follower in followers {
            follower.await.unwrap();
        }
    });
}

#[test]
fn wait_returns_only_while_events_are_pending() {
    run(async {
        let [sleeper, mut sender] = loopback_group(|_| ());
        let mut sleeper = AsyncEndpoint::new(sleeper).unwrap();
        for _ in 0..3 {
            assert!(timeout(IDLE_TIME, sleeper.wait(WakePolicy::Eager)).await.is_err(), "spurious wake-up");
            sender.send_to_member(ReplicaId(0), b"hello").unwrap();
            sender.flush().unwrap();
            for _ in 0..2 {
                sleeper.wait(WakePolicy::Eager).await.unwrap();
            }
            assert_eq!(messages(&mut sleeper), 1);
        }
        assert_eq!(messages(&mut sleeper.into_inner()), 0);
    });
}

#[cfg(all(feature = "fabric", feature = "ebpf"))]
mod kernel {
    use std::sync::Arc;

    use crate::common::mock_peer::MockPeer;
    use crate::common::{group, hosts};
    use electrode::Verdict;
    use electrode::config::Backend;
    use electrode::fabric::Family;

    use super::*;

    /// A Prepare that the kernel logs never reaches the socket, so the kernel program must wake the task (ring the doorbell).
    #[test]
    fn doorbell_rings_only_for_waiting_task() {
        electrode_testkit::require_root!();
        run(async {
            let fabric = hosts::fabric(2, Family::V4);
            let leader = Arc::new(MockPeer::new(&fabric, 0));
            let mut endpoint = group::open(&fabric, 2, 1, &|c| c.backend = Backend::Ebpf);
            endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
            let to = endpoint.local_addr();
            let mut follower = AsyncEndpoint::new(endpoint).unwrap();
            let doorbell_rings = |follower: &Endpoint| follower.stats().unwrap().kernel(Verdict::Rang);
            for op in (1..=9).step_by(2) {
                let before = doorbell_rings(&follower);
                // A cancelled wait must disarm the doorbell.
                assert!(
                    timeout(IDLE_TIME, follower.wait(WakePolicy::Eager)).await.is_err(),
                    "spurious wake-up"
                );
                leader.prepare_ops(to, [op]);
                assert_eq!(leader.acks_up_to(op).last(), Some(&op));
                assert_eq!(doorbell_rings(&follower), before, "the doorbell stayed armed");
                follower.wait(WakePolicy::Eager).await.unwrap();
                follower.elec_poll_message(64, &mut |_| ()).unwrap();
                assert_eq!(follower.last_op(), OpNumber(op));

                let sender = Arc::clone(&leader);
                let delayed_send = std::thread::spawn(move || {
                    std::thread::sleep(IDLE_TIME);
                    sender.prepare_ops(to, [op + 1]);
                });
                follower.wait(WakePolicy::Eager).await.unwrap();
                delayed_send.join().unwrap();
                assert_eq!(leader.acks_up_to(op + 1).last(), Some(&(op + 1)));
                assert_eq!(doorbell_rings(&follower), before + 1);
                follower.elec_poll_message(64, &mut |_| ()).unwrap();
                assert_eq!(follower.last_op(), OpNumber(op + 1));
            }
            assert_eq!(follower.stats().unwrap().socket.received, 0);
        });
    }
}
