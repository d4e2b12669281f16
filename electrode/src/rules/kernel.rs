//! The decisions that only the kernel programs make. Their models share them.

use super::Append;
use crate::abi::{Header, Verdict};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::{self, GateState, GateWord};

impl Append {
    /// Returns the verdict if the Prepare is neither logged nor acknowledged.
    pub(crate) fn refusal(self) -> Option<Verdict> {
        match self {
            Self::New | Self::Duplicate => None,
            Self::NotDurable => Some(Verdict::DropNotDurable),
            Self::Gap => Some(Verdict::PassGap),
            Self::Overlap => Some(Verdict::PassOverlap),
            Self::Full => Some(Verdict::PassLogFull),
        }
    }
}

/// The fields of a slot that decide whether it can be reused.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SlotTag {
    /// The gate epoch in which the slot was written, or 0 if it never was.
    pub epoch: Epoch,
    /// Last op of the batch in it.
    pub last: OpNumber,
}

/// Checks that a slot is free: it is released, or from an earlier epoch and thus drained (F6).
pub(crate) fn check_slot(epoch: Epoch, slot: SlotTag, released: OpNumber) -> Append {
    if slot.epoch == epoch && slot.last > released { Append::Full } else { Append::New }
}

/// Returns whether the gate is still open in the epoch that admitted the packet (F8).
pub(crate) fn still_open(loaded: GateWord, current: GateWord) -> bool {
    current.state == GateState::Follow && loaded.epoch == current.epoch
}

/// Packs `epoch` and `op` into a word, and returns it if it is greater than `word` (F10, L2).
///
/// The epoch is in the high bits, so a stalled program of an older epoch can neither overwrite nor block a
/// newer one. When the epoch wraps, user space zeroes the words after a grace period (U1).
pub(crate) fn merge_max(word: u64, epoch: Epoch, op: OpNumber) -> Option<u64> {
    let merged = words::tagged(epoch, op);
    (merged > word).then_some(merged)
}

/// Returns whether op `last` can have been sent in this epoch: its round slot holds it or a later op (L2).
/// Without this check, one forged ack could cover all future ops.
pub(crate) fn was_sent(ack_word: u64, round_op: OpNumber, epoch: Epoch, last: OpNumber) -> bool {
    ack_word >> crate::abi::ACK_EPOCH_SHIFT == u64::from(epoch.0) && last <= round_op
}

/// A copy of the round in slot `last mod window`.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RoundState {
    /// The ack word: `{epoch, op, bitmap of the peers that have acknowledged}`.
    pub vote: u64,
    /// The full op number. The ack word holds only its low 19 bits.
    pub op: OpNumber,
    /// View of the round.
    pub view: View,
    /// Tag of the round.
    pub round_tag: u64,
    /// The peers whose acks count.
    pub voters: ReplicaSet,
    /// The number of acks that completes the round. Zero is never reached.
    pub threshold: u32,
}

/// A valid ack. It counts once the compare-and-swap from [`RoundState::vote`] to `word` succeeds.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) struct AckDecision {
    /// The ack word with the sender's bit set.
    pub word: u64,
    /// The ack's effect on the round (L3).
    pub tally: QuorumStatus,
}

/// The number of acks in a round, relative to its threshold (L3).
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum QuorumStatus {
    /// The round needs more acks.
    Below,
    /// This ack completes the round, and may wake user space.
    Completes,
    /// The round was already complete.
    Above,
}

/// Decides whether the ack in `header` counts in `round` (L2, L3).
///
/// Read the ack word before the other fields, and CAS against that value. A successful CAS proves that the
/// fields were consistent, because user space invalidates the word before it changes them (L1).
pub(crate) fn ack_decision(
    round: &RoundState,
    epoch: Epoch,
    header: &Header,
) -> Result<AckDecision, Verdict> {
    let last = header.last();
    let same_round = words::ack_word_is_for(round.vote, epoch, last)
        && round.op == last
        && round.view == header.view()
        && round.round_tag == header.round_tag.get();
    if !same_round {
        return Err(Verdict::DropVoteStale);
    }
    let sender = ReplicaId(header.sender);
    let before = words::ack_senders(round.vote);
    if !round.voters.contains(sender) || before.contains(sender) {
        return Err(Verdict::DropVoteRepeated);
    }
    let acks = before.with(sender).intersection(round.voters).len() as u64;
    let status = match acks.cmp(&u64::from(round.threshold)) {
        std::cmp::Ordering::Less => QuorumStatus::Below,
        std::cmp::Ordering::Equal => QuorumStatus::Completes,
        std::cmp::Ordering::Greater => QuorumStatus::Above,
    };
    Ok(AckDecision { word: round.vote | 1 << sender.0, tally: status })
}
