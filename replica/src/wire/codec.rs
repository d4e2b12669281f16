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
    use crate::wire::message::Packet;
    use bytes::Bytes;
    use electrode::types::{OpNumber, ReplicaId, View};
    use proptest::prelude::*;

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
        for message in crate::wire::pinned::peer_messages() {
            let bytes = encode(&message);
            let Ok(Packet::Peer(body)) = Packet::parse(&bytes) else { panic!("tagged as peer message") };
            assert_eq!(decode(body).unwrap(), message);
            for cut in 0..body.len() {
                assert!(decode(&body[..cut]).is_err(), "{message:?} cut to {cut} bytes");
            }
            let longer = [body, &[0xff]].concat();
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
