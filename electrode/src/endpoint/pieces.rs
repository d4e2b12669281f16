//! Datagrams in pieces, for networks that drop long ones without a word ([`Endpoint::set_narrow`]).
//!
//! A piece is a Message that says where it begins and how long the whole datagram is. Its payload is [`PIECE`] and the piece. The whole
//! one has a header and a tag of its own, and is judged as if it had come by itself.

use zerocopy::IntoBytes;

use super::Endpoint;
use crate::abi::{HEADER_BYTES, Header, JUMBO_BYTES_MAX, MEMBERS_MAX};
use crate::types::{ReplicaId, ReplicaSet};

/// Before each piece. An earlier release takes it for an application's message, and may meet any bytes at the cut: no message of ours
/// begins so.
const PIECE: u8 = 0;

/// What has come of one datagram.
#[derive(Default)]
struct Begun {
    bytes: Vec<u8>,
    /// Count of its last piece (U9): those of one datagram follow each other.
    count: u64,
}

/// What has come from each member.
#[derive(Default)]
pub(super) struct Pieces([Begun; MEMBERS_MAX]);

impl Pieces {
    /// Takes a piece; the datagram, once it is whole. If one gets lost, so do the others: whatever needs an answer is sent again.
    pub fn join(&mut self, from: ReplicaId, piece: &Header, payload: &[u8]) -> Option<Vec<u8>> {
        let (PIECE, payload) = payload.split_first().map(|(first, rest)| (*first, rest))? else {
            return None;
        };
        let begun = &mut self.0[from.index()];
        let (at, whole, count) = (piece.first.get(), piece.last.get(), piece.round_tag.get());
        if at == 0 {
            begun.bytes.clear();
        } else if at != begun.bytes.len() as u64 || count != begun.count.wrapping_add(1) {
            return None;
        }
        if begun.bytes.len() + payload.len() > HEADER_BYTES + JUMBO_BYTES_MAX {
            return None;
        }
        begun.bytes.extend_from_slice(payload);
        begun.count = count;
        (begun.bytes.len() as u64 == whole).then(|| std::mem::take(&mut begun.bytes))
    }
}

/// Whether a Message is a piece of something.
pub(super) fn is_piece(message: &Header) -> bool {
    message.last.get() != 0
}

impl Endpoint {
    /// Queues a datagram in pieces, with payloads of `bytes` at most.
    pub(super) fn queue_pieces(
        &mut self,
        header: &Header,
        payload: &[u8],
        bytes: usize,
        targets: ReplicaSet,
    ) {
        let header = Header { targets: targets.mask().into(), ..*header };
        let mut whole = [header.as_bytes(), payload].concat();
        if let Some(keys) = &self.config.keys {
            keys.seal(&mut whole);
        }
        let mut at = 0;
        for part in whole.chunks((bytes - 1).max(1)) {
            let piece = self.origin.message(self.view, targets, 1 + part.len() as u16);
            let piece = Header { first: at.into(), last: (whole.len() as u64).into(), ..self.counted(piece) };
            let staged = self.socket.stage(&[piece.as_bytes(), &[PIECE], part]);
            for peer in targets.iter() {
                self.socket.queue(&staged, self.config.members[peer.index()]);
            }
            self.note_sent(&piece, targets);
            at += part.len() as u64;
        }
        self.refusals.ask(targets);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::View;
    use crate::wire::Origin;

    #[test]
    fn only_pieces_of_one_datagram_are_joined() {
        let origin = Origin { group: 1, config_hash: 2, sender: Some(ReplicaId(0)), incarnation: 1 };
        let piece = |at: u64, whole: u64, count: u64| {
            let message = origin.message(View(0), ReplicaSet::EMPTY, 0);
            Header { first: at.into(), last: whole.into(), round_tag: count.into(), ..message }
        };
        let mut pieces = Pieces::default();
        let mut join =
            |piece: Header, payload: &[u8]| pieces.join(ReplicaId(0), &piece, &[&[PIECE], payload].concat());
        assert!(is_piece(&piece(0, 5, 1)) && !is_piece(&piece(0, 0, 1)));
        assert_eq!(join(piece(0, 5, 1), b"abc"), None);
        assert_eq!(join(piece(3, 5, 2), b"de"), Some(b"abcde".to_vec()));
        assert_eq!(join(piece(3, 5, 3), b"de"), None, "the first one is missing");
        assert_eq!(join(piece(0, 5, 4), b"fgh"), None);
        assert_eq!(join(piece(3, 5, 7), b"xy"), None, "of another datagram");
        assert_eq!(join(piece(0, 5, 8), b"ijk"), None);
        assert_eq!(join(piece(3, 5, 9), b"lm"), Some(b"ijklm".to_vec()));
        assert_eq!(join(piece(5, 5, 10), b""), None, "nothing is begun");
        assert_eq!(join(piece(0, 9000, 10), &[0; 4500]), None);
        assert_eq!(join(piece(4500, 9000, 11), &[0; 4500]), None, "longer than any datagram");
    }
}
