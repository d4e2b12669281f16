//! Tests that a waiting endpoint is woken by the events that its wake policy selects, and by no others.

use std::time::{Duration, Instant};

use crate::common::group::{Recorder, kernel_count, open, pair, poll_all_until, round};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare};
use electrode::config::{Acks, Backend};
use electrode::endpoint::WakePolicy;
use electrode::fabric::{Fabric, Family};
use electrode::internal::abi::Header;
use electrode::types::{Epoch, OpNumber, ReplicaSet, View};
use electrode::{Endpoint, Verdict};
use zerocopy::IntoBytes;

fn resolved_pair() -> (Fabric, MockPeer, Endpoint) {
    let (fabric, leader, mut follower) = pair(&|_| {});
    // Completes neighbour resolution before the test starts.
    leader.prepare_ops(follower.local_addr(), [1]);
    assert_eq!(leader.acks_up_to(1), [1]);
    Recorder::default().poll(&mut follower);
    (fabric, leader, follower)
}

/// Asserts that `event` wakes the waiting endpoint.
fn assert_woken_by(endpoint: &mut Endpoint, policy: WakePolicy, event: impl FnOnce() + Send) {
    let started = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(30));
            event();
        });
        endpoint.wait(DEADLINE, policy).unwrap();
    });
    assert!(started.elapsed() < DEADLINE / 2, "{policy:?}: not woken");
}

fn commit(leader: &MockPeer, to: std::net::SocketAddr, op: u64) {
    let header: Header = leader.origin.commit(View(0), Epoch(1), OpNumber(op), ReplicaSet::EMPTY);
    leader.socket.send_to(header.as_bytes(), to).unwrap();
}

#[test]
fn eager_follower_wakes_for_op_and_commit() {
    require!(root);
    let (_fabric, leader, mut follower) = resolved_pair();
    let (to, mut seen) = (follower.local_addr(), Recorder::default());
    for op in 2..=5u64 {
        assert_woken_by(&mut follower, WakePolicy::Eager, || leader.prepare_ops(to, [op]));
        seen.poll(&mut follower);
        assert_eq!(seen.log.last().unwrap().first, op);
        assert_woken_by(&mut follower, WakePolicy::Eager, || commit(&leader, to, op));
        seen.poll(&mut follower);
        assert_eq!(seen.commit, op);
    }
    let stats = follower.stats().unwrap();
    // `Rang` counts wake-ups by the program. Each event causes at most one, and none if it happens before the
    // follower starts waiting.
    assert!((1..=8).contains(&stats.kernel(Verdict::Rang)), "{stats:?}");
    assert_eq!(stats.socket.received, 0, "{stats:?}");
}

/// L3, L21: of the leader's sync and two acks, the second completes the quorum, and only an ack that does so wakes the leader.
#[test]
fn unsynced_leader_is_woken_once_by_the_ack_that_completes_the_quorum() {
    require!(root);
    let fabric = fabric(3, Family::V4);
    let mut endpoints = crate::common::group::group(&fabric, 3, |config| config.acks = Acks::ByCaller);
    for (op, is_leader_first) in [(1, false), (2, true)] {
        endpoints[0].broadcast_unsynced(&round(3, op, 0, 1), b"op").unwrap();
        let mut seen = vec![Recorder::default(); 3];
        poll_all_until(&mut endpoints, &mut seen, "batches", |seen| {
            seen[1..].iter().all(|it| !it.log.is_empty())
        });
        let [leader, first, second] = &mut endpoints[..] else { unreachable!() };
        if is_leader_first {
            leader.confirm_sync(OpNumber(op));
        }
        let before = kernel_count(leader, Verdict::PassQuorum);
        for (index, follower) in [first, second].into_iter().enumerate() {
            let counted = |leader: &Endpoint| {
                [Verdict::DropVote, Verdict::DropVoteRepeated, Verdict::PassQuorum]
                    .map(|verdict| kernel_count(leader, verdict))
            };
            let earlier = counted(leader);
            leader.arm(WakePolicy::Eager);
            follower.acknowledge(OpNumber(op)).unwrap();
            follower.flush().unwrap();
            wait_until("the ack is counted", || counted(leader) != earlier);
            let has_quorum = is_leader_first || index == 1;
            assert_eq!(leader.has_quorum(), has_quorum, "op {op}");
            assert_eq!(kernel_count(leader, Verdict::PassQuorum) - before, u64::from(has_quorum), "op {op}");
        }
    }
}

#[test]
fn batching_follower_sleeps_until_batch_is_full() {
    require!(root);
    let (_fabric, leader, mut follower) = resolved_pair();
    let (to, mut seen) = (follower.local_addr(), Recorder::default());
    assert_woken_by(&mut follower, WakePolicy::Batch(10), || leader.prepare_ops(to, 2..=20));
    // The program wakes the follower at most once for all of these ops.
    wait_until("all are logged", || follower.stats().unwrap().kernel(Verdict::TxAck) == 20);
    seen.poll(&mut follower);
    assert_eq!(seen.log.len(), 19);
    let wakeups = follower.stats().unwrap().kernel(Verdict::Rang);
    assert!(wakeups <= 1, "the follower was woken {wakeups} times");
    // Commits and fewer than ten ops do not wake the follower.
    leader.prepare_ops(to, 21..=25);
    let started = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| commit(&leader, to, 25));
        follower.wait(Duration::from_millis(200), WakePolicy::Batch(10)).unwrap();
    });
    assert!(started.elapsed() >= Duration::from_millis(200), "spurious wake-up");
    seen.poll(&mut follower);
    assert_eq!((seen.log.len(), seen.commit), (24, 25));
    assert_eq!(follower.stats().unwrap().kernel(Verdict::Rang), wakeups);
    // A datagram on the socket always wakes the follower. The program passes op 30 to the socket, because it follows a gap.
    assert_woken_by(&mut follower, WakePolicy::Batch(10), || leader.prepare_ops(to, [30]));
    seen.poll_until(&mut follower, "the gap", |s| s.gaps == [(25, 29)]);
    // The op that closes the gap also wakes the follower, but the ops before it do not.
    assert!(follower.arm(WakePolicy::Batch(10)));
    leader.prepare_ops(to, 26..=28);
    wait_until("they are logged", || follower.stats().unwrap().kernel(Verdict::TxAck) == 28);
    assert_eq!(follower.stats().unwrap().kernel(Verdict::Rang), wakeups);
    assert_woken_by(&mut follower, WakePolicy::Batch(10), || leader.prepare_ops(to, [29]));
    seen.poll_until(&mut follower, "the buffered op", |s| s.log.last().unwrap().first == 30);
}

#[test]
fn wait_returns_at_once_if_events_are_pending() {
    require!(root);
    let (_fabric, leader, mut follower) = resolved_pair();
    let to = follower.local_addr();
    leader.prepare_ops(to, [2]);
    assert_eq!(leader.acks_up_to(2), [2]);
    assert!(!follower.arm(WakePolicy::Eager), "an op is there to be polled");
    let started = Instant::now();
    follower.wait(DEADLINE, WakePolicy::Eager).unwrap();
    Recorder::default().poll(&mut follower);
    commit(&leader, to, 2);
    wait_until("the commit is absorbed", || follower.stats().unwrap().kernel(Verdict::DropCommit) == 1);
    follower.wait(DEADLINE, WakePolicy::Eager).unwrap();
    assert!(started.elapsed() < DEADLINE / 2, "a pending event was missed");
    assert_eq!(follower.stats().unwrap().kernel(Verdict::Rang), 0);
}

/// Only the ack that completes the quorum wakes the leader (L3).
#[test]
fn leader_wakes_for_quorum_ack() {
    require!(root);
    const N: usize = 5;
    let fabric = fabric(N, Family::V4);
    let mut leader = open(&fabric, N, 0, &|c| c.backend = Backend::Ebpf);
    let epoch = leader.gate().lead(View(0), OpNumber(0)).unwrap();
    let followers: Vec<_> = (1..N).map(|i| MockPeer::new(&fabric, i)).collect();
    let to = leader.local_addr();
    let mut seen = Recorder::default();
    for op in 1..=5 {
        leader.elec_broadcast(&round(N, op, 0, 3), b"x").unwrap();
        leader.flush().unwrap();
        let ack = |i: usize| followers[i].ack(to, &Prepare { leader_epoch: epoch.0, ..Prepare::op(op) }, op);
        (0..2).for_each(ack);
        // `DropVote` counts the acks before a quorum is complete.
        wait_until("two acks", || leader.stats().unwrap().kernel(Verdict::DropVote) == 2 * op);
        let started = Instant::now();
        leader.wait(Duration::from_millis(50), WakePolicy::Eager).unwrap();
        assert!(started.elapsed() >= Duration::from_millis(50), "woken before the quorum");
        assert_woken_by(&mut leader, WakePolicy::Eager, || ack(2));
        seen.poll(&mut leader);
        assert_eq!(seen.quorums.last(), Some(&op));
        ack(3);
    }
    let stats = leader.stats().unwrap();
    // Both verdicts count acks that completed a quorum, with and without waking the leader.
    let (woken, quiet) = (stats.kernel(Verdict::PassQuorum), stats.kernel(Verdict::DropQuorumQuiet));
    assert!(woken > 0 && woken + quiet == 5, "{stats:?}");
    assert_eq!(stats.socket.received, woken, "no other ack reaches the process: {stats:?}");
    // If the leader is not waiting, the program counts and drops the ack. The leader finds the quorum at its next poll (L4).
    leader.elec_broadcast(&round(N, 6, 0, 3), b"x").unwrap();
    leader.flush().unwrap();
    followers.iter().for_each(|f| f.ack(to, &Prepare { leader_epoch: epoch.0, ..Prepare::op(6) }, 6));
    wait_until("the quorum", || leader.stats().unwrap().kernel(Verdict::DropQuorumQuiet) == quiet + 1);
    seen.poll(&mut leader);
    assert_eq!(seen.quorums.last(), Some(&6));
    assert_eq!(leader.stats().unwrap().socket.received, woken);
}
