//! Internal: construction and validation of packet headers (F1).
//!
//! | kind | first, last | commit | targets | payload |
//! |---|---|---|---|---|
//! | Prepare | the batch, `1 <= first <= last` | commit number | the recipients | the batch |
//! | PrepareOk | `last` is acknowledged; `first` is echoed but unused | the leader's incarnation | the leader | none |
//! | Commit | 0, 0 | commit number | the recipients | none |
//! | Message | 0, 0; in a fragment, offset and total length | 0 | the recipients, or 0 | any |
//! | AskTail | `first` is the requester's incarnation | 0 | the recipients | none |
//! | Tail | `first` is echoed; `last` is the log's tail | the requester's incarnation | the requester | none |
//!
//! AskTail requests a member's last op for a quorum read, and Tail is the response.
//!
//! In a member's Commit or Message, `round_tag` is a sequence number for replay protection (U9). It is 0 in client
//! traffic between members, which the receiver steers to its clients' queue.
//!
//! In a response from the kernel read cache, `leader_epoch` is [`FROM_KERNEL`](crate::read_cache::FROM_KERNEL).
//!
//! [`parse`] rejects ops of more than 48 bits, because shared memory packs an op and an epoch into one 64-bit word.

use thiserror::Error;
use zerocopy::FromBytes;

use crate::abi::{self, Header, Kind};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};

/// The header fields that identify a sender.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Consensus group.
    pub group: u32,
    /// Hash of the settings on which all members must agree.
    pub config_hash: u64,
    /// The sending member, or `None` for a client.
    pub sender: Option<ReplicaId>,
    /// Incarnation of the sender.
    pub incarnation: u32,
}

/// The header fields that identify a Prepare's batch. A resend repeats them (L6).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// View in which the leader ordered the ops.
    pub view: View,
    /// First op.
    pub first: OpNumber,
    /// Last op.
    pub last: OpNumber,
    /// Chosen by the caller, echoed in the ack.
    pub round_tag: u64,
    /// The leader's gate epoch, echoed in the ack.
    pub leader_epoch: Epoch,
}

impl Origin {
    fn header(&self, kind: Kind) -> Header {
        Header {
            magic: abi::MAGIC.into(),
            version: abi::VERSION,
            kind: kind as u8,
            sender: self.sender.map_or(abi::SENDER_CLIENT, |id| id.0),
            flags: 0,
            group: self.group.into(),
            targets: 0.into(),
            config_hash: self.config_hash.into(),
            view: 0.into(),
            first: 0.into(),
            last: 0.into(),
            commit: 0.into(),
            round_tag: 0.into(),
            incarnation: self.incarnation.into(),
            leader_epoch: 0.into(),
            payload_bytes: 0.into(),
            auth_tag: 0.into(),
        }
    }

    fn batch_header(&self, kind: Kind, batch: &Batch) -> Header {
        Header {
            view: batch.view.0.into(),
            first: batch.first.0.into(),
            last: batch.last.0.into(),
            round_tag: batch.round_tag.into(),
            leader_epoch: batch.leader_epoch.0.into(),
            ..self.header(kind)
        }
    }

    /// Builds the header of a Prepare.
    pub fn prepare(
        &self,
        batch: &Batch,
        commit: OpNumber,
        targets: ReplicaSet,
        payload_bytes: u16,
    ) -> Header {
        debug_assert!(OpNumber(1) <= batch.first && batch.first <= batch.last);
        Header {
            commit: commit.0.into(),
            targets: targets.mask().into(),
            payload_bytes: payload_bytes.into(),
            ..self.batch_header(Kind::Prepare, batch)
        }
    }

    /// Builds a cumulative ack of ops `1..=batch.last` in `batch.view` (F9).
    ///
    /// The view, leader epoch and round tag must come from a Prepare of that view. The commit number is not
    /// echoed, because a leader must never learn it from a follower. Its field names the leader's incarnation
    /// instead, so that a later incarnation ignores the ack (L2).
    pub fn prepare_ok(&self, batch: &Batch, leader: Option<ReplicaId>, leader_incarnation: u32) -> Header {
        let leader = leader.map_or(ReplicaSet::EMPTY, |leader| ReplicaSet::EMPTY.with(leader));
        let (targets, commit) = (leader.mask().into(), u64::from(leader_incarnation).into());
        Header { targets, commit, ..self.batch_header(Kind::PrepareOk, batch) }
    }

    /// Builds a Commit (F10). The endpoint adds the sequence number.
    pub fn commit(&self, view: View, leader_epoch: Epoch, commit: OpNumber, targets: ReplicaSet) -> Header {
        Header {
            view: view.0.into(),
            leader_epoch: leader_epoch.0.into(),
            commit: commit.0.into(),
            targets: targets.mask().into(),
            ..self.header(Kind::Commit)
        }
    }

    /// Builds an AskTail (L16). The response echoes the incarnation and `number`, which ties it to this request.
    pub fn ask_tail(&self, view: View, number: u64, targets: ReplicaSet) -> Header {
        Header {
            view: view.0.into(),
            first: u64::from(self.incarnation).into(),
            round_tag: number.into(),
            targets: targets.mask().into(),
            ..self.header(Kind::AskTail)
        }
    }

    /// Builds the header of an application message.
    pub fn message(&self, view: View, targets: ReplicaSet, payload_bytes: u16) -> Header {
        Header {
            view: view.0.into(),
            targets: targets.mask().into(),
            payload_bytes: payload_bytes.into(),
            ..self.header(Kind::Message)
        }
    }
}

/// Builds the ack for `prepare`.
///
/// The kernel rewrites the packet in place, so the ack also echoes the group, configuration hash and key
/// slot. The kernel always acknowledges the Prepare's own `last` (F8), whereas user space may acknowledge a
/// different op (U7).
pub fn prepare_ok(prepare: &Header, me: ReplicaId, incarnation: u32, last: OpNumber) -> Header {
    let (group, config_hash) = (prepare.group.get(), prepare.config_hash.get());
    let me = Origin { group, config_hash, sender: Some(me), incarnation };
    let ack = me.prepare_ok(&Batch { last, ..prepare.batch() }, prepare.sender(), prepare.incarnation.get());
    Header { flags: prepare.flags & abi::FLAG_KEY_1, ..ack }
}

/// Builds the response to an AskTail, for a log that ends at `last` (L16).
pub fn tail(request: &Header, me: ReplicaId, incarnation: u32, last: OpNumber) -> Header {
    Header { kind: Kind::Tail as u8, ..prepare_ok(request, me, incarnation, last) }
}

impl Header {
    /// Returns the kind, or `None` if it is unknown.
    pub fn kind(&self) -> Option<Kind> {
        Kind::from_wire(self.kind)
    }

    /// Returns the sending member, or `None` for a client or an out-of-range ID.
    pub fn sender(&self) -> Option<ReplicaId> {
        (usize::from(self.sender) < abi::MEMBERS_MAX).then_some(ReplicaId(self.sender))
    }

    /// Returns whether this Prepare or AskTail asks for a reply from the socket, instead of a program (F13).
    pub(crate) fn wants_socket_reply(&self) -> bool {
        self.leader_epoch.get() & abi::EPOCH_SOCKET_REPLY != 0
    }

    /// Returns whether the tag covers only the header and the cipher's envelope (E4).
    pub(crate) fn has_header_tag(&self) -> bool {
        self.leader_epoch.get() & abi::EPOCH_HEADER_TAG != 0
    }

    /// Returns the slot of the tag's key, 0 or 1.
    pub fn key_slot(&self) -> usize {
        usize::from(self.flags & abi::FLAG_KEY_1 != 0)
    }

    pub(crate) fn set_key_slot(&mut self, slot: usize) {
        self.flags = self.flags & !abi::FLAG_KEY_1 | if slot == 1 { abi::FLAG_KEY_1 } else { 0 };
    }

    /// Returns the sender's view.
    pub fn view(&self) -> View {
        View(self.view.get())
    }

    /// Returns the first op of the batch.
    pub fn first(&self) -> OpNumber {
        OpNumber(self.first.get())
    }

    /// Returns the last op of the batch, or the acknowledged op.
    pub fn last(&self) -> OpNumber {
        OpNumber(self.last.get())
    }

    /// Returns the sender's commit number.
    pub fn commit(&self) -> OpNumber {
        OpNumber(self.commit.get())
    }

    /// Returns the leader's gate epoch.
    pub fn leader_epoch(&self) -> Epoch {
        Epoch(self.leader_epoch.get())
    }

    /// Returns the fields that identify the batch.
    pub fn batch(&self) -> Batch {
        Batch {
            view: self.view(),
            first: self.first(),
            last: self.last(),
            round_tag: self.round_tag.get(),
            leader_epoch: self.leader_epoch(),
        }
    }
}

/// The reason why a datagram is invalid (F1). All of them count as `pass_malformed`.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// Shorter than a header.
    #[error("{bytes} bytes are too short for a header of {}", abi::HEADER_BYTES)]
    TooShort {
        /// The datagram's length.
        bytes: usize,
    },
    /// Not this protocol.
    #[error("unknown magic number {0:#010x}")]
    Magic(u32),
    /// Another version of this protocol.
    #[error("unsupported wire version {0}, expected {ours}", ours = abi::VERSION)]
    Version(u8),
    /// A kind that this version does not know.
    #[error("unknown kind {0}")]
    Kind(u8),
    /// Flags that this version does not know for this kind.
    #[error("unknown flags {0:#04x}")]
    Flags(u8),
    /// Header and datagram disagree about the payload.
    #[error("header declares {declared} payload bytes, but {actual} follow")]
    Length {
        /// The length in the header.
        declared: u16,
        /// The actual length.
        actual: usize,
    },
    /// Only Prepares and Messages may have a payload.
    #[error("a {0:?} must not have a payload")]
    UnexpectedPayload(Kind),
    /// A Prepare's range of ops is empty or starts at 0.
    #[error("ops {first}..={last} are not a valid batch")]
    Batch {
        /// `first` of the header.
        first: OpNumber,
        /// `last` of the header.
        last: OpNumber,
    },
    /// An op or sequence number does not fit in 48 bits.
    #[error("op {0} does not fit in {bits} bits", bits = abi::OP_BITS)]
    OpTooLarge(OpNumber),
}

/// Checks a datagram (F1) and splits it into header and payload.
pub fn parse(datagram: &[u8]) -> Result<(&Header, &[u8]), WireError> {
    let (header, payload) = Header::ref_from_prefix(datagram)
        .map_err(|_: zerocopy::CastError<_, _>| WireError::TooShort { bytes: datagram.len() })?;
    check(header, payload.len())?;
    Ok((header, &payload[..header.payload_bytes.get().into()]))
}

/// Applies the checks of [`parse`] to a header that is followed by `payload_bytes` bytes.
pub fn check(header: &Header, payload_bytes: usize) -> Result<Kind, WireError> {
    if header.magic.get() != abi::MAGIC {
        return Err(WireError::Magic(header.magic.get()));
    }
    if header.version != abi::VERSION {
        return Err(WireError::Version(header.version));
    }
    let kind = header.kind().ok_or(WireError::Kind(header.kind))?;
    let known =
        abi::FLAG_KEY_1 | if kind == Kind::Prepare { abi::FLAG_ACK_LATER | abi::FLAG_PADDED } else { 0 };
    if header.flags & !known != 0 {
        return Err(WireError::Flags(header.flags));
    }
    let declared = usize::from(header.payload_bytes.get());
    if declared > payload_bytes || declared < payload_bytes && header.flags & abi::FLAG_PADDED == 0 {
        return Err(WireError::Length { declared: header.payload_bytes.get(), actual: payload_bytes });
    }
    if kind == Kind::Message {
        return Ok(kind);
    }
    if kind == Kind::Prepare {
        let (first, last) = (header.first(), header.last());
        if first < OpNumber(1) || last < first {
            return Err(WireError::Batch { first, last });
        }
    } else if payload_bytes != 0 {
        return Err(WireError::UnexpectedPayload(kind));
    }
    // A Commit's sequence number must also fit in 48 bits (U9).
    let seq = if kind == Kind::Commit { header.round_tag.get() } else { 0 };
    for op in [header.last(), header.commit(), OpNumber(seq)] {
        if op.0 >> abi::OP_BITS != 0 {
            return Err(WireError::OpTooLarge(op));
        }
    }
    Ok(kind)
}

#[cfg(test)]
mod tests;
