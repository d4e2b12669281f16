//! The messages that list members. Requests are padded to prevent amplification.

use std::net::SocketAddr;

use bytes::BufMut;
use electrode::MEMBERS_MAX;
use electrode::types::{ReplicaId, ReplicaSet};
use zerocopy::byteorder::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{TAG_MEMBER_LIST, TAG_MEMBER_LIST_REQUEST};
use crate::wire::address::Address;
use crate::wire::fields::{MessageError, check_reserved, is_zero, split};

const REQUEST_BYTES: usize = size_of::<ListHeader>() + MEMBERS_MAX * size_of::<Address>();

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RequestHeader {
    tag: u8,
    marker: [u8; 2],
    nonce: U64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct ListHeader {
    tag: u8,
    from: u8,
    nonce: U64,
    applied: U64,
    voters: U32,
}

/// A request to any member for a [`MemberList`].
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct MemberListRequest {
    /// Echoed in the response.
    pub nonce: u64,
}

impl MemberListRequest {
    /// Release 0.1.6 takes a request with other bytes here for an address change.
    const MARKER: [u8; 2] = [0, 1];

    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MessageError> {
        let what = "member list request";
        let (header, padding) = split::<RequestHeader>(what, datagram)?;
        check_reserved(
            what,
            header.marker == Self::MARKER && datagram.len() == REQUEST_BYTES && is_zero(padding),
        )?;
        Ok(Self { nonce: header.nonce.get() })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header =
            RequestHeader { tag: TAG_MEMBER_LIST_REQUEST, marker: Self::MARKER, nonce: self.nonce.into() };
        out.put_slice(header.as_bytes());
        out.put_bytes(0, REQUEST_BYTES - size_of::<RequestHeader>());
    }
}

/// The membership according to one member.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct MemberList<'a> {
    /// The request's nonce.
    pub nonce: u64,
    /// The sender.
    pub from: ReplicaId,
    /// The last op that it applied.
    pub applied: u64,
    /// The voters.
    pub voters: ReplicaSet,
    /// The members' addresses, encoded by [`Self::pack`].
    pub packed: &'a [u8],
}

impl<'a> MemberList<'a> {
    /// Encodes a list of addresses.
    pub fn pack(members: &[SocketAddr]) -> Vec<u8> {
        members.iter().copied().map(Address::of).collect::<Vec<_>>().as_bytes().to_vec()
    }

    /// Returns the addresses by index, or an empty list if they are malformed.
    pub fn members(&self) -> Vec<SocketAddr> {
        let members = <[Address]>::ref_from_bytes(self.packed).unwrap_or_default();
        members.iter().take(MEMBERS_MAX).map(|address| address.get()).collect()
    }

    pub(super) fn parse(datagram: &'a [u8]) -> Result<Self, MessageError> {
        let (header, packed) = split::<ListHeader>("member list", datagram)?;
        let (from, voters) = (ReplicaId(header.from), ReplicaSet::from_mask(header.voters.get()));
        Ok(Self { nonce: header.nonce.get(), from, applied: header.applied.get(), voters, packed })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let (nonce, applied, voters) = (self.nonce.into(), self.applied.into(), self.voters.mask().into());
        out.put_slice(
            ListHeader { tag: TAG_MEMBER_LIST, from: self.from.0, nonce, applied, voters }.as_bytes(),
        );
        out.put_slice(self.packed);
    }
}
