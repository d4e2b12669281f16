//! The payload of a Prepare: a timestamp, followed by one entry per op.
//!
//! The timestamp `time_ms u64` is the cluster time at which the leader sent the batch. It is the state
//! machine's only clock, so all replicas see the same time at the same op. From protocol version 5 on, its highest bit
//! marks a batch that follows an outage (L23). An entry is `{client u64, request
//! u64, command_bytes u16, part u16, parts u16, reserved [u8; 2]}` and the command. Entries carry no op
//! numbers: entry i of the batch `first..=last` is op `first + i`.
//!
//! A command that does not fit one batch is split into `parts` consecutive ops, numbered by `part` from 0
//! (`core::large`). Both fields are 0 for an unfragmented command.
//!
//! Entries of client 0 belong to the protocol:
//!
//! - An empty command is a no-op, by which a leader gets an op of its own view into the log. It changes only
//!   the history hash and the clock.
//! - A four-byte command is the bitmap of the new voters, and is alone in its batch.
//! - An encoded `MemberAddress` sets a member's address.
//! - A fragment cancels a write.

use super::address::MemberAddress;
use super::fields::{MessageError, check_reserved, encode_length, split};
use bytes::{BufMut, Bytes};
use electrode::types::ReplicaSet;
use zerocopy::byteorder::little_endian::{U16, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The length of an entry's header.
pub const ENTRY_HEADER_BYTES: usize = size_of::<EntryHeader>();

/// The length of the batch header.
pub const BATCH_HEADER_BYTES: usize = size_of::<BatchHeader>();

/// The bit of the timestamp that marks the end of an outage.
const OUTAGE: u64 = 1 << 63;

const _: () = assert!(ENTRY_HEADER_BYTES == 24 && BATCH_HEADER_BYTES == 8);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct BatchHeader {
    time_ms: U64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct EntryHeader {
    client: U64,
    request: U64,
    command_bytes: U16,
    part: U16,
    parts: U16,
    reserved: [u8; 2],
}

/// One op in the log.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct BatchEntry<'a> {
    /// The client's session ID.
    pub client: u64,
    /// Number of the request within the session.
    pub request: u64,
    /// The command, or one fragment of it.
    pub command: &'a [u8],
    /// The fragment's index, from 0.
    pub part: u16,
    /// The number of fragments, at least 2, or 0 for an unfragmented command.
    pub parts: u16,
}

impl<'a> BatchEntry<'a> {
    /// An op that does nothing.
    pub const NO_OP: Self = BatchEntry::whole(0, 0, &[]);

    /// A no-op at which the history hash starts again.
    pub(crate) const RESTART_HISTORY: Self = BatchEntry::whole(0, 1, &[]);

    /// Creates an entry for an unfragmented command.
    pub const fn whole(client: u64, request: u64, command: &'a [u8]) -> Self {
        Self { client, request, command, part: 0, parts: 0 }
    }

    /// Returns whether this is a no-op.
    pub fn is_no_op(&self) -> bool {
        self.client == 0 && self.command.is_empty()
    }

    /// Returns the new voters if this op changes them.
    pub fn voters(&self) -> Option<ReplicaSet> {
        let mask = u32::from_le_bytes(self.command.try_into().ok()?);
        // An empty set of voters is invalid.
        (self.client == 0 && self.parts == 0 && mask != 0).then(|| ReplicaSet::from_mask(mask))
    }

    /// Returns a member's new address if this op sets one.
    #[inline]
    pub fn member_address(&self) -> Option<MemberAddress> {
        (self.client == 0 && self.parts == 0).then(|| MemberAddress::parse(self.command))?
    }

    /// Returns whether this op completes its command.
    pub fn is_last_part(&self) -> bool {
        self.parts == 0 || self.part + 1 == self.parts
    }

    /// Returns the encoded length.
    pub fn encoded_bytes(&self) -> usize {
        ENTRY_HEADER_BYTES + self.command.len()
    }

    /// Appends the entry to `out`.
    ///
    /// # Panics
    /// Panics if the command exceeds 65535 bytes. The leader enforces a much lower limit.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header = EntryHeader {
            client: self.client.into(),
            request: self.request.into(),
            command_bytes: encode_length("command", self.command).expect("the leader bounds commands"),
            part: self.part.into(),
            parts: self.parts.into(),
            reserved: [0; 2],
        };
        out.put_slice(header.as_bytes());
        out.put_slice(self.command);
    }
}

/// Appends the batch header. `time_ms` is Unix time.
pub fn encode_header(time_ms: u64, out: &mut impl BufMut) {
    out.put_slice(BatchHeader { time_ms: time_ms.into() }.as_bytes());
}

/// Overwrites the timestamp of an encoded batch.
///
/// # Panics
/// Panics if `payload` is shorter than the header.
pub fn stamp(payload: &mut [u8], time_ms: u64) {
    let (header, _) = BatchHeader::mut_from_prefix(payload).expect("begins with its header");
    header.time_ms = time_ms.min(!OUTAGE).into();
}

/// Returns a copy of a batch, with the mark that the group may have served nobody since the previous batch.
pub(crate) fn with_outage(payload: &[u8]) -> Bytes {
    let mut marked = payload.to_vec();
    let (header, _) = BatchHeader::mut_from_prefix(&mut marked).expect("begins with its header");
    header.time_ms = (header.time_ms.get() | OUTAGE).into();
    marked.into()
}

/// Returns whether a batch has the mark of [`with_outage`].
pub(crate) fn follows_outage(payload: &[u8]) -> bool {
    BatchHeader::ref_from_prefix(payload).is_ok_and(|(header, _)| header.time_ms.get() & OUTAGE != 0)
}

/// Returns a batch's timestamp and an iterator over its entries, which ends after the first error.
pub fn open(payload: &[u8]) -> Result<(u64, Entries<'_>), MessageError> {
    let (header, rest) = split::<BatchHeader>("batch", payload)?;
    Ok((header.time_ms.get() & !OUTAGE, Entries { rest }))
}

/// Returns the new voters if this batch changes them.
pub fn voters(payload: &[u8]) -> Option<ReplicaSet> {
    if payload.len() != BATCH_HEADER_BYTES + ENTRY_HEADER_BYTES + size_of::<u32>() {
        return None;
    }
    open(payload).ok()?.1.next()?.ok()?.voters()
}

/// The iterator that [`open`] returns.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    rest: &'a [u8],
}

impl<'a> Entries<'a> {
    fn parse_next(&mut self) -> Result<BatchEntry<'a>, MessageError> {
        let what = "batch entry";
        let (header, rest) = split::<EntryHeader>(what, self.rest)?;
        check_reserved(what, header.reserved == [0; 2])?;
        let (part, parts) = (header.part.get(), header.parts.get());
        // The encoding is canonical: an unfragmented command has `parts == 0`, never 1.
        if if parts == 0 { part > 0 } else { parts == 1 || part >= parts } {
            return Err(MessageError::Part { part, parts });
        }
        let declared = usize::from(header.command_bytes.get());
        let (command, rest) = rest.split_at_checked(declared).ok_or(MessageError::Length {
            what,
            declared,
            actual: rest.len(),
        })?;
        self.rest = rest;
        let (client, request) = (header.client.get(), header.request.get());
        Ok(BatchEntry { client, request, command, part, parts })
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<BatchEntry<'a>, MessageError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let entry = self.parse_next();
        if entry.is_err() {
            self.rest = &[];
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn iteration_ends_at_first_error() {
        let mut payload = Vec::new();
        encode_header(7, &mut payload);
        BatchEntry::whole(1, 1, b"one").encode(&mut payload);
        let second = payload.len();
        BatchEntry::whole(2, 1, b"two").encode(&mut payload);

        payload[second + 16] = 4;
        let (time_ms, read) = open(&payload).unwrap();
        assert_eq!(time_ms, 7);
        let read: Vec<_> = read.collect();
        let error = MessageError::Length { what: "batch entry", declared: 4, actual: 3 };
        assert_eq!(read, [Ok(BatchEntry::whole(1, 1, b"one")), Err(error)]);

        payload[second + 16] = 3;
        payload[second + 22] = 1;
        assert_eq!(open(&payload).unwrap().1.last(), Some(Err(MessageError::Reserved("batch entry"))));
        let mut cut = open(&payload[..18]).unwrap().1;
        assert!(matches!(cut.next(), Some(Err(MessageError::Truncated { .. }))));
        assert!(matches!(open(&payload[..7]), Err(MessageError::Truncated { .. })));
    }

    #[test]
    fn invalid_fragment_numbers_are_rejected() {
        for (part, parts, good) in [
            (0, 0, true),
            (1, 0, false),
            (0, 1, false),
            (0, 2, true),
            (1, 2, true),
            (2, 2, false),
            (9, 3, false),
        ] {
            let mut payload = Vec::new();
            encode_header(0, &mut payload);
            let entry = BatchEntry { part, parts, ..BatchEntry::whole(1, 1, b"c") };
            entry.encode(&mut payload);
            let read = open(&payload).unwrap().1.next().unwrap();
            assert_eq!(read, if good { Ok(entry) } else { Err(MessageError::Part { part, parts }) });
        }
    }

    proptest! {
        #[test]
        fn batches_round_trip(
            time_ms in 0..OUTAGE,
            ops in proptest::collection::vec(
                (any::<u64>(), any::<u64>(), proptest::collection::vec(any::<u8>(), 0..40)), 0..20),
        ) {
            let mut payload = Vec::new();
            encode_header(0, &mut payload);
            for (client, request, command) in &ops {
                BatchEntry::whole(*client, *request, command).encode(&mut payload);
            }
            stamp(&mut payload, time_ms);
            let marked = with_outage(&payload);
            prop_assert_eq!([&payload[..], &marked].map(follows_outage), [false, true]);
            let (time, read) = open(&marked).unwrap();
            prop_assert_eq!(time, time_ms);
            let read: Vec<_> = read.map(Result::unwrap).collect();
            let entry_bytes = read.iter().map(BatchEntry::encoded_bytes).sum::<usize>();
            prop_assert_eq!(BATCH_HEADER_BYTES + entry_bytes, payload.len());
            prop_assert_eq!(
                read.iter().map(|e| (e.client, e.request, e.command.to_vec())).collect::<Vec<_>>(), ops);
        }

        #[test]
        fn hostile_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            prop_assert!(open(&bytes).map_or(0, |(_, entries)| entries.count()) <= 5);
        }
    }
}
