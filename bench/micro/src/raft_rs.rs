//! A member of a raft-rs group. The same `Ready` loop runs over `electrode-raft`, UDP or TCP.
//!
//! The UDP and TCP baselines get every optimisation that applies to them: the requests of one poll share a
//! proposal, the messages of one `Ready` share a system call, and `skip_bcast_commit` is on.

mod busy_poll;
mod plain;
mod storage;
mod tcp;
mod unsynced;

use std::time::Duration;

use bytes::{Buf, Bytes};
use electrode::config::EndpointConfig;
use electrode::fabric::BpfFs;
use electrode_raft::Acks;
use raft::RawNode;
use raft::eraftpb::{Entry, Message, MessageType};

use self::plain::SocketNode;
use self::storage::Log;
use self::unsynced::Unsynced;
use crate::node::{Frontend, Progress, Result, Write, member_of};

/// The environment variable through which `peers --raft-kernel-acks` reaches the nodes.
pub const KERNEL_ACKS: &str = "RAFT_NODE_KERNEL_ACKS";

/// Upper bounds on the protobuf overhead of an entry and of a message.
const ENTRY_OVERHEAD_BYTES: usize = 16;
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// How the members talk to each other. Clients always use UDP.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Network {
    /// `electrode-raft`, over the backend of the endpoint.
    Electrode,
    /// raft-rs's own messages over batched UDP sockets.
    Udp,
    /// raft-rs's own messages over TCP.
    Tcp,
}

/// Where a member keeps its log.
#[derive(Copy, Clone, Debug)]
pub enum Durability {
    /// In memory. With `electrode-raft`, the kernel acknowledges.
    Memory,
    /// In a file that is not synced. With `electrode-raft`, the kernel acknowledges.
    Process,
    /// In a synced file. With `electrode-raft`, the kernel acknowledges only if [`KERNEL_ACKS`] is set.
    Disk {
        /// Called before each sync, to emulate a disk.
        before_sync: fn(),
    },
}

enum Node {
    Electrode(Box<electrode_raft::Node<Log>>),
    Plain(Box<SocketNode>),
}

/// Calls a method that both kinds of node have.
macro_rules! call {
    ($member:ident . $($method:tt)*) => {
        match &mut $member.node {
            Node::Electrode(node) => node.$($method)*,
            Node::Plain(node) => node.$($method)*,
        }
    };
}

/// One member: raft-rs, its log and a front end.
pub struct Member<F> {
    node: Node,
    frontend: F,
    proposals: Vec<Entry>,
    /// `None` unless the log is synced.
    unsynced: Option<Unsynced>,
    /// Over UDP, each proposal's `MsgAppend` must fit in a datagram.
    proposal_bytes_max: usize,
    /// A temporary BPF file system for pinning the kernel's log, used if the caller gives no `pin_dir`.
    _bpf_fs: Option<BpfFs>,
}

impl<F: Frontend> Member<F> {
    /// Opens a member. Over TCP, this waits for all the others. In a new group, the first member campaigns at once.
    pub fn open(
        network: Network,
        endpoint: EndpointConfig,
        durability: Durability,
        dir: &std::path::Path,
        pin_dir: Option<std::path::PathBuf>,
    ) -> Result<Self> {
        let (me, log) = (endpoint.me, Log::open(dir, durability, endpoint.members.len() as u64)?);
        let snapshot = log.latest_snapshot().clone();
        let raft = raft::Config {
            election_tick: 6,
            heartbeat_tick: 1,
            pre_vote: true,
            check_quorum: true,
            skip_bcast_commit: true,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 1024,
            applied: snapshot.get_metadata().index,
            ..raft::Config::new(u64::from(me.0) + 1)
        };
        let syncs = matches!(durability, Durability::Disk { .. });
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let bpf_fs = pin_dir.is_none().then(BpfFs::new).and_then(std::io::Result::ok);
        let node = if network == Network::Electrode {
            let mut config = electrode_raft::Config::new((1..).zip(endpoint.members.clone()), dir);
            let waits_for_sync = syncs && std::env::var_os(KERNEL_ACKS).is_none();
            config.acks = if waits_for_sync { Acks::AfterSync } else { Acks::Kernel };
            config.pin_dir = pin_dir.or(bpf_fs.as_ref().map(BpfFs::path)).unwrap_or(config.pin_dir);
            config.endpoint = endpoint;
            Node::Electrode(electrode_raft::Node::new(&raft, log, &logger, config)?.into())
        } else {
            Node::Plain(
                SocketNode::open(RawNode::new(&raft, log, &logger)?, endpoint, dir, network == Network::Tcp)?
                    .into(),
            )
        };
        let datagram_bytes = match &node {
            Node::Electrode(node) => node.endpoint().payload_bytes_max(),
            Node::Plain(node) => node.endpoint().payload_bytes_max(),
        };
        let proposal_bytes_max = if network == Network::Udp { datagram_bytes } else { usize::MAX };
        let frontend = F::new(me, datagram_bytes);
        let mut member = Self {
            node,
            frontend,
            proposals: Vec::new(),
            unsynced: None,
            proposal_bytes_max,
            _bpf_fs: bpf_fs,
        };
        member.unsynced = syncs.then(|| Unsynced::new(call!(member.waker())));
        if !snapshot.is_empty() {
            member.frontend.restore(&snapshot.data)?;
        }
        if me.0 == 0 && member.raft().term == 0 {
            call!(member.campaign())?;
        }
        Ok(member)
    }

    /// The state of raft-rs.
    pub fn raft(&self) -> &raft::Raft<impl raft::Storage> {
        match &self.node {
            Node::Electrode(node) => &node.raft,
            Node::Plain(node) => &node.raft,
        }
    }

    /// Advances the clock of raft-rs.
    pub fn tick(&mut self) {
        call!(self.tick());
    }

    /// Queues an entry for the next [`Self::step`]. `data` holds a client ID, a request number and a command.
    /// An entry with client ID 0 is a no-op.
    pub fn propose(&mut self, data: Bytes) {
        self.proposals.push(Entry { data, ..Entry::default() });
    }

    /// Waits for input, proposes the new requests and handles the `Ready`.
    pub fn step(&mut self, timeout: Duration) -> Result<()> {
        let on_client = &mut |from, payload: &[u8]| {
            self.frontend.on_datagram(from, payload, |write| {
                let data =
                    [&write.client.to_le_bytes(), &write.request.to_le_bytes(), write.command].concat();
                self.proposals.push(Entry { data: data.into(), ..Entry::default() });
            });
        };
        call!(self.wait_with_clients(timeout, on_client))?;
        // The reads of one poll share a ReadIndex.
        if let Some(query) = self.frontend.take_read_query() {
            call!(self.read_index(query.to_le_bytes().into()));
        }
        if let Some((number, messages)) = self.unsynced.as_mut().map_or(Ok(None), Unsynced::next_synced)? {
            call!(self.on_persist_ready(number));
            call!(self.send(messages));
        }
        if !self.unsynced.as_ref().is_some_and(|unsynced| unsynced.holds(&self.proposals)) {
            self.submit_proposals();
        }
        let (raft, log) = (self.raft(), &self.raft().raft_log);
        let (first, last, commit) = (log.first_index(), log.last_index(), log.committed);
        self.frontend.set_progress(Progress {
            view: raft.term,
            leader: member_of(raft.leader_id),
            first,
            last,
            commit,
        });
        if call!(self.has_ready()) {
            self.handle_ready()?;
        }
        self.frontend.answer_status_requests(call!(self.endpoint()))?;
        self.frontend.send_replies(|to, reply| call!(self.send_to_client(to, reply).map_err(Into::into)))
    }

    fn submit_proposals(&mut self) {
        while !self.proposals.is_empty() {
            let mut bytes = MESSAGE_OVERHEAD_BYTES;
            let batch = self.proposals.iter().take_while(|entry| {
                bytes += ENTRY_OVERHEAD_BYTES + entry.data.len();
                bytes <= self.proposal_bytes_max
            });
            let entries = self.proposals.drain(..batch.count().max(1)).collect();
            let message = Message {
                msg_type: MessageType::MsgPropose,
                from: self.raft().id,
                entries,
                ..Message::default()
            };
            // This fails only if the member no longer leads. The clients then retry.
            let _ = call!(self.step(message));
        }
    }

    fn handle_ready(&mut self) -> Result<()> {
        let mut ready = call!(self.ready());
        call!(self.send(ready.take_messages()));
        if !ready.snapshot().is_empty() {
            self.frontend.restore(&ready.snapshot().data)?;
        }
        self.apply(ready.take_committed_entries());
        for read in ready.take_read_states() {
            self.frontend.on_read_index(u64::from_le_bytes(read.request_ctx[..].try_into()?), read.index);
        }
        if let Some(unsynced) = self.unsynced.as_mut().filter(|unsynced| unsynced.takes(&ready)) {
            unsynced.submit(call!(self.mut_store()), &mut ready)?;
            call!(self.advance_append_async(ready));
        } else {
            call!(self.mut_store()).persist(&mut ready)?;
            call!(self.send(ready.take_persisted_messages()));
            let mut light = call!(self.advance_append(ready));
            call!(self.send(light.take_messages()));
            self.apply(light.take_committed_entries());
        }
        call!(self.advance_apply());
        call!(self.mut_store()).compact(self.frontend.applied(), || self.frontend.snapshot())
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for Entry { mut data, .. } in entries {
            let [client, request] = [(); 2].map(|()| data.try_get_u64_le().unwrap_or(0));
            self.frontend.apply(Write { client, request, command: &data });
        }
    }
}
