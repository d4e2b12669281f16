//! The model's state machine for one frame, with the steps that all packet kinds share.
//!
//! Each check has its own verdict, so their order must match the C program:
//!
//! 1. framing: [`frame::parse`](super::frame::parse) (`PassForeign`, `PassFraming`)
//! 2. header: [`wire::parse`] (`PassMalformed`)
//! 3. group and configuration hash (`PassConfig`); destination MAC address (`PassHardwareAddress`)
//! 4. a Message or Tail (quorum read response) goes to user space (`PassMessage`), which authenticates it;
//!    a client's query may hit the read cache instead (`TxAnswer`)
//! 5. the offload for this kind is enabled (`PassOffloadOff`)
//! 6. the gate word, which enables the program and is loaded before any other shared state (F0); then the tag
//!    covers the payload (E4; both `PassFrozen`)
//! 7. gate lease (F2; `PassLease`)
//! 8. view (F3; `DropViewOld`, `PassViewNew`)
//! 9. source address and incarnation (F4, L2; `DropSource`, or `DropVoteStranger` for an ack from the wrong incarnation)
//! 10. size and UDP checksum (`PassTooLarge`, `DropChecksum`)
//! 11. with keys: target, key and tag (F4; `DropTarget`, `DropKey`, `DropTag`); then the sender is not diverted (F15; `PassOffloadOff`)
//! 12. record the leader's heartbeat (U9) and commit number (F10); a Commit ends here (`DropCommit`)
//!
//! Steps 1 to 5 and 9 to 11 are in [`super::admission`]. [`super::append`] or [`super::ack`] follows. A
//! request for the last op (`AskTail`) skips step 12, reloads the gate and gets a reply (L16; `TxTail`). Without a
//! kernel log, only the leader's request does (`PassOffloadOff`).

use std::sync::Arc;

use super::frame::{Checksum, Datagram};
use super::{Action, Kernel, Outcome, ack, append, cas, read_cache};
use crate::abi::{HOP_STACK_ONLY, Header, Kind, MAC_VALID, Verdict};
use crate::auth::Key;
use crate::rules::{self, Progress};
use crate::types::{OpNumber, View};
use crate::wire;
use crate::words::{GateState, GateWord};

/// The result of one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// There is more to do.
    Continue,
    /// The run is over.
    Done(Outcome),
}

/// The next program counter, or the verdict that ends the run.
pub(super) type Next = Result<Pc, Verdict>;

/// The program counter, which names the next step. Every step except `Start` accesses shared memory once. A
/// doorbell is user space's request for a wake-up.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Pc {
    Start,
    LoadGate,
    LoadLease,
    ReadView,
    AdmitLeader,
    AdmitVoter,
    AdmitPeer,
    /// Runs only if the group has keys.
    CheckTag,
    LoadTail,
    LoadProgress,
    SwapProgress {
        expected: u64,
        tries: u32,
    },
    StoreLastLeader,
    RecheckGate,
    LoadCommit,
    SwapCommit {
        expected: u64,
        tries: u32,
    },
    LoadCommitDoorbell,
    RingCommitDoorbell {
        threshold: u64,
    },
    Append(append::Pc),
    Vote(ack::Pc),
    Lookup(read_cache::Pc),
    Finished,
}

/// One run of the ingress program on one frame.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Run {
    pub(super) frame: Arc<[u8]>,
    pub(super) pc: Pc,
    /// The gate word as this run last loaded it: in step 6, or later, for example while spinning on a busy log.
    pub(super) gate: GateWord,
    pub(super) datagram: Option<Datagram>,
    /// The key that authenticated the frame, and will tag its ack.
    pub(super) key: Option<Key>,
    /// The response from the read cache.
    pub(super) response: Option<Vec<u8>>,
    cpu: u32,
    rang_doorbell: bool,
}

impl Run {
    /// Starts a run on `frame`. `cpu` only identifies the run in traces and tests.
    pub fn new(frame: &[u8], cpu: u32) -> Self {
        Self {
            frame: frame.into(),
            pc: Pc::Start,
            gate: GateWord::ZERO,
            datagram: None,
            key: None,
            response: None,
            cpu,
            rang_doorbell: false,
        }
    }

    /// Returns the run's CPU.
    pub fn cpu(&self) -> u32 {
        self.cpu
    }

    /// Returns the input frame.
    pub fn frame(&self) -> &[u8] {
        &self.frame
    }

    /// Returns whether the next step changes shared memory, which makes this a good point for preemption.
    pub fn is_about_to_write(&self) -> bool {
        match &self.pc {
            Pc::SwapProgress { .. }
            | Pc::StoreLastLeader
            | Pc::SwapCommit { .. }
            | Pc::RingCommitDoorbell { .. } => true,
            Pc::Append(pc) => pc.writes(),
            Pc::Vote(pc) => pc.writes(),
            _ => false,
        }
    }

    /// Returns whether a leader's run has just passed the read cache's lease check (L14).
    pub fn may_answer(&self) -> bool {
        matches!(self.pc, Pc::Lookup(read_cache::Pc::LoadClient)) && self.gate.state == GateState::Lead
    }

    /// Describes the next step, for traces.
    pub fn next_step(&self) -> String {
        format!("{:?}", self.pc)
    }

    /// Executes one step, with at most one access to shared memory.
    ///
    /// # Panics
    /// If the run is over.
    pub fn step(&mut self, kernel: &mut Kernel) -> Step {
        match self.advance(kernel) {
            Ok(pc) => {
                self.pc = pc;
                Step::Continue
            }
            Err(verdict) => {
                self.pc = Pc::Finished;
                Step::Done(self.finish(kernel, verdict))
            }
        }
    }

    fn advance(&mut self, kernel: &mut Kernel) -> Next {
        match self.pc.clone() {
            Pc::Start => self.start(kernel),
            Pc::LoadGate => {
                self.gate = kernel.gate();
                rules::admit_gate(self.kind(), self.gate.state)?;
                if kernel.params.authenticated && self.header().has_header_tag() {
                    return Err(Verdict::PassFrozen);
                }
                Ok(if kernel.params.lease_required { Pc::LoadLease } else { Pc::ReadView })
            }
            Pc::LoadLease => {
                if kernel.control.virtual_now_ns > kernel.control.lease_ns {
                    return Err(Verdict::PassLease);
                }
                Ok(Pc::ReadView)
            }
            Pc::ReadView => {
                rules::admit_view(View(kernel.config.view), self.header().view())?;
                Ok(match self.kind() {
                    Kind::PrepareOk => Pc::AdmitVoter,
                    Kind::AskTail => Pc::AdmitPeer,
                    _ => Pc::AdmitLeader,
                })
            }
            Pc::AdmitLeader => self.admit_leader(kernel),
            Pc::AdmitVoter => self.admit_ack(kernel),
            Pc::AdmitPeer => self.admit_peer(kernel),
            Pc::LoadTail => {
                let first = std::mem::replace(&mut self.gate, kernel.gate());
                Err(if rules::still_open(first, self.gate) { Verdict::TxTail } else { Verdict::PassRaced })
            }
            Pc::CheckTag => {
                self.check_tag(kernel)?;
                self.dispatch(kernel)
            }
            Pc::LoadProgress => {
                Ok(self.merge_progress(*self.progress_word(kernel), kernel.params.swap_tries))
            }
            Pc::SwapProgress { expected, tries } => {
                let merged = rules::merge_max(expected, self.gate.epoch, self.progress());
                let merged = merged.expect("only a greater word is swapped in");
                Ok(match cas(self.progress_word(kernel), expected, merged) {
                    Ok(()) => Pc::StoreLastLeader,
                    Err(found) => self.merge_progress(found, tries),
                })
            }
            Pc::StoreLastLeader => {
                kernel.control.last_leader_ns = kernel.control.virtual_now_ns;
                Ok(Pc::RecheckGate)
            }
            // Planted bug: adopt a gate word that may be newer than the configuration that was checked.
            Pc::RecheckGate if kernel.plants.torn_gate => {
                self.gate = kernel.gate();
                rules::admit_gate(self.kind(), self.gate.state)?;
                Ok(Pc::LoadCommit)
            }
            // A run from an old epoch must not touch the new epoch's commit word.
            Pc::RecheckGate if kernel.gate().epoch != self.gate.epoch => self.after_commit(kernel),
            Pc::RecheckGate => Ok(Pc::LoadCommit),
            Pc::LoadCommit => self.merge_commit(kernel.control.commit, kernel.params.swap_tries, kernel),
            Pc::SwapCommit { expected, tries } => {
                let merged = rules::merge_max(expected, self.gate.epoch, self.header().commit());
                let merged = merged.expect("only a greater word is swapped in");
                match cas(&mut kernel.control.commit, expected, merged) {
                    Ok(()) => Ok(Pc::LoadCommitDoorbell),
                    Err(found) => self.merge_commit(found, tries, kernel),
                }
            }
            Pc::LoadCommitDoorbell => match kernel.control.ring_at_commit {
                threshold if armed(threshold, self.header().commit()) => {
                    Ok(Pc::RingCommitDoorbell { threshold })
                }
                _ => self.after_commit(kernel),
            },
            Pc::RingCommitDoorbell { threshold } => {
                let claimed = cas(&mut kernel.control.ring_at_commit, threshold, 0).is_ok();
                self.ring(kernel, claimed);
                self.after_commit(kernel)
            }
            Pc::Append(pc) => self.append(pc, kernel),
            Pc::Vote(pc) => self.count_ack(pc, kernel),
            Pc::Lookup(pc) => self.step_lookup(pc, kernel),
            Pc::Finished => panic!("this run is over"),
        }
    }

    /// Returns the shared word that this packet may raise: the highest op, or the highest Commit sequence
    /// number, received from the leader (U9).
    fn progress_word<'k>(&self, kernel: &'k mut Kernel) -> &'k mut u64 {
        match rules::progress(self.header()) {
            Progress::Op(_) => &mut kernel.control.heard_op,
            Progress::Count(_) => &mut kernel.control.heard_count,
        }
    }

    /// Returns this packet's last op or, for a Commit, its sequence number.
    fn progress(&self) -> OpNumber {
        match rules::progress(self.header()) {
            Progress::Op(op) => op,
            Progress::Count(seq) => OpNumber(seq),
        }
    }

    /// Raises the highest op or sequence number received from the leader (U9). Running out of retries is
    /// harmless, because each failed CAS means that another packet raised it.
    fn merge_progress(&self, found: u64, tries: u32) -> Pc {
        match rules::merge_max(found, self.gate.epoch, self.progress()) {
            Some(_) if tries > 0 => Pc::SwapProgress { expected: found, tries: tries - 1 },
            _ => Pc::RecheckGate,
        }
    }

    /// Raises the commit word (F10). Running out of retries is harmless, because the next packet repeats the
    /// commit number. Only the run that raises the word checks the doorbell.
    fn merge_commit(&mut self, found: u64, tries: u32, kernel: &Kernel) -> Next {
        match rules::merge_max(found, self.gate.epoch, self.header().commit()) {
            Some(_) if tries > 0 => Ok(Pc::SwapCommit { expected: found, tries: tries - 1 }),
            _ => self.after_commit(kernel),
        }
    }

    fn after_commit(&mut self, kernel: &Kernel) -> Next {
        if self.kind() == Kind::Commit { Err(Verdict::DropCommit) } else { self.check_position(kernel) }
    }

    /// Rings the doorbell if this run claimed it.
    pub(super) fn ring(&mut self, kernel: &mut Kernel, claimed: bool) {
        if claimed {
            self.rang_doorbell = true;
            kernel.count(Verdict::Rang);
        }
    }

    fn finish(&self, kernel: &mut Kernel, verdict: Verdict) -> Outcome {
        let (verdict, mut action) = match verdict {
            Verdict::TxAck | Verdict::TxAckRepeated | Verdict::TxTail
                if self.header().wants_socket_reply() && !kernel.ignores_socket_requests
                    || self.next_hop(kernel) & HOP_STACK_ONLY != 0 =>
            {
                (Verdict::PassOffloadOff, Action::Pass)
            }
            Verdict::TxAck | Verdict::TxAckRepeated | Verdict::TxTail if kernel.ack_fails => {
                (Verdict::DropAckFailed, Action::Drop)
            }
            Verdict::TxAck | Verdict::TxAckRepeated | Verdict::TxTail => {
                (verdict, Action::Reply(self.ack(kernel, verdict)))
            }
            Verdict::TxAnswer => (verdict, Action::Reply(self.response_frame(kernel))),
            _ if verdict.name().starts_with("pass_") => (verdict, Action::Pass),
            _ => (verdict, Action::Drop),
        };
        if let Action::Reply(reply) = &mut action
            && self.next_hop(kernel) & MAC_VALID != 0
        {
            reply[..6].copy_from_slice(&self.next_hop(kernel).to_le_bytes()[..6]);
        }
        kernel.count(verdict);
        Outcome { verdict, action, rang: self.rang_doorbell }
    }

    /// Returns the next hop to the sender, if it is a member or a client on a member's host.
    pub(super) fn next_hop(&self, kernel: &Kernel) -> u64 {
        let mut members = kernel.config.members.iter().take_while(|member| member.port() != 0);
        let sender = self.header().sender().map(|sender| sender.index());
        let member = sender.or_else(|| members.position(|member| member.ip() == self.datagram().from.ip()));
        member.and_then(|member| kernel.next_hops.get(member)).copied().unwrap_or(0)
    }

    /// Builds the ack, from this packet alone (A2).
    fn ack(&self, kernel: &Kernel, verdict: Verdict) -> Vec<u8> {
        let params = &kernel.params;
        let datagram = self.datagram();
        let bugs = &kernel.plants;
        let has_bug = bugs.shared_scratch || bugs.stale_scratch && verdict == Verdict::TxAckRepeated;
        let last = if has_bug { OpNumber(kernel.scratch) } else { self.header().last() };
        let mut ack = match verdict {
            Verdict::TxTail => wire::tail(self.header(), params.me, params.incarnation, self.gate.op),
            _ => wire::prepare_ok(self.header(), params.me, params.incarnation, last),
        };
        if let Some(key) = &self.key {
            key.seal(&mut ack, &[]);
        }
        let partial = params.partial_checksums && datagram.checksum_is_partial(&self.frame);
        datagram.reply(&self.frame, &ack, if partial { Checksum::Partial } else { Checksum::Full })
    }

    pub(super) fn datagram(&self) -> &Datagram {
        self.datagram.as_ref().expect("found in the first step")
    }

    pub(super) fn packet(&self) -> (&Header, &[u8]) {
        wire::parse(self.datagram().payload(&self.frame)).expect("checked in the first step")
    }

    pub(super) fn header(&self) -> &Header {
        self.packet().0
    }

    pub(super) fn kind(&self) -> Kind {
        self.header().kind().expect("checked in the first step")
    }
}

/// Returns whether a doorbell is armed and `op` reaches it.
pub(super) fn armed(threshold: u64, op: OpNumber) -> bool {
    threshold != 0 && op >= OpNumber(threshold)
}
