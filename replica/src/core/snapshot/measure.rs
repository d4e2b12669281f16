//! Computes a snapshot's header without holding its bytes.
//!
//! The checksum starts from the total length. An encoding that assumed the wrong length finds the right one, but no valid checksum.

use std::io;

use zerocopy::IntoBytes;

use super::{CHECKED_FROM, CHECKSUM_SEED, ChunkWriter, Header, Snapshot};
use crate::digest::Chain;

/// The result of one encoding.
pub(crate) struct Measured {
    header: Header,
    /// The encoding assumed the right length, so the header is valid.
    pub(crate) is_exact: bool,
    /// Length of header and body.
    pub(crate) total_bytes: u64,
    body_crc: u32,
}

impl Measured {
    pub(crate) const HEADER_BYTES: usize = size_of::<Header>();

    pub(crate) fn header(&self) -> &[u8] {
        self.header.as_bytes()
    }

    /// CRC-32C of header and body.
    pub(crate) fn crc(&self) -> u32 {
        let body_bytes = self.total_bytes as usize - Self::HEADER_BYTES;
        crc32c::crc32c_combine(crc32c::crc32c(self.header()), self.body_crc, body_bytes)
    }
}

impl Snapshot {
    /// Finds the valid header, and discards the body. `on_chunk` can cancel this.
    pub(crate) fn measure(&self, on_chunk: impl Fn() -> io::Result<()>) -> io::Result<Measured> {
        let first = self.encode_body(None, |_| on_chunk())?;
        if first.is_exact { Ok(first) } else { self.encode_body(Some(&first), |_| on_chunk()) }
    }

    /// Passes everything after the header to `sink`. With an `earlier` encoding the result is exact, or an error if the two differ.
    pub(crate) fn encode_body(
        &self,
        earlier: Option<&Measured>,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Measured> {
        let framing_bytes = (Measured::HEADER_BYTES + self.tail_bytes()) as u64;
        let assumed =
            earlier.map_or(framing_bytes + self.image.bytes_hint as u64, |earlier| earlier.total_bytes);
        let mut header = self.header(assumed - framing_bytes);
        let mut chain = Chain::seeded(CHECKSUM_SEED)
            .word(assumed - CHECKED_FROM as u64)
            .chunk(&header.as_bytes()[CHECKED_FROM..]);
        let (mut total_bytes, mut body_crc) = (Measured::HEADER_BYTES as u64, 0);
        let mut out = ChunkWriter::new(|chunk| {
            chain = chain.chunk(chunk);
            body_crc = crc32c::crc32c_append(body_crc, chunk);
            total_bytes += chunk.len() as u64;
            sink(chunk)
        });
        (self.image.write)(&mut out)?;
        self.write_tail(&mut out)?;
        out.finish()?;
        header.checksum = chain.value().into();
        let is_exact = total_bytes == assumed;
        match earlier {
            Some(_) if !is_exact => Err(io::Error::other("the state's length changed between two encodings")),
            Some(earlier) if earlier.body_crc != body_crc => {
                Err(io::Error::other("the snapshot changed between two encodings"))
            }
            _ => Ok(Measured { header, is_exact, total_bytes, body_crc }),
        }
    }
}
