//! The payloads that clients and replicas exchange. Each starts with a tag byte, in a fixed little-endian header.
//!
//! | tag | message | header | body |
//! |---|---|---|---|
//! | 1 | client request | 24 bytes | command |
//! | 2 | client reply | 32 bytes | result |
//! | 3 | peer message | 1 byte | see [`crate::wire::codec`] |
//! | 4 | status request | 16 bytes | padding |
//! | 5 | status reply | 16 bytes | JSON |
//! | 6 | fragment of a command or result | 32 bytes | data |
//! | 7 | fragment ack | 24 bytes | |
//! | 8 | snapshot request | 40 bytes | padding |
//! | 9 | snapshot chunk | 40 bytes | data |
//! | 10 | unused | | |
//! | 11 | status of a membership change | 16 bytes | text |
//! | 12 | request for the member list | 11 bytes | padding |
//! | 13 | member list | 22 bytes | addresses |
//! | 14 | read batch | 24 bytes | client requests, padding |
//! | 15 | read batch reply, from the kernel | 32 bytes | 8 bytes and the result for each read |
//! | 16, 17, 24, 25 | administrative messages | 1 byte | see `wire::recovery` |
//! | 18 | conditional write | 32 bytes | client request or fragment |
//! | 26 | beacon | 1 byte | see `wire::beacon` |
//!
//! Zero padding makes a request as long as its response, which prevents amplification attacks. The input is
//! untrusted, so parsing is strict: lengths must match and reserved bytes must be zero. Only a recovery
//! status and a beacon allocate.

use bytes::BufMut;
use electrode::types::{ReplicaId, View};
use zerocopy::byteorder::little_endian::{U16, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

mod applied_at;
mod change_reply;
mod conditional;
mod fragment;
mod member_list;
mod read_batch;
mod sack;
mod snapshot;
#[cfg(test)]
mod tests;

use super::beacon::Beacon;
pub use super::fields::MessageError;
use super::fields::{
    check_length, check_reserved, check_saturated_length, encode_length, is_zero, saturated_length, split,
};
use super::recovery::{self, Datagram, RecoveryRequest, RecoveryStatus};
pub(crate) use applied_at::AppliedAt;
pub use change_reply::{ADMIN_DATAGRAM_BYTES, ChangeReply, ChangeStatus};
pub use conditional::{Conditions, Write};
pub use fragment::{
    FRAGMENT_HEADER_BYTES, Fragment, FragmentAck, WINDOW_FRAGMENTS, checksum, window, window_end,
};
pub use member_list::{MemberList, MemberListRequest};
pub use read_batch::{ReadBatch, ReadBatchReply};
pub(crate) use sack::Sack;
pub use snapshot::{CHUNK_HEADER_BYTES, SnapshotChunk, SnapshotRequest};

/// First byte of a client request.
pub const TAG_CLIENT_REQUEST: u8 = 1;
/// First byte of a client reply.
pub const TAG_CLIENT_REPLY: u8 = 2;
/// First byte of a message between replicas.
pub const TAG_PEER: u8 = 3;
/// First byte of a status request.
pub const TAG_STATUS_REQUEST: u8 = 4;
/// First byte of a status reply.
pub const TAG_STATUS_REPLY: u8 = 5;
/// First byte of a fragment.
pub const TAG_FRAGMENT: u8 = 6;
/// First byte of a fragment ack.
pub const TAG_FRAGMENT_ACK: u8 = 7;
/// First byte of a snapshot request.
pub const TAG_SNAPSHOT_REQUEST: u8 = 8;
/// First byte of a snapshot chunk.
pub const TAG_SNAPSHOT_CHUNK: u8 = 9;
/// First byte of the status of a membership change.
pub const TAG_CHANGE_REPLY: u8 = 11;
/// First byte of a request for the member list.
pub const TAG_MEMBER_LIST_REQUEST: u8 = 12;
/// First byte of a list of members.
pub const TAG_MEMBER_LIST: u8 = 13;
/// First byte of a read batch.
pub const TAG_READ_BATCH: u8 = 14;
/// First byte of a read batch reply.
pub const TAG_READ_BATCH_REPLY: u8 = 15;
pub(super) const TAG_ADMIN_REQUEST: u8 = 16;
pub(super) const TAG_ADMIN_RESPONSE: u8 = 17;
const TAG_CONDITIONAL: u8 = 18;
pub(super) const TAG_RECOVERY_REQUEST: u8 = 24;
pub(super) const TAG_RECOVERY_STATUS: u8 = 25;
pub(super) const TAG_BEACON: u8 = 26;

/// Marks the request number of a read. Reads are numbered separately, because the client table does not record them.
pub const READ: u64 = 1 << 63;
/// Additionally marks a read that any member may serve from its possibly stale state.
pub const LOCAL: u64 = 1 << 62;

/// The length of a client request's header.
pub const REQUEST_HEADER_BYTES: usize = size_of::<RequestHeader>();
/// The length of a client reply's header.
pub const REPLY_HEADER_BYTES: usize = size_of::<ReplyHeader>();

/// The maximum overhead of a peer message that carries a batch or a chunk.
pub const PEER_MESSAGE_OVERHEAD: usize = 44;
/// The maximum overhead of a command: that of a single-entry batch in a peer message. A reply's header is
/// smaller, so any value that can be written can be read back.
pub const COMMAND_OVERHEAD: usize =
    PEER_MESSAGE_OVERHEAD + crate::wire::batch::ENTRY_HEADER_BYTES + crate::wire::batch::BATCH_HEADER_BYTES;

/// Returns the longest command, or fragment of one, that fits an op with the given payload limit.
pub const fn fragment_bytes_max(payload_bytes_max: usize) -> usize {
    payload_bytes_max.saturating_sub(COMMAND_OVERHEAD)
}

// A full batch still fits a datagram and a log slot when it is encrypted.
const _: () = assert!(PEER_MESSAGE_OVERHEAD >= electrode::auth::PREPARE_OVERHEAD_BYTES);
const _: () = assert!(REQUEST_HEADER_BYTES == 24 && REPLY_HEADER_BYTES == 32);
const _: () = assert!(REPLY_HEADER_BYTES <= COMMAND_OVERHEAD && REQUEST_HEADER_BYTES <= COMMAND_OVERHEAD);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct RequestHeader {
    tag: u8,
    reserved0: u8,
    command_bytes: U16,
    attempt: U16,
    reserved1: [u8; 2],
    client: U64,
    request: U64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct ReplyHeader {
    tag: u8,
    status: u8,
    leader: u8,
    reserved0: u8,
    result_bytes: U16,
    attempt: U16,
    view: U64,
    client: U64,
    request: U64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct StatusHeader {
    tag: u8,
    reserved: [u8; 7],
    nonce: U64,
}

/// A request to execute a command at most once.
///
/// A session has a random `client` ID, numbers its requests from 1 or from a stamp (W6), and sends one at a time. A client that
/// gives up on a write cannot know its outcome, and starts a new session.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ClientRequest<'a> {
    /// The session ID.
    pub client: u64,
    /// Number within the session.
    pub request: u64,
    /// The transmission's number, from 1. The reply echoes it, so that the client knows which attempts were refused.
    pub attempt: u16,
    /// The command ([`crate::StateMachine::apply`]) or query.
    pub command: &'a [u8],
}

impl<'a> ClientRequest<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        let what = "client request";
        let (header, command) = split::<RequestHeader>(what, bytes)?;
        check_reserved(what, header.reserved0 == 0 && header.reserved1 == [0; 2])?;
        check_length(what, header.command_bytes.get(), command)?;
        let (client, request) = (header.client.get(), header.request.get());
        Ok(Self { client, request, attempt: header.attempt.get(), command })
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) -> Result<(), MessageError> {
        let header = RequestHeader {
            tag: TAG_CLIENT_REQUEST,
            reserved0: 0,
            command_bytes: encode_length("command", self.command)?,
            attempt: self.attempt.into(),
            reserved1: [0; 2],
            client: self.client.into(),
            request: self.request.into(),
        };
        out.put_slice(header.as_bytes());
        out.put_slice(self.command);
        Ok(())
    }
}

/// The outcome of a request.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ReplyStatus {
    /// Executed; the result follows.
    Ok = 0,
    /// Not executed. Resend to `leader`.
    NotLeader = 1,
    /// Not executed, because the leader is overloaded or the group is still forming.
    TryAgain = 2,
    /// Rejected, for example because the command is malformed or too long.
    BadRequest = 3,
    /// Not executed now, but the session is not in the client table, so an earlier attempt may have been. Start a new session.
    /// From protocol version 5 on, the number (u64) of that session's first write follows.
    SessionUnknown = 4,
    /// Executed, with a result that does not fit a datagram. Its length (u32) and checksum (u64) follow. The
    /// leader keeps it for a while, and the client requests its fragments with [`FragmentAck`].
    Large = 5,
    /// The session has sent a later request, so this result is no longer stored.
    Stale = 6,
}

impl ReplyStatus {
    fn from_wire(byte: u8) -> Result<Self, MessageError> {
        Ok(match byte {
            0 => Self::Ok,
            1 => Self::NotLeader,
            2 => Self::TryAgain,
            3 => Self::BadRequest,
            4 => Self::SessionUnknown,
            5 => Self::Large,
            6 => Self::Stale,
            _ => return Err(MessageError::UnknownStatus(byte)),
        })
    }
}

/// The reply to a [`ClientRequest`].
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ClientReply<'a> {
    /// The outcome.
    pub status: ReplyStatus,
    /// Leader of `view`: where to send the next request.
    pub leader: ReplicaId,
    /// The responder's view. For an applied write, this field holds an `AppliedAt` instead.
    pub view: View,
    /// The session ID.
    pub client: u64,
    /// Request that this answers.
    pub request: u64,
    /// The attempt that was refused, if the request was not executed. For an applied write, this field holds the
    /// [timeline](crate::wire::sync::TimelineTag) instead.
    pub attempt: u16,
    /// For `Ok`, the result; for `Large`, its length and checksum; for `BadRequest` and `TryAgain`, a reason
    /// such as [`Self::FULL`]; for `NotLeader`, the [member
    /// addresses](crate::wire::address::MemberAddresses).
    pub result: &'a [u8],
}

impl<'a> ClientReply<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        let what = "client reply";
        let (header, result) = split::<ReplyHeader>(what, bytes)?;
        check_reserved(what, header.reserved0 == 0)?;
        check_saturated_length(what, header.result_bytes.get(), result)?;
        Ok(Self {
            status: ReplyStatus::from_wire(header.status)?,
            leader: ReplicaId(header.leader),
            view: View(header.view.get()),
            client: header.client.get(),
            request: header.request.get(),
            attempt: header.attempt.get(),
            result,
        })
    }

    /// In a `BadRequest`: the write is valid, but the state has reached its size limit.
    pub const FULL: &'static [u8] = b"full";

    /// In a `BadRequest`: the write's view has ended, and no copy of the write was or will be applied.
    pub(crate) const FENCED: &'static [u8] = b"fenced";

    /// In a `BadRequest`, followed by their IDs: some members do not know the command yet.
    pub(crate) const NOT_UPGRADED: &'static [u8] = b"upgrade: ";

    /// In a `BadRequest`, followed by the cause: the state machine could not run the query.
    pub(crate) const READ_FAILED: &'static [u8] = b"failed: ";
    /// In a `TryAgain`: too many requests are in flight.
    pub const BUSY: &'static [u8] = b"busy";

    /// In a `TryAgain`: no watcher has a change, and the member responds to the poll when one has (L22).
    pub(crate) const UNCHANGED: &'static [u8] = b"unchanged";

    /// In a `TryAgain`: the leader cannot reach a quorum.
    pub const NO_QUORUM: &'static [u8] = b"alone";

    /// Returns whether the write was refused because of the state's size limit.
    pub fn is_full(&self) -> bool {
        self.status == ReplyStatus::BadRequest && self.result == Self::FULL
    }

    /// Returns the length and checksum of the result that a `Large` reply announces.
    pub fn large(&self) -> Option<(usize, u64)> {
        let (bytes, checksum) =
            self.result.split_first_chunk().filter(|_| self.status == ReplyStatus::Large)?;
        Some((u32::from_le_bytes(*bytes) as usize, u64::from_le_bytes(checksum.try_into().ok()?)))
    }

    /// Encodes the body of a `Large` reply.
    pub fn describe_large(result: &[u8]) -> [u8; 12] {
        Self::describe_large_with(result.len(), checksum(result))
    }

    pub(crate) fn describe_large_with(bytes: usize, checksum: u64) -> [u8; 12] {
        let mut description = [0; 12];
        description[..4].copy_from_slice(&(bytes as u32).to_le_bytes());
        description[4..].copy_from_slice(&checksum.to_le_bytes());
        description
    }

    /// Returns the encoded length.
    pub fn encoded_bytes(&self) -> usize {
        REPLY_HEADER_BYTES + self.result.len()
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header = ReplyHeader {
            tag: TAG_CLIENT_REPLY,
            status: self.status as u8,
            leader: self.leader.0,
            reserved0: 0,
            result_bytes: saturated_length(self.result),
            attempt: self.attempt.into(),
            view: self.view.0.into(),
            client: self.client.into(),
            request: self.request.into(),
        };
        out.put_slice(header.as_bytes());
        out.put_slice(self.result);
    }
}

/// A parsed payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet<'a> {
    /// Client to replica.
    Request(ClientRequest<'a>),
    /// Replica to client.
    Reply(ClientReply<'a>),
    /// A fragment of a command (to the leader) or of a result (to the client).
    Fragment(Fragment<'a>),
    /// Client to leader: an ack for the fragments of a result.
    FragmentAck(FragmentAck),
    /// Client to any member: requests a snapshot chunk.
    SnapshotRequest(SnapshotRequest),
    /// Member to client: a snapshot chunk.
    SnapshotChunk(SnapshotChunk<'a>),
    /// Client to leader: a write with conditions.
    Conditional(Conditions, Write<'a>),
    /// Operator to member: inspects it, or changes the group.
    AdminRequest(recovery::Request),
    /// Member to operator: the result of an inspection.
    AdminResponse(recovery::Response),
    /// Operator or client to member: asks for its identity, or resumes it.
    RecoveryRequest(Box<RecoveryRequest>),
    /// The response to that.
    RecoveryStatus(Box<RecoveryStatus>),
    /// Member to member.
    Beacon(Box<Beacon>),
    /// Member to operator: the status of a membership change.
    ChangeReply(ChangeReply<'a>),
    /// Operator to member: asks for the member list.
    MemberListRequest(MemberListRequest),
    /// Member to operator: the member list.
    MemberList(MemberList<'a>),
    /// Client to leader: a read batch.
    ReadBatch(ReadBatch<'a>),
    /// The leader's kernel to the client: the reply to a read batch.
    ReadBatchReply(ReadBatchReply<'a>),
    /// Replica to replica: the bytes after the tag, for [`crate::wire::codec::decode`].
    Peer(&'a [u8]),
    /// Client to replica: requests its status. The reply is no longer than the request, to prevent amplification.
    StatusRequest {
        /// Echoed in the reply.
        nonce: u64,
        /// Length of the request.
        bytes: usize,
    },
    /// Replica to client: its status.
    StatusReply {
        /// From the request.
        nonce: u64,
        /// A [`crate::core::status::Status`].
        json: &'a [u8],
    },
}

impl<'a> Packet<'a> {
    /// Parses one payload.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        let malformed = MessageError::Reserved;
        match *bytes.first().ok_or(MessageError::Empty)? {
            TAG_CLIENT_REQUEST => ClientRequest::parse(bytes).map(Self::Request),
            TAG_CLIENT_REPLY => ClientReply::parse(bytes).map(Self::Reply),
            TAG_PEER => Ok(Self::Peer(&bytes[1..])),
            TAG_STATUS_REQUEST => {
                let (nonce, padding) = parse_status("status request", bytes)?;
                check_reserved("status request", is_zero(padding))?;
                Ok(Self::StatusRequest { nonce, bytes: bytes.len() })
            }
            TAG_STATUS_REPLY => {
                let (nonce, json) = parse_status("status reply", bytes)?;
                Ok(Self::StatusReply { nonce, json })
            }
            TAG_FRAGMENT => Fragment::parse(bytes).map(Self::Fragment),
            TAG_FRAGMENT_ACK => FragmentAck::parse(bytes).map(Self::FragmentAck),
            TAG_SNAPSHOT_REQUEST => SnapshotRequest::parse(bytes).map(Self::SnapshotRequest),
            TAG_SNAPSHOT_CHUNK => SnapshotChunk::parse(bytes).map(Self::SnapshotChunk),
            TAG_CHANGE_REPLY => ChangeReply::parse(bytes).map(Self::ChangeReply),
            TAG_MEMBER_LIST_REQUEST => MemberListRequest::parse(bytes).map(Self::MemberListRequest),
            TAG_MEMBER_LIST => MemberList::parse(bytes).map(Self::MemberList),
            TAG_READ_BATCH => ReadBatch::parse(bytes).map(Self::ReadBatch),
            TAG_READ_BATCH_REPLY => ReadBatchReply::parse(bytes).map(Self::ReadBatchReply),
            TAG_CONDITIONAL => {
                Conditions::parse(bytes).map(|(conditions, write)| Self::Conditional(conditions, write))
            }
            TAG_ADMIN_REQUEST => Datagram::parse(bytes).map(Self::AdminRequest).ok_or(malformed("request")),
            TAG_ADMIN_RESPONSE => {
                Datagram::parse(bytes).map(Self::AdminResponse).ok_or(malformed("response"))
            }
            TAG_RECOVERY_REQUEST => RecoveryRequest::parse(bytes)
                .map(|it| Self::RecoveryRequest(it.into()))
                .ok_or(malformed("recovery request")),
            TAG_RECOVERY_STATUS => RecoveryStatus::parse(bytes)
                .map(|it| Self::RecoveryStatus(it.into()))
                .ok_or(malformed("recovery status")),
            TAG_BEACON => Beacon::parse(bytes).map(|it| Self::Beacon(it.into())).ok_or(malformed("beacon")),
            tag => Err(MessageError::UnknownTag(tag)),
        }
    }
}

/// Appends a status request to `out`, padded to `bytes`. The reply will not be longer.
pub fn encode_status_request(nonce: u64, bytes: usize, out: &mut impl BufMut) {
    let header = StatusHeader { tag: TAG_STATUS_REQUEST, reserved: [0; 7], nonce: nonce.into() };
    out.put_slice(header.as_bytes());
    out.put_bytes(0, bytes.saturating_sub(size_of::<StatusHeader>()));
}

/// Appends a status reply to `out`.
pub fn encode_status_reply(nonce: u64, json: &[u8], out: &mut impl BufMut) {
    let header = StatusHeader { tag: TAG_STATUS_REPLY, reserved: [0; 7], nonce: nonce.into() };
    out.put_slice(header.as_bytes());
    out.put_slice(json);
}

fn parse_status<'a>(what: &'static str, bytes: &'a [u8]) -> Result<(u64, &'a [u8]), MessageError> {
    let (header, rest) = split::<StatusHeader>(what, bytes)?;
    check_reserved(what, header.reserved == [0; 7])?;
    Ok((header.nonce.get(), rest))
}
