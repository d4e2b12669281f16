//! Tests of native XDP on veth, which also needs an XDP program on the peer end.

use std::net::SocketAddr;
use std::time::Duration;

use crate::common::capture::{Capture, Tap};
use crate::common::group::{
    PORT, Recorder, group, kernel_count, members, open_follower, poll_all, poll_all_until, round,
};
use crate::common::hosts::{DEADLINE, attach_xdp_stubs, fabric, fabric_with_offload, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare};
use electrode::config::{Backend, EndpointConfig, Hook, UdpSend};
use electrode::fabric::{Fabric, FabricConfig, Family};
use electrode::internal::attach_pass_stub;
use electrode::transport::{Config, Durability, PeerState, Transport};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Verdict, WakePolicy};

const N: usize = 5;

fn use_native_xdp(config: &mut EndpointConfig) {
    (config.backend, config.hook) = (Backend::Ebpf, Hook::Xdp);
}

/// Runs ten rounds and a commit, and checks that the followers handle them in the kernel.
fn run_ten_rounds(fabric: &Fabric, setting: &str) -> Vec<Endpoint> {
    let mut endpoints = group(fabric, N, use_native_xdp);
    assert!(endpoints.iter().all(|e| e.choice().hook == "xdp"));
    let peers = ReplicaSet::all(N).without(ReplicaId(0));
    endpoints[0].send_commit(OpNumber(0), peers).unwrap();
    endpoints[0].flush().unwrap();
    wait_until("neighbours are resolved", || endpoints[0].reached_by_broadcast() == peers);

    let sizes = [0, 1, 63, 511, endpoints[0].payload_bytes_max()];
    let payload = |op: u64| vec![op as u8; sizes[op as usize % sizes.len()]];
    let mut seen = vec![Recorder::default(); N];
    for op in 1..=10 {
        // Polling renews the leases that keep the programs enabled (F2).
        poll_all(&mut endpoints, &mut seen);
        endpoints[0].elec_broadcast(&round(N, op, op - 1, N as u32 - 1), &payload(op)).unwrap();
        poll_all_until(&mut endpoints, &mut seen, setting, |s| s[0].quorums.last() == Some(&op));
    }
    endpoints[0].send_commit(OpNumber(10), peers).unwrap();
    endpoints[0].flush().unwrap();
    for (follower, seen) in endpoints[1..].iter_mut().zip(&mut seen[1..]) {
        seen.poll_until(follower, setting, |s| s.commit == 10);
        assert_eq!(seen.log.len(), 10);
        for (entry, op) in seen.log.iter().zip(1..) {
            assert_eq!((entry.first, entry.last, &entry.payload), (op, op, &payload(op)));
        }
        let stats = follower.stats().unwrap();
        // If a lease expired anyway, the program passed the packet to user space.
        let slow_path = stats.kernel(Verdict::PassLease);
        // `DropCommit` counts the Commits that the program handled.
        let fast_path = stats.kernel(Verdict::TxAck) + stats.kernel(Verdict::DropCommit);
        assert_eq!(fast_path + slow_path, 12, "{setting}: {stats:?}");
        assert_eq!(stats.socket.received, slow_path, "{setting}: {stats:?}");
    }
    for endpoint in &endpoints {
        let stats = endpoint.stats().unwrap();
        for wrong in [Verdict::DropChecksum, Verdict::PassFraming, Verdict::PassMalformed] {
            assert_eq!(stats.kernel(wrong), 0, "{setting}: {stats:?}");
        }
    }
    endpoints
}

fn with_and_without_offload(family: Family) {
    for (host_offload, port_offload) in [(true, true), (true, false), (false, false)] {
        let setting = format!("{family:?}, host offload {host_offload}, port offload {port_offload}");
        let fabric = fabric_with_offload(N, family, host_offload, port_offload);
        let _stubs = attach_xdp_stubs(&fabric);
        let wire = Capture::new(fabric.switch(), "port1", Tap::Wire);
        let endpoints = run_ten_rounds(&fabric, &setting);
        // XDP_TX has no checksum offload, so acks must have complete checksums.
        let leader = endpoints[0].local_addr();
        let frames = wire.frames().into_iter().filter(|f| !f.outgoing);
        let acks: Vec<_> = frames.filter_map(|f| Some((f.datagram(leader)?, f))).collect();
        assert_eq!(acks.len(), 10, "{setting}");
        for (datagram, ack) in acks {
            assert!(datagram.checksum_is_right(&ack.bytes), "{setting}: {ack:?}");
            assert!(!ack.partial && !datagram.checksum_is_partial(&ack.bytes), "{setting}: {ack:?}");
        }
    }
}

#[test]
fn ten_rounds_over_ipv4_and_ipv6() {
    require!(root);
    with_and_without_offload(Family::V4);
    with_and_without_offload(Family::V6);
}

#[test]
fn ten_rounds_with_several_queues() {
    require!(root);
    let config = FabricConfig { hosts: N, queues: Some(2), ..FabricConfig::default() };
    let fabric = Fabric::new(config).unwrap();
    let _stubs = attach_xdp_stubs(&fabric);
    run_ten_rounds(&fabric, "two queues");
}

#[test]
fn pass_stub_is_exclusive_and_detaches_on_drop() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let port = fabric.port_name(1);
    let attach = |name: &str| fabric.switch().run(|| attach_pass_stub(name)).unwrap();
    let stub = attach(&port).unwrap();
    let error = attach(&port).err().expect("the hook is in use").to_string();
    assert!(error.contains("another XDP program"), "{error}");
    let error = attach("port9").err().expect("the interface does not exist").to_string();
    assert!(error.contains("no interface port9") && error.contains("port0"), "{error}");

    let leader = MockPeer::new(&fabric, 0);
    let to = SocketAddr::new(fabric.host(1).addr(), PORT);
    let _follower = open_follower(&fabric, 2, &use_native_xdp);
    leader.prepare_ops(to, [1]);
    assert_eq!(leader.acks_up_to(1), [1]);
    drop(stub);
    let _again = attach(&port).expect("the first stub is detached");
    leader.prepare(to, &Prepare::op(2));
    assert_eq!(leader.acks_up_to(2), [2]);
}

/// Without a program on the other end, veth drops every ack. The leader uses UDP, and must notice that too (F13).
#[test]
fn transport_falls_back_to_socket_acks_without_a_peer_program() {
    require!(root);
    let (fabric, dir) = (fabric(2, Family::V4), tempfile::tempdir().unwrap());
    let [mut leader, mut follower] = [Backend::Udp(UdpSend::Mmsg), Backend::Ebpf].map(|backend| {
        let id = u8::from(backend == Backend::Ebpf);
        let base = EndpointConfig::new(members(&fabric, 2), ReplicaId(id));
        let mut config = Config::new(
            {
                let mut config = base;
                config.backend = backend;
                config.hook = Hook::Xdp;
                config.protected = false;
                config
            },
            dir.path().join(id.to_string()),
        );
        (config.durability, config.peer_timeout) = (Durability::Memory, DEADLINE);
        fabric.host(id.into()).netns().run(|| Transport::open(config)).unwrap().unwrap()
    });
    leader.lead(View(1), 0).unwrap();
    let (mut index, mut has_warned) = (0, false);
    wait_until("a warning, and mostly acks from the socket", || {
        match leader.peer_state(ReplicaId(1)) {
            PeerState::Excluded => leader.invite(ReplicaId(1)),
            PeerState::Joined { matched } if matched == index => {
                index += 1;
                leader.broadcast(index, vec![7]);
            }
            _ => {}
        }
        follower.join().unwrap();
        for member in [&mut leader, &mut follower] {
            member.wait(Duration::from_millis(1), WakePolicy::Eager).unwrap();
            member.poll(&mut |_, _| {}).unwrap();
        }
        has_warned |= follower.next_warning().is_some_and(|warning| warning.contains("On veth"));
        has_warned && index > 4 * kernel_count(follower.endpoint(), Verdict::TxAck)
    });
}
