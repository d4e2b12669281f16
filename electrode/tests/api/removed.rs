//! Tests that a removed member receives only explicit unicasts.

use std::net::UdpSocket;
use std::time::Duration;

use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::internal::abi::Kind;
use electrode::internal::wire;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Round};

/// The kinds of the packets that arrive before the message `end`.
fn received(socket: &UdpSocket) -> Vec<Kind> {
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let next = || {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).unwrap();
        let (header, payload) = wire::parse(&buffer[..length]).unwrap();
        header.kind().filter(|_| payload != b"end")
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn a_removed_member_receives_only_explicit_unicasts() {
    if !electrode_testkit::isolated() {
        return;
    }
    let sockets = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let members = sockets.iter().map(|socket| socket.local_addr().unwrap()).collect();
    let [own, active, removed] = sockets;
    drop(own);
    let mut config = EndpointConfig::new(members, ReplicaId(0));
    (config.backend, config.incarnation) = (Backend::Udp(UdpSend::Mmsg), 1);
    let mut endpoint = Endpoint::open(config).unwrap();
    let (all, op) = (ReplicaSet::all(3), OpNumber(1));
    let round = Round::majority(3, ReplicaId(0), op..=op, OpNumber(0));
    // `AskTail` is a quorum read's request for a member's last op, which `request_tails` sends.
    let everything = [Kind::Prepare, Kind::Prepare, Kind::Commit, Kind::Message, Kind::AskTail];

    for (view, set, expected) in
        [(0, ReplicaSet::EMPTY.with(ReplicaId(2)), &[][..]), (2, ReplicaSet::EMPTY, &everything)]
    {
        endpoint.set_removed(set);
        endpoint.gate().lead(View(view), OpNumber(0)).unwrap();
        endpoint.elec_broadcast(&round, b"op").unwrap();
        endpoint.resend(&round, all, b"op").unwrap();
        endpoint.send_commit(op, all).unwrap();
        endpoint.broadcast_message(all, b"message").unwrap();
        endpoint.gate().freeze(&mut |_| ()).unwrap();
        endpoint.gate().follow(View(view + 1), ReplicaId(1), op).unwrap();
        endpoint.request_tails(1, all).unwrap();
        endpoint.gate().freeze(&mut |_| ()).unwrap();
        for peer in [1, 2] {
            endpoint.send_to_member(ReplicaId(peer), b"end").unwrap();
        }
        endpoint.flush().unwrap();
        assert_eq!(received(&active), everything);
        assert_eq!(received(&removed), expected);
    }
}
