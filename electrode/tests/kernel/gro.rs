//! Tests of GRO ahead of the TC program. A GSO batch on a virtual link stands for packets that a device has merged.

use std::net::UdpSocket;

use electrode::config::{Backend, UdpSend};
use electrode::endpoint::Validity;
use electrode::fabric::Family;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Verdict};

use crate::common::foreign::command;
use crate::common::group::{Recorder, kernel_count, open, round};
use crate::common::hosts::{fabric, pin_to_cpu, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare, client_datagram, socket};
use crate::common::raw::set_option;

fn send_batch(socket: &UdpSocket, to: &Endpoint, datagrams: &[Vec<u8>]) {
    set_option(socket, libc::SOL_UDP, libc::UDP_SEGMENT, datagrams[0].len() as i32);
    socket.send_to(&datagrams.concat(), to.local_addr()).unwrap();
}

/// Sends 128 requests, calls `meanwhile`, and receives them all. Returns whether the socket has queued them as batches.
fn takes_batches(client: &UdpSocket, endpoint: &mut Endpoint, meanwhile: impl FnOnce(&mut Endpoint)) -> bool {
    (0..2).for_each(|_| send_batch(client, endpoint, &vec![client_datagram(b"request"); 64]));
    meanwhile(endpoint);
    let mut polls = Vec::new();
    wait_until("the requests", || {
        polls.push(endpoint.elec_poll_message(1, &mut |_| {}).unwrap());
        polls.iter().sum::<usize>() == 128
    });
    polls.contains(&128)
}

#[test]
fn only_a_leader_with_an_idle_read_cache_takes_merged_requests() {
    require!(root, tcx);
    pin_to_cpu(0);
    let fabric = fabric(2, Family::V4);
    fabric.pin_neighbours(1).unwrap();
    command(fabric.host(0).netns(), "ethtool -K eth0 gro on");
    let endpoint = &mut open(&fabric, 2, 0, &|c| (c.backend, c.answers) = (Backend::Ebpf, 64));
    let client = &socket(fabric.host(1), 0);
    endpoint.gate().lead(View(0), OpNumber(0)).unwrap();
    wait_until("GRO", || takes_batches(client, endpoint, |_| {}));

    let (query, reader) = ([1, 1, 1u64 << 63].map(u64::to_le_bytes).concat(), socket(fabric.host(1), 0));
    endpoint.read_cache().unwrap().insert(&query, &[0; 32], Validity { on: 0, until: None });
    wait_until("a trial without GRO", || !takes_batches(client, endpoint, |_| {}));
    let read = |endpoint: &mut Endpoint| {
        let (hits, mut cache) = (kernel_count(endpoint, Verdict::TxAnswer), endpoint.read_cache().unwrap());
        cache.allow_until(u64::MAX, 0);
        cache.admit(reader.local_addr().unwrap());
        (0..32).for_each(|_| _ = reader.send_to(&client_datagram(&query), endpoint.local_addr()).unwrap());
        wait_until("the hits", || kernel_count(endpoint, Verdict::TxAnswer) == hits + 32);
    };
    let rounds: Vec<_> = (0..40).map(|_| takes_batches(client, endpoint, read)).collect();
    assert_eq!(rounds[20..], [false; 20]);

    wait_until("GRO", || takes_batches(client, endpoint, |_| {}));
    takes_batches(client, endpoint, |endpoint| {
        endpoint.gate().freeze(&mut |_| {}).unwrap();
        endpoint.gate().follow(View(1), ReplicaId(1), OpNumber(0)).unwrap();
    });
    assert!((0..20).all(|_| !takes_batches(client, endpoint, |_| {})));
}

#[test]
fn leader_does_without_gro_while_each_client_has_its_own_socket() {
    require!(root, tcx);
    pin_to_cpu(0);
    for backend in [Backend::Ebpf, Backend::Udp(UdpSend::Mmsg)] {
        let fabric = fabric(2, Family::V4);
        fabric.pin_neighbours(1).unwrap();
        command(fabric.host(0).netns(), "ethtool -K eth0 gro on");
        let endpoint = &mut open(&fabric, 2, 0, &|c| c.backend = backend);
        let clients = [0; 3].map(|_| socket(fabric.host(1), 0));
        endpoint.gate().lead(View(0), OpNumber(0)).unwrap();
        wait_until("GRO", || takes_batches(&clients[0], endpoint, |_| {}));
        for _ in 0..1500 {
            for client in &clients[1..] {
                client.send_to(&client_datagram(b"request"), endpoint.local_addr()).unwrap();
            }
            Recorder::default().poll_until(endpoint, "the requests", |seen| seen.messages.len() == 2);
        }
        assert!(!takes_batches(&clients[0], endpoint, |_| {}));
        wait_until("GRO", || takes_batches(&clients[0], endpoint, |_| {}));
    }
}

#[test]
fn merged_acks_are_counted_by_the_kernel() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let (mut leader, follower) =
        (open(&fabric, 2, 0, &|c| c.backend = Backend::Ebpf), MockPeer::new(&fabric, 1));
    leader.gate().lead(View(0), OpNumber(0)).unwrap();
    (1..=4).for_each(|op| leader.elec_broadcast(&round(2, op, 0, 1), b"op").unwrap());
    leader.flush().unwrap();
    let ack = |op| follower.ack_datagram(&Prepare::op(op), op);
    // Op 9 was never sent, so its ack must not count.
    send_batch(&follower.socket, &leader, &[1, 9, 2, 3].map(ack));
    wait_until("the acks", || leader.acked(ReplicaId(1)) == OpNumber(3));
    assert_eq!(kernel_count(&leader, Verdict::PassFraming), 0);

    send_batch(&follower.socket, &leader, &[ack(4), follower.message_datagram(b"")]);
    Recorder::default().poll_until(&mut leader, "the message", |seen| {
        seen.quorums == [1, 2, 3, 4] && seen.messages.len() == 1
    });
}
