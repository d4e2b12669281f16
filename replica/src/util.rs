//! Small helpers that several layers share.

use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex whose data stays valid if a holder panics.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a random, non-zero ID.
pub fn random_id() -> u64 {
    crate::ambient::random().max(1)
}

/// The length of every chunk of an encoded snapshot but the last.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;

/// A writer that passes its output to a callback in chunks of [`CHUNK_BYTES`].
pub(crate) struct ChunkWriter<F> {
    chunk: Vec<u8>,
    sink: F,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> ChunkWriter<F> {
    pub(crate) fn new(sink: F) -> Self {
        Self { chunk: Vec::with_capacity(CHUNK_BYTES), sink }
    }

    /// Emits the last chunk, which may be shorter.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        if self.chunk.is_empty() { Ok(()) } else { (self.sink)(&self.chunk) }
    }
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for ChunkWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK_BYTES {
            (self.sink)(&self.chunk)?;
            self.chunk.clear();
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The suffix of the files and directories that the first repair of a member's state has kept (H3).
pub(crate) const REPLACED: &str = ".replaced";
