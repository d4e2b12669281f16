//! End-to-end tests of the three offloads: broadcast, fast acknowledgement and wait-on-quorum.

use std::time::Instant;

use crate::common::group::{Recorder, group, poll_all_until, round};
use crate::common::hosts::{DEADLINE, fabric};
use electrode::config::{Backend, EndpointConfig, Hook, Offloads, TcMechanism};
use electrode::fabric::Family;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use electrode::{Stats, Verdict};

fn ebpf(config: &mut EndpointConfig) {
    config.backend = Backend::Ebpf;
}

/// Runs ten rounds of different sizes, and checks that every follower logs and commits them in order.
fn run_ten_rounds(n: usize, family: Family, adjust: impl Fn(&mut EndpointConfig)) -> Vec<Stats> {
    let fabric = fabric(n, family);
    let mut endpoints = group(&fabric, n, &adjust);
    let peers = ReplicaSet::all(n).without(ReplicaId(0));
    let mut seen = vec![Recorder::default(); n];
    // The first packets resolve the neighbours, by unicast.
    let is_ebpf = endpoints[0].choice().backend == "ebpf";
    let started = Instant::now();
    endpoints[0].send_commit(OpNumber(0), peers).unwrap();
    while is_ebpf && configured_offloads(&adjust).broadcast && endpoints[0].reached_by_broadcast() != peers {
        assert!(started.elapsed() < DEADLINE, "neighbours are not resolved");
        endpoints[0].flush().unwrap();
    }

    let largest = endpoints[0].payload_bytes_max();
    let sizes = [0, 1, 64, 511, largest];
    for op in 1..=10u64 {
        let payload = vec![op as u8; sizes[op as usize % 5]];
        endpoints[0].elec_broadcast(&round(n, op, op - 1, (n / 2) as u32), &payload).unwrap();
        poll_all_until(&mut endpoints, &mut seen, "a quorum", |s| s[0].quorums.last() == Some(&op));
    }
    endpoints[0].send_commit(OpNumber(10), peers).unwrap();
    poll_all_until(&mut endpoints, &mut seen, "the commit", |s| s[1..].iter().all(|s| s.commit == 10));

    assert_eq!(seen[0].quorums, (1..=10).collect::<Vec<_>>());
    for follower in &seen[1..] {
        assert_eq!(follower.log.len(), 10);
        for (entry, op) in follower.log.iter().zip(1u64..) {
            assert_eq!((entry.first, entry.last), (op, op));
            assert_eq!(entry.payload, vec![op as u8; sizes[op as usize % 5]]);
        }
    }
    endpoints.iter().map(|e| e.stats().unwrap()).collect()
}

fn configured_offloads(adjust: &impl Fn(&mut EndpointConfig)) -> Offloads {
    let mut config = EndpointConfig::new(vec!["10.0.0.1:1".parse().unwrap()], ReplicaId(0));
    adjust(&mut config);
    config.offloads
}

#[test]
fn all_offloads_over_ipv4() {
    require!(root);
    let stats = run_ten_rounds(5, Family::V4, ebpf);
    // `Carrier` counts the broadcasts that the egress program cloned: ten Prepares and the last Commit.
    assert_eq!(stats[0].kernel(Verdict::Carrier), 11, "{:?}", stats[0]);
    assert_eq!(stats[0].kernel(Verdict::CloneSent), 44);
    for follower in &stats[1..] {
        assert_eq!(follower.kernel(Verdict::TxAck), 10);
        assert_eq!(follower.logged_by_kernel, 10);
        // `DropCommit` counts the Commits that the program handled.
        assert_eq!(follower.kernel(Verdict::DropCommit), 2);
        assert_eq!(follower.socket.received, 0, "nothing reached the process: {follower:?}");
    }
}

#[test]
fn all_offloads_over_ipv6() {
    require!(root);
    let stats = run_ten_rounds(3, Family::V6, ebpf);
    assert_eq!(stats[0].kernel(Verdict::CloneSent), 22, "{:?}", stats[0]);
    assert!(stats[1..].iter().all(|f| f.kernel(Verdict::TxAck) == 10));
}

#[test]
fn each_offload_alone() {
    require!(root);
    let none = Offloads::NONE;
    for offloads in [
        Offloads { broadcast: true, ..none },
        Offloads { fast_ack: true, ..none },
        Offloads { quorum: true, ..none },
        none,
    ] {
        let stats = run_ten_rounds(3, Family::V4, |c| (c.backend, c.offloads) = (Backend::Ebpf, offloads));
        assert_eq!(stats[0].kernel(Verdict::Carrier) > 0, offloads.broadcast, "{offloads:?}");
        assert_eq!(stats[1].kernel(Verdict::TxAck) > 0, offloads.fast_ack, "{offloads:?}");
        // Both verdicts count acks that completed a quorum, with and without waking the leader.
        let counted = stats[0].kernel(Verdict::PassQuorum) + stats[0].kernel(Verdict::DropQuorumQuiet);
        assert_eq!(counted > 0, offloads.quorum, "{offloads:?} {:?}", stats[0]);
    }
}

#[test]
fn clsact_and_generic_xdp() {
    require!(root);
    for (hook, tc) in [(Hook::Auto, TcMechanism::Clsact), (Hook::XdpGeneric, TcMechanism::Auto)] {
        let stats = run_ten_rounds(3, Family::V4, |c| (c.backend, c.hook, c.tc) = (Backend::Ebpf, hook, tc));
        assert_eq!(stats[1].kernel(Verdict::TxAck), 10, "{hook:?}: {:?}", stats[1]);
    }
}

#[test]
fn sockets_alone() {
    require!(root);
    for name in ["udp", "udp-sendto", "udp-multicast"] {
        let backend: Backend = name.parse().unwrap();
        let stats = run_ten_rounds(3, Family::V4, |c| c.backend = backend);
        assert_eq!(stats[1].logged_by_user, 10, "{name}");
    }
    run_ten_rounds(3, Family::V6, |c| c.backend = "udp-multicast".parse().unwrap());
}

/// A follower sends one cumulative ack for all Prepares of a flush. It logs the earlier ones without an ack
/// (`DropLogged`). If the broadcasts are marked `independent`, each needs its own ack.
#[test]
fn burst_needs_one_ack() {
    require!(root);
    for (independent, acks) in [(false, 1), (true, 10)] {
        let fabric = fabric(3, Family::V4);
        fabric.pin_neighbours(0).unwrap();
        let mut endpoints = group(&fabric, 3, ebpf);
        let mut leader = Recorder::default();
        for op in 1..=10 {
            let tag = if independent { op } else { 0 };
            let round = electrode::Round { tag, independent, ..round(3, op, 0, 2) };
            endpoints[0].elec_broadcast(&round, b"x").unwrap();
        }
        leader.poll_until(&mut endpoints[0], "quorum of all", |s| s.quorums.len() == 10);
        assert_eq!(leader.quorums, (1..=10).collect::<Vec<_>>());
        for follower in &mut endpoints[1..] {
            let mut seen = Recorder::default();
            seen.poll_until(follower, "the log", |s| s.log.len() == 10);
            let stats = follower.stats().unwrap();
            assert_eq!(stats.kernel(Verdict::TxAck), acks, "{stats:?}");
            assert_eq!(stats.kernel(Verdict::DropLogged), 10 - acks);
        }
    }
}

/// The leader may ask a follower to defer its ack only if a later Prepare of the same burst also goes to that follower.
#[test]
fn burst_to_different_peers_is_acknowledged_by_each() {
    require!(root);
    let fabric = fabric(3, Family::V4);
    fabric.pin_neighbours(0).unwrap();
    let mut endpoints = group(&fabric, 3, ebpf);
    let only = |i: u8| ReplicaSet::EMPTY.with(ReplicaId(i));
    for (op, to) in [(1, 1), (2, 2)] {
        let round = electrode::Round { targets: only(to), voters: only(to), ..round(3, op, 0, 1) };
        endpoints[0].elec_broadcast(&round, b"x").unwrap();
    }
    // Member 1 never receives op 2, so it must acknowledge op 1 without waiting for it.
    Recorder::default().poll_until(&mut endpoints[0], "quorum of the first", |s| s.quorums == [1]);
}
