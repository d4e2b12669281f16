//! Several reads in one datagram, and the combined reply of the kernel read cache
//! ([`electrode::internal::read_cache::ReadBatch`]). User space replies to each read separately. Each read and each
//! result is padded to a multiple of eight bytes.

use bytes::BufMut;
use electrode::internal::abi::HEADER_BYTES;
use electrode::internal::read_cache::BATCH_MARK;
use electrode::types::{ReplicaId, View};
use zerocopy::IntoBytes;

use super::{
    ClientReply, ClientRequest, LOCAL, MessageError, READ, REPLY_HEADER_BYTES, REQUEST_HEADER_BYTES,
    ReplyHeader, ReplyStatus, RequestHeader, TAG_CLIENT_REPLY, TAG_CLIENT_REQUEST, TAG_READ_BATCH,
    TAG_READ_BATCH_REPLY, check_reserved, split,
};

const MARK: u64 = BATCH_MARK << 62;
/// The length of the header before each result, which is the start of a reply header.
const RESULT_HEADER_BYTES: usize = 8;

/// A parsed value and the remaining input.
type Parsed<'a, T> = Result<(T, &'a [u8]), MessageError>;

/// Splits off `length` bytes and skips their zero padding.
fn split_padded<'a>(what: &'static str, bytes: &'a [u8], length: usize) -> Parsed<'a, &'a [u8]> {
    let (need, have) = (length.next_multiple_of(8), bytes.len());
    let (whole, rest) = bytes.split_at_checked(need).ok_or(MessageError::Truncated { what, need, have })?;
    check_reserved(what, whole[length..].iter().all(|byte| *byte == 0))?;
    Ok((&whole[..length], rest))
}

/// Applies the parser `next` until the input ends or it fails.
fn parse_all<'a, T>(
    mut bytes: &'a [u8],
    next: fn(&'a [u8]) -> Parsed<'a, T>,
) -> impl Iterator<Item = Result<T, MessageError>> {
    std::iter::from_fn(move || {
        let parsed = Some(std::mem::take(&mut bytes)).filter(|bytes| !bytes.is_empty()).map(next)?;
        Some(parsed.map(|(item, rest)| {
            bytes = rest;
            item
        }))
    })
}

/// A batch of reads from the sessions of one client.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ReadBatch<'a> {
    /// A random ID of the sender.
    pub client: u64,
    /// The batch's sequence number, below 2^62.
    pub number: u64,
    /// The requests, encoded by [`Self::push`].
    pub reads: &'a [u8],
    /// The padded length, which limits the length of the reply.
    pub bytes: usize,
}

impl<'a> ReadBatch<'a> {
    /// Returns whether a request can be batched.
    pub fn accepts(request: &ClientRequest<'_>) -> bool {
        request.request & (READ | LOCAL) == READ
    }

    /// Appends an encoded request and its padding.
    pub fn push(reads: &mut Vec<u8>, request: &[u8]) {
        reads.extend_from_slice(request);
        reads.resize(reads.len().next_multiple_of(8), 0);
    }

    /// Returns the padded length of a batch with room for `count` results of `result_bytes`. It reserves at
    /// least a datagram header per read. This limits traffic amplification when user space sends a separate
    /// reply for each read.
    pub fn bytes(count: usize, reads_bytes: usize, result_bytes: usize) -> usize {
        let per_result = (RESULT_HEADER_BYTES + result_bytes.next_multiple_of(8)).max(HEADER_BYTES);
        (REQUEST_HEADER_BYTES + reads_bytes).max(REPLY_HEADER_BYTES + count * per_result)
    }

    fn next(bytes: &'a [u8]) -> Parsed<'a, ClientRequest<'a>> {
        let what = "batched read";
        let (header, _) = split::<RequestHeader>(what, bytes)?;
        let (whole, rest) =
            split_padded(what, bytes, REQUEST_HEADER_BYTES + usize::from(header.command_bytes.get()))?;
        let request = ClientRequest::parse(whole)?;
        check_reserved(what, header.tag == TAG_CLIENT_REQUEST && Self::accepts(&request))?;
        Ok((request, rest))
    }

    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        // Error messages call a read batch a row.
        let what = "row";
        let (header, rest) = split::<RequestHeader>(what, bytes)?;
        let (reads, padding) = split_padded(what, rest, header.command_bytes.get().into())?;
        let is_plain = header.reserved0 == 0 && header.attempt == 0 && header.reserved1 == [0; 2];
        let is_marked = header.request.get() >> 62 == BATCH_MARK;
        check_reserved(what, is_plain && is_marked && padding.iter().fold(0, |all, byte| all | byte) == 0)?;
        let count = parse_all(reads, Self::next).try_fold(0, |count, read| read.map(|_| count + 1))?;
        let (need, have) = (Self::bytes(count, reads.len(), 0), bytes.len());
        if have < need {
            return Err(MessageError::Truncated { what, need, have });
        }
        Ok(Self { client: header.client.get(), number: header.request.get() ^ MARK, reads, bytes: have })
    }

    /// Returns the reads.
    pub fn requests(&self) -> impl Iterator<Item = ClientRequest<'a>> + use<'a> {
        parse_all(self.reads, Self::next).flatten()
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header = RequestHeader {
            tag: TAG_READ_BATCH,
            reserved0: 0,
            command_bytes: (self.reads.len() as u16).into(),
            attempt: 0.into(),
            reserved1: [0; 2],
            client: self.client.into(),
            request: (MARK | self.number).into(),
        };
        out.put_slice(header.as_bytes());
        out.put_slice(self.reads);
        out.put_bytes(0, self.bytes.saturating_sub(REQUEST_HEADER_BYTES + self.reads.len()));
    }
}

/// The results of all reads of a [`ReadBatch`], in their order.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ReadBatchReply<'a> {
    /// The batch's client ID.
    pub client: u64,
    /// The batch's sequence number.
    pub number: u64,
    /// The leader's view.
    pub view: View,
    /// The results, encoded by [`Self::push`].
    pub results: &'a [u8],
}

impl<'a> ReadBatchReply<'a> {
    /// Appends a result in the format that the kernel writes.
    pub fn push(results: &mut Vec<u8>, leader: ReplicaId, result: &[u8]) {
        let [low, high] = (result.len() as u16).to_le_bytes();
        results.extend([TAG_CLIENT_REPLY, ReplyStatus::Ok as u8, leader.0, 0, low, high, 0, 0]);
        ReadBatch::push(results, result);
    }

    fn next(bytes: &'a [u8]) -> Parsed<'a, (ReplicaId, &'a [u8])> {
        let what = "batched read result";
        let (&[tag, status, leader, zero, low, high, attempt @ ..], rest) =
            split::<[u8; RESULT_HEADER_BYTES]>(what, bytes)?;
        check_reserved(
            what,
            (tag, status, zero, attempt) == (TAG_CLIENT_REPLY, ReplyStatus::Ok as u8, 0, [0; 2]),
        )?;
        let (result, rest) = split_padded(what, rest, u16::from_le_bytes([low, high]).into())?;
        Ok(((ReplicaId(leader), result), rest))
    }

    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        let what = "read batch response";
        let (header, results) = split::<ReplyHeader>(what, bytes)?;
        check_reserved(
            what,
            bytes[1..RESULT_HEADER_BYTES] == [0; 7] && header.request.get() >> 62 == BATCH_MARK,
        )?;
        parse_all(results, Self::next).try_for_each(|result| result.map(drop))?;
        let (client, number) = (header.client.get(), header.request.get() ^ MARK);
        Ok(Self { client, number, view: View(header.view.get()), results })
    }

    /// Returns one reply per read, given the session and request number of each.
    pub fn replies(
        self,
        requests: impl Iterator<Item = (u64, u64)>,
    ) -> impl Iterator<Item = ClientReply<'a>> {
        let (status, view) = (ReplyStatus::Ok, self.view);
        parse_all(self.results, Self::next).flatten().zip(requests).map(
            move |((leader, result), (client, request))| ClientReply {
                status,
                leader,
                view,
                client,
                request,
                attempt: 0,
                result,
            },
        )
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        [TAG_READ_BATCH_REPLY.into(), self.view.0, self.client, MARK | self.number]
            .into_iter()
            .for_each(|word| out.put_u64_le(word));
        out.put_slice(self.results);
    }
}
