//! The state's fingerprint after each recent op. The divergence check bisects these to find the first op at
//! which two replicas differ.

use electrode::types::OpNumber;
use std::collections::VecDeque;

/// 2 MiB of fingerprints. At peak load that covers half a second, enough for two comparisons and a bisection.
const OPS_MAX: usize = 1 << 18;

/// The fingerprints of the ops from [`Self::first`] on, without a gap.
#[derive(Debug)]
pub(super) struct Fingerprints {
    last: OpNumber,
    fingerprints: VecDeque<u64>,
}

impl Fingerprints {
    /// Starts with the state after `op`.
    pub(crate) fn new(op: OpNumber, fingerprint: u64) -> Self {
        Self { last: op, fingerprints: VecDeque::from([fingerprint]) }
    }

    /// Records the next applied op.
    pub(crate) fn push(&mut self, op: OpNumber, fingerprint: u64) {
        if self.fingerprints.len() == OPS_MAX {
            self.fingerprints.pop_front();
        }
        self.fingerprints.push_back(fingerprint);
        self.last = op;
    }

    /// Returns the oldest retained op.
    pub(crate) fn first(&self) -> OpNumber {
        OpNumber((self.last.0 + 1).saturating_sub(self.fingerprints.len() as u64))
    }

    /// Returns the fingerprint after `op`, unless that op is too new or too old.
    pub(crate) fn get(&self, op: OpNumber) -> Option<u64> {
        let back = usize::try_from(self.last.0.checked_sub(op.0)?).ok()?;
        let index = self.fingerprints.len().checked_sub(back + 1)?;
        self.fingerprints.get(index).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_most_recent_ops() {
        let mut fingerprints = Fingerprints::new(OpNumber(7), 70);
        let ops = OPS_MAX as u64;
        for op in 8..ops + 10 {
            let oldest = fingerprints.first();
            assert_eq!(oldest.0, 7.max(op.saturating_sub(ops)), "before {op}");
            fingerprints.push(OpNumber(op), op * 10);
        }
        let (first, last) = (fingerprints.first().0, ops + 9);
        assert_eq!(first, 10);
        for op in [first, first + 1, last - 1, last] {
            assert_eq!(fingerprints.get(OpNumber(op)), Some(op * 10));
        }
        for op in [0, first - 1, last + 1, u64::MAX] {
            assert_eq!(fingerprints.get(OpNumber(op)), None, "{op}");
        }
    }
}
