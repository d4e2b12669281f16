//! Tests of `Acks::ByCaller` (mode `disk`). The kernel only logs, and the caller acknowledges durable ops. A
//! duplicate of a durable op is acknowledged again (F8).

use std::time::{Duration, Instant};

use crate::common::attacker::keys;
use crate::common::group::{Recorder, group, pair, round};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare, payload_of};
use electrode::auth::Keys;
use electrode::config::{Acks, Backend, UdpSend};
use electrode::endpoint::WakePolicy;
use electrode::fabric::{Fabric, Family};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Error, Verdict};

const BACKENDS: [Backend; 2] = [Backend::Ebpf, Backend::Udp(UdpSend::Mmsg)];

fn pair_with(backend: Backend, keys: Option<&Keys>) -> (Fabric, MockPeer, Endpoint) {
    let (fabric, leader, follower) =
        pair(&|c| (c.backend, c.acks, c.keys) = (backend, Acks::ByCaller, keys.cloned()));
    let leader = if let Some(keys) = keys { leader.with_keys(keys) } else { leader };
    (fabric, leader, follower)
}

fn acknowledge(follower: &mut Endpoint, op: u64) {
    follower.acknowledge(OpNumber(op)).unwrap();
    follower.flush().unwrap();
}

/// Returns a pair whose follower has logged and acknowledged three ops.
fn pair_with_three_durable(backend: Backend) -> (Fabric, MockPeer, Endpoint, Recorder) {
    let (fabric, leader, mut follower) = pair_with(backend, None);
    let mut seen = Recorder::default();
    leader.prepare_ops(follower.local_addr(), 1..=3);
    seen.poll_until(&mut follower, "the log", |s| s.log.len() == 3);
    acknowledge(&mut follower, 3);
    assert_eq!(leader.acks_up_to(3), [3]);
    (fabric, leader, follower, seen)
}

/// Polls the follower, and returns the ops that it has acknowledged.
fn acks_of(leader: &MockPeer, follower: &mut Endpoint, seen: &mut Recorder) -> Vec<u64> {
    let mut acks = leader.acks_so_far();
    seen.poll(follower);
    acks.extend(leader.acks_so_far());
    acks
}

#[test]
fn acks_come_from_the_caller_alone() {
    require!(root);
    for (backend, keys) in
        BACKENDS.into_iter().flat_map(|backend| [(backend, None), (backend, Some(keys(2)))])
    {
        let (_fabric, leader, mut follower) = pair_with(backend, keys.as_ref());
        let (to, mut seen) = (follower.local_addr(), Recorder::default());
        leader.prepare_ops(to, 1..=5);
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [0u64; 0], "{backend:?}: nothing is durable");
        seen.poll_until(&mut follower, "the log", |s| s.log.len() == 5);
        acknowledge(&mut follower, 3);
        assert_eq!(leader.acks_so_far(), [3], "{backend:?}");
        // The leader retransmits, as if the ack were lost. Ops 4 and 5 are not durable yet.
        leader.prepare_ops(to, [2]);
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [2], "{backend:?}");
        leader.prepare_ops(to, [3]);
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [3], "{backend:?}");
        leader.prepare_ops(to, [5, 4]);
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [0u64; 0], "{backend:?}");
        acknowledge(&mut follower, 5);
        assert_eq!(leader.acks_so_far(), [5], "{backend:?}");
        leader.prepare_ops(to, [4]);
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [4], "{backend:?}");
        if backend == Backend::Ebpf {
            let stats = follower.stats().unwrap();
            // `DropLogged` counts the Prepares that the program logged without sending an ack.
            assert_eq!(
                (stats.kernel(Verdict::DropLogged), stats.kernel(Verdict::TxAck)),
                (5, 0),
                "{stats:?}"
            );
            assert_eq!(stats.kernel(Verdict::DropNotDurable), 2, "{stats:?}");
            assert_eq!(stats.kernel(Verdict::TxAckRepeated), 3, "{stats:?}");
        }
        // The ack is clamped to the log's tail.
        acknowledge(&mut follower, 99);
        assert_eq!(leader.acks_so_far(), [5], "{backend:?}");
    }
}

#[test]
fn acks_switch_while_following() {
    require!(root);
    for backend in BACKENDS {
        let (_fabric, leader, mut follower, mut seen) = pair_with_three_durable(backend);
        let to = follower.local_addr();
        leader.prepare_ops(to, [4]);
        seen.poll_until(&mut follower, "the log", |s| s.log.len() == 4);
        follower.set_acks(Acks::OnReceipt, &mut |_| ()).unwrap();
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [4], "{backend:?}: the pending op");

        // Only the kernel can acknowledge this op before the switch, which must then deliver it.
        leader.prepare_ops(to, [5]);
        let expected = if backend == Backend::Ebpf { leader.acks_up_to(5)[0] } else { 4 };
        follower.set_acks(Acks::ByCaller, &mut |_| ()).unwrap();
        assert_eq!(follower.last_op(), OpNumber(expected), "{backend:?}");
        leader.prepare_ops(to, [6, 6]);
        wait_until("the last op", || {
            follower.elec_poll_message(16, &mut |_| ()).unwrap();
            follower.last_op() == OpNumber(6)
        });
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [0u64; 0], "{backend:?}");
        acknowledge(&mut follower, 6);
        assert_eq!(leader.acks_up_to(6), [6], "{backend:?}");
    }
}

/// To close a gap, user space pauses the eBPF program, appends to the log and resumes the program. The kernel
/// must still know afterwards which ops are durable.
#[test]
fn durable_op_survives_slow_path_append() {
    require!(root);
    for backend in BACKENDS {
        let (_fabric, leader, mut follower, mut seen) = pair_with_three_durable(backend);
        let to = follower.local_addr();
        leader.prepare_ops(to, [5]);
        seen.poll_until(&mut follower, "the gap", |s| s.gaps == [(3, 4)]);
        leader.prepare_ops(to, [4]);
        seen.poll_until(&mut follower, "the gap closed", |s| s.log.len() == 5);
        // `taken_over` counts how often user space paused the program to append (U8).
        assert_eq!(follower.stats().unwrap().taken_over, u64::from(backend == Backend::Ebpf));
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [0u64; 0], "{backend:?}");
        leader.prepare_ops(to, [5]);
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [0u64; 0], "{backend:?}");
        for op in [3, 1] {
            leader.prepare_ops(to, [op]);
            assert_eq!(acks_of(&leader, &mut follower, &mut seen), [op], "{backend:?}");
        }
        acknowledge(&mut follower, 5);
        assert_eq!(leader.acks_so_far(), [5]);
        assert!(seen.log.iter().zip(1..).all(|(e, op)| (e.first, &e.payload) == (op, &payload_of(op))));
    }
}

#[test]
fn reopening_resets_durable_op() {
    require!(root);
    for backend in BACKENDS {
        let (_fabric, leader, mut follower, mut seen) = pair_with_three_durable(backend);
        let to = follower.local_addr();
        let tail = follower.gate().freeze(&mut |event| seen.record(&event)).unwrap();
        assert!(matches!(follower.acknowledge(tail), Err(Error::Role { .. })), "{backend:?}");
        follower.gate().follow(View(1), ReplicaId(0), tail).unwrap();
        leader.prepare(to, &Prepare { view: 1, ..Prepare::op(3) });
        assert_eq!(acks_of(&leader, &mut follower, &mut seen), [0u64; 0], "{backend:?}");
    }
}

/// A duplicate of an op that is not durable means that the leader is waiting for an ack from user space, so
/// it must wake the follower (F8).
#[test]
fn duplicate_above_durable_op_wakes_follower() {
    require!(root);
    let (_fabric, leader, mut follower) = pair_with(Backend::Ebpf, None);
    let (to, mut seen) = (follower.local_addr(), Recorder::default());
    leader.prepare_ops(to, 1..=2);
    seen.poll_until(&mut follower, "the log", |s| s.log.len() == 2);
    let started = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(50));
            leader.prepare_ops(to, [2]);
        });
        follower.wait(DEADLINE, WakePolicy::Batch(1000)).unwrap();
    });
    assert!(started.elapsed() < DEADLINE / 2, "the follower was not woken");
    assert_eq!(follower.stats().unwrap().kernel(Verdict::DropNotDurable), 1);
}

/// The broadcast and quorum offloads still apply.
#[test]
fn rounds_complete_with_caller_acks() {
    require!(root);
    const N: usize = 3;
    let fabric = fabric(N, Family::V6);
    fabric.pin_neighbours(0).unwrap();
    let mut endpoints = group(&fabric, N, |c| (c.backend, c.acks) = (Backend::Ebpf, Acks::ByCaller));
    let mut seen: [Recorder; N] = Default::default();
    for op in 1..=20u64 {
        endpoints[0].elec_broadcast(&round(N, op, 0, 2), &payload_of(op)).unwrap();
        if op % 5 != 0 {
            continue;
        }
        endpoints[0].flush().unwrap();
        for (follower, seen) in endpoints[1..].iter_mut().zip(&mut seen[1..]) {
            seen.poll_until(follower, "the ops", |s| s.log.len() as u64 == op);
        }
        seen[0].poll(&mut endpoints[0]);
        assert_eq!(seen[0].quorums.len() as u64, op - 5, "acknowledged before it was durable");
        // Each follower acknowledges five ops with one cumulative ack, as it would after one fsync.
        endpoints[1..].iter_mut().for_each(|follower| acknowledge(follower, op));
        seen[0].poll_until(&mut endpoints[0], "five quorums", |s| s.quorums.len() as u64 == op);
    }
    let stats = endpoints[0].stats().unwrap();
    // `Carrier` counts the broadcasts that the egress program cloned. There was one per op.
    assert_eq!(stats.kernel(Verdict::Carrier), 20, "{stats:?}");
    // These count the acks before a quorum, and those that complete one with and without waking the leader.
    let ack_verdicts = [Verdict::DropVote, Verdict::PassQuorum, Verdict::DropQuorumQuiet];
    assert_eq!(ack_verdicts.map(|v| stats.kernel(v)).iter().sum::<u64>(), 8, "{stats:?}");
    wait_until("no ack came from a kernel", || {
        endpoints[1..].iter().all(|f| f.stats().unwrap().kernel(Verdict::TxAck) == 0)
    });
}
