//! The messages with which a client downloads a snapshot. Each request fetches one chunk, and is padded to
//! the length of the response to prevent amplification.

use super::{TAG_SNAPSHOT_CHUNK, TAG_SNAPSHOT_REQUEST};
use crate::wire::fields::{MessageError, check_reserved, is_zero, split};
use bytes::BufMut;
use electrode::types::OpNumber;
use zerocopy::byteorder::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The header length of both messages.
pub const CHUNK_HEADER_BYTES: usize = size_of::<Header>();
const _: () = assert!(CHUNK_HEADER_BYTES == 40);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    tag: u8,
    reserved: [u8; 7],
    nonce: U64,
    op: U64,
    /// The oldest acceptable op in a request, and the snapshot's length in a response.
    oldest_or_total: U64,
    offset: U64,
}

fn put_header(tag: u8, fields: [u64; 4], out: &mut impl BufMut) {
    let [nonce, op, oldest_or_total, offset] = fields.map(U64::new);
    out.put_slice(Header { tag, reserved: [0; 7], nonce, op, oldest_or_total, offset }.as_bytes());
}

/// A request to any member for a chunk of its snapshot, encoded as in `core::snapshot`.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// Echoed in the response.
    pub nonce: u64,
    /// The op of the snapshot that is being downloaded, or 0 at the start.
    pub op: OpNumber,
    /// An op that the snapshot must include.
    pub oldest: OpNumber,
    /// The chunk's offset.
    pub offset: u64,
    /// The padded length of the request.
    pub bytes: usize,
}

impl SnapshotRequest {
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MessageError> {
        let what = "snapshot request";
        let (header, padding) = split::<Header>(what, datagram)?;
        check_reserved(what, header.reserved == [0; 7] && is_zero(padding))?;
        let (op, oldest) = (OpNumber(header.op.get()), OpNumber(header.oldest_or_total.get()));
        let (nonce, offset) = (header.nonce.get(), header.offset.get());
        Ok(Self { nonce, op, oldest, offset, bytes: datagram.len() })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_header(TAG_SNAPSHOT_REQUEST, [self.nonce, self.op.0, self.oldest.0, self.offset], out);
        out.put_bytes(0, self.bytes.saturating_sub(CHUNK_HEADER_BYTES));
    }
}

/// A chunk of a snapshot. An empty chunk means that the member is still encoding.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk<'a> {
    /// The request's nonce.
    pub nonce: u64,
    /// The last op that the snapshot includes.
    pub op: OpNumber,
    /// The snapshot's length.
    pub total_bytes: u64,
    /// The chunk's offset.
    pub offset: u64,
    /// The data.
    pub bytes: &'a [u8],
}

impl<'a> SnapshotChunk<'a> {
    /// Reports that the member cannot encode its state. Older clients treat this as a request to wait.
    pub(crate) fn refusal(nonce: u64) -> Self {
        Self { nonce, op: OpNumber(0), total_bytes: u64::MAX, offset: 0, bytes: &[] }
    }

    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let what = "snapshot chunk";
        let (header, bytes) = split::<Header>(what, datagram)?;
        check_reserved(what, header.reserved == [0; 7])?;
        let (total_bytes, offset) = (header.oldest_or_total.get(), header.offset.get());
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > total_bytes) {
            let saturate = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
            return Err(MessageError::Beyond {
                offset: saturate(offset),
                total_bytes: saturate(total_bytes),
            });
        }
        Ok(Self { nonce: header.nonce.get(), op: OpNumber(header.op.get()), total_bytes, offset, bytes })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_header(TAG_SNAPSHOT_CHUNK, [self.nonce, self.op.0, self.total_bytes, self.offset], out);
        out.put_slice(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Packet;
    use super::*;

    #[test]
    fn messages_round_trip_and_parse_strictly() {
        let request =
            SnapshotRequest { nonce: 1, op: OpNumber(2), oldest: OpNumber(3), offset: 4, bytes: 100 };
        let mut request_bytes = Vec::new();
        request.encode(&mut request_bytes);
        assert_eq!(
            (request_bytes.len(), Packet::parse(&request_bytes)),
            (100, Ok(Packet::SnapshotRequest(request)))
        );
        request_bytes[99] = 1;
        assert!(matches!(Packet::parse(&request_bytes), Err(MessageError::Reserved(_))));
        assert!(matches!(Packet::parse(&request_bytes[..39]), Err(MessageError::Truncated { .. })));

        let chunk = SnapshotChunk { nonce: 1, op: OpNumber(2), total_bytes: 9, offset: 6, bytes: b"end" };
        let mut chunk_bytes = Vec::new();
        chunk.encode(&mut chunk_bytes);
        assert_eq!(Packet::parse(&chunk_bytes), Ok(Packet::SnapshotChunk(chunk)));
        chunk_bytes.push(0);
        assert!(matches!(Packet::parse(&chunk_bytes), Err(MessageError::Beyond { .. })));
    }
}
