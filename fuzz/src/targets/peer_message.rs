//! Fuzzes peer messages: [`codec::decode`] and `PeerMessage::is_plausible`.

use bytes::Bytes;
use electrode::types::{OpNumber, View};
use electrode_replica::internal::core::Voters;
use electrode_replica::internal::wire::{codec, PeerMessage, Refusal, ViewStart, Vote};
use electrode_replica::internal::wire::codec::MESSAGE_BYTES_MAX;
use electrode_replica::internal::wire::message::{Packet, TAG_PEER};

use super::Target;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "peer_message",
    run,
    seeds,
    dictionary: &[
        b"\xfb\xff\xff",
        b"\xfc\xff\xff\xff\xff",
        b"\xfd\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xfd\xff\xff\xff\xff\xff\xff\x00\x00",
        b"\xfd\x00\x00\x00\x00\x00\x00\x01\x00",
        b"\xfe",
    ],
    bytes_max: MESSAGE_BYTES_MAX + 8,
    kilo_executions: 1000,
};

fn seeds() -> Vec<Vec<u8>> {
    let (view, op, nonce) = (View(7), OpNumber(300), 9);
    // `origin` is the view whose log the new leader adopted.
    let start = ViewStart { origin: View(5), length: op, last_op: OpNumber(301), commit: OpNumber(299) };
    let (payload, bytes) = (Bytes::from_static(b"batch"), Bytes::from_static(b"bytes"));
    let vote = Vote { last_normal_view: View(6), last_op: op, commit: OpNumber(3) };
    let voters = Voters::initial(5);
    let messages = [
        PeerMessage::hello(u64::MAX, 3),
        PeerMessage::welcome(1, u32::MAX, 0),
        PeerMessage::Refused { incarnation: 3, reason: Refusal::Restarted { known: 2 } },
        PeerMessage::Refused {
            incarnation: 3,
            reason: Refusal::ConfigMismatch { theirs: u64::MAX, yours: 0 },
        },
        // `have` is the sender's last op.
        PeerMessage::NeedPrepares { view, have: op, upto: OpNumber((1 << 48) - 1) },
        PeerMessage::Stable { view, op },
        PeerMessage::Suspect { view },
        PeerMessage::StartViewChange { view },
        PeerMessage::Fetching { view },
        PeerMessage::DoViewChange { view, vote },
        PeerMessage::StartView { view, start },
        PeerMessage::AskStartView { view },
        PeerMessage::Recovery { nonce, view },
        PeerMessage::RecoveryResponse { nonce, view, start: None },
        PeerMessage::RecoveryResponse { nonce, view, start: Some(start) },
        PeerMessage::NotNormal { nonce, recovering: true },
        PeerMessage::GetState { view, after: OpNumber(1), upto: op },
        PeerMessage::NewState { view, ordered_in: View(0), first: OpNumber(1), last: OpNumber(2), payload },
        PeerMessage::StateGone { view, oldest: op },
        PeerMessage::Nack { view, have: op, after: op, upto: OpNumber((1 << 48) - 1) },
        PeerMessage::Backlog { view, limit: Some(op), delay_ns: u64::MAX },
        PeerMessage::GetSnapshot { op: OpNumber(0), offset: 1 << 40 },
        PeerMessage::GetSnapshotRange { op, offset: 1 << 40, end: 7 },
        PeerMessage::SnapshotChunk { view, op, total_bytes: 9, offset: 4, bytes },
        PeerMessage::Fingerprint { op, fingerprint: u64::MAX, oldest: OpNumber(1) },
        PeerMessage::AskFingerprint { op },
        // These two messages detect a rolled-back data directory: they report which incarnation (`life`) of a peer was last seen.
        PeerMessage::Met { incarnation: 3, life: u32::MAX, in_view: view, held: op },
        PeerMessage::Remembers { life: 2 },
        PeerMessage::Voters { who: voters, members: 5 },
        PeerMessage::DoViewChangeAmong { view, vote, who: voters },
    ];
    messages.iter().map(|message| codec::encode(message)[1..].to_vec()).collect()
}

fn run(input: &[u8]) {
    // Bincode allocates for a length field before it reads the data, up to its limit of one datagram.
    let Ok(message) = bounded(2 * MESSAGE_BYTES_MAX + 256, || codec::decode(input)) else { return };
    assert!(input.len() <= MESSAGE_BYTES_MAX);

    // Integers have several encodings, so compare messages rather than bytes.
    let written = codec::encode(&message);
    assert_eq!(written[0], TAG_PEER);
    let Ok(Packet::Peer(body)) = Packet::parse(&written) else { panic!("not a peer message") };
    assert_eq!(codec::decode(body).expect("the encoding is valid"), message);
    assert!(body.len() <= input.len(), "the encoding is minimal");
    for cut in [body.len() / 2, body.len() - 1] {
        assert!(codec::decode(&body[..cut]).is_err(), "cut to {cut} bytes");
    }
    assert!(codec::decode(&[body, &[0]].concat()).is_err(), "trailing bytes are rejected");

    // A message that passes the sanity check in one view also passes it in all later views.
    let plausible: Vec<bool> =
        [0, 5, 1 << 33, u64::MAX].map(|own| message.is_plausible(View(own))).into_iter().collect();
    assert!(plausible.is_sorted(), "{message:?}: {plausible:?}");
    if let PeerMessage::NewState { first, last, .. } = &message
        && plausible[3]
    {
        assert!(first <= last && last.0 < 1 << 48, "{message:?}");
    }
}
