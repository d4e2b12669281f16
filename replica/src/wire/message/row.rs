//! Several reads in one datagram, and the answer that a leader's kernel gives to all of them ([`electrode::answers::Row`]). A process
//! answers each by itself. Every read and every answer is filled up to a multiple of eight bytes.

use bytes::BufMut;
use electrode::abi::HEADER_BYTES;
use electrode::answers::ROW_MARK;
use electrode::types::{ReplicaId, View};
use zerocopy::IntoBytes;

use super::{
    ClientReply, ClientRequest, LOCAL, MessageError, READ, REPLY_HEADER_BYTES, REQUEST_HEADER_BYTES,
    ReplyHeader, ReplyStatus, RequestHeader, TAG_CLIENT_REPLY, TAG_CLIENT_REQUEST, TAG_ROW, TAG_ROW_REPLY,
    reserved, split,
};

const MARK: u64 = ROW_MARK << 62;
/// What stands before a result: the beginning of a reply.
const ABOUT_BYTES: usize = 8;

/// What was taken off the front of bytes, and the rest.
type Taken<'a, T> = Result<(T, &'a [u8]), MessageError>;

/// The first `length` bytes, and what follows the zeros that fill them up.
fn filled<'a>(what: &'static str, bytes: &'a [u8], length: usize) -> Taken<'a, &'a [u8]> {
    let (need, have) = (length.next_multiple_of(8), bytes.len());
    let (whole, rest) = bytes.split_at_checked(need).ok_or(MessageError::Truncated { what, need, have })?;
    reserved(what, whole[length..].iter().all(|byte| *byte == 0))?;
    Ok((&whole[..length], rest))
}

/// What `next` takes off the front of `bytes`, until nothing is left or it fails.
fn each<'a, T>(
    mut bytes: &'a [u8],
    next: fn(&'a [u8]) -> Taken<'a, T>,
) -> impl Iterator<Item = Result<T, MessageError>> {
    std::iter::from_fn(move || {
        let taken = Some(std::mem::take(&mut bytes)).filter(|bytes| !bytes.is_empty()).map(next)?;
        Some(taken.map(|(item, rest)| {
            bytes = rest;
            item
        }))
    })
}

/// Reads of any sessions of one client.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    /// Who asks: a random number.
    pub client: u64,
    /// Which of his rows it is, below 2^62.
    pub number: u64,
    /// What [`Self::push`] wrote.
    pub reads: &'a [u8],
    /// Length of the datagram, and of the longest answer.
    pub bytes: usize,
}

impl<'a> Row<'a> {
    /// Whether a request can be part of a row.
    pub fn takes(request: &ClientRequest<'_>) -> bool {
        request.request & (READ | LOCAL) == READ
    }

    /// Appends an encoded request to those of a row.
    pub fn push(reads: &mut Vec<u8>, request: &[u8]) {
        reads.extend_from_slice(request);
        reads.resize(reads.len().next_multiple_of(8), 0);
    }

    /// Length of a row of `count` reads, of `reads_bytes` together, with room for results of this length. No read takes less than the
    /// header that it saves: a row in a stranger's name makes a process send him little more than single reads would.
    pub fn bytes(count: usize, reads_bytes: usize, result_bytes: usize) -> usize {
        let each = (ABOUT_BYTES + result_bytes.next_multiple_of(8)).max(HEADER_BYTES);
        (REQUEST_HEADER_BYTES + reads_bytes).max(REPLY_HEADER_BYTES + count * each)
    }

    fn next(bytes: &'a [u8]) -> Taken<'a, ClientRequest<'a>> {
        let what = "batched read";
        let (header, _) = split::<RequestHeader>(what, bytes)?;
        let (whole, rest) =
            filled(what, bytes, REQUEST_HEADER_BYTES + usize::from(header.command_bytes.get()))?;
        let request = ClientRequest::parse(whole)?;
        reserved(what, header.tag == TAG_CLIENT_REQUEST && Self::takes(&request))?;
        Ok((request, rest))
    }

    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        let what = "row";
        let (header, rest) = split::<RequestHeader>(what, bytes)?;
        let (reads, room) = filled(what, rest, header.command_bytes.get().into())?;
        let is_plain = header.reserved0 == 0 && header.attempt == 0 && header.reserved1 == [0; 2];
        let is_marked = header.request.get() >> 62 == ROW_MARK;
        reserved(what, is_plain && is_marked && room.iter().fold(0, |all, byte| all | byte) == 0)?;
        let count = each(reads, Self::next).try_fold(0, |count, read| read.map(|_| count + 1))?;
        let (need, have) = (Self::bytes(count, reads.len(), 0), bytes.len());
        if have < need {
            return Err(MessageError::Truncated { what, need, have });
        }
        Ok(Self { client: header.client.get(), number: header.request.get() ^ MARK, reads, bytes: have })
    }

    /// Its reads.
    pub fn requests(&self) -> impl Iterator<Item = ClientRequest<'a>> + use<'a> {
        each(self.reads, Self::next).flatten()
    }

    /// Appends the datagram to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        let header = RequestHeader {
            tag: TAG_ROW,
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

/// The results of all reads of a [`Row`], in their order.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct RowReply<'a> {
    /// Of the row.
    pub client: u64,
    /// Likewise.
    pub number: u64,
    /// Of the leader.
    pub view: View,
    /// What [`Self::push`] wrote.
    pub results: &'a [u8],
}

impl<'a> RowReply<'a> {
    /// Appends a result to those of a row, as a kernel does.
    pub fn push(results: &mut Vec<u8>, leader: ReplicaId, result: &[u8]) {
        let [low, high] = (result.len() as u16).to_le_bytes();
        results.extend([TAG_CLIENT_REPLY, ReplyStatus::Ok as u8, leader.0, 0, low, high, 0, 0]);
        Row::push(results, result);
    }

    fn next(bytes: &'a [u8]) -> Taken<'a, (ReplicaId, &'a [u8])> {
        let what = "batched read result";
        let (&[tag, status, leader, zero, low, high, copy @ ..], rest) =
            split::<[u8; ABOUT_BYTES]>(what, bytes)?;
        reserved(what, (tag, status, zero, copy) == (TAG_CLIENT_REPLY, ReplyStatus::Ok as u8, 0, [0; 2]))?;
        let (result, rest) = filled(what, rest, u16::from_le_bytes([low, high]).into())?;
        Ok(((ReplicaId(leader), result), rest))
    }

    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        let what = "read batch response";
        let (header, results) = split::<ReplyHeader>(what, bytes)?;
        reserved(what, bytes[1..ABOUT_BYTES] == [0; 7] && header.request.get() >> 62 == ROW_MARK)?;
        each(results, Self::next).try_for_each(|result| result.map(drop))?;
        let (client, number) = (header.client.get(), header.request.get() ^ MARK);
        Ok(Self { client, number, view: View(header.view.get()), results })
    }

    /// The replies to the reads of its row, which are given as session and request.
    pub fn replies(self, asked: impl Iterator<Item = (u64, u64)>) -> impl Iterator<Item = ClientReply<'a>> {
        let (status, view) = (ReplyStatus::Ok, self.view);
        each(self.results, Self::next).flatten().zip(asked).map(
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
        [TAG_ROW_REPLY.into(), self.view.0, self.client, MARK | self.number]
            .into_iter()
            .for_each(|word| out.put_u64_le(word));
        out.put_slice(self.results);
    }
}
