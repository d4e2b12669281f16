//! A result stored in the client table. Short results are stored inline, so that copying the table for a
//! snapshot takes about a millisecond.

use std::sync::Arc;

const SHORT_BYTES: usize = 22;

/// A byte string that is cheap to clone.
#[derive(Clone, Debug)]
pub(super) enum StoredResult {
    Short { length: u8, bytes: [u8; SHORT_BYTES] },
    Long(Arc<[u8]>),
}

const _: () = assert!(size_of::<StoredResult>() == 24);

impl StoredResult {
    pub(super) const EMPTY: Self = Self::Short { length: 0, bytes: [0; SHORT_BYTES] };

    /// Replaces the result in place. Building a new value and then moving it would stall the CPU's store forwarding.
    #[inline]
    pub(super) fn set(&mut self, result: &[u8]) {
        *self = if result.len() > SHORT_BYTES { Self::Long(result.into()) } else { Self::EMPTY };
        if let Self::Short { length, bytes } = self {
            bytes[..result.len()].copy_from_slice(result);
            *length = result.len() as u8;
        }
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Short { length, bytes } => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_every_length() {
        let bytes: Vec<u8> = (0..60).collect();
        let mut stored = StoredResult::EMPTY;
        for length in (0..=bytes.len()).chain((0..bytes.len()).rev()) {
            stored.set(&bytes[..length]);
            assert_eq!(stored.as_slice(), &bytes[..length]);
        }
    }
}
