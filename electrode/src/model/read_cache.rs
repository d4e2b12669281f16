//! The model of the kernel read cache, which serves reads at the leader and redirects writes at a follower (L14).
//!
//! Every miss ends in `PassMessage`, and user space responds instead. The lease is checked before the cache
//! is read, so a response was current at a time when no other leader existed.

use super::frame::Checksum;
use super::ingress::{self, Next, Run};
use super::{Control, Kernel};
use crate::abi::{self, Header, Verdict};
use crate::read_cache::{
    BATCH_BYTES_MAX, ClientHash, FROM_KERNEL, QUERY_HEADER_BYTES, Query, RESPONSE_HEADER_BYTES, ReadBatch,
    SAMPLE_WANTED, fingerprint, slots,
};
use crate::types::{ReplicaSet, View};
use crate::wire::Origin;
use crate::words::GateState;

/// The program counter of a cache lookup. In the model's state, the `answer*` fields belong to the cache,
/// `callers` is its client allowlist, and `plants` holds the planted bugs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Pc {
    LoadGate,
    LoadDeadline,
    LoadClient,
    /// Reads a slot atomically. The real program treats a torn read as a miss.
    ReadSlot {
        /// The query's offset in a read batch.
        offset: usize,
        is_second_slot: bool,
    },
    MarkUsed {
        slot: u32,
        next: Option<usize>,
    },
}

impl Run {
    /// Starts a lookup if the message could be a client's query.
    pub(super) fn start_lookup(&self, kernel: &Kernel) -> Next {
        let (header, payload) = self.packet();
        let lengths = QUERY_HEADER_BYTES..=BATCH_BYTES_MAX;
        let is_query = kernel.params.answers > 0
            && header.sender == abi::SENDER_CLIENT
            && lengths.contains(&payload.len());
        if is_query { Ok(ingress::Pc::Lookup(Pc::LoadGate)) } else { Err(Verdict::PassMessage) }
    }

    pub(super) fn step_lookup(&mut self, pc: Pc, kernel: &mut Kernel) -> Next {
        let pass = Err(Verdict::PassMessage);
        let Control { virtual_now_ns: now, answer_until_ns: cache_until_ns, .. } = kernel.control;
        let seed = kernel.params.answer_seed;
        let next = match pc {
            Pc::LoadGate => {
                self.gate = kernel.gate();
                match self.gate.state {
                    GateState::Lead | GateState::Follow => Pc::LoadDeadline,
                    _ => return pass,
                }
            }
            Pc::LoadDeadline if now < cache_until_ns || kernel.plants.clock_unchecked => Pc::LoadClient,
            Pc::LoadClient => {
                let client = ClientHash::new(seed, self.datagram().from);
                let is_known = client.is_known(kernel.callers[client.index(kernel.params.answers)], now);
                let needs_stack = self.next_hop(kernel) & abi::HOP_STACK_ONLY != 0;
                if !is_known || needs_stack || !self.datagram().checksum_is_right(&self.frame) {
                    return pass;
                }
                Pc::ReadSlot { offset: QUERY_HEADER_BYTES, is_second_slot: false }
            }
            Pc::ReadSlot { offset, is_second_slot } => {
                let responses = self.response.take();
                let (_, payload) = self.packet();
                let is_leader = self.gate.state == GateState::Lead;
                let batch = ReadBatch::of(payload).filter(|_| is_leader);
                let current = batch.map_or(Some((payload, None)), |batch| batch.query_at(offset));
                let Some((message, next)) = current else { return pass };
                let query = if is_leader { Query::of(message) } else { Query::of_write(message) };
                let Some(query) = query else { return pass };
                let slot = slots(query.hash(seed), kernel.params.answers)[usize::from(is_second_slot)];
                let response =
                    kernel.answers[slot as usize].as_ref().and_then(|entry| entry.respond_to(message));
                let (response, pc) = match (response, batch) {
                    (None, _) if is_second_slot => return pass,
                    (None, _) => (responses, Pc::ReadSlot { offset, is_second_slot: true }),
                    (Some(response), None) => (Some(response), Pc::MarkUsed { slot, next }),
                    (Some(response), Some(batch)) => {
                        match batch.append_response(responses.unwrap_or_default(), &response) {
                            None => return pass,
                            response => (response, Pc::MarkUsed { slot, next }),
                        }
                    }
                };
                self.response = response;
                pc
            }
            Pc::MarkUsed { slot, next } => {
                kernel.answers_used[slot as usize] = true;
                let Some(offset) = next else {
                    kernel.control.answered = 1;
                    let (client, (_, request)) = (ClientHash::new(seed, self.datagram().from), self.packet());
                    let sample = &mut kernel.samples[client.index(kernel.params.answers)];
                    if *sample == SAMPLE_WANTED {
                        let first = ReadBatch::of(request).map_or(0, |_| QUERY_HEADER_BYTES);
                        *sample = fingerprint(&request[first..]);
                    }
                    return Err(Verdict::TxAnswer);
                };
                Pc::ReadSlot { offset, is_second_slot: false }
            }
            Pc::LoadDeadline => return pass,
        };
        Ok(ingress::Pc::Lookup(next))
    }

    /// Builds the response frame.
    pub(super) fn response_frame(&self, kernel: &Kernel) -> Vec<u8> {
        let response = self.response.as_deref().expect("the lookup had a hit");
        let params = &kernel.params;
        let view =
            u64::from_le_bytes(*response[8..RESPONSE_HEADER_BYTES].first_chunk().expect("eight bytes"));
        let me = Origin {
            group: params.group,
            config_hash: params.config_hash,
            sender: Some(params.me),
            incarnation: params.incarnation,
        };
        let header = me.message(View(view), ReplicaSet::EMPTY, response.len() as u16);
        let header = Header { leader_epoch: FROM_KERNEL.into(), ..header };
        let partial = params.partial_checksums && self.datagram().checksum_is_partial(&self.frame);
        let checksum = if partial { Checksum::Partial } else { Checksum::Full };
        self.datagram().reply_with(&self.frame, &header, response, checksum)
    }
}
