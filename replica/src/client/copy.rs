//! A copy of the whole state, from any one member: consistent, since it is the state after one op. The member writes it down beside its
//! work and gives it in portions, as fast as they are asked for.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use electrode::flow::{Limits, Requester};
use electrode::types::OpNumber;

use super::session::{Group, random_id};
use super::socket::{ignore_transient, receive};
use crate::core::snapshot::encoded::{Checker, Summary};
use crate::core::snapshot::{PART_BYTES, RETAINED_BYTES, SnapshotError};
use crate::wire::message::{CopyPart, GetCopy, Packet};

/// The smallest window. Its responses fit the default receive buffer of a socket.
const WINDOW_BYTES_MIN: u64 = 64 * 1024;
/// The bounds of the retransmission timeout.
const RETRY_NS: std::ops::RangeInclusive<u64> = 10_000_000..=1_000_000_000;
/// How long a member may take to write its state down.
const WRITING_MAX: Duration = Duration::from_secs(600);
/// How long a member may be silent.
const PATIENCE: Duration = Duration::from_secs(10);

/// Why there is no copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// No answer, or none any more.
    #[error(
        "replica {0} does not respond: check that it is running, is version 0.1.1 or later, and has not \
         lost its state"
    )]
    Silent(usize),
    /// Its state machine fails or hangs.
    #[error("replica {0} cannot encode a snapshot: check its log. It tries again 10 s after a failure")]
    NotWritten(usize),
    /// The socket, or the file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It arrived, and it is not what was sent.
    #[error("the received snapshot cannot be used: {0}")]
    Damaged(#[from] SnapshotError),
}

/// How far it is.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The copy holds the effect of all ops up to this one.
    pub op: OpNumber,
    /// Bytes that are there.
    pub bytes: u64,
    /// Bytes of the whole.
    pub total_bytes: u64,
}

/// Writes the state of a member, after `oldest` or a later op, into an empty file.
pub fn copy_state(
    socket: &UdpSocket,
    group: &Group,
    member: usize,
    oldest: OpNumber,
    mut file: &File,
    mut tell: impl FnMut(Progress),
) -> Result<Progress, CopyError> {
    loop {
        file.set_len(0)?;
        file.rewind()?;
        if let Some(Summary { op, total_bytes, .. }) =
            stream_state(socket, group, member, oldest, &mut file, &mut tell)?
        {
            file.sync_all()?;
            return Ok(Progress { op: OpNumber(op), bytes: total_bytes, total_bytes });
        }
    }
}

/// Writes the state to `out` in order, and verifies its checksum. Returns `None` if the member has moved on to a later snapshot, which
/// another call with the same socket gets.
pub(crate) fn stream_state(
    socket: &UdpSocket,
    group: &Group,
    member: usize,
    oldest: OpNumber,
    out: &mut dyn Write,
    mut tell: impl FnMut(Progress),
) -> Result<Option<Summary>, CopyError> {
    let mut copy = Transfer::new(socket, group, member, oldest);
    let (mut buffer, mut heard_at, mut news_at) = ([0; 2048], Instant::now(), Instant::now());
    while !copy.is_done() {
        if heard_at.elapsed() > PATIENCE {
            return Err(CopyError::Silent(member));
        }
        if news_at.elapsed() > WRITING_MAX {
            return Err(CopyError::NotWritten(member));
        }
        copy.ask()?;
        let Some(length) = receive(socket, &mut buffer, copy.deadline())? else { continue };
        if let Some(Packet::Copy(part)) = group.parse(group.decrypt(&mut buffer[..length]))
            && part.nonce == copy.nonce
        {
            if part == CopyPart::refusal(copy.nonce) {
                return Err(CopyError::NotWritten(member));
            }
            if copy.is_superseded_by(&part) {
                return Ok(None);
            }
            if copy.take(&part) {
                copy.deliver(out)?;
                tell(copy.progress);
                news_at = Instant::now();
            }
            heard_at = Instant::now();
        }
    }
    Ok(Some(copy.checker.finish()?))
}

/// One that is under way.
struct Transfer<'a> {
    socket: &'a UdpSocket,
    group: &'a Group,
    member: usize,
    oldest: OpNumber,
    nonce: u64,
    progress: Progress,
    /// Length of a portion: that of the first one.
    portion: u64,
    /// The origin of the requester's clock.
    started: Instant,
    requester: Requester,
    packet: Vec<u8>,
    /// Chunks behind a gap, by offset. The request window bounds them.
    early: BTreeMap<u64, Vec<u8>>,
    /// Contiguous bytes that do not fill a part yet.
    unwritten: Vec<u8>,
    checker: Checker,
}

impl<'a> Transfer<'a> {
    fn new(socket: &'a UdpSocket, group: &'a Group, member: usize, oldest: OpNumber) -> Self {
        Self {
            socket,
            group,
            member,
            oldest,
            nonce: random_id(),
            progress: Progress { op: OpNumber(0), bytes: 0, total_bytes: 0 },
            portion: 1,
            started: Instant::now(),
            requester: Self::requester(group, 0),
            packet: Vec::new(),
            early: BTreeMap::new(),
            unwritten: Vec::new(),
            checker: Checker::new(0),
        }
    }

    fn requester(group: &Group, start: u64) -> Requester {
        Requester::new(
            Limits::new(group.payload_bytes(false) as u64, WINDOW_BYTES_MIN..=RETAINED_BYTES, RETRY_NS),
            start,
        )
    }

    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    fn deadline(&self) -> Instant {
        self.started + Duration::from_nanos(self.requester.deadline().unwrap_or(0))
    }

    fn is_done(&self) -> bool {
        self.progress.total_bytes > 0 && self.progress.bytes == self.progress.total_bytes
    }

    /// Asks for what is due, and for what comes next.
    fn ask(&mut self) -> io::Result<()> {
        let end = self
            .progress
            .total_bytes
            .clamp(1, self.requester.received() + RETAINED_BYTES / self.portion * self.portion);
        let (op, oldest, nonce) = (self.progress.op, self.oldest, self.nonce);
        while let Some(range) =
            self.requester.next_request(self.now(), end, self.portion, self.portion as u32)
        {
            let question = GetCopy { nonce, op, oldest, offset: range.start, bytes: 0 };
            self.group.encode_get_copy(question, &mut self.packet);
            ignore_transient(self.socket.send_to(&self.packet, self.group.members()[self.member]))?;
        }
        Ok(())
    }

    fn is_superseded_by(&self, part: &CopyPart<'_>) -> bool {
        let Progress { op, total_bytes, .. } = self.progress;
        let is_other = part.op >= op && (part.op, part.total_bytes) != (op, total_bytes);
        total_bytes > 0 && !part.bytes.is_empty() && part.offset == 0 && is_other
    }

    /// Returns whether the chunk is new.
    fn take(&mut self, part: &CopyPart<'_>) -> bool {
        let CopyPart { op, total_bytes, offset, bytes, .. } = *part;
        let end = offset.saturating_add(bytes.len() as u64);
        if bytes.is_empty() {
            // The member is still encoding.
            self.requester.on_keepalive(self.now());
            return false;
        } else if end > total_bytes.min(self.progress.bytes + RETAINED_BYTES) {
            return false;
        } else if self.progress.total_bytes == 0 && offset == 0 {
            self.progress = Progress { op, bytes: 0, total_bytes };
            self.portion = end;
            self.requester = Self::requester(self.group, self.portion);
            self.checker = Checker::new(total_bytes);
        } else if (op, total_bytes) != (self.progress.op, self.progress.total_bytes)
            || !self.requester.on_received(self.now(), offset..end)
        {
            return false;
        }
        self.early.insert(offset, bytes.to_vec());
        true
    }

    /// Writes the parts that are complete.
    fn deliver(&mut self, out: &mut dyn Write) -> io::Result<()> {
        while let Some(chunk) = self.early.first_entry().filter(|chunk| *chunk.key() <= self.progress.bytes) {
            let (offset, chunk) = chunk.remove_entry();
            let new = chunk.get((self.progress.bytes - offset) as usize..).unwrap_or_default();
            self.unwritten.extend_from_slice(new);
            self.progress.bytes += new.len() as u64;
            while self.unwritten.len() >= PART_BYTES || self.is_done() && !self.unwritten.is_empty() {
                let part = self.unwritten.drain(..PART_BYTES.min(self.unwritten.len()));
                self.checker.add(part.as_slice());
                out.write_all(part.as_slice())?;
            }
        }
        Ok(())
    }
}
