//! The reply to a request for a membership change.

use super::TAG_CHANGE_REPLY;
use crate::wire::fields::{MessageError, check_reserved, split};
use bytes::BufMut;
use zerocopy::byteorder::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The padded length of a request.
pub const ADMIN_DATAGRAM_BYTES: usize = 512;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    tag: u8,
    status: u8,
    reserved: [u8; 6],
    nonce: U64,
}

/// The status of a membership change.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ChangeStatus {
    /// The change is committed.
    Done,
    /// A dry run found the change possible.
    Possible,
    /// The change is in progress. Repeat the request.
    UnderWay,
    /// The responder is not the leader.
    NotLeader,
    /// The change was refused.
    Refused,
}

impl ChangeStatus {
    const ALL: [Self; 5] = [Self::Done, Self::Possible, Self::UnderWay, Self::NotLeader, Self::Refused];
}

/// The reply to a membership request.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ChangeReply<'a> {
    /// The request's nonce.
    pub nonce: u64,
    /// The status of the change.
    pub status: ChangeStatus,
    /// What the change is waiting for, or why it was refused.
    pub text: &'a str,
}

impl<'a> ChangeReply<'a> {
    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let what = "membership response";
        let (header, text) = split::<Header>(what, datagram)?;
        let status = ChangeStatus::ALL.into_iter().find(|status| *status as u8 == header.status);
        check_reserved(what, header.reserved == [0; 6] && datagram.len() <= ADMIN_DATAGRAM_BYTES)?;
        let (Some(status), Ok(text)) = (status, std::str::from_utf8(text)) else {
            return Err(MessageError::Reserved(what));
        };
        Ok(Self { nonce: header.nonce.get(), status, text })
    }

    /// Appends the datagram to `out`. The text is truncated so that the reply is no longer than a request.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header = Header {
            tag: TAG_CHANGE_REPLY,
            status: self.status as u8,
            reserved: [0; 6],
            nonce: self.nonce.into(),
        };
        out.put_slice(header.as_bytes());
        let end = self.text.floor_char_boundary(ADMIN_DATAGRAM_BYTES - size_of::<Header>());
        out.put_slice(&self.text.as_bytes()[..end]);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Packet;
    use super::*;

    #[test]
    fn messages_round_trip_and_parse_strictly() {
        let text = "é".repeat(300);
        let mut reply_bytes = Vec::new();
        ChangeReply { nonce: 7, status: ChangeStatus::Refused, text: &text }.encode(&mut reply_bytes);
        assert!(reply_bytes.len() <= ADMIN_DATAGRAM_BYTES);
        let Ok(Packet::ChangeReply(reply)) = Packet::parse(&reply_bytes) else { panic!("{reply_bytes:?}") };
        assert_eq!((reply.nonce, reply.status), (7, ChangeStatus::Refused));
        assert!(text.starts_with(reply.text) && reply.text.len() > 490);
        reply_bytes[1] = 5;
        assert!(Packet::parse(&reply_bytes).is_err());
    }
}
