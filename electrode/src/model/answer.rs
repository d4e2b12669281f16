//! Leader: a client's question, or a row of them, is answered from the table (L14). Follower: a write is.
//!
//! Whatever stands in the way has one verdict, `PassMessage`: the process answers. The clock is looked at before the table, so what is
//! answered was right at a moment when nobody else led.

use super::frame::Checksum;
use super::ingress::{At as Way, Next, Run};
use super::{Control, Kernel};
use crate::abi::{self, Header, Verdict};
use crate::answers::{ASK_BYTES, Caller, Question, ROW_BYTES_MAX, Row, TOLD_BY_KERNEL, TOLD_BYTES, places};
use crate::types::{ReplicaSet, View};
use crate::wire::Origin;
use crate::words::GateState;

/// What the next step reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum At {
    LoadGate,
    LoadUntil,
    LoadCaller,
    /// A place, as a whole: a program that meets one half written leaves the question to the process.
    ReadPlace {
        /// Where in a row the question is.
        at: usize,
        second: bool,
    },
    NoteUse {
        place: u32,
        next: Option<usize>,
    },
}

impl Run {
    /// A message of somebody who is no member.
    pub(super) fn ask(&self, kernel: &Kernel) -> Next {
        let (header, payload) = self.packet();
        let lengths = ASK_BYTES..=ROW_BYTES_MAX;
        let may = kernel.params.answers > 0
            && header.sender == abi::SENDER_CLIENT
            && lengths.contains(&payload.len());
        if may { Ok(Way::Ask(At::LoadGate)) } else { Err(Verdict::PassMessage) }
    }

    pub(super) fn answer(&mut self, at: At, kernel: &mut Kernel) -> Next {
        let pass = Err(Verdict::PassMessage);
        let Control { virtual_now_ns: now, answer_until_ns, .. } = kernel.control;
        let seed = kernel.params.answer_seed;
        let next = match at {
            At::LoadGate => {
                self.gate = kernel.gate();
                match self.gate.state {
                    GateState::Lead | GateState::Follow => At::LoadUntil,
                    _ => return pass,
                }
            }
            At::LoadUntil if now < answer_until_ns || kernel.plants.clock_unchecked => At::LoadCaller,
            At::LoadCaller => {
                let caller = Caller::new(seed, self.datagram().from);
                let is_known = caller.is_known(kernel.callers[caller.index(kernel.params.answers)], now);
                if !is_known || !self.datagram().checksum_is_right(&self.frame) {
                    return pass;
                }
                At::ReadPlace { at: ASK_BYTES, second: false }
            }
            At::ReadPlace { at, second } => {
                let so_far = self.told.take();
                let (_, whole) = self.packet();
                let leads = self.gate.state == GateState::Lead;
                let row = Row::of(whole).filter(|_| leads);
                let asked = row.map_or(Some((whole, None)), |row| row.question_at(at));
                let Some((message, next)) = asked else { return pass };
                let question = if leads { Question::of(message) } else { Question::of_write(message) };
                let Some(question) = question else { return pass };
                let place = places(question.hash(seed), kernel.params.answers)[usize::from(second)];
                let told = kernel.answers[place as usize].as_ref().and_then(|answer| answer.to(message));
                let (told, then) = match (told, row) {
                    (None, _) if second => return pass,
                    (None, _) => (so_far, At::ReadPlace { at, second: true }),
                    (Some(told), None) => (Some(told), At::NoteUse { place, next }),
                    (Some(told), Some(row)) => match row.answered(so_far.unwrap_or_default(), &told) {
                        None => return pass,
                        told => (told, At::NoteUse { place, next }),
                    },
                };
                self.told = told;
                then
            }
            At::NoteUse { place, next } => {
                kernel.answers_used[place as usize] = true;
                let Some(at) = next else {
                    kernel.control.answered = 1;
                    return Err(Verdict::TxAnswer);
                };
                At::ReadPlace { at, second: false }
            }
            At::LoadUntil => return pass,
        };
        Ok(Way::Ask(next))
    }

    /// The frame that carries the answer.
    pub(super) fn told(&self, kernel: &Kernel) -> Vec<u8> {
        let told = self.told.as_deref().expect("found before");
        let params = &kernel.params;
        let view = u64::from_le_bytes(*told[8..TOLD_BYTES].first_chunk().expect("eight bytes"));
        let me = Origin {
            group: params.group,
            config_hash: params.config_hash,
            sender: Some(params.me),
            incarnation: params.incarnation,
        };
        let header = me.message(View(view), ReplicaSet::EMPTY, told.len() as u16);
        let header = Header { leader_epoch: TOLD_BY_KERNEL.into(), ..header };
        let partial = params.partial_checksums && self.datagram().checksum_is_partial(&self.frame);
        let checksum = if partial { Checksum::Partial } else { Checksum::Full };
        self.datagram().reply_with(&self.frame, &header, told, checksum)
    }
}
