//! Tests of sharing an interface with unrelated traffic, third-party programs and other groups.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Instant;

use crate::common::capture::{Capture, Frame, Tap, inject};
use crate::common::foreign::{ForeignHook, ForeignProgram, clsact_drop, command, detach_tcx, tcx_programs};
use crate::common::foreign_frames::{ForeignFrame, VLAN_TAGGED, foreign_frames};
use crate::common::group::{PORT, Recorder, group, members, open_follower, poll_all, poll_all_until, round};
use crate::common::hosts::{DEADLINE, attach_xdp_stubs, fabric};
use crate::common::mechanisms;
use crate::common::mock_peer::{MockPeer, Prepare, receive, receive_all, socket};
use electrode::config::{Backend, EndpointConfig, Hook, TcMechanism};
use electrode::fabric::{Fabric, Family, NetNs};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Error, Verdict};

/// Returns all supported ways to attach the ingress program.
fn hooks() -> Vec<(Hook, TcMechanism)> {
    let tc = mechanisms().into_iter().map(|tc| (Hook::Tc, tc));
    tc.chain([(Hook::XdpGeneric, TcMechanism::Auto), (Hook::Xdp, TcMechanism::Auto)]).collect()
}

/// Checks that unrelated and unsupported frames reach the stack unmodified and get no reply (C7).
fn foreign_frames_pass(family: Family) {
    for (hook, tc) in hooks() {
        let fabric = fabric(3, family);
        let _stubs = (hook == Hook::Xdp).then(|| attach_xdp_stubs(&fabric));
        let leader = MockPeer::new(&fabric, 0);
        let mut follower = open_follower(&fabric, 2, &|c| (c.hook, c.tc) = (hook, tc));
        let to = follower.local_addr();
        let macs = [fabric.host(2).mac(), fabric.host(1).mac()];
        let mut cases = foreign_frames(&leader, macs, leader_addr(&fabric), to);
        // Skip the VLAN-tagged frame at XDP. XDP cannot see a tag that the kernel or NIC has stripped, so the
        // frame looks valid there.
        cases.retain(|s| hook == Hook::Tc || s.name != VLAN_TAGGED);
        let netns = fabric.host(1).netns();

        // Incoming frames pass XDP and TC ingress.
        let ethertypes = [0x0800, 0x86dd, 0x8100, 0x88b5];
        let taps = ethertypes.map(|ethertype| Capture::new(netns, "eth0", Tap::Passed(ethertype)));
        let wire = Capture::new(fabric.switch(), "port1", Tap::Wire);
        inject(fabric.host(2).netns(), "eth0", &frames(&cases));
        let passed: Vec<Frame> = taps.iter().flat_map(Capture::frames).collect();
        for case in &cases {
            let count = passed.iter().filter(|frame| case.matches(frame)).count();
            assert_eq!(count, 1, "{hook:?} {tc:?}: {} after ingress", case.name);
        }
        let replies =
            wire.frames().into_iter().filter(|f| !f.outgoing && f.datagram(leader_addr(&fabric)).is_some());
        assert_eq!(replies.count(), 0, "{hook:?} {tc:?}: unexpected reply");

        // Outgoing frames pass TC egress.
        let wire = Capture::new(fabric.switch(), "port1", Tap::Wire);
        inject(netns, "eth0", &frames(&cases));
        let sent = wire.frames();
        for case in &cases {
            let count = sent.iter().filter(|frame| !frame.outgoing && case.matches(frame)).count();
            assert_eq!(count, 1, "{hook:?} {tc:?}: {} after egress", case.name);
        }

        // The kernel still logs and acknowledges a valid Prepare. The stack accepts some of the frames above,
        // so user space may already have logged op 1.
        let mut seen = Recorder::default();
        seen.poll(&mut follower);
        let next = follower.last_op().0 + 1;
        leader.acks_so_far();
        leader.prepare_ops(to, [next]);
        assert_eq!(leader.acks_up_to(next), [next]);
        let stats = follower.stats().unwrap();
        assert_eq!(stats.kernel(Verdict::TxAck), 1, "{stats:?}");
        // The egress program did not mistake any frame for a broadcast to clone, which `Carrier` would count.
        assert_eq!(stats.kernel(Verdict::Carrier), 0, "{stats:?}");
    }
}

fn leader_addr(fabric: &Fabric) -> SocketAddr {
    SocketAddr::new(fabric.host(0).addr(), PORT)
}

fn frames(cases: &[ForeignFrame]) -> Vec<Vec<u8>> {
    cases.iter().map(|s| s.frame.clone()).collect()
}

#[test]
fn foreign_frames_pass_over_ipv4_and_ipv6() {
    require!(root);
    foreign_frames_pass(Family::V4);
    foreign_frames_pass(Family::V6);
}

/// Covers UDP of many sizes, including IP fragments, and TCP.
#[test]
fn other_sockets_are_unaffected() {
    require!(root);
    for (family, (hook, tc)) in
        [Family::V4, Family::V6].into_iter().flat_map(|f| hooks().into_iter().map(move |h| (f, h)))
    {
        let fabric = fabric(3, family);
        let _stubs = (hook == Hook::Xdp).then(|| attach_xdp_stubs(&fabric));
        let _follower = open_follower(&fabric, 2, &|c| (c.hook, c.tc) = (hook, tc));
        let [echo, sender] = [1, 2].map(|i| socket(fabric.host(i), 9));
        for size in (0..64).chain([1451, 1452, 1453, 1471, 1472, 1473, 2999, 9001, 60000]) {
            let sent: Vec<u8> = (0..size).map(|i| (i * 7 + size) as u8).collect();
            sender.send_to(&sent, (fabric.host(1).addr(), 9)).unwrap();
            let (received, from) = receive_large(&echo);
            assert_eq!(received, sent);
            echo.send_to(&received, from).unwrap();
            assert_eq!(receive_large(&sender).0, sent, "{hook:?} {family:?}");
        }

        let addr = SocketAddr::new(fabric.host(1).addr(), 80);
        let listener = fabric.host(1).netns().run(|| TcpListener::bind(addr)).unwrap().unwrap();
        let mut client = fabric.host(2).netns().run(|| TcpStream::connect(addr)).unwrap().unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let stream: Vec<u8> = (0..3_000_001u32).map(|i| (i ^ i >> 8 ^ i >> 16) as u8).collect();
        let received = std::thread::scope(|scope| {
            scope.spawn(|| {
                client.write_all(&stream).unwrap();
                client.shutdown(std::net::Shutdown::Write).unwrap();
            });
            let mut received = vec![];
            server.read_to_end(&mut received).unwrap();
            received
        });
        assert!(received == stream, "{hook:?} {family:?}: the stream is corrupted");
    }
}

fn receive_large(socket: &std::net::UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut buffer = vec![0; 65536];
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    let (bytes, from) = socket.recv_from(&mut buffer).unwrap();
    (buffer[..bytes].to_vec(), from)
}

/// Two groups run on the same three hosts with different leaders, so each interface has two endpoints.
#[test]
fn two_groups_share_interfaces() {
    require!(root);
    const N: usize = 3;
    for tc in mechanisms() {
        let fabric = fabric(N, Family::V4);
        let open_group = |number: usize| {
            group(&fabric, N, |c| {
                (c.backend, c.tc, c.group) = (Backend::Ebpf, tc, 1 + number as u32);
                // Member 0 of the second group is on host 1, and so on.
                c.members.rotate_left(number);
                c.members.iter_mut().for_each(|m| m.set_port(PORT + number as u16));
            })
        };
        let mut endpoints: Vec<_> = (0..2).flat_map(open_group).collect();
        let mut seen = vec![Recorder::default(); 2 * N];
        poll_all(&mut endpoints, &mut seen);
        for op in 1..=10u64 {
            for (number, group) in endpoints.chunks_mut(N).enumerate() {
                group[0].elec_broadcast(&round(N, op, 0, 2), &[number as u8; 100]).unwrap();
                group[0].flush().unwrap();
            }
            poll_all_until(&mut endpoints, &mut seen, "both quorums", |s| {
                s.chunks(N).all(|group| group[0].quorums.last() == Some(&op))
            });
        }
        poll_all(&mut endpoints, &mut seen);
        for (number, (group, seen)) in endpoints.chunks(N).zip(seen.chunks(N)).enumerate() {
            assert_eq!(seen[0].quorums, (1..=10).collect::<Vec<_>>());
            for (follower, seen) in group.iter().zip(seen).skip(1) {
                assert_eq!(seen.log.len(), 10);
                assert!(seen.log.iter().all(|e| e.payload == [number as u8; 100]));
                assert_eq!(seen.misconfigured, 0);
                let stats = follower.stats().unwrap();
                // The program passes a Prepare on if user space has not polled in time (`PassLease`, F2).
                let slow_path = stats.kernel(Verdict::PassLease);
                assert_eq!(stats.kernel(Verdict::TxAck) + slow_path, 10, "{stats:?}");
                assert_eq!(stats.kernel(Verdict::PassConfig), 0, "{stats:?}");
                assert_eq!(stats.socket.received, slow_path, "{stats:?}");
            }
        }
    }
}

/// Whether a datagram from `from` arrives at a port of `to`.
fn arrives(fabric: &Fabric, from: usize, to: usize, port: u16) -> bool {
    let [sender, receiver] = [socket(fabric.host(from), 5000), socket(fabric.host(to), port)];
    // A second datagram, which is never filtered, shows that neighbour resolution has finished.
    let control = socket(fabric.host(to), 4999);
    sender.send_to(b"?", (fabric.host(to).addr(), port)).unwrap();
    sender.send_to(b"!", (fabric.host(to).addr(), 4999)).unwrap();
    receive(&control, DEADLINE).expect("the control datagram");
    !receive_all(&receiver).is_empty()
}

/// Third-party programs and filters keep running while ours are attached, and are unchanged afterwards.
#[test]
fn foreign_programs_keep_running() {
    require!(root, tcx);
    for tc in mechanisms() {
        let fabric = fabric(3, Family::V4);
        let netns = fabric.host(1).netns();
        let local_addr = |port| SocketAddr::new(fabric.host(1).addr(), port);
        let _early = ForeignProgram::attach_drop(netns, ForeignHook::TcxIngress, local_addr(11));
        let _out = ForeignProgram::attach_drop(
            netns,
            ForeignHook::TcxEgress,
            SocketAddr::new(fabric.host(2).addr(), 12),
        );
        command(netns, "tc qdisc add dev eth0 clsact");
        clsact_drop(netns, "egress", SocketAddr::new(fabric.host(2).addr(), 13));
        let assert_filters_run = || {
            assert!(!arrives(&fabric, 2, 1, 11), "the early ingress program does not run");
            assert!(!arrives(&fabric, 1, 2, 12), "the egress program does not run");
            assert!(!arrives(&fabric, 1, 2, 13), "the egress filter does not run");
            assert!(arrives(&fabric, 2, 1, 14) && arrives(&fabric, 1, 2, 14), "too much is dropped");
        };
        let state = || {
            let tcx =
                [ForeignHook::TcxIngress, ForeignHook::TcxEgress].map(|point| tcx_programs(netns, point));
            let commands =
                ["qdisc show dev eth0", "filter show dev eth0 ingress", "filter show dev eth0 egress"];
            (tcx, commands.map(|what| command(netns, &format!("tc {what}"))))
        };
        assert_filters_run();
        let before = state();
        let follower = open_follower(&fabric, 2, &|c| c.tc = tc);
        assert_filters_run();
        assert_ne!(state(), before, "our programs are not attached");
        // A program that is attached after ours also runs.
        let late = ForeignProgram::attach_drop(netns, ForeignHook::TcxIngress, local_addr(15));
        assert!(!arrives(&fabric, 2, 1, 15), "the late ingress program does not run");
        drop(late);
        drop(follower);
        assert_filters_run();
        assert_eq!(state(), before, "{tc:?}");
    }
}

#[test]
fn detached_programs_are_reattached() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let leader = MockPeer::new(&fabric, 0);
    let mut follower = open_follower(&fabric, 2, &|_| {});
    let to = follower.local_addr();
    let logged = |endpoint: &Endpoint| endpoint.stats().unwrap().logged_by_kernel;
    let points = [ForeignHook::TcxIngress, ForeignHook::TcxEgress];
    let (mut op, mut seen) = (0, Recorder::default());
    for detached in [&points[..1], &points[..]] {
        detached.iter().for_each(|point| detach_tcx(netns, *point));
        let (started, before) = (Instant::now(), logged(&follower));
        while logged(&follower) == before || points.iter().any(|point| tcx_programs(netns, *point).is_empty())
        {
            assert!(started.elapsed() < DEADLINE, "{detached:?}: {:?}", follower.bypassed());
            op += 1;
            leader.prepare_ops(to, [op]);
            netns
                .run(|| seen.poll_until(&mut follower, "the op", |seen| seen.log.len() as u64 == op))
                .unwrap();
        }
    }
}

fn open_with_hook(fabric: &Fabric, hook: Hook) -> Result<Endpoint, Error> {
    let mut config = EndpointConfig::new(members(fabric, 2), ReplicaId(1));
    (config.protected, config.incarnation) = (false, 1);
    (config.backend, config.hook, config.log_slots) = (Backend::Ebpf, hook, 64);
    fabric.host(1).netns().run(|| Endpoint::open(config)).unwrap()
}

#[test]
fn foreign_xdp_program_is_not_replaced() {
    require!(root);
    for point in [ForeignHook::Xdp, ForeignHook::XdpGeneric] {
        let fabric = fabric(2, Family::V4);
        let netns: &NetNs = fabric.host(1).netns();
        let foreign = ForeignProgram::attach_xdp_pass(netns, point);
        let attached = || command(netns, "ip -details link show dev eth0");
        let id = format!("prog/xdp id {}", foreign.id);
        assert!(attached().contains(&id));
        for hook in [Hook::Xdp, Hook::XdpGeneric] {
            let error = open_with_hook(&fabric, hook).err().expect("the hook is taken").to_string();
            assert!(error.contains("another XDP program") && error.contains("hook `tc`"), "{error}");
            assert!(attached().contains(&id), "{point:?} was detached");
        }
        // The failed attempts have released the port and the hooks.
        let leader = MockPeer::new(&fabric, 0);
        for hook in [Hook::Tc, Hook::Auto] {
            let mut endpoint = open_with_hook(&fabric, hook).unwrap();
            assert_eq!(endpoint.choice().hook, "tc");
            endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
            leader.prepare(endpoint.local_addr(), &Prepare::op(1));
            assert_eq!(leader.acks_up_to(1), [1]);
        }
        assert!(attached().contains(&id));
        drop(foreign);
        assert_eq!(open_with_hook(&fabric, Hook::XdpGeneric).unwrap().choice().hook, "xdp-generic");
    }
}
