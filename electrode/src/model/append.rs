//! The model of a follower's append to the kernel log (F5 to F8).
//!
//! For a new batch, the program locks the log with the busy bit, fills the slot, publishes it by CAS and only
//! then acknowledges (F7). For a duplicate, it only rechecks the gate, the shared word that enables the
//! program (F8).
//! `kernel.plants` holds the planted bugs that a test has enabled.

use super::ingress::{self, Next, Run};
use super::{Kernel, Slot, cas};
use crate::abi::Verdict;
use crate::rules::{self, Append, SlotTag};
use crate::types::{Epoch, OpNumber};
use crate::words::{self, GateState, GateWord};

/// The program counter of an append: the next step to run. A doorbell is user space's request for a wake-up.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Pc {
    Spin {
        tries: u32,
    },
    LoadDurable,
    LoadDoorbellForResend,
    ReloadGate,
    LoadReleased,
    ReadSlot {
        released: OpNumber,
    },
    TakeBusy,
    /// Runs only with the planted bugs [`super::PlantedBugs::shared_scratch`] and `stale_scratch`.
    StoreScratch,
    FillPayload,
    FillHeader,
    Publish,
    ClearBusy,
    LoadDoorbell,
    RingDoorbell {
        threshold: u64,
        verdict: Verdict,
    },
}

impl Pc {
    /// Returns whether the step changes shared memory.
    pub(super) fn writes(&self) -> bool {
        use Pc::{ClearBusy, FillHeader, FillPayload, Publish, RingDoorbell, StoreScratch, TakeBusy};
        matches!(
            self,
            TakeBusy | StoreScratch | FillPayload | FillHeader | Publish | ClearBusy | RingDoorbell { .. }
        )
    }

    fn next(self) -> Next {
        Ok(ingress::Pc::Append(self))
    }
}

impl Run {
    /// Compares the batch with the tail (F5). Waits first if the log is busy, because another CPU may be
    /// appending the preceding batch.
    pub(super) fn check_position(&mut self, kernel: &Kernel) -> Next {
        self.check_position_or_spin(kernel.params.busy_tries, kernel)
    }

    fn check_position_or_spin(&mut self, tries: u32, kernel: &Kernel) -> Next {
        if self.gate.busy && tries > 0 {
            return Pc::Spin { tries: tries - 1 }.next();
        }
        let (header, payload) = self.packet();
        let position = rules::position(self.gate.op, header.first(), header.last());
        if let Some(refusal) = position.refusal() {
            return Err(refusal);
        }
        if position == Append::Duplicate {
            let check_durable = kernel.params.log_only && !kernel.plants.durable_ignored;
            return if check_durable { Pc::LoadDurable } else { Pc::ReloadGate }.next();
        }
        if payload.len() > kernel.params.slot_payload_bytes as usize {
            return Err(Verdict::PassTooLarge);
        }
        Pc::LoadReleased.next()
    }

    pub(super) fn append(&mut self, pc: Pc, kernel: &mut Kernel) -> Next {
        match pc {
            // Stop if the gate was frozen or reopened, because the batch was validated against this epoch's configuration.
            Pc::Spin { tries } => {
                let current = kernel.gate();
                if !rules::still_open(self.gate, current) {
                    return Err(Verdict::PassRaced);
                }
                self.gate = current;
                self.check_position_or_spin(tries, kernel)
            }
            Pc::LoadDurable => {
                let durable = words::op_in_epoch(kernel.control.durable, self.gate.epoch);
                match rules::duplicate(self.header().last(), Some(durable)) {
                    Append::Duplicate => Pc::ReloadGate.next(),
                    _ => Pc::LoadDoorbellForResend.next(),
                }
            }
            // F8: the leader has resent an op that is not yet durable. Wake user space regardless of the doorbell's threshold.
            Pc::LoadDoorbellForResend => match kernel.control.ring_at_op {
                0 => Err(Verdict::DropNotDurable),
                threshold => Pc::RingDoorbell { threshold, verdict: Verdict::DropNotDurable }.next(),
            },
            Pc::ReloadGate => {
                let open = rules::still_open(self.gate, kernel.gate()) || kernel.plants.duplicate_unchecked;
                Err(if open { Verdict::TxAckRepeated } else { Verdict::PassRaced })
            }
            Pc::LoadReleased => Pc::ReadSlot { released: OpNumber(kernel.control.released) }.next(),
            Pc::ReadSlot { released } => {
                let slot = kernel.slot(self.header().first());
                let tag = SlotTag { epoch: Epoch(slot.epoch as u16), last: OpNumber(slot.last) };
                let room = rules::check_slot(self.gate.epoch, tag, released);
                match room.refusal() {
                    Some(refusal) if !kernel.plants.reuse_unreleased => Err(refusal),
                    _ if self.gate.busy => Err(Verdict::PassBusy),
                    _ => Pc::TakeBusy.next(),
                }
            }
            // F7: the busy bit excludes other appenders.
            Pc::TakeBusy => {
                let has_bug = kernel.plants.publish_before_fill;
                let taken = if has_bug { self.published_word() } else { self.busy_word() };
                match kernel.swap_gate(self.gate, taken) {
                    false => Err(Verdict::PassBusy),
                    true if kernel.plants.shared_scratch || kernel.plants.stale_scratch => {
                        Pc::StoreScratch.next()
                    }
                    true => Pc::FillPayload.next(),
                }
            }
            Pc::StoreScratch => {
                kernel.scratch = self.header().last.get();
                Pc::FillPayload.next()
            }
            Pc::FillPayload => {
                self.slot(kernel).payload = self.packet().1.to_vec();
                Pc::FillHeader.next()
            }
            Pc::FillHeader => {
                let header = self.header();
                let slot = self.slot(kernel);
                *slot = Slot {
                    epoch: self.gate.epoch.0.into(),
                    view: header.view.get(),
                    first: header.first.get(),
                    last: header.last.get(),
                    round_tag: header.round_tag.get(),
                    leader_epoch: header.leader_epoch.get(),
                    payload: std::mem::take(&mut slot.payload),
                };
                if kernel.plants.publish_before_fill { Pc::LoadDoorbell.next() } else { Pc::Publish.next() }
            }
            Pc::Publish => {
                let published = kernel.swap_gate(self.busy_word(), self.published_word());
                if published { Pc::LoadDoorbell.next() } else { Pc::ClearBusy.next() }
            }
            // An atomic AND, because user space may have changed the other bits.
            Pc::ClearBusy => {
                kernel.control.gate &= !(1 << crate::abi::BUSY_SHIFT);
                Err(Verdict::PassRaced)
            }
            Pc::LoadDoorbell => {
                let ack_later = self.header().flags & crate::abi::FLAG_ACK_LATER != 0;
                let ack_later = ack_later || kernel.params.log_only;
                let verdict = if ack_later { Verdict::DropLogged } else { Verdict::TxAck };
                match kernel.control.ring_at_op {
                    threshold if ingress::armed(threshold, self.header().last()) => {
                        Pc::RingDoorbell { threshold, verdict }.next()
                    }
                    _ => Err(verdict),
                }
            }
            Pc::RingDoorbell { threshold, verdict } => {
                let taken = cas(&mut kernel.control.ring_at_op, threshold, 0).is_ok();
                self.ring(kernel, taken);
                Err(verdict)
            }
        }
    }

    fn busy_word(&self) -> GateWord {
        GateWord { busy: true, ..self.gate }
    }

    fn published_word(&self) -> GateWord {
        GateWord { state: GateState::Follow, busy: false, op: self.header().last(), ..self.gate }
    }

    fn slot<'k>(&self, kernel: &'k mut Kernel) -> &'k mut Slot {
        let index = kernel.slot_index(self.header().first());
        &mut kernel.slots[index]
    }
}
