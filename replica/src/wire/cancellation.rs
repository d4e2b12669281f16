//! The request and the log entry that cancel a write (W3).
//!
//! Both are encoded as fragments, so that older releases handle them safely. An older leader refuses the
//! request as too long, and an older replica skips the entry because no first fragment precedes it.

use bytes::{Buf, BufMut};

use super::batch::BatchEntry;
use super::message::Fragment;

/// The fragment index and count that mark a log entry as a cancellation.
const PARTS: (u16, u16) = (1, u16::MAX);

/// A log record that prevents any later transmission of a write from entering the log.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cancellation {
    pub client: u64,
    pub request: u64,
    /// The session was evicted, so the leader could not tell whether the write was applied before.
    pub is_evicted: bool,
}

impl Cancellation {
    /// The attempt number that marks a cancellation request. Writes never use it.
    pub(crate) const ATTEMPT: u16 = 0x7fff;
    /// The reply body that confirms a committed cancellation. The status is `BadRequest`, or `SessionUnknown`
    /// if the session was evicted.
    pub(crate) const CONFIRMED: &'static [u8] = b"cancelled";
    const BYTES: usize = 17;

    pub(crate) fn request(client: u64, request: u64) -> Fragment<'static> {
        Fragment {
            client,
            request,
            attempt: Self::ATTEMPT,
            total_bytes: u32::MAX,
            offset: 0,
            // Request a response.
            asks: true,
            bytes: &[0],
        }
    }

    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let mut rest = &mut bytes[..];
        rest.put_u64_le(self.client);
        rest.put_u64_le(self.request);
        rest.put_u8(self.is_evicted.into());
        bytes
    }

    pub(crate) fn entry(encoded: &[u8]) -> BatchEntry<'_> {
        BatchEntry { client: 0, request: 0, command: encoded, part: PARTS.0, parts: PARTS.1 }
    }

    #[inline]
    pub(crate) fn parse(entry: &BatchEntry<'_>) -> Option<Self> {
        let mut bytes = entry.command;
        (entry.client == 0 && (entry.part, entry.parts) == PARTS && bytes.len() == Self::BYTES).then(|| {
            Self { client: bytes.get_u64_le(), request: bytes.get_u64_le(), is_evicted: bytes.get_u8() != 0 }
        })
    }
}
