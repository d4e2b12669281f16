//! A snapshot's bytes as they are written: at no time all of them are there.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Mutex, PoisonError};

use bytes::{Bytes, BytesMut};

/// Every part but the last is so long.
pub(crate) const PART_BYTES: usize = 64 * 1024;
/// Parts that are written ahead of who reads them.
const AHEAD: usize = 16;
/// Parts that stay after later ones were read, for what got lost on its way.
const BEHIND: usize = 64;
/// A reader can go back this far.
pub(crate) const RETAINED_BYTES: u64 = (BEHIND * PART_BYTES) as u64;

/// Where [`super::Snapshot::write`] puts the parts.
pub type Parts = SyncSender<Bytes>;

/// What is read of a snapshot while it is written.
#[derive(Debug)]
pub struct SnapshotStream {
    total_bytes: u64,
    /// Offset of the first part that is here, and that of the first one that has not come.
    begin: u64,
    end: u64,
    parts: VecDeque<Bytes>,
    /// Behind a lock only because a replica is `Sync`.
    more: Option<Mutex<Receiver<Bytes>>>,
}

impl SnapshotStream {
    /// Of so many bytes, which are written to the other end.
    pub fn new(total_bytes: u64) -> (Parts, Self) {
        let (sender, more) = sync_channel(AHEAD);
        (sender, Self { total_bytes, begin: 0, end: 0, parts: VecDeque::new(), more: Some(Mutex::new(more)) })
    }

    /// Of bytes that are all here.
    pub fn whole(bytes: &Bytes) -> Self {
        let total_bytes = bytes.len() as u64;
        let cut = |at| bytes.slice(at..bytes.len().min(at + PART_BYTES));
        let parts = (0..bytes.len()).step_by(PART_BYTES).map(cut).collect();
        Self { total_bytes, begin: 0, end: total_bytes, parts, more: None }
    }

    /// Of bytes that are written already, and come as if they were written while they are read.
    pub fn as_read(bytes: &Bytes) -> Self {
        let whole = Self::whole(bytes);
        let (sender, more) = sync_channel(whole.parts.len());
        whole.parts.into_iter().try_for_each(|part| sender.send(part)).expect("there is room for all");
        Self { end: 0, parts: VecDeque::new(), more: Some(Mutex::new(more)), ..whole }
    }

    /// Length of the whole.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// What comes before this offset cannot be read any more.
    pub fn begin(&self) -> u64 {
        self.begin
    }

    /// Whether all of it was written, so that the state is not needed any more.
    pub fn is_written(&self) -> bool {
        self.end == self.total_bytes
    }

    /// Whether who wrote it gave up.
    pub fn is_broken(&self) -> bool {
        self.end < self.total_bytes && self.more.is_none()
    }

    /// `bytes` from `offset` on, or up to the end. `None` if they are not here: no more, or not yet. What is skipped is gone, but for
    /// a little.
    pub fn portion(&mut self, offset: u64, bytes: usize) -> Option<Bytes> {
        let upto = self.total_bytes.min(offset.saturating_add(bytes as u64));
        if offset < self.begin || upto <= offset {
            return None;
        }
        self.forget(offset);
        while self.end < upto {
            let part = self.receive()?;
            self.end += part.len() as u64;
            self.parts.push_back(part);
            self.forget(offset);
        }
        let (mut from, mut missing) = ((offset - self.begin) as usize, (upto - offset) as usize);
        let first = &self.parts[from / PART_BYTES];
        let at = from % PART_BYTES;
        if at + missing <= first.len() {
            return Some(first.slice(at..at + missing));
        }
        let mut joined = BytesMut::with_capacity(missing);
        while missing > 0 {
            let rest = &self.parts[from / PART_BYTES][from % PART_BYTES..];
            let taken = rest.len().min(missing);
            joined.extend_from_slice(&rest[..taken]);
            (from, missing) = (from + taken, missing - taken);
        }
        Some(joined.freeze())
    }

    /// Keeps what is not far before `offset`.
    fn forget(&mut self, offset: u64) {
        while self.begin + ((BEHIND + 1) * PART_BYTES) as u64 <= offset && !self.parts.is_empty() {
            self.parts.pop_front();
            self.begin += PART_BYTES as u64;
        }
    }

    fn receive(&mut self) -> Option<Bytes> {
        match self.more.as_mut()?.get_mut().unwrap_or_else(PoisonError::into_inner).try_recv() {
            Ok(part) => Some(part),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                self.more = None;
                None
            }
        }
    }
}

/// Hands on what is written in parts of equal length.
pub(crate) struct InParts<F> {
    part: Vec<u8>,
    take: F,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> InParts<F> {
    pub(crate) fn new(take: F) -> Self {
        Self { part: Vec::with_capacity(PART_BYTES), take }
    }

    /// The last part, which may be shorter.
    pub(crate) fn end(mut self) -> io::Result<()> {
        if self.part.is_empty() { Ok(()) } else { (self.take)(&self.part) }
    }
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for InParts<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        if self.part.len() == PART_BYTES {
            (self.take)(&self.part)?;
            self.part.clear();
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
