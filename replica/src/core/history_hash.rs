//! The running hash of all applied ops and their results, and the fingerprints that derive from it.
//!
//! Each step of a [`HashChain`] waits for the previous one, so the CPU computes two chains as fast as one. The
//! fragments of a large command are therefore hashed only when the command is complete, beside the state
//! machine's own hash of it. The result is the same as if each had been hashed at once.

use std::ops::Range;

use electrode::types::OpNumber;

use crate::core::fingerprints::Fingerprints;
use crate::digest::{HashBeside, HashChain};
use crate::wire::batch::BatchEntry;

const LINE_BYTES: usize = 64;

/// An applied op, without its command and result.
#[derive(Copy, Clone, Debug)]
pub(super) struct Op {
    number: OpNumber,
    words: [u64; 4],
}

impl Op {
    pub(crate) fn new(number: OpNumber, clock_ms: u64, entry: &BatchEntry<'_>) -> Self {
        let fragment = u64::from(entry.part) << 16 | u64::from(entry.parts);
        Self { number, words: [clock_ms, entry.client, entry.request, fragment] }
    }
}

#[derive(Debug)]
pub(super) struct HistoryHash {
    chain: HashChain,
    fingerprints: Fingerprints,
    /// The fragments that are not hashed yet, with their places in their command and the state digest after each.
    deferred: Vec<(Op, Range<usize>, u64)>,
}

impl HistoryHash {
    /// Starts with the state after `op`.
    pub(crate) fn new(op: OpNumber, chain: HashChain, state_digest: u64) -> Self {
        Self {
            chain,
            fingerprints: Fingerprints::new(op, fingerprint(chain, state_digest)),
            deferred: Vec::new(),
        }
    }

    pub(crate) fn chain(&self) -> HashChain {
        assert!(self.deferred.is_empty(), "the history hash lacks applied fragments");
        self.chain
    }

    pub(crate) fn fingerprints(&self) -> &Fingerprints {
        &self.fingerprints
    }

    pub(crate) fn restart(&mut self) {
        self.chain = HashChain::default();
    }

    /// Appends an op. All deferred fragments must have been hashed.
    #[inline]
    pub(crate) fn push(&mut self, op: Op, command: &[u8], result: Option<&[u8]>, state_digest: u64) {
        assert!(self.deferred.is_empty(), "ops are hashed in order");
        let chain = self.begin(op, command.len()).chunk(command);
        self.end(op, chain, result, state_digest);
    }

    /// Records a fragment that lies at `range` in an incomplete command.
    pub(crate) fn defer(&mut self, op: Op, range: Range<usize>, state_digest: u64) {
        self.deferred.push((op, range, state_digest));
    }

    /// Hashes the deferred fragments of `command`.
    #[inline]
    pub(crate) fn flush(&mut self, command: &[u8]) {
        if !self.deferred.is_empty() {
            Deferred { history: self, command }.hash(HashChain::default(), &[], &[]);
        }
    }

    /// Offers the deferred fragments of `command` to a state machine, if there are any.
    pub(crate) fn deferred<'a>(&'a mut self, command: &'a [u8]) -> Option<impl HashBeside + 'a> {
        (!self.deferred.is_empty()).then_some(Deferred { history: self, command })
    }

    fn begin(&self, op: Op, command_bytes: usize) -> HashChain {
        op.words.into_iter().fold(self.chain.word(op.number.0), HashChain::word).word(command_bytes as u64)
    }

    fn end(&mut self, op: Op, chain: HashChain, result: Option<&[u8]>, state_digest: u64) {
        self.chain = chain.word(result.is_some().into()).bytes(result.unwrap_or_default());
        self.fingerprints.push(op.number, fingerprint(self.chain, state_digest));
    }
}

struct Deferred<'a> {
    history: &'a mut HistoryHash,
    command: &'a [u8],
}

impl HashBeside for Deferred<'_> {
    fn hash(&mut self, chain: HashChain, bytes: &[u8], destination: &[u8]) -> HashChain {
        let (mut chain, mut hashed) = (chain.word(bytes.len() as u64), 0);
        let mut deferred = std::mem::take(&mut self.history.deferred);
        for (op, range, state_digest) in deferred.drain(..) {
            let mut fragment = &self.command[range];
            let mut history = self.history.begin(op, fragment.len());
            while let Some((line, rest)) = fragment.split_first_chunk::<LINE_BYTES>()
                && let Some(other_line) = bytes[hashed..].first_chunk::<LINE_BYTES>()
            {
                if hashed < destination.len() {
                    electrode::internal::sys::prefetch(&destination[hashed], 1);
                }
                (history, chain) = (history.chunk(line), chain.chunk(other_line));
                (fragment, hashed) = (rest, hashed + LINE_BYTES);
            }
            self.history.end(op, history.chunk(fragment), None, state_digest);
        }
        self.history.deferred = deferred;
        chain.chunk(&bytes[hashed..])
    }
}

/// Combines the history hash and the state digest. They are independent, so a difference in either shows in their XOR.
fn fingerprint(history: HashChain, state_digest: u64) -> u64 {
    history.seed() ^ state_digest
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn deferring_changes_neither_hash(fragments in vec(vec(any::<u8>(), 0..300), 1..6), value in vec(any::<u8>(), 0..1000)) {
            let [mut at_once, mut deferred] = [(); 2].map(|()| HistoryHash::new(OpNumber(0), HashChain::seeded(1), 2));
            let mut command = Vec::new();
            for (number, fragment) in (1..).zip(&fragments) {
                let op = Op::new(OpNumber(number), number + 10, &BatchEntry::whole(3, 4, fragment));
                at_once.push(op, fragment, None, number);
                deferred.defer(op, command.len()..command.len() + fragment.len(), number);
                command.extend_from_slice(fragment);
            }
            let chain = HashChain::seeded(5);
            prop_assert_eq!(deferred.deferred(&command).unwrap().hash(chain, &value, &command), chain.bytes(&value));
            prop_assert_eq!(deferred.chain(), at_once.chain());
            for op in (0..7).map(OpNumber) {
                prop_assert_eq!(deferred.fingerprints().get(op), at_once.fingerprints().get(op));
            }
        }
    }
}
