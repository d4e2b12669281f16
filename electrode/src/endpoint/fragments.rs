//! Reassembly of datagrams that were fragmented for a path MTU black hole ([`super::Endpoint::set_mtu_black_holes`]).
//!
//! A fragment is a Message whose header has the offset in `first`, the total length in `last` and a sequence
//! number in `round_tag`. Its payload starts with [`MARKER`]. The reassembled datagram has its own header and
//! authentication tag, and passes the usual checks.

use crate::abi::{HEADER_BYTES, Header, JUMBO_BYTES_MAX, MEMBERS_MAX};
use crate::types::ReplicaId;

/// The first payload byte of a fragment. Older releases deliver fragments as application messages, and none
/// of the replica's messages starts with this byte.
pub(super) const MARKER: u8 = 0;

/// A partly reassembled datagram.
#[derive(Default)]
struct Partial {
    bytes: Vec<u8>,
    /// Sequence number of the latest fragment (U9). The fragments of a datagram are numbered consecutively.
    seq: u64,
}

/// One reassembly buffer per member.
#[derive(Default)]
pub(super) struct Reassembly([Partial; MEMBERS_MAX]);

impl Reassembly {
    /// Adds a fragment, and returns the datagram once it is complete. A lost fragment loses the whole datagram.
    pub(crate) fn push(&mut self, from: ReplicaId, fragment: &Header, payload: &[u8]) -> Option<Vec<u8>> {
        let (MARKER, payload) = payload.split_first().map(|(first, rest)| (*first, rest))? else {
            return None;
        };
        let partial = &mut self.0[from.index()];
        let (offset, total_len, seq) = (fragment.first.get(), fragment.last.get(), fragment.round_tag.get());
        if offset == 0 {
            partial.bytes.clear();
        } else if offset != partial.bytes.len() as u64 || seq != partial.seq.wrapping_add(1) {
            return None;
        }
        if partial.bytes.len() + payload.len() > HEADER_BYTES + JUMBO_BYTES_MAX {
            return None;
        }
        partial.bytes.extend_from_slice(payload);
        partial.seq = seq;
        (partial.bytes.len() as u64 == total_len).then(|| std::mem::take(&mut partial.bytes))
    }
}

/// Returns whether a Message is a fragment.
pub(super) fn is_fragment(message: &Header) -> bool {
    message.last.get() != 0 && !message.leader_epoch().marks_encrypted()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ReplicaSet, View};
    use crate::wire::Origin;

    #[test]
    fn only_consecutive_fragments_are_reassembled() {
        let origin = Origin { group: 1, config_hash: 2, sender: Some(ReplicaId(0)), incarnation: 1 };
        let fragment = |offset: u64, total_len: u64, seq: u64| {
            let message = origin.message(View(0), ReplicaSet::EMPTY, 0);
            Header { first: offset.into(), last: total_len.into(), round_tag: seq.into(), ..message }
        };
        let mut fragments = Reassembly::default();
        let mut push = |fragment: Header, payload: &[u8]| {
            fragments.push(ReplicaId(0), &fragment, &[&[MARKER], payload].concat())
        };
        assert!(is_fragment(&fragment(0, 5, 1)) && !is_fragment(&fragment(0, 0, 1)));
        assert_eq!(push(fragment(0, 5, 1), b"abc"), None);
        assert_eq!(push(fragment(3, 5, 2), b"de"), Some(b"abcde".to_vec()));
        assert_eq!(push(fragment(3, 5, 3), b"de"), None, "the first one is missing");
        assert_eq!(push(fragment(0, 5, 4), b"fgh"), None);
        assert_eq!(push(fragment(3, 5, 7), b"xy"), None, "the fragment belongs to another datagram");
        assert_eq!(push(fragment(0, 5, 8), b"ijk"), None);
        assert_eq!(push(fragment(3, 5, 9), b"lm"), Some(b"ijklm".to_vec()));
        assert_eq!(push(fragment(5, 5, 10), b""), None, "no reassembly is in progress");
        assert_eq!(push(fragment(0, 9000, 10), &[0; 4500]), None);
        assert_eq!(push(fragment(4500, 9000, 11), &[0; 4500]), None, "longer than any datagram");
    }
}
