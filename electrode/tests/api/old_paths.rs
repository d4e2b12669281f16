//! A program that was written against the first release (a601d3f). It must compile and pass for good, so it is not
//! edited: what breaks it breaks the programs of others.
//!
//! `scripts/api` checks every public name and type; the tests use the library as its users do.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use electrode::abi::{HEADER_BYTES, Kind};
use electrode::auth::{self, Key, Keys};
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::endpoint::Patience;
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use electrode::wire::{self, Batch, Origin};
use electrode::words::{GateState, GateWord};
use electrode::{Endpoint, Event, Round, quorum};
use zerocopy::IntoBytes;

/// Two members on loopback addresses that no other process has: they are made of its id.
fn members() -> Vec<SocketAddr> {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    (1..=2).map(|member| SocketAddr::from(([127, 100 + high, middle, low], 7420 + member))).collect()
}

fn open(me: u8) -> Endpoint {
    let mut config = EndpointConfig::new(members(), ReplicaId(me));
    config.backend = Backend::Udp(UdpSend::Mmsg);
    config.group = 9;
    Endpoint::open(config).unwrap()
}

#[test]
fn a_batch_is_broadcast_logged_and_acknowledged() {
    let (mut leader, mut follower) = (open(0), open(1));
    assert_eq!((leader.choice().backend, leader.payload_bytes_max()), ("udp", 1392));
    leader.gate().lead(View(0), OpNumber(0)).unwrap();
    follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    let peers = ReplicaSet::all(2).without(ReplicaId(0));
    let round = Round {
        first: OpNumber(1),
        last: OpNumber(2),
        commit: OpNumber(0),
        tag: 5,
        targets: peers,
        voters: peers,
        threshold: 1,
        independent: false,
    };
    leader.elec_broadcast(&round, b"payload").unwrap();

    let (mut logged, mut complete) = (Vec::new(), None);
    let start = Instant::now();
    while complete.is_none() {
        assert!(start.elapsed() < Duration::from_secs(60), "no quorum");
        follower.wait(Duration::from_millis(10), Patience::Eager).unwrap();
        let mut on_logged = |event: Event<'_>| {
            if let Event::Logged { first, last, payload, .. } = event {
                logged.push((first, last, payload.to_vec()));
            }
        };
        follower.elec_poll_message(64, &mut on_logged).unwrap();
        follower.flush().unwrap();
        leader.wait(Duration::from_millis(10), Patience::Eager).unwrap();
        let mut on_quorum = |event: Event<'_>| {
            if let Event::Quorum { first, last, tag } = event {
                complete = Some((first, last, tag));
            }
        };
        leader.elec_poll_message(64, &mut on_quorum).unwrap();
    }
    assert_eq!(logged, [(OpNumber(1), OpNumber(2), b"payload".to_vec())]);
    assert_eq!(complete, Some((OpNumber(1), OpNumber(2), 5)));
    assert_eq!((follower.held(), leader.acked(ReplicaId(1))), (OpNumber(2), OpNumber(2)));
}

#[test]
fn headers_are_what_they_were() {
    let origin = Origin { group: 1, config_hash: 2, sender: Some(ReplicaId(1)), incarnation: 3 };
    let batch =
        Batch { view: View(4), first: OpNumber(5), last: OpNumber(6), round_tag: 7, leader_epoch: Epoch(8) };
    let header = origin.prepare(&batch, OpNumber(4), ReplicaSet::all(3), 2);
    let datagram = [header.as_bytes(), b"ab"].concat();
    assert_eq!(datagram.len(), HEADER_BYTES + 2);
    let (read, payload) = wire::parse(&datagram).unwrap();
    assert_eq!((read.kind(), read.sender(), payload), (Some(Kind::Prepare), Some(ReplicaId(1)), &b"ab"[..]));
    assert_eq!(wire::check(read, 2), Ok(Kind::Prepare));

    let key = Key::new(1, [7; auth::SECRET_BYTES]).unwrap();
    let mut sealed = datagram.clone();
    Keys::new(key.clone()).seal(&mut sealed);
    let (sealed, _) = wire::parse(&sealed).unwrap();
    assert_eq!(key.tag(sealed, b"ab"), 0x008c_2d3c_38c4_e2c1);
    assert!(Keys::new(key).admit(ReplicaId(0), sealed, b"ab").is_ok());
    assert!(auth::differ_by_keys(auth::config_hash(2, true), auth::config_hash(2, false)));
}

#[test]
fn quorums_and_words_are_what_they_were() {
    assert_eq!((quorum::majority(5), quorum::tolerated_failures(5)), (3, 2));
    assert!(quorum::is_quorum(ReplicaSet::all(3), ReplicaSet::all(5), 3));
    let word = GateWord { state: GateState::Follow, busy: false, epoch: Epoch(3), op: OpNumber(9) };
    assert_eq!(GateWord::unpack(word.pack()), word);
    assert_eq!("udp-sendto".parse(), Ok(Backend::Udp(UdpSend::Sendto)));
}
