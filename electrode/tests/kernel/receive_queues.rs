//! Tests that members and clients have separate receive queues on one port.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::sync::Barrier;

use electrode::auth::{Key, Keys, SECRET_BYTES};
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::fabric::{Fabric, Family};
use electrode::internal::diagnostics::{FaultWatch, silence_under_overload};
use electrode::types::ReplicaId;
use electrode::{Endpoint, Error, Event, WakePolicy};

use crate::common::group::{Recorder, group, members, poll_all_until, round};
use crate::common::hosts::{DEADLINE, fabric, pin_to_cpu};
use crate::common::mock_peer::{client_datagram, socket};

const UDP: Backend = Backend::Udp(UdpSend::Mmsg);
const REQUEST: &[u8] = &[7; 1000];

/// Returns two hosts between which this thread's packets arrive in order.
fn hosts(family: Family) -> Fabric {
    pin_to_cpu(0);
    let fabric = fabric(2, family);
    (0..2).for_each(|host| fabric.pin_neighbours(host).unwrap());
    fabric
}

/// Calls `send` until the clients' queue has dropped 200 more packets.
fn overflow(endpoint: &Endpoint, mut send: impl FnMut()) {
    let before = endpoint.stats().unwrap().queue_drops.clients;
    while endpoint.stats().unwrap().queue_drops.clients < before + 200 {
        send();
        assert_eq!(
            endpoint.stats().unwrap().queue_drops.members,
            0,
            "client traffic fills the members' queue"
        );
    }
}

#[test]
fn members_get_through_a_full_clients_queue() {
    require!(root);
    for (backend, family) in
        [(UDP, Family::V4), (UDP, Family::V6), (Backend::Ebpf, Family::V4), (Backend::Ebpf, Family::V6)]
    {
        let fabric = hosts(family);
        let mut endpoints = group(&fabric, 2, |c| c.backend = backend);
        for (host, endpoint) in endpoints.iter().enumerate() {
            let client = socket(fabric.host(1 - host), 0);
            for datagram in [&client_datagram(REQUEST)[..], &[1; 100], &[]] {
                overflow(endpoint, || _ = client.send_to(datagram, endpoint.local_addr()).unwrap());
            }
        }
        endpoints[0].elec_broadcast(&round(2, 1, 0, 1), b"op").unwrap();
        endpoints[0].flush().unwrap();
        endpoints[1].send_to_member(ReplicaId(0), b"vote").unwrap();
        let mut seen = vec![Recorder::default(); 2];
        seen[1].poll(&mut endpoints[1]);
        poll_all_until(&mut endpoints, &mut seen, "the ack and the vote", |seen| {
            seen[0].quorums == [1] && seen[0].messages.contains(&b"vote".to_vec())
        });
    }
}

#[test]
fn forwarded_requests_are_client_traffic() {
    require!(root);
    let keys = Keys::new(Key::new(2, [7; SECRET_BYTES]).unwrap().with_encryption());
    for (backend, keys) in [(UDP, None), (Backend::Ebpf, Some(keys))] {
        let fabric = hosts(Family::V4);
        let mut endpoints = group(&fabric, 2, |c| (c.backend, c.keys) = (backend, keys.clone()));
        let [leader, follower] = &mut endpoints[..] else { unreachable!() };
        overflow(leader, || {
            follower.send_client_messages(leader.local_addr(), [REQUEST]).unwrap();
            follower.flush().unwrap();
        });
        // The vote must not join the request's GSO batch.
        follower.send_client_messages(leader.local_addr(), [REQUEST]).unwrap();
        follower.send_to_member(ReplicaId(0), b"vote").unwrap();
        // Once a later packet is dropped, the vote has arrived.
        overflow(leader, || {
            follower.send_client_messages(leader.local_addr(), [REQUEST]).unwrap();
            follower.flush().unwrap();
        });

        let mut messages = Vec::new();
        let mut record = |event: Event<'_>| {
            if let Event::Message { sender: Some(_), fresh, payload, .. } = event {
                messages.push((payload.to_vec(), fresh));
            }
        };
        leader.elec_poll_message(1, &mut record).unwrap();
        assert_eq!(messages[0], (b"vote".to_vec(), true), "members come first");
        assert_eq!(messages[1], (REQUEST.to_vec(), false), "clients are served beyond the budget");
    }
}

#[test]
fn either_queue_ends_a_wait_and_takes_one_receive_call() {
    require!(root);
    let fabric = hosts(Family::V4);
    let mut endpoints = group(&fabric, 2, |c| c.backend = UDP);
    let [leader, follower] = &mut endpoints[..] else { unreachable!() };
    for (calls, send) in (1..).zip([Endpoint::send_client_messages, Endpoint::send_messages]) {
        send(follower, leader.local_addr(), [REQUEST]).unwrap();
        follower.flush().unwrap();
        leader.wait(DEADLINE, WakePolicy::Eager).unwrap();
        assert_eq!(Recorder::default().poll(leader), 1);
        assert_eq!(leader.stats().unwrap().socket.syscalls, calls);
    }
}

#[test]
fn warnings_name_overload() {
    require!(root);
    let fabric = hosts(Family::V4);
    let (leader, client) = (&mut group(&fabric, 2, |c| c.backend = UDP)[0], socket(fabric.host(1), 0));
    assert_eq!(silence_under_overload(leader, "a peer"), None);
    overflow(leader, || _ = client.send_to(&client_datagram(REQUEST), leader.local_addr()).unwrap());
    leader.wake_up();
    assert!(silence_under_overload(leader, "a peer").unwrap().contains("overload"));
    let mut watch = FaultWatch::default();
    let mut poll = || watch.poll(leader, |member| member.to_string());
    assert!(matches!(&poll()[..], [report] if report.is_warning && report.text.contains("overloaded")));
    assert!(poll().is_empty());
}

#[test]
fn only_one_endpoint_claims_a_port() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let mut config = EndpointConfig::new(members(&fabric, 2), ReplicaId(0));
    (config.protected, config.incarnation) = (false, 1);
    config.backend = UDP;
    let (netns, start) = (fabric.host(0).netns(), Barrier::new(2));
    let open = || {
        netns.enter_current_thread().unwrap();
        start.wait();
        Endpoint::open(config.clone())
    };
    let opened = std::thread::scope(|scope| [(); 2].map(|()| scope.spawn(open)).map(|t| t.join().unwrap()));
    assert!(matches!(opened, [Ok(_), Err(Error::Bind { .. })] | [Err(Error::Bind { .. }), Ok(_)]));
    // Earlier releases bind a plain socket.
    let plain = netns.run(|| UdpSocket::bind(config.members[0])).unwrap();
    assert_eq!(plain.unwrap_err().kind(), ErrorKind::AddrInUse);
}
