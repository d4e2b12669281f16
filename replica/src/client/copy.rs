//! A copy of the whole state, from any one member: consistent, since it is the state after one op. The member writes it down beside its
//! work and gives it in portions, as fast as they are asked for.

use std::fs::File;
use std::io;
use std::net::UdpSocket;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use electrode::flow::{Limits, Requester};
use electrode::types::OpNumber;

use super::session::{Group, random_id};
use super::socket::{ignore_transient, receive};
use crate::core::snapshot::{self, RETAINED_BYTES, SnapshotError};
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
    /// It says "wait", and nothing comes.
    #[error("replica {0} cannot encode a snapshot: check its log")]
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
    file: &File,
    mut tell: impl FnMut(Progress),
) -> Result<Progress, CopyError> {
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
        if let Some(Packet::Copy(part)) = group.parse(&buffer[..length])
            && part.nonce == copy.nonce
        {
            heard_at = Instant::now();
            if copy.take(&part, file)? {
                news_at = heard_at;
                tell(copy.progress);
            }
        }
    }
    file.sync_all()?;
    snapshot::verify(file, copy.progress.total_bytes)??;
    Ok(copy.progress)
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

    /// Whether it is news.
    fn take(&mut self, part: &CopyPart<'_>, file: &File) -> io::Result<bool> {
        let CopyPart { op, total_bytes, offset, bytes, .. } = *part;
        if bytes.is_empty() {
            // It is being written down.
            self.requester.on_keepalive(self.now());
            return Ok(false);
        }
        if (op, total_bytes) != (self.progress.op, self.progress.total_bytes) {
            if offset != 0 || op < self.progress.op {
                return Ok(false);
            }
            // The first portion, maybe of a later state than the one that was begun: the member has given that up.
            file.set_len(0)?;
            self.progress = Progress { op, bytes: 0, total_bytes };
            self.portion = bytes.len() as u64;
            self.requester = Self::requester(self.group, self.portion);
        } else if !self.requester.on_received(self.now(), offset..offset.saturating_add(bytes.len() as u64)) {
            return Ok(false);
        }
        file.write_all_at(bytes, offset)?;
        self.progress.bytes = self.requester.received().min(total_bytes);
        Ok(true)
    }
}
