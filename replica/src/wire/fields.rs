//! What all layouts have: a fixed part, lengths, reserved bytes; and why one was not understood.

use thiserror::Error;
use zerocopy::byteorder::little_endian::U16;
use zerocopy::{FromBytes, Immutable, KnownLayout, Unaligned};

/// Why a datagram (or a batch) was not understood.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// No tag.
    #[error("empty datagram")]
    Empty,
    /// A tag that no version of this program sends.
    #[error("unknown tag {0}")]
    UnknownTag(u8),
    /// The fixed part is cut short.
    #[error("{what} needs {need} bytes, but has {have}")]
    Truncated {
        /// What was being read.
        what: &'static str,
        /// Bytes that it takes.
        need: usize,
        /// Bytes that were left.
        have: usize,
    },
    /// A length field disagrees with the datagram.
    #[error("{what} declares {declared} bytes, but {actual} follow")]
    Length {
        /// What was being read.
        what: &'static str,
        /// The length field.
        declared: usize,
        /// What is there.
        actual: usize,
    },
    /// Reserved bytes are not zero.
    #[error("reserved bytes of a {0} are not zero")]
    Reserved(&'static str),
    /// A reply status that does not exist.
    #[error("unknown reply status {0}")]
    UnknownStatus(u8),
    /// A part of a command that cannot be.
    #[error("invalid fragment {part} of {parts}")]
    Part {
        /// Its number, from 0.
        part: u16,
        /// How many there are.
        parts: u16,
    },
    /// A part that is not within its whole.
    #[error("fragment at offset {offset} is out of bounds for {total_bytes} bytes")]
    Beyond {
        /// Where it begins.
        offset: u32,
        /// Length of the whole.
        total_bytes: u32,
    },
    /// Too long for its length field.
    #[error("{what} of {bytes} bytes does not fit its 16-bit length")]
    TooLong {
        /// What was being written.
        what: &'static str,
        /// Its length.
        bytes: usize,
    },
}

/// The fixed part `T` at the front of `bytes`, and what follows it.
pub(super) fn split<'a, T>(what: &'static str, bytes: &'a [u8]) -> Result<(&'a T, &'a [u8]), MessageError>
where
    T: FromBytes + KnownLayout + Immutable + Unaligned,
{
    T::ref_from_prefix(bytes).map_err(|_| MessageError::Truncated {
        what,
        need: size_of::<T>(),
        have: bytes.len(),
    })
}

pub(super) fn is_zero(padding: &[u8]) -> bool {
    padding.iter().all(|byte| *byte == 0)
}

pub(super) fn reserved(what: &'static str, zero: bool) -> Result<(), MessageError> {
    if zero { Ok(()) } else { Err(MessageError::Reserved(what)) }
}

pub(super) fn length(what: &'static str, bytes: &[u8]) -> Result<U16, MessageError> {
    match u16::try_from(bytes.len()) {
        Ok(length) => Ok(length.into()),
        Err(_) => Err(MessageError::TooLong { what, bytes: bytes.len() }),
    }
}

pub(super) fn exact(what: &'static str, declared: u16, rest: &[u8]) -> Result<(), MessageError> {
    let declared = usize::from(declared);
    if declared == rest.len() {
        Ok(())
    } else {
        Err(MessageError::Length { what, declared, actual: rest.len() })
    }
}
