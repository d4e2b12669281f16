//! `AsyncEndpoint`: a task is woken for what comes, sleeps when nothing does, and may stop waiting at any time.

use std::future::Future;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use electrode::config::EndpointConfig;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{AsyncEndpoint, Endpoint, Event, Patience, Round};
use tokio::time::timeout;

/// Far beyond what any step takes.
const DEADLINE: Duration = Duration::from_secs(30);
/// How long a sleeper is watched: one that does not sleep is back at once.
const WATCHED: Duration = Duration::from_millis(100);

/// Runs a test as a task that may move between threads. One that spins without end fails, and holds nobody up.
fn run(test: impl Future<Output = ()> + Send + 'static) {
    let (done, outcome) = std::sync::mpsc::channel();
    // Spinning tasks would keep the runtime's own clock from going on.
    std::thread::spawn(move || {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let _ = done.send(runtime.block_on(runtime.spawn(test)));
    });
    if let Err(panic) = outcome.recv_timeout(DEADLINE).expect("still at it after half a minute") {
        std::panic::resume_unwind(panic.into_panic());
    }
}

/// `n` members on loopback, on ports that were free a moment ago.
fn open(n: usize) -> Vec<Endpoint> {
    let sockets: Vec<_> = (0..n).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    let members: Vec<SocketAddr> = sockets.iter().map(|s| s.local_addr().unwrap()).collect();
    drop(sockets);
    let open = |i| Endpoint::open(EndpointConfig::new(members.clone(), ReplicaId(i as u8))).unwrap();
    (0..n).map(open).collect()
}

fn messages(endpoint: &mut Endpoint) -> usize {
    let mut messages = 0;
    let count = &mut |event: Event<'_>| messages += usize::from(matches!(event, Event::Message { .. }));
    endpoint.elec_poll_message(64, count).unwrap();
    messages
}

#[test]
fn members_that_only_wait_and_poll_replicate_a_log() {
    const OPS: u64 = 200;
    run(async {
        let mut endpoints = open(3);
        let mut followers = vec![];
        for mut endpoint in endpoints.drain(1..) {
            endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
            let mut follower = AsyncEndpoint::new(endpoint).unwrap();
            followers.push(tokio::spawn(async move {
                while follower.held() < OpNumber(OPS) {
                    follower.wait(Patience::Eager).await.unwrap();
                    follower.elec_poll_message(64, &mut |_| ()).unwrap();
                }
            }));
        }
        let mut leader = AsyncEndpoint::new(endpoints.remove(0)).unwrap();
        leader.gate().lead(View(0), OpNumber(0)).unwrap();
        for op in (1..=OPS).map(OpNumber) {
            let round = Round::majority(3, ReplicaId(0), op..=op, OpNumber(op.0 - 1));
            leader.elec_broadcast(&round, b"op").unwrap();
            while leader.rounds_in_flight() > 0 {
                leader.wait(Patience::Eager).await.unwrap();
                leader.elec_poll_message(64, &mut |_| ()).unwrap();
            }
        }
        for follower in followers {
            follower.await.unwrap();
        }
    });
}

#[test]
fn a_wait_ends_exactly_as_long_as_something_is_there() {
    run(async {
        let mut endpoints = open(2);
        let mut sleeper = AsyncEndpoint::new(endpoints.remove(0)).unwrap();
        let mut sender = endpoints.remove(0);
        for _ in 0..3 {
            assert!(timeout(WATCHED, sleeper.wait(Patience::Eager)).await.is_err(), "woken for nothing");
            sender.send_to_member(ReplicaId(0), b"hello").unwrap();
            sender.flush().unwrap();
            for _ in 0..2 {
                sleeper.wait(Patience::Eager).await.unwrap();
            }
            assert_eq!(messages(&mut sleeper), 1);
        }
        assert_eq!(messages(&mut sleeper.into_inner()), 0);
    });
}

#[cfg(all(feature = "fabric", feature = "ebpf"))]
mod kernel {
    use std::sync::Arc;

    use crate::common::actor::Actor;
    use crate::common::{group, hosts, privileged};
    use electrode::abi::Verdict;
    use electrode::config::Backend;
    use electrode::fabric::Family;

    use super::*;

    /// What the kernel logs brings no datagram: only an armed doorbell tells of it.
    #[test]
    fn the_kernel_wakes_a_task_that_waits_and_no_other() {
        if !privileged("the_kernel_wakes_a_task_that_waits_and_no_other") {
            return;
        }
        run(async {
            let fabric = hosts::fabric(2, Family::V4);
            let leader = Arc::new(Actor::new(&fabric, 0));
            let mut endpoint = group::open(&fabric, 2, 1, &|c| c.backend = Backend::Ebpf);
            endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
            let to = endpoint.local_addr();
            let mut follower = AsyncEndpoint::new(endpoint).unwrap();
            let rang = |follower: &Endpoint| follower.stats().unwrap().kernel(Verdict::Rang);
            for op in (1..=9).step_by(2) {
                let before = rang(&follower);
                // Lies down, and gets up again for another reason.
                assert!(timeout(WATCHED, follower.wait(Patience::Eager)).await.is_err(), "woken for nothing");
                leader.prepare_ops(to, [op]);
                assert_eq!(leader.acks_up_to(op).last(), Some(&op));
                assert_eq!(rang(&follower), before, "rang for nobody");
                follower.wait(Patience::Eager).await.unwrap();
                follower.elec_poll_message(64, &mut |_| ()).unwrap();
                assert_eq!(follower.held(), OpNumber(op));

                let sends = Arc::clone(&leader);
                let later = std::thread::spawn(move || {
                    std::thread::sleep(WATCHED);
                    sends.prepare_ops(to, [op + 1]);
                });
                follower.wait(Patience::Eager).await.unwrap();
                later.join().unwrap();
                assert_eq!(leader.acks_up_to(op + 1).last(), Some(&(op + 1)));
                assert_eq!(rang(&follower), before + 1);
                follower.elec_poll_message(64, &mut |_| ()).unwrap();
                assert_eq!(follower.held(), OpNumber(op + 1));
            }
            assert_eq!(follower.stats().unwrap().socket.received, 0);
        });
    }
}
