//! Streams an encoded snapshot from its encoder to a reader, in bounded memory.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Mutex, PoisonError};

use bytes::{Bytes, BytesMut};

use crate::util::CHUNK_BYTES;

/// Chunks that the encoder may write ahead of the reader.
const WRITE_AHEAD_CHUNKS: usize = 16;
/// Chunks retained behind the read position, for retransmissions.
const RETAINED_CHUNKS: usize = 64;
/// How far a reader can seek back, in bytes.
pub(crate) const RETAINED_BYTES: u64 = (RETAINED_CHUNKS * CHUNK_BYTES) as u64;

/// The encoder's end of a [`SnapshotStream`].
pub(crate) type ChunkSender = SyncSender<Bytes>;

/// The reader's end of a snapshot that is being encoded.
#[derive(Debug)]
pub struct SnapshotStream {
    total_bytes: u64,
    /// The buffered byte range.
    begin: u64,
    end: u64,
    chunks: VecDeque<Bytes>,
    /// The channel from the encoder. The mutex exists only to keep the replica `Sync`.
    receiver: Option<Mutex<Receiver<Bytes>>>,
}

impl SnapshotStream {
    /// Creates both ends of a stream of `total_bytes`.
    pub fn new(total_bytes: u64) -> (ChunkSender, Self) {
        let (sender, receiver) = sync_channel(WRITE_AHEAD_CHUNKS);
        (
            sender,
            Self {
                total_bytes,
                begin: 0,
                end: 0,
                chunks: VecDeque::new(),
                receiver: Some(Mutex::new(receiver)),
            },
        )
    }

    /// Creates a stream in which all of `bytes` is already buffered.
    pub fn whole(bytes: &Bytes) -> Self {
        let total_bytes = bytes.len() as u64;
        let chunk_at = |at| bytes.slice(at..bytes.len().min(at + CHUNK_BYTES));
        let chunks = (0..bytes.len()).step_by(CHUNK_BYTES).map(chunk_at).collect();
        Self { total_bytes, begin: 0, end: total_bytes, chunks, receiver: None }
    }

    /// Creates a stream that receives `bytes` chunk by chunk, as from a running encoder.
    pub fn incremental(bytes: &Bytes) -> Self {
        let whole = Self::whole(bytes);
        let (sender, receiver) = sync_channel(whole.chunks.len());
        whole
            .chunks
            .into_iter()
            .try_for_each(|chunk| sender.send(chunk))
            .expect("the channel has room for all chunks");
        Self { end: 0, chunks: VecDeque::new(), receiver: Some(Mutex::new(receiver)), ..whole }
    }

    /// Returns the length of the snapshot.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the lowest offset that can still be read.
    pub fn begin(&self) -> u64 {
        self.begin
    }

    /// Returns whether all chunks have arrived, so that the encoder no longer holds the state.
    pub fn is_written(&self) -> bool {
        self.end == self.total_bytes
    }

    /// Returns whether the encoder stopped before the end.
    pub fn is_broken(&self) -> bool {
        self.end < self.total_bytes && self.receiver.is_none()
    }

    /// Reads up to `bytes` at `offset`, and discards the chunks far before it. Returns `None` if the range
    /// was discarded or is not encoded yet.
    pub fn read_at(&mut self, offset: u64, bytes: usize) -> Option<Bytes> {
        let upto = self.total_bytes.min(offset.saturating_add(bytes as u64));
        if offset < self.begin || upto <= offset {
            return None;
        }
        self.discard_old(offset);
        while self.end < upto {
            let chunk = self.receive()?;
            self.end += chunk.len() as u64;
            self.chunks.push_back(chunk);
            self.discard_old(offset);
        }
        let (mut from, mut missing) = ((offset - self.begin) as usize, (upto - offset) as usize);
        let first = &self.chunks[from / CHUNK_BYTES];
        let at = from % CHUNK_BYTES;
        if at + missing <= first.len() {
            return Some(first.slice(at..at + missing));
        }
        let mut buffer = BytesMut::with_capacity(missing);
        while missing > 0 {
            let rest = &self.chunks[from / CHUNK_BYTES][from % CHUNK_BYTES..];
            let taken = rest.len().min(missing);
            buffer.extend_from_slice(&rest[..taken]);
            (from, missing) = (from + taken, missing - taken);
        }
        Some(buffer.freeze())
    }

    fn discard_old(&mut self, offset: u64) {
        while self.begin + ((RETAINED_CHUNKS + 1) * CHUNK_BYTES) as u64 <= offset && !self.chunks.is_empty() {
            self.chunks.pop_front();
            self.begin += CHUNK_BYTES as u64;
        }
    }

    fn receive(&mut self) -> Option<Bytes> {
        match self.receiver.as_mut()?.get_mut().unwrap_or_else(PoisonError::into_inner).try_recv() {
            Ok(chunk) => Some(chunk),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                self.receiver = None;
                None
            }
        }
    }
}
