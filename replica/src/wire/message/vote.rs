//! The messages that promote and demote members. Requests are padded to prevent amplification.

use super::{TAG_CHANGE_REPLY, TAG_CHANGE_VOTE};
use crate::wire::fields::{MessageError, check_reserved, is_zero, split};
use bytes::BufMut;
use electrode::types::ReplicaId;
use zerocopy::byteorder::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The padded length of a request.
pub const CHANGE_VOTE_BYTES: usize = 512;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    tag: u8,
    /// The member in a request, and the status in a reply.
    member_or_status: u8,
    /// 1 in a request to promote. 0 in a reply.
    votes: u8,
    /// 1 in a request for a dry run. 0 in a reply.
    dry_run: u8,
    reserved: [u8; 4],
    nonce: U64,
}

fn put_header(tag: u8, [member_or_status, votes, dry_run]: [u8; 3], nonce: u64, out: &mut impl BufMut) {
    out.put_slice(
        Header { tag, member_or_status, votes, dry_run, reserved: [0; 4], nonce: nonce.into() }.as_bytes(),
    );
}

/// A request to the leader to promote or demote a member.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ChangeVote {
    /// Echoed in the reply.
    pub nonce: u64,
    /// The member.
    pub member: ReplicaId,
    /// `true` to promote, `false` to demote.
    pub votes: bool,
    /// Whether this is a dry run, which only checks that the change is possible.
    pub only_tries: bool,
}

impl ChangeVote {
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MessageError> {
        let what = "membership request";
        let (header, padding) = split::<Header>(what, datagram)?;
        let is_valid = header.votes < 2 && header.dry_run < 2 && header.reserved == [0; 4];
        check_reserved(what, is_valid && datagram.len() == CHANGE_VOTE_BYTES && is_zero(padding))?;
        Ok(Self {
            nonce: header.nonce.get(),
            member: ReplicaId(header.member_or_status),
            votes: header.votes == 1,
            only_tries: header.dry_run == 1,
        })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_header(
            TAG_CHANGE_VOTE,
            [self.member.0, self.votes.into(), self.only_tries.into()],
            self.nonce,
            out,
        );
        out.put_bytes(0, CHANGE_VOTE_BYTES - size_of::<Header>());
    }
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
    pub standing: ChangeStatus,
    /// What the change is waiting for, or why it was refused.
    pub text: &'a str,
}

impl<'a> ChangeReply<'a> {
    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let what = "membership response";
        let (header, text) = split::<Header>(what, datagram)?;
        let status = ChangeStatus::ALL.into_iter().find(|status| *status as u8 == header.member_or_status);
        let is_valid = (header.votes, header.dry_run, header.reserved) == (0, 0, [0; 4]);
        check_reserved(what, is_valid && datagram.len() <= CHANGE_VOTE_BYTES)?;
        let (Some(status), Ok(text)) = (status, std::str::from_utf8(text)) else {
            return Err(MessageError::Reserved(what));
        };
        Ok(Self { nonce: header.nonce.get(), standing: status, text })
    }

    /// Appends the datagram to `out`. The text is truncated so that the reply is no longer than a request.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_header(TAG_CHANGE_REPLY, [self.standing as u8, 0, 0], self.nonce, out);
        let room = self.text.len().min(CHANGE_VOTE_BYTES - size_of::<Header>());
        let end = (0..=room).rfind(|at| self.text.is_char_boundary(*at)).unwrap_or(0);
        out.put_slice(&self.text.as_bytes()[..end]);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Packet;
    use super::*;

    #[test]
    fn messages_round_trip_and_parse_strictly() {
        let request = ChangeVote { nonce: 7, member: ReplicaId(3), votes: true, only_tries: false };
        let mut request_bytes = Vec::new();
        request.encode(&mut request_bytes);
        assert_eq!(Packet::parse(&request_bytes), Ok(Packet::ChangeVote(request)));
        for (at, byte) in [(2, 2), (3, 2), (4, 1), (511, 1)] {
            let mut corrupt = request_bytes.clone();
            corrupt[at] = byte;
            assert!(Packet::parse(&corrupt).is_err(), "byte {at}");
        }
        assert!(Packet::parse(&request_bytes[..511]).is_err());

        let text = "é".repeat(300);
        let mut reply_bytes = Vec::new();
        ChangeReply { nonce: 7, standing: ChangeStatus::Refused, text: &text }.encode(&mut reply_bytes);
        assert!(reply_bytes.len() <= request_bytes.len());
        let Ok(Packet::VoteAnswer(reply)) = Packet::parse(&reply_bytes) else { panic!("{reply_bytes:?}") };
        assert_eq!((reply.nonce, reply.standing), (7, ChangeStatus::Refused));
        assert!(text.starts_with(reply.text) && reply.text.len() > 490);
        reply_bytes[1] = 5;
        assert!(Packet::parse(&reply_bytes).is_err());
    }
}
