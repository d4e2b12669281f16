//! Captures broadcasts and acks, to check that checksums are correct and that no broadcast template leaves the host (L7).
//!
//! A broadcast template is the multicast datagram that the egress program clones for each peer.
//! `Verdict::Carrier` counts these datagrams.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::common::broadcaster::{followers_of, leader, resolved_leader};
use crate::common::capture::{Capture, Frame, Tap};
use crate::common::group::{PORT, Recorder, group, round};
use crate::common::hosts::{DEADLINE, fabric, fabric_with_offload, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare, receive, receive_all, socket};
use crate::common::raw::ifindex;
use electrode::config::{Backend, Hook};
use electrode::fabric::{Fabric, Family};
use electrode::internal::wire;
use electrode::types::{OpNumber, ReplicaSet};
use electrode::{Endpoint, Verdict};
use socket2::SockRef;

const N: usize = 4;

/// Resolves the peers' MAC addresses by sending a Commit. Unlike a Message, a Commit does not reach the followers' sockets.
fn resolve(leader: &mut Endpoint) {
    leader.send_commit(OpNumber(0), followers_of(N)).unwrap();
    leader.flush().unwrap();
    wait_until("neighbours are resolved", || leader.reached_by_broadcast() == followers_of(N));
}

/// Returns combinations of address family, checksum offload at the host, and checksum offload at the switch.
fn offload_settings() -> impl Iterator<Item = (Family, bool, bool)> {
    let settings = [(true, true), (true, false), (false, false)];
    [Family::V4, Family::V6].into_iter().flat_map(move |f| settings.map(|(host, port)| (f, host, port)))
}

/// Plain sockets receive the copies, so the kernel would drop any copy with a wrong checksum.
#[test]
fn copies_have_valid_checksums() {
    require!(root);
    for (family, host_offload, port_offload) in offload_settings() {
        let setting = format!("{family:?}, host offload {host_offload}, port offload {port_offload}");
        let fabric = fabric_with_offload(N, family, host_offload, port_offload);
        let (mut leader, receivers) = resolved_leader(&fabric, N);

        let wire = Capture::new(fabric.switch(), "port0", Tap::Wire);
        let sizes = [0, 1, 2, 3, 63, 64, 511, 512, 1023, 1371, leader.payload_bytes_max()];
        let payloads: Vec<Vec<u8>> =
            sizes.iter().map(|n| (0..*n).map(|i| i as u8 ^ 0xa5).collect()).collect();
        for payload in &payloads {
            leader.broadcast_message(followers_of(N), payload).unwrap();
        }
        leader.flush().unwrap();
        assert_eq!(leader.stats().unwrap().kernel(Verdict::CloneSent), 3 * sizes.len() as u64);
        for receiver in &receivers {
            let received: Vec<_> =
                receive_all(receiver).iter().map(|d| wire::parse(d).unwrap().1.to_vec()).collect();
            assert_eq!(received, payloads, "{setting}");
        }
        // On the wire, the checksum covers only the pseudo-header with offload, and is complete without it.
        let frames = wire.frames();
        for i in 1..N {
            let to = SocketAddr::new(fabric.host(i).addr(), PORT);
            let copies: Vec<_> = frames.iter().filter_map(|f| Some((f, f.datagram(to)?))).collect();
            assert_eq!(copies.len(), sizes.len(), "{setting}");
            for (frame, datagram) in copies {
                assert_eq!(frame.destination_mac(), fabric.host(i).mac());
                assert_eq!(frame.partial, host_offload, "{setting}");
                assert_eq!(datagram.checksum_is_partial(&frame.bytes), host_offload, "{setting}");
                assert!(datagram.checksum_is_right(&frame.bytes), "{setting}: {frame:?}");
                assert!(family == Family::V6 || ipv4_header_is_right(&frame.bytes), "{setting}");
            }
        }
    }
}

fn ipv4_header_is_right(frame: &[u8]) -> bool {
    let mut recomputed = frame[14..34].to_vec();
    electrode::internal::model::frame::seal_ipv4(&mut recomputed);
    recomputed == frame[14..34]
}

/// Covers TC and generic XDP. `native_xdp.rs` covers native XDP.
#[test]
fn acks_have_valid_checksums() {
    require!(root);
    for (family, host_offload, port_offload) in offload_settings() {
        for hook in [Hook::Tc, Hook::XdpGeneric] {
            let setting = format!("{hook:?} {family:?}, host {host_offload}, port {port_offload}");
            let fabric = fabric_with_offload(N, family, host_offload, port_offload);
            let mut endpoints = group(&fabric, N, |c| (c.backend, c.hook) = (Backend::Ebpf, hook));
            resolve(&mut endpoints[0]);
            let [sent, arriving] =
                ["port1", "port0"].map(|port| Capture::new(fabric.switch(), port, Tap::Wire));
            let sizes = [0, 1, 63, 511, endpoints[0].payload_bytes_max()];
            let mut seen = Recorder::default();
            for op in 1..=10 {
                let payload = vec![op as u8; sizes[op as usize % 5]];
                endpoints[0].elec_broadcast(&round(N, op, 0, 3), &payload).unwrap();
                seen.poll_until(&mut endpoints[0], &setting, |s| s.quorums.last() == Some(&op));
            }
            for endpoint in &endpoints {
                let stats = endpoint.stats().unwrap();
                for wrong in [Verdict::DropChecksum, Verdict::PassFraming, Verdict::PassMalformed] {
                    assert_eq!(stats.kernel(wrong), 0, "{setting}: {stats:?}");
                }
                assert_eq!(stats.socket.received, stats.kernel(Verdict::PassQuorum), "{setting}: {stats:?}");
            }
            // Check the acks as they leave host 1 and as they reach host 0. The switch may complete their checksums.
            let to = endpoints[0].local_addr();
            for (wire, outgoing, must_be_complete) in
                [(&sent, false, !host_offload), (&arriving, true, !port_offload)]
            {
                let frames = wire.frames().into_iter().filter(|f| f.outgoing == outgoing);
                let acks: Vec<_> = frames.filter_map(|f| Some((f.datagram(to)?, f))).collect();
                assert!(acks.len() >= 10, "{setting}: {} acks", acks.len());
                for (datagram, ack) in acks {
                    let partial = datagram.checksum_is_partial(&ack.bytes);
                    assert!(datagram.checksum_is_right(&ack.bytes), "{setting}: {ack:?}");
                    assert_eq!(partial, ack.partial, "{setting}: field and kernel disagree: {ack:?}");
                    assert!(!(must_be_complete && partial), "{setting}: {ack:?}");
                }
            }
        }
    }
}

/// Returns the multicast destination of broadcast templates.
fn template_group(family: Family) -> SocketAddr {
    match family {
        Family::V4 => "239.192.69.67:7000".parse().unwrap(),
        Family::V6 => "[ff12::454c:4342]:7000".parse().unwrap(),
    }
}

fn join(fabric: &Fabric, i: usize, group: SocketAddr) -> UdpSocket {
    let own = fabric.host(i).addr();
    let open_socket = || {
        let socket = match group {
            SocketAddr::V4(_) => UdpSocket::bind(group).unwrap(),
            // Binding the link-local group address would need a scope ID.
            SocketAddr::V6(_) => UdpSocket::bind(("::", group.port())).unwrap(),
        };
        let index = ifindex("eth0");
        match (group.ip(), own) {
            (IpAddr::V4(group), IpAddr::V4(own)) => socket.join_multicast_v4(&group, &own).unwrap(),
            (IpAddr::V6(group), _) => socket.join_multicast_v6(&group, index).unwrap(),
            _ => unreachable!("one family"),
        }
        socket
    };
    fabric.host(i).netns().run(open_socket).unwrap()
}

fn is_ip_multicast(frame: &Frame, group: SocketAddr) -> bool {
    match group.ip() {
        IpAddr::V4(ip) => frame.bytes[12..14] == [8, 0] && frame.bytes[30..34] == ip.octets(),
        IpAddr::V6(ip) => frame.bytes[12..14] == [0x86, 0xdd] && frame.bytes[38..54] == ip.octets(),
    }
}

#[test]
fn template_never_leaves_the_host() {
    require!(root);
    for family in [Family::V4, Family::V6] {
        let fabric = fabric(N + 1, family);
        let mut leader = leader(&fabric, N);
        let wires = ["port0", "port4"].map(|port| Capture::new(fabric.switch(), port, Tap::Wire));
        let group = template_group(family);
        let listener = join(&fabric, 4, group);
        resolve(&mut leader);
        for mask in 0..1 << N {
            leader.broadcast_message(ReplicaSet::from_mask(mask), b"x").unwrap();
        }
        leader.elec_broadcast(&round(N, 1, 0, 1), b"x").unwrap();
        leader.flush().unwrap();
        // A template whose peers are all unresolved must not escape either.
        leader.elec_broadcast(&round(N, 2, 0, 1), b"x").unwrap();
        fabric.flush_neighbours(0).unwrap();
        wait_until("the next hops are cleared", || leader.reached_by_broadcast().is_empty());
        leader.flush().unwrap();
        assert_eq!(leader.take_missed(OpNumber(2)), followers_of(N));

        assert!(leader.stats().unwrap().kernel(Verdict::Carrier) > 2);
        for wire in &wires {
            let frames = wire.frames();
            assert!(!frames.iter().any(|f| is_ip_multicast(f, group)), "{frames:?}");
        }
        assert_eq!(receive_all(&listener), Vec::<Vec<u8>>::new());

        // As a control, another socket sends to the same group. Its packet is not a template, so it reaches
        // the listener and is not copied.
        let before = leader.stats().unwrap();
        let other = MockPeer::with_socket(socket(fabric.host(0), PORT + 1), 0);
        let raw = SockRef::from(&other.socket);
        match fabric.host(0).addr() {
            IpAddr::V4(own) => raw.set_multicast_if_v4(&own).unwrap(),
            IpAddr::V6(_) => {
                raw.set_multicast_if_v6(fabric.host(0).netns().run(|| ifindex("eth0")).unwrap()).unwrap()
            }
        }
        let receivers: Vec<_> = (1..N).map(|i| socket(fabric.host(i), PORT)).collect();
        resolve(&mut leader);
        receivers.iter().for_each(|r| drop(receive(r, DEADLINE).unwrap()));
        let mut datagram = other.datagram(&Prepare::op(3));
        // Set all target bits.
        datagram[12..16].copy_from_slice(&[0xff; 4]);
        other.socket.send_to(&datagram, group).unwrap();
        assert_eq!(receive(&listener, DEADLINE).unwrap().0, datagram);
        let after = leader.stats().unwrap();
        for verdict in [Verdict::Carrier, Verdict::CloneSent, Verdict::CarrierMalformed] {
            assert_eq!(after.kernel(verdict), before.kernel(verdict), "{family:?} {}", verdict.name());
        }
        receivers.iter().for_each(|r| assert_eq!(receive_all(r), Vec::<Vec<u8>>::new()));
    }
}

#[test]
fn multicast_route_does_not_leak_templates() {
    require!(root);
    let fabric = fabric(N, Family::V4).with_multicast_routes().unwrap();
    let (mut leader, receivers) = resolved_leader(&fabric, N);

    let wire = Capture::new(fabric.switch(), "port0", Tap::Wire);
    leader.broadcast_message(followers_of(N), b"to all").unwrap();
    leader.flush().unwrap();
    assert_eq!(leader.stats().unwrap().kernel(Verdict::CloneSent), 3);
    assert!(receivers.iter().all(|receiver| receive_all(receiver).len() == 1));
    assert!(!wire.frames().iter().any(|frame| frame.bytes[0] == 1), "a multicast MAC address");
}
