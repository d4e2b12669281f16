//! Rust models of the kernel programs' memory accesses in `fast_ack.h`, `quorum.h` and `words.h`.
//!
//! They use the weakest ordering of any supported CPU. `elec_load` acquires, and is ordered after earlier
//! loads. A successful CAS is a full barrier. A failed CAS and all other accesses are relaxed.
//!
//! A load before a CAS is modelled as a read-modify-write, which it is on all CPUs but the strongly ordered
//! x86. With a plain load, loom would miss executions in which the CAS precedes another thread's earlier
//! load.

use loom::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release, SeqCst};
use loom::sync::atomic::{AtomicU64, fence};

use super::PlantedBug;
use super::memory::{LoomMemory, Payload};
use crate::abi::{Header, Kind, Verdict};
use crate::rules::{self, Append, QuorumStatus, RoundState, SlotTag};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use crate::words::{self, GateWord};

/// Retry limits for a busy log and for a CAS. They are lower than in C, because further retries add no new states.
const BUSY_TRIES: u32 = 1;
const CAS_TRIES: u32 = 3;

/// A Prepare of one op.
#[derive(Copy, Clone, Debug)]
pub(super) struct Prepare {
    pub view: View,
    pub op: OpNumber,
    pub payload: Payload,
}

/// The ack that a follower's program sends.
#[derive(Copy, Clone, Debug)]
pub(super) struct Ack {
    pub view: View,
    /// The follower's epoch when it sent the ack.
    pub epoch: Epoch,
    pub op: OpNumber,
}

pub(super) struct PrepareOutcome {
    pub verdict: Verdict,
    pub ack: Option<Ack>,
    pub rang_doorbell: bool,
}

/// Mirrors `elec_cas`.
fn cas(memory: &LoomMemory, word: &AtomicU64, expected: u64, new: u64) -> Result<u64, u64> {
    let barrier = memory.bug != PlantedBug::CasWithoutBarrier;
    if barrier {
        fence(SeqCst);
    }
    let swapped = word.compare_exchange(expected, new, AcqRel, Relaxed);
    if barrier && swapped.is_ok() {
        fence(SeqCst);
    }
    swapped
}

/// Mirrors `elec_load`.
fn load(word: &AtomicU64) -> u64 {
    fence(Acquire);
    word.load(Acquire)
}

/// Mirrors an `elec_load` that precedes a CAS.
fn load_for_cas(word: &AtomicU64) -> u64 {
    fence(Acquire);
    word.fetch_or(0, Acquire)
}

fn load_gate(memory: &LoomMemory) -> GateWord {
    let relaxed = memory.bug == PlantedBug::GateRelaxed;
    GateWord::unpack(if relaxed {
        memory.gate.cell.fetch_or(0, Relaxed)
    } else {
        load_for_cas(&memory.gate.cell)
    })
}

/// Mirrors `elec_claim_doorbell`: returns `true` for exactly one caller once `value` has reached the threshold.
fn claim_doorbell(memory: &LoomMemory, doorbell: &AtomicU64, value: u64) -> bool {
    let threshold = doorbell.load(Relaxed);
    threshold != 0 && value >= threshold && cas(memory, doorbell, threshold, 0).is_ok()
}

/// Processes a Prepare from the leader.
pub(super) fn prepare(memory: &LoomMemory, packet: Prepare) -> PrepareOutcome {
    let mut rang_doorbell = false;
    let mut ack_epoch = None;
    let verdict =
        log_prepare(memory, packet, &mut rang_doorbell, &mut ack_epoch).unwrap_or_else(|verdict| verdict);
    let acks = matches!(verdict, Verdict::TxAck | Verdict::TxAckRepeated);
    let ack = acks.then(|| Ack { view: packet.view, epoch: ack_epoch.expect("set"), op: packet.op });
    PrepareOutcome { verdict, ack, rang_doorbell }
}

fn log_prepare(
    memory: &LoomMemory,
    packet: Prepare,
    rang_doorbell: &mut bool,
    ack_epoch: &mut Option<Epoch>,
) -> Result<Verdict, Verdict> {
    let Prepare { view, op, payload } = packet;
    let mut gate = load_gate(memory);
    rules::admit_gate(Kind::Prepare, gate.state)?;
    rules::admit_view(View(memory.view.load(Relaxed)), view)?;
    *ack_epoch = Some(gate.epoch);
    for _ in 0..BUSY_TRIES {
        if !gate.busy {
            break;
        }
        let current = load_gate(memory);
        if !rules::still_open(gate, current) {
            return Err(Verdict::PassRaced);
        }
        gate = current;
    }
    match rules::position(gate.op, op, op) {
        Append::New => {}
        Append::Duplicate => {
            let open = memory.bug == PlantedBug::DuplicateUnchecked
                || rules::still_open(gate, GateWord::unpack(load(&memory.gate.cell)));
            return if open { Ok(Verdict::TxAckRepeated) } else { Err(Verdict::PassRaced) };
        }
        refused => return Err(refused.refusal().expect("neither new nor a duplicate")),
    }
    let slot = memory.log_slot(op);
    let tag =
        SlotTag { epoch: Epoch(slot.epoch.load(Relaxed) as u16), last: OpNumber(slot.last.load(Relaxed)) };
    let released = OpNumber(load(&memory.released.cell));
    if let Some(full) = rules::check_slot(gate.epoch, tag, released).refusal()
        && memory.bug != PlantedBug::ReuseUnreleased
    {
        return Err(full);
    }
    // F7: set the busy bit, fill the slot, then advance the tail and clear the bit.
    let busy = GateWord { busy: true, ..gate };
    let published = GateWord { op, ..gate };
    let first = if memory.bug == PlantedBug::PublishBeforeFill { published } else { busy };
    if gate.busy || cas(memory, &memory.gate.cell, gate.pack(), first.pack()).is_err() {
        return Err(Verdict::PassBusy);
    }
    slot.payload.with_mut(|to| {
        // SAFETY: loom aborts the execution on a concurrent access.
        unsafe { *to = payload };
    });
    slot.view.store(view.0, Relaxed);
    slot.first.store(op.0, Relaxed);
    slot.last.store(op.0, Relaxed);
    slot.epoch.store(gate.epoch.0.into(), Relaxed);
    let done = match memory.bug {
        PlantedBug::PublishBeforeFill => Ok(0),
        PlantedBug::PublishRelaxed => {
            memory.gate.cell.compare_exchange(busy.pack(), published.pack(), Relaxed, Relaxed)
        }
        _ => cas(memory, &memory.gate.cell, busy.pack(), published.pack()),
    };
    if done.is_err() {
        // `elec_clear_busy`: user space may have changed the other bits.
        memory.gate.cell.fetch_and(!(1 << crate::abi::BUSY_SHIFT), AcqRel);
        return Err(Verdict::PassRaced);
    }
    *rang_doorbell = claim_doorbell(memory, &memory.ring_at_op.cell, op.0);
    Ok(Verdict::TxAck)
}

/// An ack that arrives at the leader.
#[derive(Clone)]
pub(super) struct AckPacket {
    pub sender: ReplicaId,
    pub header: Header,
}

pub(super) struct AckOutcome {
    pub verdict: Verdict,
    /// User space had requested a wake-up, so the program passes the packet to it.
    pub woke: bool,
}

/// Processes a member's ack.
pub(super) fn process_ack(memory: &LoomMemory, ack: &AckPacket) -> AckOutcome {
    let mut woke = false;
    let verdict = count_ack(memory, ack, &mut woke).unwrap_or_else(|verdict| verdict);
    AckOutcome { verdict, woke }
}

fn count_ack(memory: &LoomMemory, ack: &AckPacket, woke: &mut bool) -> Result<Verdict, Verdict> {
    let header = &ack.header;
    let (gate, last) = (load_gate(memory), header.last());
    rules::admit_gate(Kind::PrepareOk, gate.state)?;
    rules::admit_view(View(memory.view.load(Relaxed)), header.view())?;
    rules::admit_leader_epoch(gate.epoch, header.leader_epoch())?;
    let round = memory.round(last);
    let mut seen = load_for_cas(&round.ack_word.cell);
    if !rules::was_sent(seen, OpNumber(round.op.load(Relaxed)), gate.epoch, last) {
        return Err(Verdict::DropVoteStale);
    }
    raise_to_max(memory, &memory.acked[ack.sender.index()].cell, gate.epoch, last)?;
    let fields = RoundState {
        vote: 0,
        op: OpNumber(round.op.load(Relaxed)),
        view: View(round.view.load(Relaxed)),
        round_tag: round.round_tag.load(Relaxed),
        voters: ReplicaSet::from_mask(round.voters.load(Relaxed) as u32),
        threshold: round.threshold.load(Relaxed) as u32,
    };
    for _ in 0..CAS_TRIES {
        let decision = rules::ack_decision(&RoundState { vote: seen, ..fields }, gate.epoch, header)?;
        let swapped = if memory.bug == PlantedBug::AckWithoutCas {
            Ok(round.ack_word.cell.fetch_or(decision.word & !seen, AcqRel))
        } else {
            cas(memory, &round.ack_word.cell, seen, decision.word)
        };
        if let Err(found) = swapped {
            if !words::ack_word_is_for(found, gate.epoch, last) {
                return Err(Verdict::DropVoteStale);
            }
            seen = found;
            continue;
        }
        return match decision.tally {
            QuorumStatus::Below => Ok(Verdict::DropVote),
            QuorumStatus::Above => Ok(Verdict::DropVoteRepeated),
            QuorumStatus::Completes => {
                *woke = claim_doorbell(memory, &memory.ring_on_quorum.cell, u64::MAX);
                // Unless user space has requested a wake-up, the packet is dropped quietly.
                Ok(if *woke { Verdict::PassQuorum } else { Verdict::DropQuorumQuiet })
            }
        };
    }
    Err(Verdict::PassContended)
}

/// Mirrors `elec_raise`: atomically sets `word` to the maximum of its value and `{epoch, op}`.
fn raise_to_max(memory: &LoomMemory, word: &AtomicU64, epoch: Epoch, op: OpNumber) -> Result<(), Verdict> {
    let mut seen = load_for_cas(word);
    for _ in 0..CAS_TRIES {
        let Some(merged) = rules::merge_max(seen, epoch, op) else { return Ok(()) };
        if memory.bug == PlantedBug::MatchIndexWithoutCas {
            word.store(merged, Release);
            return Ok(());
        }
        match cas(memory, word, seen, merged) {
            Ok(_) => return Ok(()),
            Err(found) => seen = found,
        }
    }
    Err(Verdict::PassContended)
}
