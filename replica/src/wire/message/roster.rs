//! Where members are, for an operator who asks or changes that. The question is as long as the answer may be, as in [`super::copy`].

use std::net::SocketAddr;

use bytes::BufMut;
use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};
use zerocopy::byteorder::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{TAG_CHANGE_PLACE, TAG_ROSTER};
use crate::wire::fields::{MessageError, is_zero, reserved, split};
use crate::wire::place::Address;

const QUESTION_BYTES: usize = size_of::<Answer>() + MEMBERS_MAX * size_of::<Address>();

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Question {
    tag: u8,
    member: u8,
    only_tries: u8,
    nonce: U64,
    /// Zeros: none.
    to: Address,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Answer {
    tag: u8,
    from: u8,
    nonce: U64,
    applied: U64,
    voters: U32,
}

/// Asks the leader to put a member somewhere, which a [`super::VoteAnswer`] answers. Without an address it asks anybody for a [`Roster`].
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ChangePlace {
    /// Echoed in the answer.
    pub nonce: u64,
    /// One that is known, or the next.
    pub member: ReplicaId,
    /// Its address from now on.
    pub to: Option<SocketAddr>,
    /// Only to be told whether it would be done.
    pub only_tries: bool,
}

impl ChangePlace {
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MessageError> {
        let what = "member address request";
        let (header, room) = split::<Question>(what, datagram)?;
        reserved(what, header.only_tries < 2 && datagram.len() == QUESTION_BYTES && is_zero(room))?;
        let to = (header.to != Address::default()).then(|| header.to.get());
        Ok(Self {
            nonce: header.nonce.get(),
            member: ReplicaId(header.member),
            to,
            only_tries: header.only_tries == 1,
        })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let (member, only_tries, to) =
            (self.member.0, self.only_tries.into(), self.to.map(Address::of).unwrap_or_default());
        out.put_slice(
            Question { tag: TAG_CHANGE_PLACE, member, only_tries, nonce: self.nonce.into(), to }.as_bytes(),
        );
        out.put_bytes(0, QUESTION_BYTES - size_of::<Question>());
    }
}

/// What one member knows of all.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Roster<'a> {
    /// From the question.
    pub nonce: u64,
    /// Who says it.
    pub from: ReplicaId,
    /// The last op that it applied.
    pub applied: u64,
    /// Who votes.
    pub voters: ReplicaSet,
    /// Where it looks for each: [`Self::pack`].
    pub packed: &'a [u8],
}

impl<'a> Roster<'a> {
    /// Addresses as they travel.
    pub fn pack(members: &[SocketAddr]) -> Vec<u8> {
        members.iter().copied().map(Address::of).collect::<Vec<_>>().as_bytes().to_vec()
    }

    /// The addresses by index; none if they make no sense.
    pub fn members(&self) -> Vec<SocketAddr> {
        let members = <[Address]>::ref_from_bytes(self.packed).unwrap_or_default();
        members.iter().take(MEMBERS_MAX).map(|address| address.get()).collect()
    }

    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let (header, packed) = split::<Answer>("member list", datagram)?;
        let (from, voters) = (ReplicaId(header.from), ReplicaSet::from_mask(header.voters.get()));
        Ok(Self { nonce: header.nonce.get(), from, applied: header.applied.get(), voters, packed })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let (nonce, applied, voters) = (self.nonce.into(), self.applied.into(), self.voters.mask().into());
        out.put_slice(Answer { tag: TAG_ROSTER, from: self.from.0, nonce, applied, voters }.as_bytes());
        out.put_slice(self.packed);
    }
}
