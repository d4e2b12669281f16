//! Tests of the follower's slow path (U8): gaps, a full log and batches larger than a slot. No op may be
//! lost, reordered, or acknowledged before it is logged.

use std::time::{Duration, Instant};

use crate::common::group::{Entry, Recorder, group, kernel_count, open_with_gate_lease, pair, round};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare, payload_of};
use electrode::config::{Backend, TcMechanism, UdpSend};
use electrode::fabric::Family;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Round, Verdict};

fn await_verdict(endpoint: &Endpoint, verdict: Verdict, count: u64) {
    wait_until(verdict.name(), || endpoint.stats().unwrap().kernel(verdict) >= count);
}

fn assert_log(seen: &Recorder, ops: u64) {
    let expected: Vec<Entry> =
        (1..=ops).map(|op| Entry { first: op, last: op, payload: payload_of(op) }).collect();
    assert_eq!(seen.log, expected);
}

#[test]
fn gap_is_reported_and_filled() {
    require!(root);
    for backend in [Backend::Ebpf, Backend::Udp(UdpSend::Mmsg)] {
        let (_fabric, leader, mut follower) = pair(&|c| c.backend = backend);
        let (to, mut seen) = (follower.local_addr(), Recorder::default());
        leader.prepare_ops(to, [1, 2]);
        seen.poll_until(&mut follower, "two ops", |s| s.log.len() == 2);
        assert_eq!(leader.acks_up_to(2).last(), Some(&2));
        // Ops after a gap, in reverse order.
        leader.prepare_ops(to, [6, 5, 4]);
        seen.poll_until(&mut follower, "a gap", |s| !s.gaps.is_empty());
        seen.poll(&mut follower);
        assert_eq!(seen.gaps.last(), Some(&(2, 3)));
        assert_eq!(leader.acks_so_far(), [0u64; 0], "nothing is acknowledged over a gap");
        assert_eq!(seen.log.len(), 2);
        // Once the missing op arrives, the buffered ops are logged too.
        leader.prepare_ops(to, [3]);
        seen.poll_until(&mut follower, "all ops", |s| s.log.len() == 6);
        assert_eq!(leader.acks_up_to(6).last(), Some(&6));
        assert_log(&seen, 6);
        // The kernel appends again, without a poll.
        leader.prepare_ops(to, [7]);
        if backend != Backend::Ebpf {
            seen.poll_until(&mut follower, "the next", |s| s.log.len() == 7);
        }
        assert_eq!(leader.acks_up_to(7).last(), Some(&7));
        seen.poll(&mut follower);
        assert_log(&seen, 7);
        if backend == Backend::Ebpf {
            let stats = follower.stats().unwrap();
            assert_eq!((stats.logged_by_kernel, stats.logged_by_user), (4, 3), "{stats:?}");
        }
    }
}

/// Drops a third of the packets, duplicates some and shuffles the rest. The leader retransmits unacknowledged ops.
#[test]
fn loss_duplication_and_reordering_lose_nothing() {
    require!(root);
    const OPS: u64 = 400;
    for seed in 1..=8 {
        let (_fabric, leader, mut follower) = pair(&|c| c.log_slots = 32);
        let (to, mut seen, mut random) =
            (follower.local_addr(), Recorder::default(), fastrand::Rng::with_seed(seed));
        let started = Instant::now();
        let mut acked = 0;
        while acked < OPS {
            assert!(started.elapsed() < DEADLINE, "seed {seed}: {acked} acked, {} logged", seen.log.len());
            let mut packets: Vec<u64> = (acked + 1..=(acked + 24).min(OPS))
                .flat_map(|op| vec![op; [0, 1, 1, 1, 2, 0][random.usize(..6)]])
                .collect();
            random.shuffle(&mut packets);
            for op in packets {
                leader.prepare_ops(to, [op]);
                if random.u8(..8) == 0 {
                    seen.poll(&mut follower);
                }
            }
            if random.u8(..3) == 0 {
                seen.poll(&mut follower);
            }
            let acked_before = acked;
            while let Some(ack) = leader.next_ack(Duration::from_millis(1)) {
                acked = acked.max(ack.last().0);
            }
            if acked == acked_before {
                seen.poll(&mut follower);
            }
        }
        let tail = follower.gate().freeze(&mut |event| seen.record(&event)).unwrap();
        assert!(tail.0 >= acked, "seed {seed}: {acked} acked, {tail} held");
        assert_eq!(tail.0, OPS);
        assert_log(&seen, OPS);
        let stats = follower.stats().unwrap();
        assert!(stats.logged_by_kernel > 0 && stats.logged_by_user > 0, "seed {seed}: {stats:?}");
        assert!(stats.kernel(Verdict::PassGap) > 0, "seed {seed}: {stats:?}");
    }
}

#[test]
fn full_log_overflows_to_user_space() {
    require!(root);
    const SLOTS: u64 = 16;
    let (_fabric, leader, mut follower) = pair(&|c| c.log_slots = SLOTS as u32);
    let (to, mut seen) = (follower.local_addr(), Recorder::default());
    for iteration in 0..5 {
        let base = iteration * 50;
        leader.prepare_ops(to, base + 1..=base + 50);
        // Without a poll, the acks stop at the first op that finds no slot.
        await_verdict(&follower, Verdict::PassLogFull, iteration + 1);
        assert_eq!(leader.acks_so_far(), (base + 1..=base + SLOTS).collect::<Vec<_>>());
        seen.poll_until(&mut follower, "all ops", |s| s.log.len() as u64 == base + 50);
        assert_eq!(leader.acks_up_to(base + 50).last(), Some(&(base + 50)));
        assert_log(&seen, base + 50);
    }
    let stats = follower.stats().unwrap();
    assert_eq!((stats.logged_by_kernel, stats.logged_by_user), (5 * SLOTS, 5 * (50 - SLOTS)), "{stats:?}");
}

#[test]
fn oversized_batch_is_logged_by_user_space() {
    require!(root);
    let (_fabric, leader, mut follower) = pair(&|c| c.payload_bytes_max = Some(64));
    let (to, mut seen) = (follower.local_addr(), Recorder::default());
    let sizes = [64, 65, 1, 1392, 1392, 64, 63];
    for (op, size) in (1..).zip(sizes) {
        leader.prepare(to, &Prepare { payload: vec![op as u8; size], ..Prepare::op(op) });
        seen.poll_until(&mut follower, "the batch", |s| s.log.len() as u64 == op);
        assert_eq!(leader.acks_up_to(op), [op]);
        assert_eq!(seen.log.last().unwrap().payload, vec![op as u8; size]);
    }
    let stats = follower.stats().unwrap();
    assert_eq!(stats.kernel(Verdict::PassTooLarge), 3, "{stats:?}");
    assert_eq!((stats.logged_by_kernel, stats.logged_by_user), (4, 3), "{stats:?}");
}

/// The ack of a duplicate carries that duplicate's op number, whether the kernel or user space logged the op (F8).
#[test]
fn duplicates_are_acknowledged_again() {
    require!(root);
    let (_fabric, leader, mut follower) = pair(&|c| c.log_slots = 4);
    let (to, mut seen) = (follower.local_addr(), Recorder::default());
    leader.prepare_ops(to, 1..=4);
    assert_eq!(leader.acks_up_to(4), [1, 2, 3, 4]);
    leader.prepare_ops(to, [3, 1]);
    assert_eq!(leader.acks_so_far(), [3, 1], "in the log");
    seen.poll(&mut follower);
    leader.prepare_ops(to, [2]);
    assert_eq!(leader.acks_so_far(), [2], "drained and released");
    // These ops overflow the kernel log, so user space logs the last ones.
    leader.prepare_ops(to, 5..=10);
    await_verdict(&follower, Verdict::PassLogFull, 1);
    seen.poll_until(&mut follower, "the overflow", |s| s.log.len() == 10);
    leader.acks_up_to(10);
    leader.acks_so_far();
    let repeated = follower.stats().unwrap().kernel(Verdict::TxAckRepeated);
    leader.prepare_ops(to, [10, 7]);
    assert_eq!(leader.acks_so_far(), [10, 7], "logged by user space");
    assert_eq!(follower.stats().unwrap().kernel(Verdict::TxAckRepeated), repeated + 2);
    // Batches are never split (L6), so a partial overlap cannot be a retransmission.
    leader.prepare(to, &Prepare { first: 10, last: 11, ..Prepare::op(10) });
    await_verdict(&follower, Verdict::PassOverlap, 1);
    seen.poll(&mut follower);
    assert_eq!(leader.acks_so_far(), [0u64; 0]);
    // `dropped_early` counts the out-of-order Prepares that user space discarded.
    assert_eq!((follower.last_op().0, follower.stats().unwrap().dropped_early), (10, 1));
    assert_log(&seen, 10);
}

/// Clsact filters can outlive their process, so they stop acknowledging unless the process renews a deadline,
/// the gate lease, by polling (F2).
#[test]
fn gate_lease_expires_without_polling() {
    require!(root);
    for (tc, leased) in [(TcMechanism::Clsact, true), (TcMechanism::Tcx, false)] {
        let fabric = fabric(2, Family::V4);
        let mut follower = open_with_gate_lease(&fabric, 2, 1, &|c| (c.backend, c.tc) = (Backend::Ebpf, tc));
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
        let (leader, to, mut seen) = (MockPeer::new(&fabric, 0), follower.local_addr(), Recorder::default());
        leader.prepare_ops(to, [1]);
        seen.poll_until(&mut follower, "the first op", |s| s.log.len() == 1);
        assert_eq!(leader.acks_up_to(1), [1]);
        let kernel_acks =
            |f: &Endpoint| kernel_count(f, Verdict::TxAck) + kernel_count(f, Verdict::TxAckRepeated);
        let (acks_before, passed_before) =
            (kernel_acks(&follower), kernel_count(&follower, Verdict::PassLease));
        std::thread::sleep(Duration::from_millis(700));
        leader.prepare_ops(to, [1, 2, 3]);
        if !leased {
            assert_eq!(leader.acks_up_to(3), [1, 2, 3], "links detach on exit and need no lease");
            continue;
        }
        wait_until("the Prepares are passed on", || {
            kernel_count(&follower, Verdict::PassLease) == passed_before + 3
        });
        assert_eq!(leader.acks_so_far(), [0u64; 0], "neither new ops nor duplicates are acknowledged");
        // The Prepares that arrived meanwhile are waiting in the socket.
        seen.poll_until(&mut follower, "the queued ops", |s| s.log.len() == 3);
        assert_eq!(leader.acks_up_to(3).last(), Some(&3));
        // A poll renews the lease. It can expire again before a Prepare arrives, so repeat the Prepare as a leader would.
        wait_until("the program acknowledges again", || {
            seen.poll(&mut follower);
            leader.prepare_ops(to, [4]);
            kernel_acks(&follower) > acks_before
        });
        assert_eq!(leader.acks_up_to(4).last(), Some(&4));
        seen.poll(&mut follower);
        assert_log(&seen, 4);
        assert_eq!(follower.stats().unwrap().kernel(Verdict::TxAck), 2);
    }
}

/// One follower does not poll. The quorum does not wait for it, and it catches up afterwards.
#[test]
fn starved_follower_catches_up() {
    require!(root);
    const N: usize = 3;
    const OPS: u64 = 3000;
    let fabric = fabric(N, Family::V4);
    let mut endpoints = group(&fabric, N, |c| (c.backend, c.log_slots) = (Backend::Ebpf, 64));
    let [leader, busy, starved] = &mut endpoints[..] else { unreachable!() };
    let mut seen: [Recorder; N] = Default::default();
    let payload = |op: u64| vec![op as u8; 700];
    let mut sent = 0;
    let started = Instant::now();
    while seen[0].quorums.len() < OPS as usize {
        assert!(started.elapsed() < DEADLINE, "{} rounds: {:?}", seen[0].quorums.len(), starved.stats());
        while sent < OPS && leader.rounds_in_flight() < 32 {
            sent += 1;
            leader.elec_broadcast(&round(N, sent, 0, 1), &payload(sent)).unwrap();
        }
        seen[0].poll(leader);
        seen[1].poll(busy);
    }
    // The starved follower has 64 ops in its kernel log and some more in its socket buffer. The rest must be retransmitted.
    let stuck = leader.acked(ReplicaId(2));
    assert!(stuck.0 < OPS, "the follower was not starved");
    while leader.acked(ReplicaId(2)).0 < OPS {
        assert!(
            started.elapsed() < DEADLINE,
            "stuck at {}: {:?}",
            leader.acked(ReplicaId(2)),
            starved.stats()
        );
        seen[2].poll(starved);
        let next = leader.acked(ReplicaId(2)).0 + 1;
        for op in next..(next + 8).min(OPS + 1) {
            let retry = Round { targets: ReplicaSet::EMPTY.with(ReplicaId(2)), ..round(N, op, 0, 1) };
            leader.resend(&retry, retry.targets, &payload(op)).unwrap();
        }
        seen[0].poll(leader);
    }
    for (endpoint, seen) in [busy, starved].into_iter().zip(&mut seen[1..]) {
        seen.poll_until(endpoint, "the whole log", |s| s.log.len() == OPS as usize);
        assert!((1..).zip(&seen.log).all(|(op, e)| (e.first, &e.payload) == (op, &payload(op))));
    }
    assert_eq!(seen[0].quorums, (1..=OPS).collect::<Vec<_>>());
}
