//! Tests that broadcasts track the kernel's neighbour table. A peer that is down, has an unresolved MAC
//! address or has moved does not affect the other peers. The egress program resumes copying to it once its
//! address is resolved (L7).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::common::broadcaster::{
    followers_of, leader, payloads, receivers, resolve, resolved_leader, skip_greeting,
};
use crate::common::capture::{Capture, Tap};
use crate::common::foreign::command;
use crate::common::group::{
    PORT, Recorder, commit, group, kernel_count, open, poll_all, poll_all_until, round,
};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use electrode::Verdict;
use electrode::config::Backend;
use electrode::fabric::Family;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

/// Powers off each peer in turn. The others still complete the round.
#[test]
fn any_one_peer_may_be_powered_off() {
    require!(root);
    const N: usize = 5;
    let fabric = fabric(N, Family::V4);
    let mut endpoints = group(&fabric, N, |c| c.backend = Backend::Ebpf);
    let peers = followers_of(N);
    resolve(&mut endpoints[0], peers);
    let mut seen = vec![Recorder::default(); N];
    for (op, dead) in (1..).zip(1..N) {
        fabric.set_host_link(dead, false).unwrap();
        // The leader has not noticed, so it still copies to all peers.
        assert_eq!(endpoints[0].reached_by_broadcast(), peers);
        let round = round(N, op, 0, N as u32 - 2);
        endpoints[0].elec_broadcast(&round, b"x").unwrap();
        poll_all_until(&mut endpoints, &mut seen, "a quorum", |s| s[0].quorums.last() == Some(&op));
        assert_eq!(endpoints[0].acked(ReplicaId(dead as u8)).0, op - 1);

        fabric.set_host_link(dead, true).unwrap();
        let started = Instant::now();
        while endpoints[0].acked(ReplicaId(dead as u8)).0 < op {
            assert!(started.elapsed() < DEADLINE, "the peer does not catch up");
            endpoints[0].resend(&round, ReplicaSet::EMPTY.with(ReplicaId(dead as u8)), b"x").unwrap();
            std::thread::sleep(Duration::from_millis(5));
            poll_all(&mut endpoints, &mut seen);
        }
    }
    poll_all_until(&mut endpoints, &mut seen, "all logs", |s| s[1..].iter().all(|s| s.log.len() == N - 1));
    assert_eq!(kernel_count(&endpoints[0], Verdict::CloneSent), (N as u64 - 1) * (N as u64 - 1));
    assert_eq!(seen[0].quorums, (1..N as u64).collect::<Vec<_>>());
}

#[test]
fn unresolved_peer_does_not_block_others() {
    require!(root);
    const N: usize = 4;
    for dead in [1, N - 1] {
        let fabric = fabric(N, Family::V4);
        let mut leader = leader(&fabric, N);
        let receivers = receivers(&fabric, N);
        fabric.set_host_link(dead, false).unwrap();
        let alive = followers_of(N).without(ReplicaId(dead as u8));
        resolve(&mut leader, alive);
        leader.broadcast_message(followers_of(N), b"two").unwrap();
        leader.flush().unwrap();
        for (receiver, i) in receivers.iter().zip(1..) {
            let expected: &[&[u8]] = if i == dead { &[] } else { &[b"hello", b"two"] };
            assert_eq!(payloads(receiver), expected, "member {i} with {dead} off");
        }
        // The egress program received one broadcast (`Carrier`), and copied it to the two resolved peers.
        assert_eq!(
            (kernel_count(&leader, Verdict::Carrier), kernel_count(&leader, Verdict::CloneSent)),
            (1, 2)
        );
    }
}

#[test]
fn neighbour_gets_unicast_until_resolved() {
    require!(root);
    const N: usize = 4;
    for family in [Family::V4, Family::V6] {
        let fabric = fabric(N, family);
        let mut leader = leader(&fabric, N);
        let receivers = receivers(&fabric, N);
        let peers = followers_of(N);
        for iteration in 0..3u64 {
            assert_eq!(leader.reached_by_broadcast(), ReplicaSet::EMPTY);
            resolve(&mut leader, peers);
            skip_greeting(&receivers);
            assert_eq!(kernel_count(&leader, Verdict::Carrier), iteration, "the first send is a unicast");
            let sent = leader.stats().unwrap().socket.sent;
            leader.broadcast_message(peers, b"copied").unwrap();
            leader.flush().unwrap();
            assert_eq!(leader.stats().unwrap().socket.sent, sent + 1, "one send for all");
            receivers.iter().for_each(|receiver| assert_eq!(payloads(receiver), [b"copied"]));
            assert_eq!(kernel_count(&leader, Verdict::CloneSent), (iteration + 1) * 3);
            // Empty the neighbour table, as a long idle period or a link reset would.
            fabric.flush_neighbours(0).unwrap();
            wait_until("the next hops are updated", || leader.reached_by_broadcast().is_empty());
        }
    }
}

#[test]
fn mac_change_is_followed() {
    require!(root);
    const N: usize = 3;
    const MAC: [u8; 6] = [2, 0, 0, 0, 9, 9];
    let fabric = fabric(N, Family::V4);
    let (mut leader, receivers) = resolved_leader(&fabric, N);

    command(fabric.host(2).netns(), "ip link set dev eth0 address 02:00:00:00:09:09");
    // Sending triggers an ARP request, which tells the leader the new MAC address.
    receivers[1].send_to(b"I am here now", (fabric.host(0).addr(), 9)).unwrap();
    let wire = Capture::new(fabric.switch(), "port0", Tap::Wire);
    let to = SocketAddr::new(fabric.host(2).addr(), PORT);
    let started = Instant::now();
    loop {
        assert!(started.elapsed() < DEADLINE, "copies still go to the old MAC address");
        leader.broadcast_message(followers_of(N), b"moved").unwrap();
        leader.flush().unwrap();
        let copy = wire.matching(1, |f| !f.outgoing && f.datagram(to).is_some()).remove(0);
        if copy.destination_mac() == MAC {
            break;
        }
    }
    assert_eq!(payloads(&receivers[1]).last().unwrap(), b"moved");
    assert_eq!(leader.reached_by_broadcast(), followers_of(N));
}

#[test]
fn failed_neighbour_is_dropped() {
    require!(root);
    const N: usize = 4;
    let fabric = fabric(N, Family::V4);
    // Makes the kernel give up on a neighbour within milliseconds.
    let shorten_timeouts = || {
        for (name, value) in [("delay_first_probe_time", "0"), ("ucast_solicit", "1"), ("mcast_solicit", "1")]
        {
            std::fs::write(format!("/proc/sys/net/ipv4/neigh/eth0/{name}"), value).unwrap();
        }
        std::fs::write("/proc/sys/net/ipv4/neigh/eth0/base_reachable_time_ms", "1").unwrap();
        std::fs::write("/proc/sys/net/ipv4/neigh/eth0/retrans_time_ms", "10").unwrap();
    };
    fabric.host(0).netns().run(shorten_timeouts).unwrap();
    let (mut leader, receivers) = resolved_leader(&fabric, N);
    let (peers, alive) = (followers_of(N), followers_of(N).without(ReplicaId(2)));

    fabric.set_host_link(2, false).unwrap();
    let started = Instant::now();
    while leader.reached_by_broadcast() != alive {
        assert!(
            started.elapsed() < DEADLINE,
            "a dead neighbour still counts: {:?}",
            leader.reached_by_broadcast()
        );
        // A unicast goes through the stack, which probes the neighbour (L6).
        leader.send_to_member(ReplicaId(2), b"?").unwrap();
        leader.flush().unwrap();
        std::thread::sleep(Duration::from_millis(5));
    }
    leader.broadcast_message(peers, b"two").unwrap();
    leader.flush().unwrap();
    for i in [0, 2] {
        assert_eq!(payloads(&receivers[i]), [b"two"]);
    }
    fabric.set_host_link(2, true).unwrap();
    resolve(&mut leader, peers);
}

/// The neighbour entry disappears between queueing and sending.
#[test]
fn neighbour_lost_before_flush_is_reported() {
    require!(root);
    const N: usize = 5;
    // Delete the entry of the first peer, a middle peer, the last peer, and all peers.
    for lost in [0b00010u32, 0b00100, 0b10000, 0b11110] {
        let lost = ReplicaSet::from_mask(lost);
        let fabric = fabric(N, Family::V4);
        let (mut leader, receivers) = resolved_leader(&fabric, N);
        let peers = followers_of(N);
        let wire = Capture::new(fabric.switch(), "port0", Tap::Wire);
        leader.elec_broadcast(&round(N, 1, 0, 1), b"copied").unwrap();
        for peer in lost.iter() {
            let addr = fabric.host(peer.index()).addr();
            command(fabric.host(0).netns(), &format!("ip neigh del {addr} dev eth0"));
        }
        wait_until("the next hops are updated", || leader.reached_by_broadcast() == peers.difference(lost));
        leader.flush().unwrap();
        assert_eq!(leader.take_missed(OpNumber(1)), lost);
        assert_eq!(kernel_count(&leader, Verdict::CloneUnresolved), lost.len() as u64);
        for (receiver, i) in receivers.iter().zip(1u8..) {
            let expected: &[&[u8]] = if lost.contains(ReplicaId(i)) { &[] } else { &[b"copied"] };
            assert_eq!(payloads(receiver), expected, "member {i}");
        }
        assert!(!wire.frames().iter().any(|f| !f.outgoing && f.bytes[12..14] == [8, 0] && f.is_multicast()));
    }
}

/// Hosts with two uplinks use routing rules that match the source address.
#[test]
fn source_routing_rule_is_followed() {
    require!(root);
    const N: usize = 4;
    let fabric = fabric(N, Family::V4);
    let mut leader = leader(&fabric, N);
    let peers = followers_of(N);
    resolve(&mut leader, peers);
    let (own, peer, netns) = (fabric.host(0).addr(), fabric.host(1).addr(), fabric.host(0).netns());
    // The gateway does not exist, so the peer's next hop stays unresolved.
    command(netns, &format!("ip route add {peer}/32 via 10.76.0.250 dev eth0 table 100"));
    command(netns, &format!("ip rule add from {own} lookup 100"));
    wait_until("the rule takes effect", || leader.reached_by_broadcast() == peers.without(ReplicaId(1)));
    command(netns, &format!("ip rule del from {own} lookup 100"));
    wait_until("the rule is gone", || leader.reached_by_broadcast() == peers);
}

/// Routing daemons replace a nexthop object, and without the compatibility mode no route announces that.
#[test]
fn nexthop_object_is_followed() {
    require!(root);
    const N: usize = 4;
    let fabric = fabric(N, Family::V4);
    let (peers, peer, netns) = (followers_of(N), fabric.host(1).addr(), fabric.host(0).netns());
    netns.run(|| std::fs::write("/proc/sys/net/ipv4/nexthop_compat_mode", "0").unwrap()).unwrap();
    command(netns, &format!("ip nexthop add id 1 via {peer} dev eth0"));
    command(netns, &format!("ip route add {peer}/32 nhid 1"));
    let mut leader = leader(&fabric, N);
    resolve(&mut leader, peers);
    // The gateway does not exist, so the peer's next hop stays unresolved.
    command(netns, "ip nexthop replace id 1 via 10.76.0.250 dev eth0");
    wait_until("the new gateway is used", || leader.reached_by_broadcast() == peers.without(ReplicaId(1)));
}

/// The last member moves to another host, where it gets copies and sends acks.
#[test]
fn member_address_change_is_followed() {
    require!(root);
    const N: usize = 3;
    let fabric = fabric(N + 1, Family::V4);
    let mut endpoints = group(&fabric, N, |c| c.backend = Backend::Ebpf);
    resolve(&mut endpoints[0], followers_of(N));
    let to = SocketAddr::new(fabric.host(N).addr(), PORT);
    let mut members = endpoints[0].members().to_vec();
    members[2] = members[1];
    let refused = endpoints[0].move_members(&members).unwrap_err().to_string();
    assert!(refused.contains("share the address"), "{refused}");
    endpoints.truncate(2);
    members[2] = to;
    endpoints.iter_mut().for_each(|endpoint| endpoint.move_members(&members).unwrap());

    let mut newcomer = open(&fabric, N, 2, &|c| (c.backend, c.members) = (Backend::Ebpf, members.clone()));
    newcomer.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    endpoints.push(newcomer);
    resolve(&mut endpoints[0], followers_of(N));
    commit(&mut endpoints, b"x");
    assert_eq!(kernel_count(&endpoints[0], Verdict::CloneSent), N as u64 - 1);
    assert!((1..N).all(|member| kernel_count(&endpoints[member], Verdict::TxAck) == 1));
}
