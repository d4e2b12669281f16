//! Internal: the fast path's decisions, as pure functions.
//!
//! The kernel programs, their model (`crate::model`) and the endpoint all apply these checks:
//!
//! 1. [`admit_config`] (F1), after [`crate::wire::parse`]
//! 2. [`admit_gate`] (F2, L2)
//! 3. [`admit_view`] (F3)
//! 4. [`admit_leader`] (F4) for Prepare and Commit, [`admit_ack`] (L2) for PrepareOk
//! 5. [`position`], [`check_slot`] and [`duplicate`] (F5, F6, F8), or [`merge_max`] and [`ack_decision`] (L2, L3)
//!
//! `Err` holds the verdict of a rejected packet.

use std::net::SocketAddr;

use crate::abi::{Header, Kind, Verdict};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::{self, GateState, GateWord};

/// Checks the group and configuration hash (F1).
pub(crate) fn admit_config(header: &Header, group: u32, config_hash: u64) -> Result<(), Verdict> {
    if header.group.get() == group && header.config_hash.get() == config_hash {
        Ok(())
    } else {
        Err(Verdict::PassConfig)
    }
}

/// Checks that the gate is open for this kind of packet (F2, L2). Messages need no gate. `AskTail` and `Tail`
/// are a quorum read's request for a member's last op and its response.
pub(crate) fn admit_gate(kind: Kind, state: GateState) -> Result<(), Verdict> {
    match (kind, state) {
        (Kind::Message, _)
        | (Kind::Prepare | Kind::Commit | Kind::AskTail | Kind::Tail, GateState::Follow)
        | (Kind::PrepareOk, GateState::Lead) => Ok(()),
        _ => Err(Verdict::PassFrozen),
    }
}

/// Checks that the packet belongs to the current view (F3).
pub(crate) fn admit_view(ours: View, theirs: View) -> Result<(), Verdict> {
    match theirs.cmp(&ours) {
        std::cmp::Ordering::Less => Err(Verdict::DropViewOld),
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => Err(Verdict::PassViewNew),
    }
}

/// Checks that a Prepare or Commit has the leader's ID, address and expected incarnation (F4). A leader that
/// restarted without its state must not get acks for its previous incarnation's ops (L11).
pub(crate) fn admit_leader(
    leader: ReplicaId,
    members: &[SocketAddr],
    expected: impl FnOnce(ReplicaId) -> u32,
    header: &Header,
    from: SocketAddr,
) -> Result<(), Verdict> {
    let known = header.sender == leader.0
        && has_address(members, header.sender, from)
        && is_expected_incarnation(expected(leader), header.incarnation.get());
    if known { Ok(()) } else { Err(Verdict::DropSource) }
}

/// Checks that an ack has another member's ID, address and expected incarnation (L2), and returns that
/// member. `DropVoteStranger` means that the ack is from an unexpected incarnation or from this member.
pub(crate) fn admit_ack(
    me: ReplicaId,
    members: &[SocketAddr],
    expected: impl FnOnce(ReplicaId) -> u32,
    header: &Header,
    from: SocketAddr,
) -> Result<ReplicaId, Verdict> {
    if !has_address(members, header.sender, from) {
        return Err(Verdict::DropSource);
    }
    let sender = ReplicaId(header.sender);
    if sender == me || !is_expected_incarnation(expected(sender), header.incarnation.get()) {
        return Err(Verdict::DropVoteStranger);
    }
    Ok(sender)
}

/// Like [`admit_ack`], for a quorum read's request or response (L16).
pub(crate) fn admit_peer(
    me: ReplicaId,
    members: &[SocketAddr],
    expected: impl FnOnce(ReplicaId) -> u32,
    header: &Header,
    from: SocketAddr,
) -> Result<ReplicaId, Verdict> {
    admit_ack(me, members, expected, header, from).map_err(|_| Verdict::DropSource)
}

/// Returns whether a packet's incarnation is the expected one. Zero matches none (D1).
pub(crate) fn is_expected_incarnation(expected: u32, theirs: u32) -> bool {
    expected != 0 && expected == theirs
}

fn has_address(members: &[SocketAddr], sender: u8, from: SocketAddr) -> bool {
    members.get(usize::from(sender)).is_some_and(|addr| same_address(*addr, from))
}

/// Compares addresses and ports. An IPv4 address equals its mapped form, and the scope and flow label are ignored.
pub(crate) fn same_address(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && a.ip().to_canonical() == b.ip().to_canonical()
}

/// The fields of a slot that decide whether it can be reused.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SlotTag {
    /// The gate epoch in which the slot was written, or 0 if it never was.
    pub epoch: Epoch,
    /// Last op of the batch in it.
    pub last: OpNumber,
}

/// The decision about a Prepare.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Append {
    /// F5: the next batch, which is logged.
    New,
    /// F8: already logged, and acknowledged again up to its own `last`.
    Duplicate,
    /// F8: already logged but not yet durable, so not acknowledged.
    NotDurable,
    /// F5: ops before it are missing.
    Gap,
    /// F5: the batch partly overlaps the log. Batches are never split.
    Overlap,
    /// F6: the slot still holds an op that may be needed.
    Full,
}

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

/// Classifies a batch relative to the tail, as `New`, `Duplicate`, `Gap` or `Overlap` (F5).
pub(crate) fn position(tail: OpNumber, first: OpNumber, last: OpNumber) -> Append {
    if last <= tail {
        Append::Duplicate
    } else if first <= tail {
        Append::Overlap
    } else if first == tail.next() {
        Append::New
    } else {
        Append::Gap
    }
}

/// Decides whether a duplicate may be acknowledged (F8).
pub(crate) fn duplicate(last: OpNumber, durable: Option<OpNumber>) -> Append {
    if durable.is_none_or(|durable| last <= durable) { Append::Duplicate } else { Append::NotDurable }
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

/// Returns the op or sequence number of a packet from the leader. The packet counts as a heartbeat only if
/// this number is a new maximum (U9).
pub(crate) fn progress(header: &Header) -> Progress {
    match header.kind() {
        Some(Kind::Commit) => Progress::Count(header.round_tag.get()),
        _ => Progress::Op(header.last()),
    }
}

/// The number by which a leader's packet is distinguished from a replay (U9).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// A Prepare's last op.
    Op(OpNumber),
    /// A Commit's sequence number.
    Count(u64),
}

/// Checks that an ack echoes the leader's current epoch, ignoring the encryption bit (L2).
pub(crate) fn admit_leader_epoch(gate: Epoch, echoed: Epoch) -> Result<(), Verdict> {
    let marks = crate::abi::EPOCH_ENCRYPTED | crate::abi::EPOCH_SOCKET_REPLY;
    if gate.0 == echoed.0 & !marks { Ok(()) } else { Err(Verdict::DropVoteStale) }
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

#[cfg(test)]
mod tests;
