//! A loom model of the memory that user space shares with the kernel programs.

use std::convert::Infallible;

use loom::cell::UnsafeCell;
use loom::sync::atomic::{AtomicU64, Ordering, fence};

use super::PlantedBug;
use crate::abi;
use crate::backend::shared::{self, Log, Memory, Slot, Word, WordId};
use crate::backend::{LeaderProgress, Logged, Opening, RoundSlot};
use crate::endpoint::leader::KernelAcks;
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::{GateState, GateWord};

/// A test payload: the view and the packet number, one byte each.
pub(super) type Payload = [u8; 2];

/// This member and three peers.
pub(super) const MEMBERS: usize = 4;

const BUSY: u64 = 1 << abi::BUSY_SHIFT;

/// A word that both sides change. Programs access `cell` directly. User space goes through [`Word`], where
/// planted bugs weaken its accesses.
pub(super) struct SharedWord {
    pub cell: AtomicU64,
    /// Weakens loads and stores to relaxed ordering.
    relaxed: bool,
    busy_ignored: bool,
    /// Ignores stores of zero.
    never_zeroed: bool,
}

impl Word for SharedWord {
    fn load(&self, order: Ordering) -> u64 {
        let order = if self.relaxed { Ordering::Relaxed } else { order };
        let word = self.cell.load(order);
        if self.busy_ignored { word & !BUSY } else { word }
    }

    fn store(&self, value: u64, order: Ordering) {
        if value == 0 && self.never_zeroed {
            return;
        }
        let order = if self.relaxed { Ordering::Relaxed } else { order };
        if value == 0 {
            // Programs may CAS the word while it is zeroed. loom does not order a plain store after an
            // earlier CAS, and could let the next CAS see a stale value.
            self.cell.swap(0, order);
        } else {
            self.cell.store(value, order);
        }
    }

    fn cas(&self, expected: u64, new: u64) -> Result<u64, u64> {
        let swap = |expected| self.cell.compare_exchange(expected, new, Ordering::AcqRel, Ordering::Acquire);
        let mut swapped = swap(expected);
        while let Err(found) = swapped
            && self.busy_ignored
            && found & !BUSY == expected
        {
            swapped = swap(found);
        }
        swapped
    }

    fn and(&self, mask: u64) {
        self.cell.fetch_and(mask, Ordering::AcqRel);
    }
}

/// `struct elec_round`.
pub(super) struct Round {
    pub ack_word: SharedWord,
    pub op: AtomicU64,
    pub view: AtomicU64,
    pub round_tag: AtomicU64,
    pub voters: AtomicU64,
    pub threshold: AtomicU64,
}

/// `struct elec_slot`. Several programs may read the header at once. loom reports any race on the payload.
pub(super) struct LogSlot {
    pub epoch: AtomicU64,
    pub view: AtomicU64,
    pub first: AtomicU64,
    pub last: AtomicU64,
    pub payload: UnsafeCell<Payload>,
}

/// One endpoint's memory.
pub(super) struct LoomMemory {
    pub bug: PlantedBug,
    pub view: AtomicU64,
    pub gate: SharedWord,
    pub released: SharedWord,
    pub ring_at_op: SharedWord,
    pub ring_on_quorum: SharedWord,
    pub acked: [SharedWord; MEMBERS],
    pub rounds: Vec<Round>,
    pub slots: Vec<LogSlot>,
    /// Stands in for all words that these programs never read.
    unused: SharedWord,
}

// SAFETY: only the payloads are not atomic. loom runs one thread at a time, and aborts an execution in which
// accesses to a payload could race.
unsafe impl Sync for LoomMemory {}

impl LoomMemory {
    /// Creates the memory with `slots` log slots and `window` rounds. Both are zero or a power of two.
    pub(crate) fn new(bug: PlantedBug, gate: GateWord, view: View, slots: usize, window: usize) -> Self {
        let atomic = |value: u64| AtomicU64::new(value);
        let word =
            |relaxed: bool| SharedWord { cell: atomic(0), relaxed, busy_ignored: false, never_zeroed: false };
        let round = |_| Round {
            ack_word: SharedWord {
                never_zeroed: bug == PlantedBug::RoundNotInvalidated,
                ..word(bug == PlantedBug::RoundRelaxed)
            },
            op: atomic(0),
            view: atomic(0),
            round_tag: atomic(0),
            voters: atomic(0),
            threshold: atomic(0),
        };
        let slot = |_| LogSlot {
            epoch: atomic(0),
            view: atomic(0),
            first: atomic(0),
            last: atomic(0),
            payload: UnsafeCell::new(Payload::default()),
        };
        Self {
            bug,
            view: atomic(view.0),
            gate: SharedWord {
                cell: atomic(gate.pack()),
                relaxed: bug == PlantedBug::DrainRelaxed,
                busy_ignored: bug == PlantedBug::BusyIgnored,
                never_zeroed: false,
            },
            released: word(bug == PlantedBug::ReleaseRelaxed),
            ring_at_op: word(false),
            ring_on_quorum: word(false),
            acked: [(); MEMBERS].map(|()| word(false)),
            rounds: (0..window).map(round).collect(),
            slots: (0..slots).map(slot).collect(),
            unused: word(false),
        }
    }

    /// Opens the frozen gate as the eBPF backend does, and returns the new epoch.
    pub(crate) fn open(&self, state: GateState, view: View, tail: OpNumber) -> Epoch {
        let frozen = shared::gate(self);
        let wait = || {
            loom::thread::yield_now();
            true
        };
        let Ok(()) = shared::await_writers(self, wait, || Ok::<_, Infallible>(()));
        let epoch = if self.bug == PlantedBug::SameEpoch { frozen.epoch } else { frozen.epoch.next() };
        let (leader, progress) = (ReplicaId(0), LeaderProgress::default());
        shared::open(
            self,
            frozen,
            &Opening { state, epoch, view, leader, tail, fresh: true, heard: progress },
        );
        epoch
    }

    pub(crate) fn round(&self, op: OpNumber) -> &Round {
        &self.rounds[op.0 as usize & (self.rounds.len() - 1)]
    }

    pub(crate) fn log_slot(&self, first: OpNumber) -> &LogSlot {
        &self.slots[first.0 as usize & (self.slots.len() - 1)]
    }
}

impl KernelAcks for LoomMemory {
    fn acked(&self, epoch: Epoch, peer: ReplicaId) -> OpNumber {
        shared::acked(self, epoch, peer)
    }

    fn round_acks(&self, epoch: Epoch, op: OpNumber) -> ReplicaSet {
        shared::round_acks(self, epoch, op)
    }
}

impl Log for LoomMemory {
    type Word = SharedWord;

    fn word(&self, id: WordId) -> &SharedWord {
        match id {
            WordId::Gate => &self.gate,
            WordId::Released => &self.released,
            WordId::RingAtOp => &self.ring_at_op,
            WordId::RingOnQuorum => &self.ring_on_quorum,
            WordId::Acked(peer) => &self.acked[peer.index()],
            WordId::Acks(op) => &self.round(op).ack_word,
            WordId::Durable
            | WordId::Commit
            | WordId::LeaderOp
            | WordId::LeaderSeq
            | WordId::RingAtCommit => &self.unused,
        }
    }

    fn slot<R>(&self, first: OpNumber, read: impl FnOnce(Slot<'_>) -> R) -> R {
        let slot = self.log_slot(first);
        let load = |word: &AtomicU64| word.load(Ordering::Relaxed);
        let (epoch, view) = (load(&slot.epoch), View(load(&slot.view)));
        let [first, last] = [&slot.first, &slot.last].map(|op| OpNumber(load(op)));
        slot.payload.with(|payload| {
            // SAFETY: loom aborts the execution on a concurrent write.
            let payload: &[u8] = unsafe { &*payload };
            let batch = Logged { view, first, last, round_tag: 0, leader_epoch: Epoch(0), payload };
            read(Slot { epoch, batch })
        })
    }

    fn fence(&self) {
        if self.bug != PlantedBug::MissingFence {
            fence(Ordering::SeqCst);
        }
    }
}

impl Memory for LoomMemory {
    fn write_round(&self, round: &RoundSlot) {
        let slot = self.round(round.op);
        if self.bug == PlantedBug::RoundPublishedFirst {
            slot.ack_word.store(crate::words::ack_word(round.epoch, round.op), Ordering::Release);
        }
        let store = |word: &AtomicU64, value: u64| word.store(value, Ordering::Relaxed);
        store(&slot.op, round.op.0);
        store(&slot.view, round.view.0);
        store(&slot.round_tag, round.tag);
        store(&slot.voters, round.voters.mask().into());
        store(&slot.threshold, round.threshold.into());
    }

    fn window(&self) -> u32 {
        self.rounds.len() as u32
    }

    fn configure(&self, view: View, _leader: ReplicaId) {
        self.view.store(view.0, Ordering::Relaxed);
    }

    fn members(&self) -> usize {
        MEMBERS
    }
}
