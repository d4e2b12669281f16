//! The bincode encoding of [`PeerMessage`].
//!
//! These messages are rare, so they need no fixed layout; they do come from the network, so decoding is
//! bounded ([`MESSAGE_BYTES_MAX`]) and strict: nothing may follow the message, except the application's name after an Introduction.

use crate::machine_id::NAME_BYTES_MAX;
use crate::wire::message::TAG_PEER;
use crate::wire::peer::PeerMessage;
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use thiserror::Error;

/// Longest encoded message, tag included: one datagram, which may be a jumbo frame.
pub const MESSAGE_BYTES_MAX: usize = electrode::internal::abi::JUMBO_BYTES_MAX;

const CONFIG: Configuration<LittleEndian, Varint, Limit<MESSAGE_BYTES_MAX>> =
    bincode::config::standard().with_limit::<MESSAGE_BYTES_MAX>();

/// An error from decoding a [`PeerMessage`].
#[derive(Debug, Error)]
pub enum CodecError {
    /// The input exceeds [`MESSAGE_BYTES_MAX`].
    #[error("peer message of {0} bytes exceeds the limit of {MESSAGE_BYTES_MAX}")]
    TooLong(usize),
    /// The input is not valid bincode.
    #[error("malformed peer message: {0}")]
    Malformed(#[from] bincode::error::DecodeError),
    /// The message is followed by extra bytes.
    #[error("{0} trailing bytes after a peer message")]
    Trailing(usize),
}

/// Encodes a message, including its tag.
pub fn encode(message: &PeerMessage) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(48);
    bytes.push(TAG_PEER);
    bincode::serde::encode_into_std_write(message, &mut bytes, CONFIG).expect("writing to a Vec cannot fail");
    if let PeerMessage::Introduction(introduction) = message {
        bytes.extend(introduction.application.iter().flat_map(|name| name.bytes()));
    }
    debug_assert!(bytes.len() <= MESSAGE_BYTES_MAX);
    bytes
}

/// Decodes the bytes after the tag ([`crate::wire::message::Packet::Peer`]).
pub fn decode(bytes: &[u8]) -> Result<PeerMessage, CodecError> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(CodecError::TooLong(bytes.len()));
    }
    let (mut message, read) = bincode::serde::decode_from_slice(bytes, CONFIG)?;
    match (&mut message, std::str::from_utf8(&bytes[read..])) {
        (_, Ok("")) => {}
        (PeerMessage::Introduction(introduction), Ok(name)) if name.len() <= NAME_BYTES_MAX => {
            introduction.application = Some(name.into());
        }
        _ => return Err(CodecError::Trailing(bytes.len() - read)),
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::Voters;
    use crate::wire::message::Packet;
    use crate::wire::peer::{Refusal, ViewStart, Vote};
    use bytes::Bytes;
    use electrode::types::{OpNumber, ReplicaId, View};
    use proptest::prelude::*;

    /// Returns sample messages. In their fields, `life` is an incarnation, `have` the
    /// sender's last op, and `who` the set of voters.
    fn messages() -> Vec<PeerMessage> {
        vec![
            PeerMessage::hello(u64::MAX, u32::MAX),
            PeerMessage::welcome(1, u32::MAX, 0),
            PeerMessage::Refused { incarnation: 3, reason: Refusal::Restarted { known: 2 } },
            PeerMessage::Refused {
                incarnation: 3,
                reason: Refusal::ConfigMismatch { theirs: u64::MAX, yours: 0 },
            },
            PeerMessage::NeedPrepares { view: View(1), have: OpNumber(u64::MAX), upto: OpNumber(3) },
            PeerMessage::Stable { view: View(1), op: OpNumber(300) },
            PeerMessage::Suspect { view: View(u64::MAX) },
            PeerMessage::StartViewChange { view: View(7) },
            PeerMessage::Fetching { view: View(7) },
            PeerMessage::DoViewChange {
                view: View(7),
                vote: Vote { last_normal_view: View(6), last_op: OpNumber(u64::MAX), commit: OpNumber(3) },
            },
            PeerMessage::StartView { view: View(7), start: START },
            PeerMessage::AskStartView { view: View(7) },
            PeerMessage::Recovery { nonce: u64::MAX, view: View(2) },
            PeerMessage::RecoveryResponse { nonce: 1, view: View(2), start: None },
            PeerMessage::RecoveryResponse { nonce: 1, view: View(2), start: Some(START) },
            PeerMessage::NotNormal { nonce: 1, recovering: true },
            PeerMessage::GetState { view: View(1), after: OpNumber(1), upto: OpNumber(2) },
            PeerMessage::NewState {
                view: View(1),
                ordered_in: View(0),
                first: OpNumber(1),
                last: OpNumber(2),
                payload: Bytes::from_static(b"batch"),
            },
            PeerMessage::StateGone { view: View(1), oldest: OpNumber(9) },
            PeerMessage::GetSnapshot { op: OpNumber(0), offset: 1 << 40 },
            PeerMessage::SnapshotChunk {
                view: View(1),
                op: OpNumber(8),
                total_bytes: 9,
                offset: 4,
                bytes: Bytes::from_static(b"bytes"),
            },
            PeerMessage::Fingerprint { op: OpNumber(300), fingerprint: u64::MAX, oldest: OpNumber(1) },
            PeerMessage::AskFingerprint { op: OpNumber(300) },
            // `Met` and `Remembers` report what the sender last knew of the receiver, for rollback detection.
            PeerMessage::Met { incarnation: 1, life: u32::MAX, in_view: View(7), held: OpNumber(300) },
            PeerMessage::Remembers { life: u32::MAX },
            PeerMessage::Voters { who: Voters::initial(32), members: 32 },
            PeerMessage::DoViewChangeAmong {
                view: View(1 << 40),
                vote: Vote { last_normal_view: View(6), last_op: OpNumber(u64::MAX), commit: OpNumber(3) },
                who: Voters::initial(32),
            },
        ]
    }

    /// `origin` is the view whose log the new view started with.
    const START: ViewStart =
        ViewStart { origin: View(5), length: OpNumber(300), last_op: OpNumber(301), commit: OpNumber(299) };

    /// State transfer must be able to forward the largest batch that a Prepare can carry.
    #[test]
    fn largest_batch_and_chunk_fit_one_datagram() {
        let config = crate::core::ReplicaConfig::new(ReplicaId(0), 3, 1, 0);
        let payload = Bytes::from(vec![0xff; config.batch_bytes_max()]);
        let (view, first, last) = (View(u64::MAX), OpNumber(u64::MAX), OpNumber(u64::MAX));
        let batch = PeerMessage::NewState { view, ordered_in: view, first, last, payload };
        assert!(encode(&batch).len() <= config.payload_bytes_max);
        let (total_bytes, offset) = (u64::MAX, u64::MAX);
        let bytes = Bytes::from(vec![0xff; config.chunk_bytes()]);
        let chunk = PeerMessage::SnapshotChunk { view, op: last, total_bytes, offset, bytes };
        assert!(encode(&chunk).len() <= config.payload_bytes_max);
    }

    #[test]
    fn messages_round_trip_through_their_datagram() {
        for message in messages() {
            let bytes = encode(&message);
            let Ok(Packet::Peer(body)) = Packet::parse(&bytes) else { panic!("tagged as peer message") };
            assert_eq!(decode(body).unwrap(), message);
            for cut in 0..body.len() {
                assert!(decode(&body[..cut]).is_err(), "{message:?} cut to {cut} bytes");
            }
            let longer = [body, &[0]].concat();
            assert!(matches!(decode(&longer), Err(CodecError::Trailing(1))));
        }
    }

    #[test]
    fn oversized_message_is_rejected() {
        assert!(matches!(decode(&[0; MESSAGE_BYTES_MAX + 1]), Err(CodecError::TooLong(_))));
    }

    proptest! {
        #[test]
        fn hostile_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode(&bytes);
        }
    }
}
