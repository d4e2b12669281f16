//! Parsing helpers for fixed headers, length fields and reserved bytes, and their error type.

use arrayvec::ArrayVec;
use serde::{Deserialize, Deserializer};
use thiserror::Error;
use zerocopy::byteorder::little_endian::U16;
use zerocopy::{FromBytes, Immutable, KnownLayout, Unaligned};

/// Deserializes a list of at most `N` items. A plain `Vec` would reserve up to 1 MiB for the length that a datagram claims.
pub(super) fn at_most<'de, const N: usize, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    ArrayVec::<T, N>::deserialize(deserializer).map(Vec::from_iter)
}

/// An error from parsing or encoding a datagram or a batch.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// The datagram is empty.
    #[error("empty datagram")]
    Empty,
    /// The first byte is not a known tag.
    #[error("unknown tag {0}")]
    UnknownTag(u8),
    /// The input ends too early.
    #[error("{what} needs {need} bytes, but has {have}")]
    Truncated {
        /// What was being read.
        what: &'static str,
        /// The required length.
        need: usize,
        /// The available length.
        have: usize,
    },
    /// A length field disagrees with the datagram.
    #[error("{what} declares {declared} bytes, but {actual} follow")]
    Length {
        /// What was being read.
        what: &'static str,
        /// The length field.
        declared: usize,
        /// The actual length.
        actual: usize,
    },
    /// Reserved bytes are not zero.
    #[error("reserved bytes of a {0} are not zero")]
    Reserved(&'static str),
    /// A reply status that does not exist.
    #[error("unknown reply status {0}")]
    UnknownStatus(u8),
    /// A fragment's index or count is invalid.
    #[error("invalid fragment {part} of {parts}")]
    Part {
        /// The index, from 0.
        part: u16,
        /// The number of fragments.
        parts: u16,
    },
    /// A fragment is empty or exceeds the total length.
    #[error("fragment at offset {offset} is out of bounds for {total_bytes} bytes")]
    Beyond {
        /// The fragment's offset.
        offset: u32,
        /// The total length.
        total_bytes: u32,
    },
    /// A value is too long for its length field.
    #[error("{what} of {bytes} bytes does not fit its 16-bit length")]
    TooLong {
        /// What was being written.
        what: &'static str,
        /// Its length.
        bytes: usize,
    },
}

/// Splits `bytes` into a header `T` and the rest.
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

pub(super) fn check_reserved(what: &'static str, zero: bool) -> Result<(), MessageError> {
    if zero { Ok(()) } else { Err(MessageError::Reserved(what)) }
}

pub(super) fn encode_length(what: &'static str, bytes: &[u8]) -> Result<U16, MessageError> {
    match u16::try_from(bytes.len()) {
        Ok(length) => Ok(length.into()),
        Err(_) => Err(MessageError::TooLong { what, bytes: bytes.len() }),
    }
}

/// Returns the length field of a result. The largest value also stands for any longer result, which no datagram can hold
/// and only a client in the leader's process receives.
pub(super) fn saturated_length(bytes: &[u8]) -> U16 {
    u16::try_from(bytes.len()).unwrap_or(u16::MAX).into()
}

pub(super) fn check_saturated_length(
    what: &'static str,
    declared: u16,
    rest: &[u8],
) -> Result<(), MessageError> {
    check_length(what, declared, &rest[..rest.len().min(u16::MAX.into())])
}

pub(super) fn check_length(what: &'static str, declared: u16, rest: &[u8]) -> Result<(), MessageError> {
    let declared = usize::from(declared);
    if declared == rest.len() {
        Ok(())
    } else {
        Err(MessageError::Length { what, declared, actual: rest.len() })
    }
}
