//! Internal: the encoding of the 64-bit words that the kernel and user space share (`paper-notes/wire-format.md`).
//!
//! | word | layout, high bits first |
//! |---|---|
//! | gate | `state:2, busy:1, epoch:13, op:48` |
//! | tagged op | `0:3, epoch:13, op:48` |
//! | ack | `epoch:13, op:19, acks:32` |
//! | MAC address | `0:15, valid:1, mac:48` |

use crate::abi;
use crate::types::{Epoch, OpNumber, ReplicaSet};

const OP_MASK: u64 = (1 << abi::OP_BITS) - 1;
const EPOCH_MASK: u64 = (1 << abi::EPOCH_BITS) - 1;
const ACK_OP_MASK: u64 = (1 << abi::ACK_OP_BITS) - 1;

/// Encodes a MAC address with its first byte lowest, or `None` as zero.
pub fn mac_word(mac: Option<[u8; 6]>) -> u64 {
    mac.map_or(0, |m| abi::MAC_VALID | u64::from_le_bytes([m[0], m[1], m[2], m[3], m[4], m[5], 0, 0]))
}

/// The state of an endpoint's gate, which determines what the kernel programs may do.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum GateState {
    /// The programs pass every packet to user space. This is the zero value (D1).
    Frozen = 0,
    /// The programs log and acknowledge Prepares.
    Follow = 1,
    /// The programs count acknowledgements.
    Lead = 2,
}

/// The gate word of one endpoint; all zero is [`GateState::Frozen`].
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct GateWord {
    /// What the kernel may do.
    pub state: GateState,
    /// A kernel program is filling a slot (F7).
    pub busy: bool,
    /// The current epoch.
    pub epoch: Epoch,
    /// Tail: last contiguous op in the kernel log.
    pub op: OpNumber,
}

impl GateWord {
    /// The zero word.
    pub const ZERO: Self = Self { state: GateState::Frozen, busy: false, epoch: Epoch(0), op: OpNumber(0) };

    /// Decodes the word. The unused fourth state reads as `Frozen`.
    pub fn unpack(word: u64) -> Self {
        Self {
            state: match word >> abi::STATE_SHIFT {
                1 => GateState::Follow,
                2 => GateState::Lead,
                _ => GateState::Frozen,
            },
            busy: word >> abi::BUSY_SHIFT & 1 == 1,
            epoch: Epoch((word >> abi::OP_BITS & EPOCH_MASK) as u16),
            op: OpNumber(word & OP_MASK),
        }
    }

    /// Encodes the word.
    pub fn pack(self) -> u64 {
        (self.state as u64) << abi::STATE_SHIFT
            | u64::from(self.busy) << abi::BUSY_SHIFT
            | tagged(self.epoch, self.op)
    }
}

/// Tags an op with the epoch in which it was seen.
pub fn tagged(epoch: Epoch, op: OpNumber) -> u64 {
    (u64::from(epoch.0) & EPOCH_MASK) << abi::OP_BITS | op.0 & OP_MASK
}

/// Returns the op of a tagged word, or 0 if it belongs to another epoch.
pub fn op_in_epoch(word: u64, epoch: Epoch) -> OpNumber {
    if word >> abi::OP_BITS == u64::from(epoch.0) { OpNumber(word & OP_MASK) } else { OpNumber(0) }
}

/// Returns the initial ack word of a round: its epoch and op, with an empty bitmap of acks.
pub fn ack_word(epoch: Epoch, op: OpNumber) -> u64 {
    (u64::from(epoch.0) & EPOCH_MASK) << abi::ACK_EPOCH_SHIFT | (op.0 & ACK_OP_MASK) << abi::ACK_OP_SHIFT
}

/// Returns the members whose acks are recorded in an ack word.
pub fn ack_senders(word: u64) -> ReplicaSet {
    ReplicaSet::from_mask(word as u32)
}

/// Returns whether an ack word is for this epoch and op (L2). Comparing 19 bits of the op suffices, because
/// fewer than 2^19 ops can be in flight.
pub fn ack_word_is_for(word: u64, epoch: Epoch, op: OpNumber) -> bool {
    word & !0xffff_ffff == ack_word(epoch, op)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn gate_word_round_trips(state in 0u8..3, busy: bool, epoch in 0u16..=Epoch::MAX, op in 0u64..1 << 48) {
            let state = [GateState::Frozen, GateState::Follow, GateState::Lead][usize::from(state)];
            let word = GateWord { state, busy, epoch: Epoch(epoch), op: OpNumber(op) };
            prop_assert_eq!(GateWord::unpack(word.pack()), word);
        }

        #[test]
        fn ack_word_identifies_its_round(e in 1u16..=Epoch::MAX, op in 1u64..1 << 40, bits: u32) {
            let word = ack_word(Epoch(e), OpNumber(op)) | u64::from(bits);
            prop_assert!(ack_word_is_for(word, Epoch(e), OpNumber(op)));
            prop_assert!(!ack_word_is_for(word, Epoch(e).next(), OpNumber(op)));
            prop_assert!(!ack_word_is_for(word, Epoch(e), OpNumber(op + 1)));
            prop_assert_eq!(ack_senders(word).mask(), bits);
        }
    }

    #[test]
    fn a_mac_keeps_its_memory_order() {
        let word = mac_word(Some([2, 0, 0, 0, 0, 9]));
        assert_eq!((word & 0xff, word >> 40 & 0xff), (2, 9));
        assert_ne!(word & abi::MAC_VALID, 0);
        assert_eq!(mac_word(None), 0);
    }

    #[test]
    fn zero_means_frozen() {
        assert_eq!(GateWord::unpack(0), GateWord::ZERO);
        assert_eq!(GateWord::ZERO.pack(), 0);
        assert_eq!(op_in_epoch(0, Epoch(1)), OpNumber(0));
    }
}
