//! The programs count invalid and forged packets, and neither log nor acknowledge them (F1, F4, L2).

use std::net::SocketAddr;

use crate::common::capture::{Capture, Tap};
use crate::common::foreign::command;
use crate::common::group::{PORT, Recorder, kernel_count, members, open, open_follower, round};
use crate::common::hosts::{fabric, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare, socket};
use electrode::config::{Backend, EndpointConfig};
use electrode::fabric::{Fabric, Family};
use electrode::internal::abi::Header;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Error, Verdict};
use zerocopy::{FromBytes, IntoBytes};

const N: usize = 4;

/// Asserts that every datagram gets `verdict`, and that none is acknowledged or logged.
fn assert_rejected(
    peer: &MockPeer,
    datagrams: &[Vec<u8>],
    endpoint: &mut Endpoint,
    verdict: Verdict,
    seen: &mut Recorder,
) {
    let before = kernel_count(endpoint, verdict);
    for datagram in datagrams {
        peer.socket.send_to(datagram, endpoint.local_addr()).unwrap();
    }
    wait_until(verdict.name(), || kernel_count(endpoint, verdict) == before + datagrams.len() as u64);
    let logged = seen.log.len();
    seen.poll(endpoint);
    assert_eq!(peer.acks_so_far(), [0u64; 0], "{} is answered", verdict.name());
    assert_eq!(seen.log.len(), logged, "{} is logged", verdict.name());
}

fn edited(datagram: &[u8], edit: impl Fn(&mut Header)) -> Vec<u8> {
    let mut datagram = datagram.to_vec();
    edit(Header::mut_from_prefix(&mut datagram).unwrap().0);
    datagram
}

#[test]
fn config_mismatch_is_reported_and_ignored() {
    require!(root);
    let fabric = fabric(N, Family::V4);
    let (leader, mut endpoint, mut seen) =
        (MockPeer::new(&fabric, 0), open_follower(&fabric, N, &|_| {}), Recorder::default());
    let prepare = leader.datagram(&Prepare::op(1));
    let wrong = [
        edited(&prepare, |h| h.config_hash = 1.into()),
        edited(&prepare, |h| h.group = 2.into()),
        edited(&prepare, |h| (h.group, h.config_hash) = (2.into(), 1.into())),
    ];
    assert_rejected(&leader, &wrong, &mut endpoint, Verdict::PassConfig, &mut seen);
    seen.poll_until(&mut endpoint, "the Misconfigured events", |s| s.misconfigured == 3);
    leader.prepare_ops(endpoint.local_addr(), [1]);
    assert_eq!(leader.acks_up_to(1), [1]);
}

#[test]
fn only_leader_can_prepare() {
    require!(root);
    for family in [Family::V4, Family::V6] {
        let fabric = fabric(N, family);
        let (leader, mut endpoint, mut seen) =
            (MockPeer::new(&fabric, 0), open_follower(&fabric, N, &|_| {}), Recorder::default());
        let prepare = leader.datagram(&Prepare::op(1));
        let with_sender = |sender: u8| edited(&prepare, |h| h.sender = sender);
        let commit = leader.origin.commit(View(0), Default::default(), OpNumber(9), ReplicaSet::EMPTY);
        // The leader's address with another sender ID.
        let others = [1, 2, 3, 4, 31, 32, 0xff].map(with_sender);
        assert_rejected(&leader, &others, &mut endpoint, Verdict::DropSource, &mut seen);
        // The leader's ID from another host or port, and a member that is not the leader.
        for forger in [MockPeer::new(&fabric, 2), MockPeer::with_socket(socket(fabric.host(0), PORT + 1), 0)]
        {
            let forged = [prepare.clone(), commit.as_bytes().to_vec(), with_sender(2)];
            assert_rejected(&forger, &forged, &mut endpoint, Verdict::DropSource, &mut seen);
        }
        assert_eq!(
            (seen.commit, endpoint.last_leader_ns()),
            (0, 0),
            "a forged packet looks like the leader's"
        );
        leader.prepare_ops(endpoint.local_addr(), [1]);
        assert_eq!(leader.acks_up_to(1), [1]);
        assert_ne!(endpoint.last_leader_ns(), 0);
        // Older and newer views.
        let tail = endpoint.gate().freeze(&mut |event| seen.record(&event)).unwrap();
        endpoint.gate().follow(View(5), ReplicaId(0), tail).unwrap();
        let view = |view| leader.datagram(&Prepare { view, ..Prepare::op(2) });
        assert_rejected(&leader, &[view(0), view(4)], &mut endpoint, Verdict::DropViewOld, &mut seen);
        assert_rejected(&leader, &[view(6)], &mut endpoint, Verdict::PassViewNew, &mut seen);
        leader.socket.send_to(&view(5), endpoint.local_addr()).unwrap();
        assert_eq!(leader.acks_up_to(2), [2]);
    }
}

/// Acks count only from a member's own address and expected incarnation (L2).
#[test]
fn forged_acks_do_not_count() {
    require!(root);
    let fabric = fabric(N + 1, Family::V4);
    let mut leader = open(&fabric, N, 0, &|c| c.backend = Backend::Ebpf);
    let epoch = leader.gate().lead(View(0), OpNumber(0)).unwrap();
    let (to, mut seen) = (leader.local_addr(), Recorder::default());
    leader.elec_broadcast(&round(N, 1, 0, 2), b"x").unwrap();
    leader.flush().unwrap();
    let prepare = Prepare { leader_epoch: epoch.0, ..Prepare::op(1) };
    let mut expect = |leader: &mut Endpoint, verdict: Verdict, times: u64, send: &dyn Fn()| {
        let before = kernel_count(leader, verdict);
        send();
        wait_until(verdict.name(), || kernel_count(leader, verdict) == before + times);
        seen.poll(leader);
        assert_eq!(seen.quorums, [0u64; 0], "{}", verdict.name());
    };

    let [peer1, non_member] = [1, N].map(|i| MockPeer::new(&fabric, i));
    // Member 1 and a non-member use other sender IDs, including the leader's.
    expect(&mut leader, Verdict::DropSource, 2 * 5, &|| {
        for forger in [&peer1, &non_member] {
            for id in [0, 2, 3, N, 31] {
                let claimed = MockPeer::with_socket(forger.socket.try_clone().unwrap(), id);
                claimed.ack(to, &prepare, 1);
            }
        }
    });
    let mut restarted = MockPeer::with_socket(peer1.socket.try_clone().unwrap(), 1);
    restarted.origin.incarnation = 2;
    // The leader drops an ack from an unexpected incarnation, and counts it as `DropVoteStranger`. In verdict
    // names, a vote is an ack.
    expect(&mut leader, Verdict::DropVoteStranger, 1, &|| restarted.ack(to, &prepare, 1));
    expect(&mut leader, Verdict::DropVote, 1, &|| peer1.ack(to, &prepare, 1));
    expect(&mut leader, Verdict::DropVoteRepeated, 3, &|| (0..3).for_each(|_| peer1.ack(to, &prepare, 1)));
    expect(&mut leader, Verdict::DropVoteStale, 2, &|| {
        peer1.ack(to, &Prepare { tag: 9, ..prepare.clone() }, 1);
        peer1.ack(to, &Prepare { leader_epoch: epoch.0 + 1, ..prepare.clone() }, 1);
    });
    // After `expect_incarnation`, only the new incarnation counts.
    leader.expect_incarnation(ReplicaId(2), 7);
    let mut peer2 = MockPeer::new(&fabric, 2);
    expect(&mut leader, Verdict::DropVoteStranger, 1, &|| peer2.ack(to, &prepare, 1));
    peer2.origin.incarnation = 7;
    peer2.ack(to, &prepare, 1);
    seen.poll_until(&mut leader, "the quorum", |s| s.quorums == [1]);
    assert_eq!((leader.acked(ReplicaId(1)).0, leader.acked(ReplicaId(3)).0), (1, 0));
}

#[test]
fn oversized_payload_is_not_sent() {
    require!(root);
    for (family, limit) in [(Family::V4, 1392), (Family::V6, 1372)] {
        let fabric = fabric(N, family);
        fabric.pin_neighbours(0).unwrap();
        let mut leader = open(&fabric, N, 0, &|c| c.backend = Backend::Ebpf);
        leader.gate().lead(View(0), OpNumber(0)).unwrap();
        assert_eq!(leader.payload_bytes_max(), limit);
        let wire = Capture::new(fabric.switch(), "port0", Tap::Wire);
        let error = leader.elec_broadcast(&round(N, 1, 0, 1), &vec![1; limit + 1]).unwrap_err();
        assert!(matches!(error, Error::TooLarge { .. }), "{error}");
        assert!(leader.broadcast_message(ReplicaSet::all(N), &vec![1; limit + 1]).is_err());
        leader.flush().unwrap();
        let udp = |f: &crate::common::capture::Frame| {
            (1..N).any(|i| f.datagram(SocketAddr::new(fabric.host(i).addr(), PORT)).is_some())
        };
        assert!(!wire.frames().iter().any(udp));
        leader.elec_broadcast(&round(N, 1, 0, 1), &vec![1; limit]).unwrap();
        leader.flush().unwrap();
        let copies = wire.matching(N - 1, udp);
        assert!(copies.iter().all(|copy| copy.bytes.len() == 1514), "a full frame, and no fragment");
    }
}

#[test]
fn small_mtu_limits_payload() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    command(fabric.host(1).netns(), "ip link set dev eth0 mtu 600");
    let endpoint = open(&fabric, 2, 1, &|c| c.backend = Backend::Ebpf);
    assert_eq!(endpoint.payload_bytes_max(), 600 - 108);
    drop(endpoint);
    // `payload_bytes_max` may exceed the local MTU, to match a peer with a larger one. The endpoint accepts
    // that peer's payloads, and the IP stack fragments outgoing ones.
    let mut config = EndpointConfig::new(members(&fabric, 2), ReplicaId(1));
    (config.protected, config.incarnation) = (false, 1);
    config.payload_bytes_max = Some(1392);
    let endpoint = open_on_host_1(&fabric, config).unwrap();
    assert_eq!((endpoint.payload_bytes_max(), endpoint.path_payload_bytes()), (1392, 492));
}

fn open_on_host_1(fabric: &Fabric, config: EndpointConfig) -> electrode::Result<Endpoint> {
    fabric.host(1).netns().run(|| Endpoint::open(config)).unwrap()
}

#[test]
fn local_peer_disables_ebpf() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let own = fabric.host(1).addr();
    let mut config = EndpointConfig::new(vec![(own, PORT).into(), (own, PORT + 1).into()], ReplicaId(0));
    config.protected = false;
    let choice = open_on_host_1(&fabric, config.clone()).unwrap().choice().clone();
    let reason = choice.reason.expect("a reason");
    assert_eq!(choice.backend, "udp");
    assert!(reason.contains("10.76.0.2:7001 is on this host") && reason.contains("namespaces"), "{reason}");
    let error = open_on_host_1(&fabric, {
        let mut config = config;
        config.backend = Backend::Ebpf;
        config
    })
    .err()
    .unwrap();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert_eq!(error.to_string(), reason);
}

#[test]
fn non_ethernet_interface_is_rejected() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let mut config = EndpointConfig::new(members(&fabric, 2), ReplicaId(1));
    (config.protected, config.incarnation) = (false, 1);
    config.backend = Backend::Ebpf;
    config.interface = Some("lo".into());
    let text = open_on_host_1(&fabric, config.clone()).err().expect("lo is rejected").to_string();
    assert!(text.contains("lo is not an Ethernet interface"), "{text}");
    config.interface = Some("eth0".into());
    assert_eq!(open_on_host_1(&fabric, config).unwrap().choice().backend, "ebpf");
}
