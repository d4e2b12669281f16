//! Reassembly of datagrams that were fragmented for a path MTU black hole ([`super::Endpoint::set_narrow`]).
//!
//! A fragment is a Message with its offset and the total length. Its payload starts with [`MARKER`]. The reassembled
//! datagram has its own header and tag, and passes the usual checks.

use crate::abi::{HEADER_BYTES, Header, JUMBO_BYTES_MAX, MEMBERS_MAX};
use crate::types::ReplicaId;

/// Before each fragment. An earlier release takes it for an application's message, and may meet any bytes at the cut: no message of ours
/// begins so.
pub(super) const MARKER: u8 = 0;

/// What has come of one datagram.
#[derive(Default)]
struct Begun {
    bytes: Vec<u8>,
    /// Count of its last fragment (U9): those of one datagram follow each other.
    count: u64,
}

/// What has come from each member.
#[derive(Default)]
pub(super) struct Reassembly([Begun; MEMBERS_MAX]);

impl Reassembly {
    /// Takes a fragment; the datagram, once it is whole. If one gets lost, so do the others: whatever needs an answer is sent again.
    pub fn join(&mut self, from: ReplicaId, fragment: &Header, payload: &[u8]) -> Option<Vec<u8>> {
        let (MARKER, payload) = payload.split_first().map(|(first, rest)| (*first, rest))? else {
            return None;
        };
        let begun = &mut self.0[from.index()];
        let (at, whole, count) = (fragment.first.get(), fragment.last.get(), fragment.round_tag.get());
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

/// Whether a Message is a fragment of something.
pub(super) fn is_fragment(message: &Header) -> bool {
    message.last.get() != 0 && !message.leader_epoch().marks_encrypted()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ReplicaSet, View};
    use crate::wire::Origin;

    #[test]
    fn only_pieces_of_one_datagram_are_joined() {
        let origin = Origin { group: 1, config_hash: 2, sender: Some(ReplicaId(0)), incarnation: 1 };
        let fragment = |at: u64, whole: u64, count: u64| {
            let message = origin.message(View(0), ReplicaSet::EMPTY, 0);
            Header { first: at.into(), last: whole.into(), round_tag: count.into(), ..message }
        };
        let mut fragments = Reassembly::default();
        let mut join = |fragment: Header, payload: &[u8]| {
            fragments.join(ReplicaId(0), &fragment, &[&[MARKER], payload].concat())
        };
        assert!(is_fragment(&fragment(0, 5, 1)) && !is_fragment(&fragment(0, 0, 1)));
        assert_eq!(join(fragment(0, 5, 1), b"abc"), None);
        assert_eq!(join(fragment(3, 5, 2), b"de"), Some(b"abcde".to_vec()));
        assert_eq!(join(fragment(3, 5, 3), b"de"), None, "the first one is missing");
        assert_eq!(join(fragment(0, 5, 4), b"fgh"), None);
        assert_eq!(join(fragment(3, 5, 7), b"xy"), None, "of another datagram");
        assert_eq!(join(fragment(0, 5, 8), b"ijk"), None);
        assert_eq!(join(fragment(3, 5, 9), b"lm"), Some(b"ijklm".to_vec()));
        assert_eq!(join(fragment(5, 5, 10), b""), None, "nothing is begun");
        assert_eq!(join(fragment(0, 9000, 10), &[0; 4500]), None);
        assert_eq!(join(fragment(4500, 9000, 11), &[0; 4500]), None, "longer than any datagram");
    }
}
