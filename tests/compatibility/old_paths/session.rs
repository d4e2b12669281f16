//! The 0.1.0 API for client sessions and the wire format.

use std::time::{Duration, Instant};

use bytes::Bytes;
use electrode::abi::HEADER_BYTES;
use electrode::types::{OpNumber, ReplicaId, View};
use paxos_demo::codec::{self, CodecError};
use paxos_demo::config::ClusterConfig;
use paxos_demo::large::{Added, Assemblies, checksum};
use paxos_demo::message::{self, ClientReply, ClientRequest, Have, MessageError, Packet, ReplyStatus};
use paxos_demo::peer::{PeerMessage, ViewStart};
use paxos_demo::session::{Group, RequestError, Session, Step};

fn group() -> Group {
    let members = (1..=3).map(|host| ([10, 0, 0, host], 7100).into()).collect();
    Group::new(&ClusterConfig::new(9, members)).with_timeout(Duration::from_secs(1))
}

fn reply<'a>(session: &Session, status: ReplyStatus, result: &'a [u8]) -> ClientReply<'a> {
    ClientReply {
        status,
        leader: ReplicaId(2),
        view: View(2),
        client: session.id(),
        request: session.request(),
        attempt: 1,
        result,
    }
}

#[test]
fn session_follows_redirect_to_leader() {
    let group = group();
    let now = Instant::now();
    let mut session = Session::new(0);
    session.begin(&group, b"command", now);
    let datagram = session.packets().next().unwrap().to_vec();
    assert!(matches!(
        group.parse(&datagram),
        Some(Packet::Request(ClientRequest { command: b"command", .. }))
    ));

    let redirect = reply(&session, ReplyStatus::NotLeader, b"");
    assert_eq!(session.on_reply(&group, &redirect, now), Step::Send);
    assert_eq!(session.target(), 2);
    let done = Packet::Reply(reply(&session, ReplyStatus::Ok, b"result"));
    assert_eq!(session.on_packet(&group, &done, now), Step::Done);
    assert_eq!((session.result(&done), session.is_busy()), (&b"result"[..], false));
}

#[test]
fn timeout_gives_unknown_outcome() {
    let group = group();
    let start = Instant::now();
    let mut session = Session::with_id(77, 1);
    session.begin(&group, b"command", start);
    let Step::Failed(RequestError::Unknown { waited_ms, sends }) =
        session.on_time(&group, start + group.timeout())
    else {
        panic!()
    };
    assert_eq!((waited_ms, sends), (1000, 1));
    assert_ne!(session.id(), 77, "the number of the request is not used again");
}

#[test]
fn client_wire_format_is_stable() {
    let mut bytes = Vec::new();
    ClientRequest { client: 1, request: 2, attempt: 3, command: b"c" }.encode(&mut bytes).unwrap();
    assert_eq!(bytes, [1, 0, 1, 0, 3, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, b'c']);
    assert!(matches!(Packet::parse(&bytes[..3]), Err(MessageError::Truncated { .. })));

    bytes.clear();
    message::encode_status_request(5, 64, &mut bytes);
    assert_eq!(Packet::parse(&bytes), Ok(Packet::StatusRequest { nonce: 5, bytes: 64 }));

    let whole = [7; 3000];
    let mut assemblies = Assemblies::default();
    let added: Vec<_> =
        message::window(1, 1, 1, &whole, 0, 1392).map(|fragment| assemblies.add(0, &fragment)).collect();
    assert_eq!(added.last(), Some(&Added::Whole(whole.to_vec())));
    assert_eq!(checksum(&whole), checksum(&[7; 3000]));
    assert_eq!(Have { client: 1, request: 1, have: 9 }.have, 9);
    assert_eq!(HEADER_BYTES, 80);
}

#[test]
fn peer_wire_format_is_stable() {
    let start = ViewStart { origin: View(1), length: OpNumber(2), last_op: OpNumber(3), commit: OpNumber(2) };
    let (view, first, last) = (View(300), OpNumber(4), OpNumber(5));
    for (message, bytes) in [
        (PeerMessage::Hello { config_hash: 1, born: 2 }, &[3, 0, 1, 2][..]),
        (PeerMessage::StartView { view: View(4), start }, &[3, 9, 4, 1, 2, 3, 2]),
        (
            PeerMessage::NewState {
                view,
                ordered_in: View(0),
                first,
                last,
                payload: Bytes::from_static(b"ab"),
            },
            &[3, 15, 251, 44, 1, 0, 4, 5, 2, b'a', b'b'],
        ),
    ] {
        let datagram = codec::encode(&message);
        assert_eq!(datagram, bytes);
        assert_eq!(codec::decode(&datagram[1..]).unwrap(), message);
        assert!(message.is_plausible(View(0)));
        let longer = [&datagram[1..], &[0]].concat();
        assert!(matches!(codec::decode(&longer), Err(CodecError::Trailing(1))));
    }
}
