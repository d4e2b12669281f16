//! Who votes, for an operator who changes it. The question is as long as the answer may be, as in [`super::copy`].

use super::{TAG_CHANGE_VOTE, TAG_VOTE_CHANGE};
use crate::wire::fields::{MessageError, is_zero, reserved, split};
use bytes::BufMut;
use electrode::types::ReplicaId;
use zerocopy::byteorder::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Length of a question.
pub const CHANGE_VOTE_BYTES: usize = 512;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    tag: u8,
    /// Question: the member. Answer: how it stands.
    first: u8,
    /// Question: 1 if it shall vote. Answer: 0.
    second: u8,
    /// Question: 1 if nothing shall be changed. Answer: 0.
    third: u8,
    reserved: [u8; 4],
    nonce: U64,
}

fn put_header(tag: u8, [first, second, third]: [u8; 3], nonce: u64, out: &mut impl BufMut) {
    out.put_slice(Header { tag, first, second, third, reserved: [0; 4], nonce: nonce.into() }.as_bytes());
}

/// Asks the leader to give a member a vote, or to take it.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ChangeVote {
    /// Echoed in the answer.
    pub nonce: u64,
    /// The member.
    pub member: ReplicaId,
    /// Whether it shall vote.
    pub votes: bool,
    /// Only to be told whether it would be done.
    pub only_tries: bool,
}

impl ChangeVote {
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MessageError> {
        let what = "membership request";
        let (header, room) = split::<Header>(what, datagram)?;
        let is_sound = header.second < 2 && header.third < 2 && header.reserved == [0; 4];
        reserved(what, is_sound && datagram.len() == CHANGE_VOTE_BYTES && is_zero(room))?;
        Ok(Self {
            nonce: header.nonce.get(),
            member: ReplicaId(header.first),
            votes: header.second == 1,
            only_tries: header.third == 1,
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

/// How a change stands.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Standing {
    /// It is as it was wished.
    Done,
    /// It would be done.
    Possible,
    /// It is on its way: ask again.
    UnderWay,
    /// Another replica leads, or none.
    NotLeader,
    /// It will not be done.
    Refused,
}

impl Standing {
    const ALL: [Self; 5] = [Self::Done, Self::Possible, Self::UnderWay, Self::NotLeader, Self::Refused];
}

/// The answer, and what there is to say about it.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct VoteAnswer<'a> {
    /// From the question.
    pub nonce: u64,
    /// How it stands.
    pub standing: Standing,
    /// What it waits for, or why it is refused.
    pub text: &'a str,
}

impl<'a> VoteAnswer<'a> {
    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let what = "membership response";
        let (header, text) = split::<Header>(what, datagram)?;
        let standing = Standing::ALL.into_iter().find(|standing| *standing as u8 == header.first);
        let is_sound = (header.second, header.third, header.reserved) == (0, 0, [0; 4]);
        reserved(what, is_sound && datagram.len() <= CHANGE_VOTE_BYTES)?;
        let (Some(standing), Ok(text)) = (standing, std::str::from_utf8(text)) else {
            return Err(MessageError::Reserved(what));
        };
        Ok(Self { nonce: header.nonce.get(), standing, text })
    }

    /// Appends the datagram to `out`: no more than was asked with.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_header(TAG_VOTE_CHANGE, [self.standing as u8, 0, 0], self.nonce, out);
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
    fn question_and_answer_round_trip_and_nothing_else_is_one() {
        let question = ChangeVote { nonce: 7, member: ReplicaId(3), votes: true, only_tries: false };
        let mut asked = Vec::new();
        question.encode(&mut asked);
        assert_eq!(Packet::parse(&asked), Ok(Packet::ChangeVote(question)));
        for (at, byte) in [(2, 2), (3, 2), (4, 1), (511, 1)] {
            let mut bent = asked.clone();
            bent[at] = byte;
            assert!(Packet::parse(&bent).is_err(), "byte {at}");
        }
        assert!(Packet::parse(&asked[..511]).is_err());

        let text = "é".repeat(300);
        let mut told = Vec::new();
        VoteAnswer { nonce: 7, standing: Standing::Refused, text: &text }.encode(&mut told);
        assert!(told.len() <= asked.len());
        let Ok(Packet::VoteAnswer(answer)) = Packet::parse(&told) else { panic!("{told:?}") };
        assert_eq!((answer.nonce, answer.standing), (7, Standing::Refused));
        assert!(text.starts_with(answer.text) && answer.text.len() > 490);
        told[1] = 5;
        assert!(Packet::parse(&told).is_err());
    }
}
