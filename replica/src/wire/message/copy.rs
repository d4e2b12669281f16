//! The whole state, for a client that keeps a copy of it. It asks for one portion at a time, in a datagram as long as the answer may
//! be: who is asked in a stranger's name sends the stranger no more than it was sent.

use super::{TAG_COPY, TAG_GET_COPY};
use crate::wire::fields::{MessageError, is_zero, reserved, split};
use bytes::BufMut;
use electrode::types::OpNumber;
use zerocopy::byteorder::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Fixed part of both.
pub const COPY_HEADER_BYTES: usize = size_of::<Header>();
const _: () = assert!(COPY_HEADER_BYTES == 40);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    tag: u8,
    reserved: [u8; 7],
    nonce: U64,
    op: U64,
    /// Question: the oldest op that will do. Answer: length of the whole.
    other: U64,
    offset: U64,
}

fn put_header(tag: u8, fields: [u64; 4], out: &mut impl BufMut) {
    let [nonce, op, other, offset] = fields.map(U64::new);
    out.put_slice(Header { tag, reserved: [0; 7], nonce, op, other, offset }.as_bytes());
}

/// Asks a member, whichever, for a portion of its state as [`crate::core::snapshot`] writes it down.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct GetCopy {
    /// Echoed in the answer.
    pub nonce: u64,
    /// The op of the state of which a part is there, 0 if none is.
    pub op: OpNumber,
    /// The op that the state must hold.
    pub oldest: OpNumber,
    /// Where the portion begins.
    pub offset: u64,
    /// Length of the question.
    pub bytes: usize,
}

impl GetCopy {
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MessageError> {
        let what = "snapshot request";
        let (header, room) = split::<Header>(what, datagram)?;
        reserved(what, header.reserved == [0; 7] && is_zero(room))?;
        let (op, oldest) = (OpNumber(header.op.get()), OpNumber(header.other.get()));
        let (nonce, offset) = (header.nonce.get(), header.offset.get());
        Ok(Self { nonce, op, oldest, offset, bytes: datagram.len() })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_header(TAG_GET_COPY, [self.nonce, self.op.0, self.oldest.0, self.offset], out);
        out.put_bytes(0, self.bytes.saturating_sub(COPY_HEADER_BYTES));
    }
}

/// A portion of the state after `op`. Without bytes: it is being written down.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct CopyPart<'a> {
    /// From the question.
    pub nonce: u64,
    /// The last op whose effect is in it.
    pub op: OpNumber,
    /// Length of the whole.
    pub total_bytes: u64,
    /// Where the portion begins.
    pub offset: u64,
    /// The portion.
    pub bytes: &'a [u8],
}

impl<'a> CopyPart<'a> {
    /// The member cannot encode its state. Older clients take this for a request to wait.
    pub(crate) fn refusal(nonce: u64) -> Self {
        Self { nonce, op: OpNumber(0), total_bytes: u64::MAX, offset: 0, bytes: &[] }
    }

    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let what = "snapshot chunk";
        let (header, bytes) = split::<Header>(what, datagram)?;
        reserved(what, header.reserved == [0; 7])?;
        let (total_bytes, offset) = (header.other.get(), header.offset.get());
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > total_bytes) {
            let short = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
            return Err(MessageError::Beyond { offset: short(offset), total_bytes: short(total_bytes) });
        }
        Ok(Self { nonce: header.nonce.get(), op: OpNumber(header.op.get()), total_bytes, offset, bytes })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_header(TAG_COPY, [self.nonce, self.op.0, self.total_bytes, self.offset], out);
        out.put_slice(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Packet;
    use super::*;

    #[test]
    fn question_and_answer_round_trip_and_nothing_else_is_one() {
        let question = GetCopy { nonce: 1, op: OpNumber(2), oldest: OpNumber(3), offset: 4, bytes: 100 };
        let mut asked = Vec::new();
        question.encode(&mut asked);
        assert_eq!((asked.len(), Packet::parse(&asked)), (100, Ok(Packet::GetCopy(question))));
        asked[99] = 1;
        assert!(matches!(Packet::parse(&asked), Err(MessageError::Reserved(_))));
        assert!(matches!(Packet::parse(&asked[..39]), Err(MessageError::Truncated { .. })));

        let part = CopyPart { nonce: 1, op: OpNumber(2), total_bytes: 9, offset: 6, bytes: b"end" };
        let mut told = Vec::new();
        part.encode(&mut told);
        assert_eq!(Packet::parse(&told), Ok(Packet::Copy(part)));
        told.push(0);
        assert!(matches!(Packet::parse(&told), Err(MessageError::Beyond { .. })));
    }
}
