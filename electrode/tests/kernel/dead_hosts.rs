//! Tests that hosts which answer neither ARP nor neighbour discovery do not delay packets to other hosts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use electrode::config::{Backend, UdpSend};
use electrode::fabric::Family;
use electrode::internal::wire;
use electrode::types::ReplicaId;
use electrode::{Endpoint, Verdict};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

use crate::common::broadcaster::{followers_of, resolve};
use crate::common::foreign::command;
use crate::common::group::{PORT, Recorder, group, kernel_count, poll_all_until, round};
use crate::common::hosts::{DEADLINE, fabric};
use crate::common::mock_peer::{receive, socket};

const N: usize = 4;
const DEAD_MEMBER: ReplicaId = ReplicaId(3);

/// Returns an address in the subnet of `host` that no host has.
fn dead_client(host: IpAddr) -> SocketAddr {
    match host {
        IpAddr::V4(ip) => (Ipv4Addr::from_bits(ip.to_bits() + 100), PORT).into(),
        IpAddr::V6(ip) => (Ipv6Addr::from_bits(ip.to_bits() + 100), PORT).into(),
    }
}

/// Queues more than the largest send buffer holds.
fn flood(endpoint: &mut Endpoint, to: SocketAddr) {
    endpoint.send_messages(to, std::iter::repeat_n(&[0; 1200][..], 8000)).unwrap();
}

fn drop_capabilities_of_thread() {
    let mut sets = capabilities(None).unwrap();
    sets.effective = CapabilitySet::empty();
    set_capabilities(None, sets).unwrap();
}

#[test]
fn dead_hosts_delay_neither_members_nor_clients() {
    require!(root);
    for (backend, family, has_tx_thread, is_paced) in [
        (Backend::Ebpf, Family::V4, false, true),
        (Backend::Ebpf, Family::V6, true, false),
        (Backend::Udp(UdpSend::Mmsg), Family::V4, true, false),
        (Backend::Udp(UdpSend::Sendto), Family::V6, false, false),
    ] {
        let fabric = fabric(N, family);
        let host = fabric.host(0);
        // Each dead host stands for many: it holds all its packets, and does so until the test ends.
        let table = if family == Family::V4 { "arp_cache" } else { "ndisc_cache" };
        let limits = "queue 50000 mcast_probes 1000";
        command(host.netns(), &format!("ip ntable change name {table} dev {} {limits}", host.interface()));
        let mut endpoints = group(&fabric, N, |c| c.backend = backend);
        fabric.set_host_link(DEAD_MEMBER.index(), false).unwrap();
        let client = socket(fabric.host(1), 0);
        let test = || {
            drop_capabilities_of_thread();
            let leader = &mut endpoints[0];
            if backend == Backend::Ebpf {
                resolve(leader, followers_of(N).without(DEAD_MEMBER));
            }
            leader.send_on_two_threads(has_tx_thread).unwrap();
            leader.set_pace(is_paced.then_some(std::num::NonZeroU64::MAX));
            flood(leader, leader.members()[DEAD_MEMBER.index()]);
            flood(leader, dead_client(host.addr()));
            leader.send_message(client.local_addr().unwrap(), b"reply").unwrap();
            leader.elec_broadcast(&round(N, 1, 0, 2), b"op").unwrap();
            leader.flush().unwrap();
            assert_eq!(leader.stats().unwrap().socket.send_failed, 0, "{backend:?}");
            assert_eq!(
                kernel_count(leader, Verdict::CloneSent),
                if backend == Backend::Ebpf { 2 } else { 0 }
            );

            let (reply, from) = receive(&client, DEADLINE).unwrap();
            assert_eq!((wire::parse(&reply).unwrap().1, from), (&b"reply"[..], leader.local_addr()));
            let mut seen = vec![Recorder::default(); N];
            poll_all_until(&mut endpoints, &mut seen, "a quorum", |seen| seen[0].quorums == [1]);
        };
        host.netns().run(test).unwrap();
    }
}

/// A thread in another network namespace cannot open a spare socket.
#[test]
fn sends_that_fit_no_socket_are_counted() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let host = fabric.host(0);
    let limits = "queue 50000 mcast_probes 1000";
    command(host.netns(), &format!("ip ntable change name arp_cache dev {} {limits}", host.interface()));
    let leader = &mut group(&fabric, 2, |c| c.backend = Backend::Udp(UdpSend::Mmsg))[0];
    flood(leader, dead_client(host.addr()));
    fabric.host(1).netns().run(|| leader.flush()).unwrap().unwrap();
    assert!(leader.stats().unwrap().socket.send_failed > 0);
}
