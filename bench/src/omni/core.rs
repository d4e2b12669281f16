//! One member of an OmniPaxos group: the library's node, its transport and the store. The caller provides the clock.

use std::time::Duration;

use bytes::Bytes;
use electrode::WakePolicy;
use electrode::config::Backend;
use electrode::cpu_yield::CpuYield;
use electrode::transport::{Config, Durability, Incoming, Transport};
use electrode::types::ReplicaSet;
use omnipaxos::messages::Message;
use omnipaxos::messages::sequence_paxos::{Compaction, PaxosMessage, PaxosMsg};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;

use super::fast::{FastPath, Paxos};
use super::{CODEC, Op};
use crate::harness::StoreFrontend;
use microbench::node::{Frontend, Progress, Result, Write, member_of, send_in_order};

/// Size of a message without its entries: node IDs, ballot, indexes and the list's length.
const MESSAGE_OVERHEAD_BYTES: usize = 80;
/// The log is trimmed whenever it has grown by this many entries.
const TRIM_ENTRIES: usize = 1024;
/// Number of entries that a follower applies between two checks of whether to yield the CPU. Each check reads the clock.
const YIELD_CHECK_ENTRIES: u64 = 16;
/// A follower that applies more than this many entries in one iteration is lagging. It then does not yield
/// the CPU in the next iteration, so that the kernel log does not fill up.
const LAG_THRESHOLD_ENTRIES: u64 = 2048;
/// Number of datagrams that the kernel logs before it wakes the follower's process.
const BATCH_DATAGRAMS: u64 = 64;

pub struct Core {
    paxos: Paxos,
    transport: Transport,
    frontend: StoreFrontend,
    fast_path: Option<FastPath>,
    /// Yields the CPU periodically. Set only on a follower that is not lagging.
    cpu_yield: Option<CpuYield>,
    proposals: Vec<Op>,
    incoming: Vec<Message<Op>>,
    /// Unsent messages. Non-urgent ones stay here until another message goes to the same member.
    outgoing: Vec<Message<Op>>,
    /// Length of the log at which it is trimmed next.
    trim_at: usize,
}

impl Core {
    pub fn open(mut config: Config) -> Result<Self> {
        let endpoint = &config.endpoint;
        let (me, nodes) = (endpoint.me, (1..=endpoint.members.len() as u64).collect());
        let server = ServerConfig {
            pid: u64::from(me.0) + 1,
            // Matches Electrode's `leader_timeout_ms`.
            election_tick_timeout: 3,
            resend_message_tick_timeout: 1,
            buffer_size: 1024,
            // Clients contact member 0 first.
            leader_priority: u32::from(me.0 == 0),
            ..ServerConfig::default()
        };
        let cluster = ClusterConfig { configuration_id: 1, nodes, ..ClusterConfig::default() };
        let paxos = cluster.build_for_server(server, MemoryStorage::default())?;
        let fast_path = (endpoint.backend == Backend::Ebpf).then(|| FastPath::new(endpoint.peers()));
        config.durability = Durability::Memory;
        let transport = Transport::open(config)?;
        let frontend = StoreFrontend::new(me, transport.endpoint().payload_bytes_max());
        let (cpu_yield, proposals, incoming, outgoing) = Default::default();
        Ok(Self {
            paxos,
            transport,
            frontend,
            fast_path,
            cpu_yield,
            proposals,
            incoming,
            outgoing,
            trim_at: TRIM_ENTRIES,
        })
    }

    /// Receives requests and messages. Returns the number of events.
    pub fn poll(&mut self) -> Result<usize> {
        let events = self.transport.poll(&mut |from, payload| {
            self.frontend.on_datagram(from, payload, |write| {
                let command = Bytes::copy_from_slice(write.command);
                self.proposals.push(Op { client: write.client, request: write.request, command });
            });
        })?;
        while let Some(incoming) = self.transport.next_incoming() {
            if let Incoming::Message(_, bytes) = incoming {
                self.incoming.push(bincode::serde::decode_from_slice(&bytes, CODEC)?.0);
            }
        }
        Ok(events)
    }

    /// Advances the library's clock.
    pub fn tick(&mut self) -> Result<()> {
        match &mut self.fast_path {
            Some(fast_path) => fast_path.tick(&mut self.paxos, &mut self.transport)?,
            None => self.paxos.tick(),
        }
        Ok(())
    }

    /// Proposes the requests, handles the messages and applies what is decided.
    pub fn step(&mut self) -> Result<()> {
        let applied_before = self.frontend.applied();
        self.propose();
        if let Some(fast_path) = &mut self.fast_path {
            let after_each = &mut || self.cpu_yield.iter_mut().for_each(CpuYield::after_step);
            fast_path.append_records(&mut self.paxos, &mut self.transport, after_each)?;
            fast_path.update_role(&mut self.paxos, &mut self.transport)?;
            fast_path.count_acks(&mut self.paxos, &mut self.transport);
        }
        for message in std::mem::take(&mut self.incoming) {
            if let Some(trimmed) = trim_index(&message) {
                // Entries must be applied before they are trimmed.
                self.apply();
                if self.paxos.get_decided_idx() < trimmed {
                    self.incoming.push(message);
                    continue;
                }
            }
            match &mut self.fast_path {
                Some(fast_path) => fast_path.step(message, &mut self.paxos, &mut self.transport)?,
                None => self.paxos.handle_incoming(message),
            }
        }
        self.apply();
        self.trim();
        self.take_outgoing();
        let is_behind = self.frontend.applied() - applied_before > LAG_THRESHOLD_ENTRIES;
        self.cpu_yield = (self.transport.following().is_some() && !is_behind).then(CpuYield::default);
        Ok(())
    }

    /// Appends the pending proposals. Without the fast path, it takes the library's outgoing messages
    /// whenever one more entry would overflow a datagram.
    fn propose(&mut self) {
        // OmniPaxos has no ReadIndex, so reads wait for the next entry.
        if let Some(query) = self.frontend.take_read_query() {
            self.frontend.on_read_index(query, self.paxos.get_accepted_idx() as u64 + 1);
            if self.proposals.is_empty() {
                self.proposals.push(Op::no_op());
            }
        }
        let (capacity, mut bytes) =
            (self.transport.endpoint().payload_bytes_max() - MESSAGE_OVERHEAD_BYTES, 0);
        for op in std::mem::take(&mut self.proposals) {
            let size = op.command.len() + Op::OVERHEAD_BYTES;
            if self.fast_path.is_none() && bytes + size > capacity {
                self.take_outgoing();
                bytes = 0;
            }
            bytes += size;
            self.paxos
                .append(op)
                .unwrap_or_else(|error| panic!("the group is never reconfigured: {error:?}"));
        }
    }

    fn take_outgoing(&mut self) {
        let mut new = Vec::new();
        self.paxos.take_outgoing_messages(&mut new);
        if self.fast_path.is_some() {
            FastPath::intercept(&mut new, &self.paxos, &mut self.transport);
        }
        self.outgoing.extend(new);
    }

    /// Trims the log in small steps, because all nodes stall at the same time while they free the entries.
    fn trim(&mut self) {
        let length = self.paxos.get_accepted_idx();
        if length >= self.trim_at && self.frontend.is_leader() {
            self.trim_at = length + TRIM_ENTRIES;
            // This fails while a member lacks decided entries. A later trim then removes these entries too.
            let _ = self.paxos.trim(None);
        }
    }

    fn apply(&mut self) {
        let Self { paxos, frontend, .. } = self;
        frontend.set_progress(Progress {
            view: paxos.get_promise().n.into(),
            leader: paxos.get_current_leader().and_then(|(id, accepts)| member_of(id).filter(|_| accepts)),
            first: paxos.get_compacted_idx() as u64 + 1,
            last: paxos.get_accepted_idx() as u64,
            commit: paxos.get_decided_idx() as u64,
        });
        for entry in paxos.read_decided_suffix(frontend.applied() as usize).unwrap_or_default() {
            if frontend.applied().is_multiple_of(YIELD_CHECK_ENTRIES) {
                self.cpu_yield.iter_mut().for_each(CpuYield::after_step);
            }
            let LogEntry::Decided(op) = entry else {
                unreachable!("expected a decided entry, got {entry:?}")
            };
            frontend.apply(Write { client: op.client, request: op.request, command: &op.command });
        }
    }

    /// Sends replies and urgent messages, or all messages if `all` is set. Returns whether any remain unsent.
    pub fn send(&mut self, all: bool) -> Result<bool> {
        let receiver =
            |message: &Message<Op>| member_of(message.get_receiver()).expect("node IDs map to replica IDs");
        let urgent: ReplicaSet =
            self.outgoing.iter().filter(|message| all || !can_wait(message)).map(receiver).collect();
        let mut bytes = Vec::new();
        for message in self.outgoing.extract_if(.., |message| urgent.contains(receiver(message))) {
            bytes.clear();
            bincode::serde::encode_into_std_write(&message, &mut bytes, CODEC)?;
            send_in_order(&mut self.transport, receiver(&message), &bytes);
        }
        if all && !self.transport.is_commit_announced() {
            self.transport.announce_commit()?;
        }
        self.frontend.answer_status_requests(self.transport.endpoint())?;
        self.frontend.send_replies(|to, reply| Ok(self.transport.send_to_client(to, reply)?))?;
        self.transport.flush()?;
        Ok(!self.outgoing.is_empty() || !self.transport.is_commit_announced())
    }

    pub fn wait(&mut self, timeout: Duration) -> Result<()> {
        Ok(self.transport.wait(timeout, WakePolicy::Batch(BATCH_DATAGRAMS))?)
    }
}

/// Returns whether the message is off the critical path of requests.
fn can_wait(message: &Message<Op>) -> bool {
    let Message::SequencePaxos(message) = message else { return false };
    matches!(message.msg, PaxosMsg::Decide(_) | PaxosMsg::Compaction(_))
}

/// Returns the index in a `Trim` message.
fn trim_index(message: &Message<Op>) -> Option<usize> {
    match message {
        Message::SequencePaxos(PaxosMessage { msg: PaxosMsg::Compaction(Compaction::Trim(to)), .. }) => {
            Some(*to)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
