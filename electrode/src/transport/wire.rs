//! The transport's wire formats (`paper-notes/wire-format.md`). Integers are little-endian.

use std::ops::RangeInclusive;

use super::Record;
use crate::diagnostics::Probe;
use crate::types::{ReplicaId, View};

/// The size of the prefix of every datagram: its kind, the sender's connection ID and the receiver's [`Identity`].
pub(super) const PREFIX_BYTES: usize = 21;
/// The size of a stream packet's header: the prefix and the packet number.
pub(super) const DATA_HEADER_BYTES: usize = PREFIX_BYTES + 8;
/// The size of a frame's header: its length and its kind.
pub(super) const FRAME_HEADER_BYTES: usize = 5;

/// The datagram kind for frames that are not retransmitted.
pub(super) const UNRELIABLE: u8 = 1;
/// The datagram kind for a numbered packet of the reliable stream.
pub(super) const DATA: u8 = 2;
/// The datagram kind for an ack. It holds the number of the last packet received in order, followed by the missing ranges.
pub(super) const ACK: u8 = 3;

/// Tells a ping from a client's datagram.
const PING_MAGIC: u64 = u64::from_le_bytes(*b"elecping");

const FIRST_FRAGMENT: u8 = 1;
const LAST_FRAGMENT: u8 = 2;

/// The identity of one end of a connection: its incarnation, and a connection ID that increases whenever that
/// end resets the connection. Both are zero if the identity is unknown.
pub(super) type Identity = (u32, u64);

pub(super) fn datagram(kind: u8, sender: u64, receiver: Identity, words: &[u64], rest: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + 8 * words.len() + rest.len());
    bytes.push(kind);
    bytes.extend(sender.to_le_bytes());
    bytes.extend(receiver.0.to_le_bytes());
    bytes.extend(receiver.1.to_le_bytes());
    bytes.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    bytes.extend_from_slice(rest);
    bytes
}

/// Returns the words of a ping: a stream packet with number 0, which every release acknowledges and ignores.
pub(super) fn ping(sender: ReplicaId, member_id: u64) -> [u64; 4] {
    [0, PING_MAGIC, sender.0.into(), member_id]
}

/// Returns the sender's position and member ID, if the datagram is a ping.
pub(super) fn parse_ping(datagram: &[u8]) -> Option<(ReplicaId, u64)> {
    let mut rest = datagram.strip_prefix(&[DATA])?.get(PREFIX_BYTES - 1..)?;
    match [(); 4].map(|()| take_word(&mut rest)) {
        [Some(0), Some(PING_MAGIC), Some(position), Some(id)] if position < crate::MEMBERS_MAX as u64 => {
            Some((ReplicaId(position as u8), id))
        }
        _ => None,
    }
}

pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

pub(super) fn take_word(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes).map(u64::from_le_bytes)
}

/// The control messages between a leader and its followers. `serial` identifies the invitation that a message refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Control {
    /// Invites a follower to the broadcasts. The Prepares after `op` carry the log entries after `index`.
    Invite {
        serial: u64,
        view: View,
        op: u64,
        index: u64,
    },
    Joined {
        serial: u64,
        accepts_gso: bool,
    },
    Left {
        serial: u64,
    },
    Gap {
        serial: u64,
        ops: RangeInclusive<u64>,
    },
}

/// A path MTU probe or its response. It is encoded as a [`Control::Left`] with serial 0, which earlier releases ignore.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct PathProbe {
    pub size: Probe,
    pub is_response: bool,
}

impl PathProbe {
    /// Returns the frame's kind and body, padded to a datagram of `bytes`.
    pub(crate) fn encode(self, bytes: usize) -> (u8, Vec<u8>) {
        let (kind, mut body) = Control::Left { serial: 0 }.encode();
        body.extend([self.size as u8, self.is_response.into()]);
        body.resize(body.len().max(bytes.saturating_sub(PREFIX_BYTES + FRAME_HEADER_BYTES)), 0);
        (kind, body)
    }

    pub(crate) fn decode(kind: u8, body: &[u8]) -> Option<Self> {
        let Control::Left { serial: 0 } = Control::decode(kind, body)? else { return None };
        let [size, is_response] = take(&mut &body[8..])?;
        Some(Self { size: Probe::from_wire(size.into())?, is_response: is_response != 0 })
    }
}

/// The frame kind for the caller's own messages. Frames of all other kinds hold a [`Control`].
pub(super) const MESSAGE: u8 = 0;

impl Control {
    /// Returns the frame's kind and body.
    pub(crate) fn encode(&self) -> (u8, Vec<u8>) {
        let (kind, words): (u8, &[u64]) = match *self {
            Self::Invite { serial, view, op, index } => (1, &[serial, view.0, op, index]),
            Self::Joined { serial, accepts_gso } => (2, &[serial, accepts_gso.into()]),
            Self::Left { serial } => (3, &[serial]),
            Self::Gap { serial, ref ops } => (4, &[serial, *ops.start(), *ops.end()]),
        };
        (kind, words.iter().flat_map(|word| word.to_le_bytes()).collect())
    }

    pub(crate) fn decode(kind: u8, mut body: &[u8]) -> Option<Self> {
        let mut word = || take_word(&mut body);
        let serial = word()?;
        Some(match kind {
            1 => {
                let (view, op) = (View(word()?), word().filter(|op| op >> crate::abi::OP_BITS == 0)?);
                Self::Invite { serial, view, op, index: word()? }
            }
            2 => Self::Joined { serial, accepts_gso: word()? != 0 },
            3 => Self::Left { serial },
            4 => Self::Gap { serial, ops: word()?..=word()? },
            _ => return None,
        })
    }
}

pub(super) fn frame_header(kind: u8, body: &[u8]) -> [u8; FRAME_HEADER_BYTES] {
    let [a, b, c, d] = (body.len() as u32).to_le_bytes();
    [a, b, c, d, kind]
}

/// Takes the kind and body of the first frame, if it is complete.
pub(super) fn take_frame<'a>(bytes: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let mut rest = *bytes;
    let (length, [kind]) = (u32::from_le_bytes(take(&mut rest)?), take(&mut rest)?);
    let body = rest.split_off(..length as usize)?;
    *bytes = rest;
    Some((kind, body))
}

/// Appends `index` to a record and splits the result into Prepare payloads. Calls `emit` with each payload
/// and a flag that marks the last one.
pub(super) fn fragment(
    index: u64,
    mut record: Vec<u8>,
    payload_bytes: usize,
    mut emit: impl FnMut(Vec<u8>, bool),
) {
    record.extend(index.to_le_bytes());
    // Split the record evenly, because only fragments of equal length can share a GSO batch.
    let chunks = record.chunks(record.len().div_ceil(record.len().div_ceil(payload_bytes - 1)));
    let last = chunks.len() - 1;
    for (position, chunk) in chunks.enumerate() {
        let flags = u8::from(position == 0) * FIRST_FRAGMENT + u8::from(position == last) * LAST_FRAGMENT;
        emit([&[flags], chunk].concat(), position == last);
    }
}

/// Reassembles records from consecutive Prepares.
#[derive(Default)]
pub(super) struct Assembler(Option<Vec<u8>>);

impl Assembler {
    /// Adds a fragment, and returns the record if it is now complete. Ignores the fragments of a record whose
    /// first fragment was not seen.
    pub(crate) fn push(&mut self, view: View, payload: &[u8]) -> Option<Record> {
        let (flags, chunk) = payload.split_first()?;
        if flags & FIRST_FRAGMENT != 0 {
            self.0 = Some(Vec::new());
        }
        self.0.as_mut()?.extend_from_slice(chunk);
        let mut bytes = self.0.take_if(|_| flags & LAST_FRAGMENT != 0)?;
        let index = u64::from_le_bytes(*bytes.last_chunk()?);
        bytes.truncate(bytes.len() - 8);
        Some(Record { view, index, bytes })
    }
}
