//! Sending and receiving raft-rs's messages.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Instant;

use electrode::transport::{Incoming, MESSAGE_BYTES_MAX};
use electrode::types::ReplicaId;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, SnapshotStatus, Storage};

use super::{Node, leader};
use crate::Result;
use crate::codec::{self, Codec};

/// `MsgAppend`s are passed to the transport only while it has fewer than this many bytes queued for their receiver.
const APPEND_QUEUE_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Network {
    /// The members to which a snapshot is on its way.
    snapshots: Vec<(ReplicaId, u64)>,
    /// The `MsgAppend`s that wait for room in the transport. Dropping them would make raft-rs reread and
    /// resend all in-flight entries.
    appends: BTreeMap<ReplicaId, VecDeque<Message>>,
    /// The term and index of the last `MsgAppend` for each member.
    last_appends: BTreeMap<ReplicaId, (u64, u64)>,
}

/// Methods for sending and receiving messages.
impl<T: Storage> Node<T> {
    /// Sends messages of a `Ready` or `LightReady`, without waiting for the network. The node calls `report_snapshot` and `report_unreachable` for them.
    ///
    /// You may instead send any message, such as a large snapshot, over a transport of your own, and pass it to the receiver's [`Self::step`].
    pub fn send(&mut self, messages: impl IntoIterator<Item = Message>) {
        let mut messages = messages.into_iter().peekable();
        if messages.peek().is_some() {
            self.run_unless_stopped(|node| {
                messages.for_each(|message| node.send_one(message));
                Ok(node.transport.flush()?)
            });
        }
    }

    fn send_one(&mut self, mut message: Message) {
        if message.get_msg_type() == MessageType::MsgTimeoutNow && message.term == self.raw.raft.term {
            // The receiver may need a membership change whose commit no broadcast has announced.
            message.commit = self.raw.raft.raft_log.committed;
        }
        match self.members.position(message.to).filter(|_| message.get_msg_type() == MessageType::MsgAppend) {
            Some(peer) if self.is_repeated_probe(peer, &message) => {}
            Some(peer) => {
                let appends = self.network.appends.entry(peer).or_default();
                // Bound the queue here, because raft-rs's in-flight window does not limit probes and commit
                // updates. Dropping them is safe, since raft-rs resends them.
                if appends.len() / 2 >= self.raw.raft.max_inflight {
                    return self.report(&message, Err("its queue is full"));
                }
                if appends.is_empty() || !message.entries.is_empty() {
                    appends.push_back(message);
                }
                self.send_appends(peer);
            }
            None => self.send_now(&message),
        }
    }

    /// Returns whether `message` duplicates a probe that is still queued. raft-rs repeats a probe at every
    /// heartbeat response, even if the first copy is large and still in transit.
    fn is_repeated_probe(&mut self, peer: ReplicaId, message: &Message) -> bool {
        let position = (message.term, message.index);
        !message.entries.is_empty()
            && self.network.last_appends.insert(peer, position) == Some(position)
            && self.transport.queued_bytes(peer) > 0
            && self
                .raw
                .raft
                .prs()
                .get(message.to)
                .is_some_and(|progress| progress.state == ProgressState::Probe)
    }

    fn send_appends(&mut self, peer: ReplicaId) {
        while self.transport.queued_bytes(peer) < APPEND_QUEUE_BYTES
            && let Some(message) = self.network.appends.get_mut(&peer).and_then(VecDeque::pop_front)
        {
            if message.term == self.raw.raft.term {
                self.send_now(&message);
            }
        }
    }

    fn send_now(&mut self, message: &Message) {
        let outcome = self.queue(message);
        self.report(message, outcome);
    }

    fn report(&mut self, message: &Message, outcome: std::result::Result<ReplicaId, &'static str>) {
        match (outcome, message.get_msg_type()) {
            (Ok(peer), MessageType::MsgSnapshot) => self.network.snapshots.push((peer, message.to)),
            (Ok(_), MessageType::MsgAppend) => self.stats.entries_unicast += message.entries.len() as u64,
            (Ok(_), MessageType::MsgPropose | MessageType::MsgReadIndex) => {
                self.batching.forwarded_at = Some(Instant::now())
            }
            (Ok(_), _) => {}
            (Err(reason), kind) => {
                self.stats.messages_dropped += 1;
                self.warnings
                    .warn(reason, format_args!("dropped a {kind:?} for member {}: {reason}", message.to));
                match kind {
                    MessageType::MsgSnapshot => self.raw.report_snapshot(message.to, SnapshotStatus::Failure),
                    _ => self.raw.report_unreachable(message.to),
                }
            }
        }
    }

    fn queue(&mut self, message: &Message) -> std::result::Result<ReplicaId, &'static str> {
        let peer = self.members.position(message.to).ok_or("it has no address; call `set_members`")?;
        if !self.transport.is_reachable(peer) {
            return Err(if self.removed.contains(&message.to) {
                "it was removed"
            } else {
                "it is unreachable"
            });
        }
        let entry_bytes: usize =
            message.entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum();
        let fits = entry_bytes + message.get_snapshot().data.len() <= MESSAGE_BYTES_MAX;
        let bytes = fits.then(|| message.to_bytes()).flatten();
        let bytes = bytes.filter(|bytes| bytes.len() <= MESSAGE_BYTES_MAX).ok_or("it exceeds 1 GiB")?;
        let is_queued = match message.get_msg_type() {
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => {
                self.transport.send_unreliable(peer, &bytes)
            }
            _ => self.transport.send(peer, &bytes),
        };
        is_queued.then_some(peer).ok_or("its queue is full")
    }

    /// Queues a datagram for a client of [`Self::wait_with_clients`]. The next wait sends it.
    ///
    /// # Errors
    ///
    /// Fails if the payload does not fit in a datagram.
    pub fn send_to_client(&mut self, to: SocketAddr, payload: &[u8]) -> Result<()> {
        Ok(self.transport.send_to_client(to, payload)?)
    }

    /// Reports that the transport has discarded the messages to a member.
    pub(super) fn on_messages_lost(&mut self, peer: ReplicaId, id: u64) {
        self.network.appends.remove(&peer);
        if self.network.snapshots.extract_if(.., |(receiver, _)| *receiver == peer).count() > 0 {
            self.warnings.warn(
                "snapshot",
                format_args!(
                    "the snapshot for member {id} has failed: it is unreachable, removed or restarted"
                ),
            );
        }
        self.raw.report_snapshot(id, SnapshotStatus::Failure);
        self.raw.report_unreachable(id);
    }

    pub(super) fn step_incoming(&mut self) -> Result<()> {
        self.append_records()?;
        while let Some(incoming) = self.transport.next_incoming() {
            match incoming {
                Incoming::Message(peer, bytes) => match codec::decode_message(bytes.into()) {
                    // Ignore raft-rs's errors, as if the message had been lost. It rejects proposals while
                    // there is no leader, and responses from removed members.
                    Some(message) if message.to == self.raw.raft.id => drop(self.step_message(message)?),
                    _ => self.reject(self.endpoint().members()[peer.index()]),
                },
                Incoming::Restarted(peer) => {
                    self.on_messages_lost(peer, self.members.id(peer));
                    leader::probe_again(&mut self.raw.raft, self.members.id(peer));
                }
                Incoming::Unreachable(peer) => self.on_messages_lost(peer, self.members.id(peer)),
                Incoming::Unlisted(member) => self.on_unlisted(member),
                Incoming::Rejected(from) => self.reject(from),
                _ => {}
            }
        }
        self.network.appends.retain(|_, appends| !appends.is_empty());
        for peer in self.network.appends.keys().copied().collect::<Vec<_>>() {
            self.send_appends(peer);
        }
        for (_, id) in
            self.network.snapshots.extract_if(.., |(peer, _)| self.transport.queued_bytes(*peer) == 0)
        {
            self.raw.report_snapshot(id, SnapshotStatus::Finish);
        }
        self.reconcile()
    }
}
