//! A test fixture with a broadcasting leader, and plain UDP sockets in place of its followers.

use std::net::UdpSocket;

use electrode::Endpoint;
use electrode::config::{Backend, EndpointConfig, Offloads};
use electrode::fabric::Fabric;
use electrode::internal::wire;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::group::{PORT, open};
use super::hosts::{DEADLINE, wait_until};
use super::mock_peer::{receive, receive_all, socket};

/// Opens a leader of view 0 on host 0, with only the broadcast offload enabled.
pub fn leader(fabric: &Fabric, n: usize) -> Endpoint {
    let mut leader = open(fabric, n, 0, &|c: &mut EndpointConfig| {
        c.backend = Backend::Ebpf;
        c.offloads = Offloads { broadcast: true, ..Offloads::NONE };
    });
    leader.gate().lead(View(0), OpNumber(0)).unwrap();
    leader
}

/// Binds plain sockets to the addresses of members 1 to n - 1.
pub fn receivers(fabric: &Fabric, n: usize) -> Vec<UdpSocket> {
    (1..n).map(|i| socket(fabric.host(i), PORT)).collect()
}

pub fn followers_of(n: usize) -> ReplicaSet {
    ReplicaSet::all(n).without(ReplicaId(0))
}

/// Sends a greeting by unicast, and waits until the MAC addresses of `peers` are resolved.
pub fn resolve(leader: &mut Endpoint, peers: ReplicaSet) {
    leader.broadcast_message(peers, b"hello").unwrap();
    leader.flush().unwrap();
    wait_until("neighbours are resolved", || leader.reached_by_broadcast() == peers);
}

pub fn payloads(socket: &UdpSocket) -> Vec<Vec<u8>> {
    receive_all(socket).iter().map(|d| wire::parse(d).unwrap().1.to_vec()).collect()
}

/// Consumes the greeting that [`resolve`] sent.
pub fn skip_greeting(receivers: &[UdpSocket]) {
    for receiver in receivers {
        assert_eq!(wire::parse(&receive(receiver, DEADLINE).unwrap().0).unwrap().1, b"hello");
    }
}

/// Returns a leader that knows the MAC addresses of all its peers, and the peers' sockets with no pending datagrams.
pub fn resolved_leader(fabric: &Fabric, n: usize) -> (Endpoint, Vec<UdpSocket>) {
    let (mut leader, receivers) = (leader(fabric, n), receivers(fabric, n));
    resolve(&mut leader, followers_of(n));
    skip_greeting(&receivers);
    (leader, receivers)
}
