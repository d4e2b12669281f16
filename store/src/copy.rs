//! Copies long values in chunks.
//!
//! Above about 2 KiB, glibc copies with `rep movsb`. On AMD Zen 3, that is 15 times slower if the destination's
//! offset in its page is up to 31 bytes after the source's. This is the usual case for a value, because large buffers
//! start on a page and the value follows a short header. Chunks are copied with vector instructions at any offset.

use std::sync::Arc;

use bytes::BufMut;

const CHUNK_BYTES: usize = 2048;

/// Like `copy_from_slice`.
pub(crate) fn overwrite(old: &mut [u8], value: &[u8]) {
    assert_eq!(old.len(), value.len(), "a value is overwritten whole");
    old.chunks_mut(CHUNK_BYTES)
        .zip(value.chunks(CHUNK_BYTES))
        .for_each(|(to, from)| to.copy_from_slice(from));
}

/// Like `Arc::from`.
pub(crate) fn to_shared(value: &[u8]) -> Arc<[u8]> {
    if value.len() <= CHUNK_BYTES { value.into() } else { concat(&[value]) }
}

/// Like `parts.concat().into()`, with one copy.
pub(crate) fn concat(parts: &[&[u8]]) -> Arc<[u8]> {
    let mut shared = Arc::new_uninit_slice(parts.iter().map(|part| part.len()).sum());
    let mut rest = Arc::get_mut(&mut shared).expect("a new allocation has one owner");
    parts.iter().for_each(|part| append(&mut rest, part));
    // SAFETY: `append` has written as many bytes as the allocation holds.
    unsafe { shared.assume_init() }
}

/// Like `put_slice`.
pub(crate) fn append(out: &mut impl BufMut, value: &[u8]) {
    // A buffer that has to grow should do so only once.
    if value.len() <= CHUNK_BYTES || out.chunk_mut().len() < value.len() {
        return out.put_slice(value);
    }
    value.chunks(CHUNK_BYTES).for_each(|chunk| out.put_slice(chunk));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_exact_around_the_chunk_size() {
        for length in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES - 1] {
            let value: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let (mut old, mut appended) = (vec![255; length], Vec::with_capacity(2 * CHUNK_BYTES));
            overwrite(&mut old, &value);
            append(&mut appended, &value);
            assert_eq!([&old[..], &appended, &to_shared(&value)], [&value[..]; 3]);
        }
    }
}
