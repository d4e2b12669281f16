//! The running digest that replicas compare to detect divergence.
//!
//! A digest has two halves. `history` is a hash chain over the applied ops and their results, so a difference
//! persists until a log entry resets the chain. `contents` is the sum of the stored items' hashes, which
//! differs if the same ops led to different states. Every op updates both, so reading a digest takes constant
//! time.
//!
//! The hash is fast and not cryptographic. It must never change, because all replicas must agree.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// Fingerprint of a replica's applied ops and of its state; 32 hex digits.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Digest {
    /// A hash chain over the applied ops.
    pub history: u64,
    /// The sum of the hashes of the stored items.
    pub contents: u64,
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.history, self.contents)
    }
}

/// The error for a string that is not 32 hex digits.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a digest is 32 hex digits")]
pub struct DigestError;

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(DigestError);
        }
        let both = u128::from_str_radix(text, 16).map_err(|_| DigestError)?;
        Ok(Self { history: (both >> 64) as u64, contents: both as u64 })
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A hash chain over words and byte strings. Each step is a bijection of the old state for a given input, and
/// of the input for a given old state. Two chains that differ therefore still differ after the same input is
/// appended to both.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct HashChain(u64);

impl HashChain {
    /// Creates a chain with a seed. Sums over chains with different seeds are independent.
    pub const fn seeded(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the state, from which [`Self::seeded`] can resume.
    pub const fn seed(self) -> u64 {
        self.0
    }

    /// Appends one word.
    #[must_use]
    #[inline]
    pub fn word(self, word: u64) -> Self {
        let mixed = (self.0 ^ word.wrapping_mul(0x9e37_79b1_85eb_ca87)).rotate_left(31);
        Self(mixed.wrapping_mul(0xc2b2_ae3d_27d4_eb4f).wrapping_add(0x1656_67b1_9e37_79f9))
    }

    /// Appends a length-prefixed byte string, so that ("ab", "c") differs from ("a", "bc").
    #[must_use]
    pub fn bytes(self, bytes: &[u8]) -> Self {
        self.word(bytes.len() as u64).chunk(bytes)
    }

    /// Appends a chunk of a byte string whose length was appended as a word. All chunks but the last must be
    /// multiples of 8 bytes.
    #[must_use]
    #[inline]
    pub fn chunk(self, bytes: &[u8]) -> Self {
        let mut chain = self;
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            chain = chain.word(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            // Copying the bytes into a word would cause a store-forwarding stall.
            chain = chain.word(match bytes.last_chunk() {
                Some(end) => u64::from_le_bytes(*end) >> (8 * (8 - rest.len())),
                None => rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)),
            });
        }
        chain
    }

    /// Returns the final hash, each bit of which depends on every bit of the state.
    pub fn value(self) -> u64 {
        let mut x = self.0;
        x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ x >> 31
    }
}

/// Other hashing that a state machine's own can overlap with.
pub trait HashBeside {
    /// Returns `chain.bytes(bytes)`. It also prefetches `destination`, to which the caller will copy the bytes.
    fn hash(&mut self, chain: HashChain, bytes: &[u8], destination: &[u8]) -> HashChain;
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashSet;

    #[test]
    fn text_form_round_trips_and_is_validated() {
        let digest = Digest { history: 0x12, contents: u64::MAX };
        let text = "0000000000000012ffffffffffffffff";
        assert_eq!(digest.to_string(), text);
        assert_eq!(text.parse(), Ok(digest));
        for wrong in ["", "12", "+000000000000012ffffffffffffffff", "zz00000000000012ffffffffffffffff"] {
            assert_eq!(wrong.parse::<Digest>(), Err(DigestError));
        }
        let json = serde_json::to_string(&digest).unwrap();
        assert_eq!(serde_json::from_str::<Digest>(&json).unwrap(), digest);
    }

    #[test]
    fn string_boundaries_affect_hash() {
        let hash = |a: &[u8], b: &[u8]| HashChain::default().bytes(a).bytes(b).value();
        assert_ne!(hash(b"ab", b"c"), hash(b"a", b"bc"));
        assert_ne!(hash(b"", b"a"), hash(b"a", b""));
        assert_ne!(hash(b"a", b""), hash(b"a\0", b""));
    }

    #[test]
    fn short_inputs_do_not_collide() {
        let mut seen = HashSet::new();
        for a in 0..=255u8 {
            for b in 0..=255u8 {
                assert!(seen.insert(HashChain::default().bytes(&[a, b]).value()));
            }
        }
    }

    proptest! {
        /// Stored snapshots and other releases rely on this padding.
        #[test]
        fn the_last_word_of_a_string_is_filled_with_zeros(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let words = bytes.chunks(8).map(|word| std::array::from_fn(|at| word.get(at).copied().unwrap_or(0)));
            let by_words = words.map(u64::from_le_bytes).fold(HashChain::default(), HashChain::word);
            prop_assert_eq!(HashChain::default().chunk(&bytes), by_words);
        }

        #[test]
        fn different_chains_stay_different(a: u64, b: u64, tail in proptest::collection::vec(any::<u64>(), 0..20)) {
            prop_assume!(a != b);
            let end = |start: u64| tail.iter().fold(HashChain::default().word(start), |c, w| c.word(*w));
            prop_assert_ne!(end(a).value(), end(b).value());
        }
    }
}
