//! The user-space side of the shared memory: the gate that enables the kernel programs, their log, the acks
//! of each broadcast (round), and wake-up requests (doorbells).
//!
//! All code that depends on memory ordering is here. It is generic over [`Memory`], which is implemented by
//! the BPF maps ([`super::ebpf`]) and by a loom model (`super::weak_memory`). In the programs, loads acquire
//! and every CAS is a full barrier (`bpf/src/words.h`).

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, Ordering};

use super::{LeaderProgress, Logged, Opening, RoundSlot, Wake};
use crate::abi;
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::{self, GateState, GateWord};

const BUSY: u64 = 1 << abi::BUSY_SHIFT;
/// The gate word's state bits. Zero means `Frozen` (D1).
const STATE: u64 = 0b11 << abi::STATE_SHIFT;

/// An atomic word that both the kernel programs and user space modify.
pub(crate) trait Word {
    fn load(&self, order: Ordering) -> u64;
    fn store(&self, value: u64, order: Ordering);
    /// Compares and swaps, with `AcqRel` ordering on success and `Acquire` on failure. `Err` holds the actual value.
    fn cas(&self, expected: u64, new: u64) -> Result<u64, u64>;
    /// Applies a bitwise AND, with `AcqRel` ordering.
    fn and(&self, mask: u64);
}

impl Word for AtomicU64 {
    fn load(&self, order: Ordering) -> u64 {
        Self::load(self, order)
    }

    fn store(&self, value: u64, order: Ordering) {
        Self::store(self, value, order);
    }

    fn cas(&self, expected: u64, new: u64) -> Result<u64, u64> {
        self.compare_exchange(expected, new, AcqRel, Acquire)
    }

    fn and(&self, mask: u64) {
        self.fetch_and(mask, AcqRel);
    }
}

/// Identifies a shared word.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum WordId {
    Gate,
    Released,
    Durable,
    Commit,
    LeaderOp,
    LeaderSeq,
    RingAtOp,
    RingAtCommit,
    RingOnQuorum,
    /// A peer's match index (L2).
    Acked(ReplicaId),
    /// The ack word of the round that ends with this op.
    Acks(OpNumber),
}

/// The contents of a published log slot.
pub(crate) struct Slot<'a> {
    pub epoch: u64,
    pub batch: Logged<'a>,
}

/// The gate and the kernel log.
pub(crate) trait Log {
    type Word: Word;

    fn word(&self, id: WordId) -> &Self::Word;

    /// Reads the slot of the batch that starts at `first`. The batch must be published (at or below the tail
    /// of an acquired gate word) and not yet released, so that no program writes it (F6).
    fn slot<R>(&self, first: OpNumber, read: impl FnOnce(Slot<'_>) -> R) -> R;

    /// Issues a sequentially consistent fence.
    fn fence(&self);
}

/// All memory that an endpoint shares with its programs.
pub(crate) trait Memory: Log {
    /// Writes all fields of a round except its ack word, which the caller must have invalidated.
    fn write_round(&self, round: &RoundSlot);

    /// Returns the number of round slots.
    fn window(&self) -> u32;

    /// Writes view, leader and members. The gate is frozen (F0).
    fn configure(&self, view: View, leader: ReplicaId);

    /// Returns the number of members.
    fn members(&self) -> usize;
}

/// Calls `write` under a seqlock. A reader that sees an odd or changed version discards what it read (L14).
pub(crate) fn seqlock_write(version: &impl Word, fence: impl FnOnce(), write: impl FnOnce()) {
    let before = version.load(Relaxed);
    version.store(before + 1, Relaxed);
    // The odd version must be visible before the data changes.
    fence();
    write();
    version.store(before + 2, Release);
}

/// Loads the gate word with acquire ordering, so that published slots may be read.
pub(crate) fn gate(memory: &impl Log) -> GateWord {
    GateWord::unpack(memory.word(WordId::Gate).load(Acquire))
}

/// Clears the state, so that no program's CAS can succeed (U1). Keeps the busy bit, epoch and tail.
pub(crate) fn freeze(memory: &impl Log) {
    memory.word(WordId::Gate).and(!STATE);
    // F0: later writes must not become visible before the freeze. Otherwise a program could see the next
    // configuration, recheck the gate and find it unchanged. The AND orders only earlier accesses.
    memory.fence();
}

/// Passes this epoch's batches after `from` to `sink`, and returns the last op (U2).
///
/// # Panics
/// If a slot has the wrong epoch or leaves a gap. That is a bug in the programs, and continuing would lose an acknowledged op.
pub(crate) fn drain(memory: &impl Log, from: OpNumber, sink: &mut dyn FnMut(Logged<'_>)) -> OpNumber {
    let gate = gate(memory);
    let mut drained = from;
    while drained < gate.op {
        drained = memory.slot(drained.next(), |slot| {
            let Slot { epoch, batch } = slot;
            assert!(
                epoch == u64::from(gate.epoch.0)
                    && batch.first == drained.next()
                    && batch.last >= batch.first,
                "kernel log broken at op {}: slot holds {}..={} of epoch {epoch}, gate is {gate:?}",
                drained.next(),
                batch.first,
                batch.last,
            );
            let last = batch.last;
            sink(batch);
            last
        });
    }
    drained
}

/// Waits until no program holds the busy bit (U1). Once `wait` returns `false`, waits for a grace period
/// instead, and then clears the abandoned bit.
pub(crate) fn await_writers<E>(
    memory: &impl Log,
    mut wait: impl FnMut() -> bool,
    grace: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    while gate(memory).busy {
        if !wait() {
            grace()?;
            memory.word(WordId::Gate).and(!BUSY);
            break;
        }
    }
    Ok(())
}

/// Opens the gate (U6). `frozen` is the gate word after the freeze. No program may hold the busy bit.
///
/// # Panics
/// If the word has changed, because another owner opened the gate or a program holds the busy bit.
pub(crate) fn open(memory: &impl Memory, frozen: GateWord, opening: &Opening) {
    let epoch = opening.epoch;
    memory.word(WordId::Released).store(opening.tail.0, Relaxed);
    memory.word(WordId::Commit).store(0, Relaxed);
    memory.word(WordId::Durable).store(0, Relaxed);
    // Tag the leader's progress with the new epoch, so that a stalled program of an older epoch cannot overwrite it.
    let LeaderProgress { op, count } = opening.heard;
    memory.word(WordId::LeaderOp).store(words::tagged(epoch, op), Relaxed);
    memory.word(WordId::LeaderSeq).store(words::tagged(epoch, OpNumber(count)), Relaxed);
    if opening.fresh {
        memory.configure(opening.view, opening.leader);
        for peer in 0..memory.members() {
            memory.word(WordId::Acked(ReplicaId(peer as u8))).store(0, Relaxed);
        }
        if opening.state == GateState::Lead {
            // L8: acks of earlier epochs must not count.
            for slot in 0..memory.window() {
                memory.word(WordId::Acks(OpNumber(slot.into()))).store(0, Relaxed);
            }
        }
    }
    let expected = GateWord { busy: false, ..frozen }.pack();
    let open = GateWord { state: opening.state, busy: false, epoch, op: opening.tail };
    memory.fence();
    // U6: any other value means that the gate has a second owner.
    let swapped = memory.word(WordId::Gate).cas(expected, open.pack());
    assert!(swapped.is_ok(), "two owners of one gate: {:?}", gate(memory));
}

/// Allows the slots up to `op` to be reused (F6). Release ordering puts our reads before a program's writes.
pub(crate) fn release(memory: &impl Memory, op: OpNumber) {
    memory.word(WordId::Released).store(op.0, Release);
}

/// Invalidates, writes and publishes a round (L1). A program that is still counting an ack for the slot's
/// previous round fails its CAS.
pub(crate) fn begin_round(memory: &impl Memory, round: &RoundSlot) {
    let ack_word = memory.word(WordId::Acks(round.op));
    ack_word.store(0, Relaxed);
    // The invalidation must be visible before the fields change.
    memory.fence();
    memory.write_round(round);
    ack_word.store(words::ack_word(round.epoch, round.op), Release);
}

/// Sets the leader's bit in a published round (L3). A program whose CAS comes later counts that bit. One whose CAS came
/// earlier has already raised its match index, which the caller's next recount sees.
#[cfg(ebpf)]
pub(crate) fn add_own_ack(memory: &impl Memory, op: OpNumber, me: ReplicaId) {
    let word = memory.word(WordId::Acks(op));
    let mut acks = word.load(Acquire);
    while let Err(actual) = word.cas(acks, acks | 1 << me.0) {
        acks = actual;
    }
}

/// Returns a peer's match index in `epoch` (L2).
pub(crate) fn acked(memory: &impl Memory, epoch: Epoch, peer: ReplicaId) -> OpNumber {
    words::op_in_epoch(memory.word(WordId::Acked(peer)).load(Acquire), epoch)
}

/// Returns the acks counted in a round (L4).
pub(crate) fn round_acks(memory: &impl Memory, epoch: Epoch, op: OpNumber) -> ReplicaSet {
    let ack_word = memory.word(WordId::Acks(op)).load(Acquire);
    if words::ack_word_is_for(ack_word, epoch, op) { words::ack_senders(ack_word) } else { ReplicaSet::EMPTY }
}

/// Arms the doorbells. A later change rings them, and the caller finds an earlier one by polling once more.
pub(crate) fn arm(memory: &impl Memory, wake: Wake) {
    let threshold = |op: Option<OpNumber>| op.map_or(0, |op| op.0.max(1));
    memory.word(WordId::RingAtOp).store(threshold(wake.at_op), Relaxed);
    memory.word(WordId::RingAtCommit).store(threshold(wake.at_commit), Relaxed);
    memory.word(WordId::RingOnQuorum).store(wake.on_quorum.into(), Relaxed);
    memory.fence();
}
