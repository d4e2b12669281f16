//! Tests of the fast path on various kinds of interface. If the kernel does not support a kind, its test
//! reports a skip. `scripts/kernels` provides kernels that support all of them.

use std::net::SocketAddr;

use crate::common::broadcaster::{followers_of, resolve};
use crate::common::capture::{Capture, Tap};
use crate::common::foreign::command;
use crate::common::group::{PORT, Recorder, commit, group, kernel_count, members, open, pair};
use crate::common::hosts::{attach_xdp_stubs, fabric, wait_until};
use electrode::config::{Backend, EndpointConfig, Hook};
use electrode::fabric::{Fabric, Family, NetNs};
use electrode::types::{ReplicaId, ReplicaSet};
use electrode::{Endpoint, Verdict};
use electrode_testkit::skip_on_this_kernel;

const N: usize = 3;
const PAYLOAD: &[u8] = b"an ordinary payload";

/// Runs `ip link add`. Reports a skip and returns false if the kernel does not support the device.
fn try_add_link(netns: &NetNs, args: &str) -> bool {
    let output = netns.command("ip").args(["link", "add"]).args(args.split_whitespace()).output().unwrap();
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("Unknown device type"), "ip link add {args}: {error}");
        skip_on_this_kernel(format_args!("this kernel cannot add `{args}`"));
    }
    output.status.success()
}

/// Asserts that the programs broadcast and acknowledge a round.
fn assert_fast_path(fabric: &Fabric, members: &[SocketAddr]) {
    let mut endpoints = group(fabric, N, |c| (c.backend, c.members) = (Backend::Ebpf, members.to_vec()));
    resolve(&mut endpoints[0], followers_of(N));
    let copies = kernel_count(&endpoints[0], Verdict::CloneSent);
    commit(&mut endpoints, PAYLOAD);
    assert_eq!(kernel_count(&endpoints[0], Verdict::CloneSent) - copies, N as u64 - 1);
    for (member, endpoint) in endpoints.iter().enumerate().skip(1) {
        let stats = endpoint.stats().unwrap();
        assert_eq!(kernel_count(endpoint, Verdict::TxAck), 1, "{member}, {}: {stats:?}", endpoint.choice());
    }
}

/// Moves each host's address to a device of this kind on top of `eth0`, and checks the fast path.
fn check_upper_device(kind: &str) {
    require!(root);
    let fabric = fabric(N, Family::V4);
    for host in fabric.hosts() {
        let (netns, addr) = (host.netns(), host.addr());
        if !try_add_link(netns, &format!("upper link eth0 type {kind}")) {
            return;
        }
        command(netns, "ip addr flush dev eth0");
        command(netns, &format!("ip addr add {addr}/24 dev upper"));
        command(netns, "ip link set upper up");
        // Otherwise eth0 answers ARP requests with its own MAC address, and receives the packets.
        netns.run(|| std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1")).unwrap().unwrap();
    }
    let members: Vec<SocketAddr> = fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect();
    assert_fast_path(&fabric, &members);
}

#[test]
fn macvlan() {
    check_upper_device("macvlan mode bridge");
}

#[test]
fn ipvlan() {
    check_upper_device("ipvlan mode l2");
}

#[test]
fn vlan() {
    check_upper_device("vlan id 7");
}

/// NICs strip VLAN tags before XDP runs, so an endpoint at XDP reports VLANs on its interface.
#[test]
fn vlan_added_later_is_detected() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let _stubs = attach_xdp_stubs(&fabric);
    let endpoint = open(&fabric, 2, 1, &|c| (c.backend, c.hook) = (Backend::Ebpf, Hook::Xdp));
    assert!(!endpoint.accepts_foreign_vlans());
    let netns = fabric.host(1).netns();
    if try_add_link(netns, "upper link eth0 type vlan id 7") {
        wait_until("the VLAN is noticed", || endpoint.accepts_foreign_vlans());
        command(netns, "ip link delete upper");
        wait_until("its removal is noticed", || !endpoint.accepts_foreign_vlans());
    }
}

#[test]
fn bond() {
    require!(root);
    let fabric = fabric(N, Family::V4);
    for host in fabric.hosts() {
        let (netns, addr) = (host.netns(), host.addr());
        if !try_add_link(netns, "upper type bond mode active-backup miimon 10") {
            return;
        }
        command(netns, "ip link set eth0 down");
        command(netns, "ip addr flush dev eth0");
        command(netns, "ip link set eth0 master upper");
        command(netns, &format!("ip addr add {addr}/24 dev upper"));
        command(netns, "ip link set upper up");
    }
    let members: Vec<SocketAddr> = fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect();
    assert_fast_path(&fabric, &members);
}

/// Checks the fast path when each member's address is on `device` but its packets use `eth0`. Hosts that
/// announce their address by BGP are set up this way, with `lo` or a dummy device.
fn check_routed_address(fabric: &Fabric, device: &str) {
    for host in 0..N {
        let netns = fabric.host(host).netns();
        command(netns, &format!("ip link set {device} up"));
        command(netns, &format!("ip addr add 10.88.0.{host}/32 dev {device}"));
        for other in (0..N).filter(|other| *other != host) {
            let via = fabric.host(other).addr();
            command(netns, &format!("ip route add 10.88.0.{other}/32 via {via} src 10.88.0.{host}"));
        }
    }
    let members: Vec<SocketAddr> = (0..N as u8).map(|host| ([10, 88, 0, host], PORT).into()).collect();
    assert_fast_path(fabric, &members);
}

#[test]
fn address_on_lo() {
    require!(root);
    check_routed_address(&fabric(N, Family::V4), "lo");
}

#[test]
fn address_on_dummy() {
    require!(root);
    let fabric = fabric(N, Family::V4);
    if fabric.hosts().iter().all(|host| try_add_link(host.netns(), "dummy1 type dummy")) {
        check_routed_address(&fabric, "dummy1");
    }
}

/// After a boot, an IPv6 address is unusable for about one second, during duplicate address detection.
#[test]
fn open_waits_for_tentative_address() {
    require!(root);
    let fabric = fabric(2, Family::V6);
    let netns = fabric.host(0).netns();
    netns.run(|| std::fs::write("/proc/sys/net/ipv6/conf/eth0/accept_dad", "1")).unwrap().unwrap();
    command(netns, "ip addr add fd88::1/64 dev eth0");
    let [own, peer] =
        ["[fd88::1]:7000", "[fd88::2]:7000"].map(|address| address.parse::<SocketAddr>().unwrap());
    let mut config = EndpointConfig::new(vec![own, peer], ReplicaId(0));
    config.protected = false;
    config.backend = Backend::Ebpf;
    let open = || {
        let refused = std::net::UdpSocket::bind(own).expect_err("the address is tentative");
        assert_eq!(refused.kind(), std::io::ErrorKind::AddrNotAvailable);
        Endpoint::open(config)
    };
    assert_eq!(netns.run(open).unwrap().unwrap().local_addr(), own);
}

/// An IPsec policy covers the traffic between hosts 0 and 1. Packets that the egress program clones bypass
/// IPsec, so it may clone the leader's broadcasts only for host 2.
#[test]
fn ipsec() {
    require!(root);
    let fabric = fabric(N, Family::V4);
    let addrs = [0, 1].map(|host| fabric.host(host).addr());
    for (host, [own, peer]) in [addrs, [addrs[1], addrs[0]]].into_iter().enumerate() {
        let netns = fabric.host(host).netns();
        for (spi, [from, to]) in [(1, addrs), (2, [addrs[1], addrs[0]])] {
            let key = format!("0x{}", "0123456789abcdef".repeat(2) + "01234567");
            let state = format!(
                "xfrm state add src {from} dst {to} proto esp spi {spi} mode transport aead rfc4106(gcm(aes)) {key} 128"
            );
            let output = netns.command("ip").args(state.split(' ')).output().unwrap();
            if !output.status.success() {
                let error = String::from_utf8_lossy(&output.stderr);
                return skip_on_this_kernel(format_args!("this kernel has no ESP ({})", error.trim()));
            }
        }
        for (direction, [from, to]) in [("out", [own, peer]), ("in", [peer, own])] {
            let policy = format!("ip xfrm policy add src {from} dst {to} dir {direction}");
            command(netns, &format!("{policy} tmpl src {from} dst {to} proto esp mode transport"));
        }
    }
    let mut endpoints = group(&fabric, N, |c| c.backend = Backend::Ebpf);
    let wires = ["port1", "port2"].map(|port| Capture::new(fabric.switch(), port, Tap::Wire));
    resolve(&mut endpoints[0], ReplicaSet::EMPTY.with(ReplicaId(2)));
    commit(&mut endpoints, PAYLOAD);
    let in_clear = wires.map(|wire| {
        let frames = wire.frames();
        assert!(!frames.is_empty());
        frames.iter().any(|frame| frame.bytes.windows(PAYLOAD.len()).any(|bytes| bytes == PAYLOAD))
    });
    assert_eq!(in_clear, [false, true]);
}

/// A bridge delivers the frames for its ports' MAC addresses to the host, as `bpf_redirect_peer` delivers those for
/// the previous hop's.
#[test]
fn frames_that_the_stack_accepts_for_another_mac_address() {
    require!(root);
    let fabric = fabric(N, Family::V4);
    fabric.pin_neighbours(0).unwrap();
    for (i, host) in fabric.hosts().iter().enumerate().skip(1) {
        command(host.netns(), &format!("ip link add upper address 02:00:00:00:77:0{i} type bridge"));
        command(host.netns(), "ip addr flush dev eth0");
        command(host.netns(), "ip link set eth0 master upper");
        command(host.netns(), &format!("ip addr add {}/24 dev upper", host.addr()));
        command(host.netns(), "ip link set upper up");
    }
    assert_fast_path(&fabric, &members(&fabric, N));
}

#[test]
fn frame_for_another_host_gets_no_ack() {
    require!(root);
    for hook in [Hook::Tc, Hook::XdpGeneric] {
        let (fabric, leader, follower) = pair(&|c| c.hook = hook);
        let to = follower.local_addr();
        command(fabric.host(1).netns(), "ip link set eth0 promisc on");
        for (count, mac) in (1..).zip(["02:00:00:00:77:01", "01:00:5e:00:00:01", "ff:ff:ff:ff:ff:ff"]) {
            command(fabric.host(0).netns(), &format!("ip neigh replace {} lladdr {mac} dev eth0", to.ip()));
            leader.prepare_ops(to, [1]);
            wait_until(mac, || kernel_count(&follower, Verdict::PassHardwareAddress) == count);
        }
        assert_eq!(kernel_count(&follower, Verdict::TxAck), 0);
    }
}

#[test]
fn ack_goes_to_the_next_hop() {
    require!(root);
    for hook in [Hook::Tc, Hook::XdpGeneric] {
        let (fabric, leader, follower) = pair(&|c| c.hook = hook);
        let to = SocketAddr::new(fabric.host(0).addr(), PORT);
        command(fabric.host(1).netns(), "ip neigh add 10.76.0.250 lladdr 02:00:00:00:77:01 dev eth0");
        command(fabric.host(1).netns(), &format!("ip route add {} via 10.76.0.250", to.ip()));
        wait_until("the next hop", || !follower.reached_by_broadcast().is_empty());
        let wire = Capture::new(fabric.switch(), "port1", Tap::Wire);
        leader.prepare_ops(follower.local_addr(), [1]);
        let ack = wire.matching(1, |frame| frame.datagram(to).is_some()).remove(0);
        assert_eq!(ack.destination_mac(), [2, 0, 0, 0, 0x77, 1]);
        assert_eq!(ack.bytes[6..12], fabric.host(1).mac());
    }
}

/// The programs cannot add a tunnel's metadata, so the kernel only logs.
#[test]
fn socket_acknowledges_over_an_encapsulating_route() {
    require!(root);
    let (fabric, leader, mut follower) = pair(&|_| {});
    fabric.pin_neighbours(1).unwrap();
    wait_until("the next hop", || !follower.reached_by_broadcast().is_empty());
    let to = fabric.host(0).addr();
    command(fabric.host(1).netns(), &format!("ip route add {to} encap ip id 7 dst {to} dev eth0"));
    wait_until("the route", || follower.reached_by_broadcast().is_empty());
    leader.prepare_ops(follower.local_addr(), [1]);
    wait_until("the ack and the report", || {
        Recorder::default().poll(&mut follower);
        follower.stats().unwrap().sent.acks == 1
            && follower.bypassed().is_some_and(|why| why.contains("tunnel"))
    });
    assert_eq!(leader.acks_up_to(1), [1]);
    let stats = follower.stats().unwrap();
    assert_eq!((stats.logged_by_kernel, stats.kernel(Verdict::TxAck)), (1, 0));
}

/// Like netkit and ipvlan in their L3 modes, this device sends every frame to its own MAC address.
#[test]
fn device_without_arp_needs_no_neighbour_entries() {
    require!(root);
    let fabric = fabric(N, Family::V4);
    command(fabric.host(0).netns(), "ip link set eth0 arp off");
    let mut leader = open(&fabric, N, 0, &|c| c.backend = Backend::Ebpf);
    let wire = Capture::new(fabric.switch(), "port0", Tap::Wire);
    leader.broadcast_message(followers_of(N), b"copy").unwrap();
    leader.send_to_member(ReplicaId(1), b"unicast").unwrap();
    leader.flush().unwrap();
    assert_eq!(kernel_count(&leader, Verdict::CloneSent), 2);
    let frames = wire.matching(2, |frame| frame.datagram(leader.members()[1]).is_some());
    assert_eq!(frames[0].destination_mac(), frames[1].destination_mac());
}
