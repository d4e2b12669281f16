//! Tests of the broadcast offload (L7): every target gets one copy, and failed copies are reported.
//!
//! `Verdict::Carrier` and `carriers_lost` count broadcast templates, the datagrams that the egress program copies.

use std::net::SocketAddr;

use crate::common::broadcaster::{followers_of, payloads, resolve, resolved_leader};
use crate::common::foreign::{ForeignHook, ForeignProgram, clsact_drop, command};
use crate::common::group::{PORT, Recorder, group, kernel_count, members, poll_all, poll_all_until, round};
use crate::common::hosts::fabric;
use electrode::config::{Backend, TcMechanism};
use electrode::fabric::{Fabric, Family};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use electrode::{Endpoint, Round, Verdict};

/// Broadcasts one op. This uses `elec_broadcast` because, unlike `broadcast_message`, it records the peers
/// whose copy was dropped.
fn send_round(leader: &mut Endpoint, n: usize, op: u64, targets: ReplicaSet) -> Round {
    let round = Round { targets, ..round(n, op, 0, 1) };
    leader.elec_broadcast(&round, &op.to_le_bytes()).unwrap();
    leader.flush().unwrap();
    round
}

fn check_every_target_subset(family: Family) {
    const N: usize = 5;
    let fabric = fabric(N, family);
    let (mut leader, receivers) = resolved_leader(&fabric, N);
    let copies_before = kernel_count(&leader, Verdict::CloneSent);
    let (mut templates, mut copies) = (0, 0);
    // The sender's own bit is ignored.
    for mask in 0..1u32 << N {
        leader.broadcast_message(ReplicaSet::from_mask(mask), &mask.to_le_bytes()).unwrap();
        let peers = (mask & !1).count_ones();
        if peers > 1 {
            (templates, copies) = (templates + 1, copies + u64::from(peers));
        }
    }
    leader.flush().unwrap();
    for (receiver, i) in receivers.iter().zip(1..) {
        let wanted: Vec<_> = (0..1u32 << N).filter(|m| m >> i & 1 == 1).map(|m| m.to_le_bytes()).collect();
        assert_eq!(payloads(receiver), wanted, "member {i}");
    }
    assert_eq!(kernel_count(&leader, Verdict::Carrier), templates);
    assert_eq!(kernel_count(&leader, Verdict::CloneSent) - copies_before, copies);
    assert_eq!(leader.stats().unwrap().socket.send_failed, 0);
}

#[test]
fn lost_templates_are_detected() {
    require!(root);
    let fabric = fabric(3, Family::V4);
    fabric.pin_neighbours(0).unwrap();
    let mut endpoints = group(&fabric, 3, |c| (c.backend, c.tc) = (Backend::Ebpf, TcMechanism::Clsact));
    let mut seen = vec![Recorder::default(); 3];
    endpoints[0].elec_broadcast(&round(3, 1, 0, 2), b"1").unwrap();
    poll_all_until(&mut endpoints, &mut seen, "a quorum", |s| s[0].quorums.last() == Some(&1));
    assert_eq!(endpoints[0].stats().unwrap().carriers_lost, 0);
    // Deleting the qdisc detaches both of the leader's programs.
    command(fabric.host(0).netns(), "tc qdisc del dev eth0 clsact");
    for op in 2..=4 {
        endpoints[0].elec_broadcast(&round(3, op, 0, 2), b"x").unwrap();
        endpoints[0].flush().unwrap();
    }
    assert_eq!(endpoints[0].stats().unwrap().carriers_lost, 3);
    for op in 2..=4 {
        let peers = ReplicaSet::all(3).without(ReplicaId(0));
        endpoints[0].resend(&round(3, op, 0, 2), peers, b"x").unwrap();
    }
    // From here on, the leader falls back to unicast.
    endpoints[0].elec_broadcast(&round(3, 5, 0, 2), b"5").unwrap();
    poll_all_until(&mut endpoints, &mut seen, "a quorum", |s| s[0].quorums.last() == Some(&5));
    assert_eq!(endpoints[0].stats().unwrap().carriers_lost, 3);
}

#[test]
fn every_subset_of_targets_over_ipv4_and_ipv6() {
    require!(root);
    check_every_target_subset(Family::V4);
    check_every_target_subset(Family::V6);
}

/// Checks that a dropped copy is counted and reported by `take_missed`.
fn check_dropped_copy_is_reported(
    block: impl Fn(&Fabric, SocketAddr) -> Option<ForeignProgram>,
    unblock: impl Fn(&Fabric),
) {
    const N: usize = 5;
    let fabric = fabric(N, Family::V4);
    let (mut leader, receivers) = resolved_leader(&fabric, N);
    let peers = followers_of(N);

    let victim = SocketAddr::new(fabric.host(2).addr(), PORT);
    let blocker = block(&fabric, victim);
    let round = send_round(&mut leader, N, 1, peers);
    let missed = ReplicaSet::EMPTY.with(ReplicaId(2));
    assert_eq!(leader.take_missed(OpNumber(1)), missed);
    assert_eq!(leader.take_missed(OpNumber(1)), ReplicaSet::EMPTY, "reported only once");
    assert_eq!(
        (kernel_count(&leader, Verdict::CloneFailed), kernel_count(&leader, Verdict::CloneSent)),
        (1, 3)
    );
    send_round(&mut leader, N, 2, peers.without(ReplicaId(2)));
    assert_eq!(leader.take_missed(OpNumber(2)), ReplicaSet::EMPTY);

    drop(blocker);
    unblock(&fabric);
    leader.resend(&round, missed, &1u64.to_le_bytes()).unwrap();
    leader.flush().unwrap();
    for (receiver, i) in receivers.iter().zip(1..) {
        let ops: &[u64] = if i == 2 { &[1] } else { &[1, 2] };
        assert_eq!(payloads(receiver), ops.iter().map(|op| op.to_le_bytes()).collect::<Vec<_>>(), "{i}");
    }
}

#[test]
fn copy_dropped_by_foreign_tcx_program_is_reported() {
    require!(root, tcx);
    let block = |f: &Fabric, victim| {
        Some(ForeignProgram::attach_drop(f.host(0).netns(), ForeignHook::TcxEgress, victim))
    };
    check_dropped_copy_is_reported(block, |_| ());
}

#[test]
fn copy_dropped_by_foreign_clsact_filter_is_reported() {
    require!(root, tcx);
    // This needs tcx. Otherwise Electrode's filter would be on the same clsact hook, and might accept the
    // copy before this filter runs.
    let block = |f: &Fabric, victim| {
        command(f.host(0).netns(), "tc qdisc add dev eth0 clsact");
        clsact_drop(f.host(0).netns(), "egress", victim);
        None
    };
    check_dropped_copy_is_reported(block, |f| {
        drop(command(f.host(0).netns(), "tc filter del dev eth0 egress"))
    });
}

#[test]
fn thirty_two_members() {
    require!(root);
    const N: usize = 32;
    let fabric = fabric(N, Family::V6);
    let mut endpoints = group(&fabric, N, |c| {
        c.backend = Backend::Ebpf;
        (c.log_slots, c.quorum_window) = (16, 16);
    });
    let peers = followers_of(N);
    resolve(&mut endpoints[0], peers);
    let mut seen = vec![Recorder::default(); N];
    poll_all(&mut endpoints, &mut seen);
    for op in 1..=3 {
        endpoints[0].elec_broadcast(&round(N, op, 0, N as u32 - 1), &op.to_le_bytes()).unwrap();
        poll_all_until(&mut endpoints, &mut seen, "a quorum of all 31", |s| s[0].quorums.last() == Some(&op));
    }
    // The exact count varies, because every half second one broadcast is sent by unicast to detect send errors.
    let clones = kernel_count(&endpoints[0], Verdict::CloneSent);
    assert!(clones > 0 && clones.is_multiple_of(31), "{clones}");
    // `DropVote` counts the acks that the kernel consumed before their quorum was complete.
    assert!(kernel_count(&endpoints[0], Verdict::DropVote) > 0, "{:?}", endpoints[0].stats());
    for (follower, seen) in endpoints[1..].iter_mut().zip(&mut seen[1..]) {
        seen.poll(follower);
        assert_eq!(seen.log.iter().map(|e| e.first).collect::<Vec<_>>(), [1, 2, 3]);
        // The program acknowledged each Prepare, or passed it on because user space had not polled in time (`PassLease`, F2).
        assert_eq!(kernel_count(follower, Verdict::TxAck) + kernel_count(follower, Verdict::PassLease), 3);
    }
}

#[test]
fn members_with_different_ports() {
    require!(root);
    const N: usize = 5;
    for family in [Family::V4, Family::V6] {
        let fabric = fabric(N, family);
        // Include adjacent members with equal ports and with different ports.
        let ports = [7000, 7001, 7001, 9, 65535];
        let list: Vec<SocketAddr> =
            members(&fabric, N).iter().zip(ports).map(|(m, port)| SocketAddr::new(m.ip(), port)).collect();
        // Without offload, checksums are complete and the receiver drops a wrong one.
        (0..N).for_each(|i| fabric.set_tx_checksum_offload(i, false).unwrap());
        let mut endpoints = group(&fabric, N, |c| (c.backend, c.members) = (Backend::Ebpf, list.clone()));
        resolve(&mut endpoints[0], followers_of(N));
        let mut seen = Recorder::default();
        for op in 1..=3 {
            endpoints[0].elec_broadcast(&round(N, op, 0, N as u32 - 1), b"x").unwrap();
            seen.poll_until(&mut endpoints[0], "a quorum of all", |s| s.quorums.last() == Some(&op));
        }
        assert_eq!(kernel_count(&endpoints[0], Verdict::CloneSent), 3 * (N as u64 - 1));
        endpoints[1..].iter().for_each(|f| assert_eq!(kernel_count(f, Verdict::TxAck), 3));
    }
}
