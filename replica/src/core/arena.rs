//! An arena for small byte strings.
//!
//! Strings are split off a large buffer, which is freed or reused when the last of them is dropped. This
//! suits data that is dropped roughly in allocation order, such as log payloads and queued reads.

use bytes::{Bytes, BytesMut};

/// The buffer size: large enough that allocations are rare, and small enough that one long-lived string keeps
/// little memory alive.
const CHUNK_BYTES: usize = 64 * 1024;

/// An allocator that splits [`Bytes`] off a shared buffer.
#[derive(Debug)]
pub(crate) struct Arena {
    chunk: BytesMut,
}

impl Default for Arena {
    fn default() -> Self {
        Self { chunk: BytesMut::with_capacity(CHUNK_BYTES) }
    }
}

impl Arena {
    /// Returns a copy of `bytes`.
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        self.build(bytes.len(), |chunk| chunk.extend_from_slice(bytes))
    }

    /// Returns the bytes that `write` appends, which should be at most `bytes_max`.
    pub(crate) fn build(&mut self, bytes_max: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        assert!(self.chunk.is_empty(), "each write is split off whole");
        self.chunk.reserve(bytes_max);
        write(&mut self.chunk);
        split_off_written(&mut self.chunk).freeze()
    }
}

/// Splits the written bytes off `chunk`, and prefetches as much of the unused rest. The split is an atomic
/// operation, which would otherwise wait for the cache misses of the next write.
pub(super) fn split_off_written(chunk: &mut BytesMut) -> BytesMut {
    let written = chunk.split();
    electrode::internal::sys::prefetch(chunk.as_ptr(), written.len().min(chunk.capacity()));
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_outlive_arena() {
        let mut arena = Arena::default();
        let copies: Vec<Bytes> = (0..5000u32).map(|i| arena.copy(&i.to_le_bytes().repeat(9))).collect();
        drop(arena);
        for (i, copy) in copies.iter().enumerate() {
            assert_eq!(*copy, (i as u32).to_le_bytes().repeat(9));
        }
    }
}
