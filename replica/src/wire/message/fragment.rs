//! Fragments of commands and results that do not fit a datagram, and their acks.

use crate::digest::HashChain;

use super::{TAG_FRAGMENT, TAG_FRAGMENT_ACK};
use crate::wire::fields::{
    MessageError, check_length, check_reserved, check_saturated_length, saturated_length, split,
};
use bytes::BufMut;
use zerocopy::byteorder::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Fragments in the initial window of a transfer, and in the response to a [`FragmentAck`].
pub const WINDOW_FRAGMENTS: usize = 16;
/// The header length of a [`Fragment`].
pub const FRAGMENT_HEADER_BYTES: usize = size_of::<FragmentHeader>();
const _: () = assert!(FRAGMENT_HEADER_BYTES == 32 && size_of::<AckHeader>() == 24);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct FragmentHeader {
    tag: u8,
    wants_ack: u8,
    bytes: U16,
    total_bytes: U32,
    offset: U32,
    attempt: U16,
    reserved: [u8; 2],
    client: U64,
    request: U64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct AckHeader {
    tag: u8,
    reserved: [u8; 3],
    received: U32,
    client: U64,
    request: U64,
}

/// A fragment of a client's command or of the leader's result.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Fragment<'a> {
    /// The session ID.
    pub client: u64,
    /// Number within the session.
    pub request: u64,
    /// In a command's last fragment, the attempt number as in [`super::ClientRequest`], and 0 in its other
    /// fragments. Bit 15 requests or marks a selective ack. In a result, 1 means that the leader accepts
    /// requests for fewer than [`WINDOW_FRAGMENTS`] fragments.
    pub attempt: u16,
    /// The length of the whole command or result.
    pub total_bytes: u32,
    /// The fragment's offset.
    pub offset: u32,
    /// Whether the receiver should acknowledge. It is set on the last fragment of a window.
    pub asks: bool,
    /// The data, which is never empty.
    pub bytes: &'a [u8],
}

impl<'a> Fragment<'a> {
    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let what = "part";
        let (header, bytes) = split::<FragmentHeader>(what, datagram)?;
        check_reserved(what, header.wants_ack <= 1 && header.reserved == [0; 2])?;
        check_saturated_length(what, header.bytes.get(), bytes)?;
        let (total_bytes, offset) = (header.total_bytes.get(), header.offset.get());
        let within = !bytes.is_empty() && u64::from(offset) + bytes.len() as u64 <= u64::from(total_bytes);
        if !within {
            return Err(MessageError::Beyond { offset, total_bytes });
        }
        let (client, request) = (header.client.get(), header.request.get());
        let (attempt, wants_ack) = (header.attempt.get(), header.wants_ack == 1);
        Ok(Self { client, request, attempt, total_bytes, offset, asks: wants_ack, bytes })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header = FragmentHeader {
            tag: TAG_FRAGMENT,
            wants_ack: self.asks.into(),
            bytes: saturated_length(self.bytes),
            total_bytes: self.total_bytes.into(),
            offset: self.offset.into(),
            attempt: self.attempt.into(),
            reserved: [0; 2],
            client: self.client.into(),
            request: self.request.into(),
        };
        out.put_slice(header.as_bytes());
        out.put_slice(self.bytes);
    }
}

/// Returns the end of the window that starts at `offset`.
pub fn window_end(total_bytes: usize, offset: usize, payload_bytes_max: usize) -> usize {
    total_bytes.min(offset + (payload_bytes_max - FRAGMENT_HEADER_BYTES) * WINDOW_FRAGMENTS)
}

/// Returns one window of fragments, starting at `offset`.
pub fn window<'a>(
    client: u64,
    request: u64,
    attempt: u16,
    data: &'a [u8],
    offset: usize,
    payload_bytes_max: usize,
) -> impl Iterator<Item = Fragment<'a>> {
    let fragment_bytes = payload_bytes_max - FRAGMENT_HEADER_BYTES;
    let end = window_end(data.len(), offset, payload_bytes_max);
    data[offset.min(end)..end].chunks(fragment_bytes).enumerate().map(move |(index, bytes)| {
        let offset = offset + index * fragment_bytes;
        let wants_ack = offset + bytes.len() == end;
        let total_bytes = data.len() as u32;
        Fragment { client, request, attempt, total_bytes, offset: offset as u32, asks: wants_ack, bytes }
    })
}

/// A client's cumulative ack for a result, which also requests the next fragments.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct FragmentAck {
    /// The session ID.
    pub client: u64,
    /// Number within the session.
    pub request: u64,
    /// The number of contiguous bytes received.
    pub have: u32,
}

impl FragmentAck {
    /// The reserved request number that marks a query for the current leader.
    pub(crate) const LEADER_QUERY: u64 = 0;

    /// In [`Fragment::attempt`] of a result: the leader accepts requests for fewer than [`WINDOW_FRAGMENTS`] fragments.
    pub(crate) const SHORT_BLOCKS: u16 = 1;

    /// Builds a request for `fragments` fragments of a result, starting at `offset`. The top byte of `have`
    /// holds the count, with 0 for [`WINDOW_FRAGMENTS`].
    pub(crate) fn for_block(client: u64, request: u64, offset: usize, fragments: usize) -> Self {
        Self { client, request, have: ((fragments % WINDOW_FRAGMENTS) << 24 | offset) as u32 }
    }

    /// Decodes the offset and the number of fragments that [`Self::for_block`] encoded.
    pub(crate) fn block(received: usize) -> (usize, usize) {
        let fragments = Some(received >> 24).filter(|count| (1..WINDOW_FRAGMENTS).contains(count));
        (received & 0xff_ffff, fragments.unwrap_or(WINDOW_FRAGMENTS))
    }

    /// Builds a query for the current leader. `members` is the number of addresses that the client knows.
    /// Older releases treat the query as a request for an unknown result, but their refusal also names the
    /// leader.
    pub(crate) fn leader_query(client: u64, members: usize) -> Self {
        Self { client, request: Self::LEADER_QUERY, have: members as u32 }
    }

    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MessageError> {
        let what = "have";
        let (header, rest) = split::<AckHeader>(what, datagram)?;
        check_reserved(what, header.reserved == [0; 3])?;
        check_length(what, 0, rest)?;
        Ok(Self { client: header.client.get(), request: header.request.get(), have: header.received.get() })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header = AckHeader {
            tag: TAG_FRAGMENT_ACK,
            reserved: [0; 3],
            received: self.have.into(),
            client: self.client.into(),
            request: self.request.into(),
        };
        out.put_slice(header.as_bytes());
    }
}

/// Returns the checksum by which a client verifies a reassembled result. A read may be executed twice, with
/// different results of the same length.
pub fn checksum(result: &[u8]) -> u64 {
    HashChain::seeded(0x7265_7375_6c74).bytes(result).value()
}

#[cfg(test)]
mod tests {
    use super::super::Packet;
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn fragments_round_trip_and_are_bounds_checked() {
        let mut bytes = Vec::new();
        let fragment = Fragment {
            client: 1,
            request: 2,
            attempt: 0x0304,
            total_bytes: 10,
            offset: 7,
            asks: true,
            bytes: b"abc",
        };
        fragment.encode(&mut bytes);
        assert_eq!(Packet::parse(&bytes), Ok(Packet::Fragment(fragment)));
        let corrupt = |at: usize, value: u8| {
            let mut bytes = bytes.clone();
            bytes[at] = value;
            Packet::parse(&bytes).map(|_| ()).unwrap_err()
        };
        assert_eq!(corrupt(1, 2), MessageError::Reserved("part"));
        assert_eq!(corrupt(14, 1), MessageError::Reserved("part"));
        assert_eq!(corrupt(2, 4), MessageError::Length { what: "part", declared: 4, actual: 3 });
        assert_eq!(corrupt(8, 8), MessageError::Beyond { offset: 8, total_bytes: 10 });
        assert!(matches!(corrupt(11, 0xff), MessageError::Beyond { .. }));
        let mut empty = Vec::new();
        Fragment { bytes: b"", ..fragment }.encode(&mut empty);
        assert!(matches!(Packet::parse(&empty), Err(MessageError::Beyond { .. })));
    }

    #[test]
    fn acks_round_trip() {
        let mut bytes = Vec::new();
        let ack = FragmentAck { client: 1, request: 2, have: 3 };
        ack.encode(&mut bytes);
        assert_eq!(Packet::parse(&bytes), Ok(Packet::FragmentAck(ack)));
        bytes[2] = 1;
        assert_eq!(Packet::parse(&bytes), Err(MessageError::Reserved("have")));
        bytes[2] = 0;
        bytes.push(0);
        assert!(matches!(Packet::parse(&bytes), Err(MessageError::Length { .. })));
    }

    proptest! {
        #[test]
        fn windows_cover_all_bytes(length in 1usize..9000, payload in 40usize..300) {
            let data: Vec<u8> = (0..length).map(|i| i as u8).collect();
            let mut reassembled = Vec::new();
            while reassembled.len() < length {
                let fragments: Vec<_> = window(1, 2, 1, &data, reassembled.len(), payload).collect();
                prop_assert!((1..=WINDOW_FRAGMENTS).contains(&fragments.len()));
                for (index, fragment) in fragments.iter().enumerate() {
                    let mut bytes = Vec::new();
                    fragment.encode(&mut bytes);
                    prop_assert!(bytes.len() <= payload);
                    prop_assert_eq!(Packet::parse(&bytes), Ok(Packet::Fragment(*fragment)));
                    prop_assert_eq!(fragment.offset as usize, reassembled.len());
                    prop_assert_eq!(fragment.asks, index + 1 == fragments.len());
                    reassembled.extend_from_slice(fragment.bytes);
                }
            }
            prop_assert_eq!(reassembled, data);
        }
    }
}
