//! Sending and receiving raft-rs's messages, and waiting for them.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use electrode::transport::{Incoming, MESSAGE_BYTES_MAX};
use electrode::types::ReplicaId;
use electrode::{Verdict, WakePolicy};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, SnapshotStatus, Storage};
use slog::Logger;

use super::{Node, leader};
use crate::{Acks, Config, Result};

/// How long a follower stops batching after it has forwarded a request to the leader. It then wakes for every
/// entry, so that the request completes promptly.
const EAGER_AFTER_REQUEST: Duration = Duration::from_millis(200);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// `MsgAppend`s are passed to the transport only while it has fewer than this many bytes queued for their receiver.
const APPEND_QUEUE_BYTES: usize = 8 << 20;

pub(super) struct Network {
    logger: Logger,
    warned_at: Option<Instant>,
    /// How long a follower batches entries in the kernel log, or zero if it wakes for every entry.
    drain_interval: Duration,
    /// The number of datagrams in the kernel log that wakes a follower before `drain_interval` has elapsed.
    drain_slots: u64,
    /// `Stats::entries_received` before the last sleep.
    entries_seen: u64,
    forwarded_at: Option<Instant>,
    /// The members to which a snapshot is on its way.
    snapshots: Vec<(ReplicaId, u64)>,
    /// The `MsgAppend`s that wait for room in the transport. Dropping them would make raft-rs reread and
    /// resend all in-flight entries.
    appends: BTreeMap<ReplicaId, VecDeque<Message>>,
    /// The term and index of the last `MsgAppend` for each member.
    last_appends: BTreeMap<ReplicaId, (u64, u64)>,
    /// If authentication is enabled: when to next read the counter of authentication failures, and its previous value.
    key_check: Option<(Instant, u64)>,
}

impl Network {
    pub fn new(config: &Config, logger: Logger) -> Self {
        let drain_interval = if config.acks == Acks::Kernel { config.drain_interval } else { Duration::ZERO };
        let drain_slots = config.endpoint.log_slots.div_ceil(4).into();
        let (warned_at, entries_seen, forwarded_at, snapshots, appends, last_appends) = Default::default();
        let key_check = config.endpoint.keys.as_ref().map(|_| (Instant::now(), 0));
        Self {
            logger,
            warned_at,
            drain_interval,
            drain_slots,
            entries_seen,
            forwarded_at,
            snapshots,
            appends,
            last_appends,
            key_check,
        }
    }

    fn warn(&mut self, text: std::fmt::Arguments<'_>) {
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            slog::warn!(self.logger, "{}", text);
        }
    }

    /// Returns the maximum sleep and the wake policy. An idle follower wakes for the first entry.
    fn wake_policy(&mut self, entries_received: u64) -> (Duration, WakePolicy) {
        let is_batching = std::mem::replace(&mut self.entries_seen, entries_received) < entries_received
            && !self.drain_interval.is_zero()
            && self.forwarded_at.is_none_or(|at| at.elapsed() >= EAGER_AFTER_REQUEST);
        if is_batching {
            (self.drain_interval, WakePolicy::Batch(self.drain_slots))
        } else {
            (Duration::MAX, WakePolicy::Eager)
        }
    }
}

/// Methods for sending and receiving messages.
impl<T: Storage> Node<T> {
    /// Sends messages of a `Ready` or `LightReady`, without blocking. The node calls `report_snapshot` and `report_unreachable` for them.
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

    fn send_one(&mut self, message: Message) {
        match self.members.position(message.to).filter(|_| message.msg_type == MessageType::MsgAppend) {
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

    fn report(&mut self, message: &Message, outcome: std::result::Result<ReplicaId, &str>) {
        match (outcome, message.msg_type) {
            (Ok(peer), MessageType::MsgSnapshot) => self.network.snapshots.push((peer, message.to)),
            (Ok(_), MessageType::MsgAppend) => self.stats.entries_unicast += message.entries.len() as u64,
            (Ok(_), MessageType::MsgPropose | MessageType::MsgReadIndex) => {
                self.network.forwarded_at = Some(Instant::now())
            }
            (Ok(_), _) => {}
            (Err(reason), kind) => {
                self.stats.messages_dropped += 1;
                self.network.warn(format_args!("dropped a {kind:?} for member {}: {reason}", message.to));
                match kind {
                    MessageType::MsgSnapshot => self.raw.report_snapshot(message.to, SnapshotStatus::Failure),
                    _ => self.raw.report_unreachable(message.to),
                }
            }
        }
    }

    fn queue(&mut self, message: &Message) -> std::result::Result<ReplicaId, &'static str> {
        let peer = self.members.position(message.to).ok_or("it has no address; call `set_members`")?;
        let entry_bytes: usize =
            message.entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum();
        let fits = entry_bytes + message.get_snapshot().data.len() <= MESSAGE_BYTES_MAX;
        let bytes = fits.then(|| message.write_to_bytes().ok()).flatten();
        let bytes = bytes.filter(|bytes| bytes.len() <= MESSAGE_BYTES_MAX).ok_or("it exceeds 1 GiB")?;
        let is_queued = match message.msg_type {
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => {
                self.transport.send_unreliable(peer, &bytes)
            }
            _ => self.transport.send(peer, &bytes),
        };
        is_queued.then_some(peer).ok_or("its queue is full")
    }

    /// Sleeps until a message arrives, the [waker](Self::waker) is woken or `timeout` elapses, and passes the
    /// received messages to raft-rs. It may return early, and does not sleep while the node has a `Ready`.
    ///
    /// Like `step`, it must not be called between `ready` and `advance`.
    ///
    /// # Errors
    ///
    /// Returns a failure of the socket or the directory, including one in an earlier call. The node has then stopped: drop it.
    pub fn wait(&mut self, timeout: Duration) -> Result<()> {
        self.wait_with_clients(timeout, &mut |_, _| {})
    }

    /// Like [`Self::wait`], for a service whose clients share the node's port. It passes the source and payload of
    /// [their datagrams](electrode::Event::Message) to `on_client`.
    pub fn wait_with_clients(
        &mut self,
        timeout: Duration,
        on_client: &mut dyn FnMut(SocketAddr, &[u8]),
    ) -> Result<()> {
        self.run_unless_stopped(|node| {
            node.reconcile()?;
            if node.raw.has_ready() {
                node.transport.flush()?;
            } else {
                node.announce_commit()?;
                let (sleep_max, wake_policy) = node.network.wake_policy(node.stats.entries_received);
                node.transport.wait(timeout.min(sleep_max), wake_policy)?;
            }
            node.doorbell.clear();
            node.transport.poll(on_client)?;
            node.check_keys();
            node.step_incoming()
        });
        self.take_failure()
    }

    /// Queues a datagram for a client of [`Self::wait_with_clients`]. The next wait sends it.
    ///
    /// # Errors
    ///
    /// Fails if the payload does not fit in a datagram.
    pub fn send_to_client(&mut self, to: SocketAddr, payload: &[u8]) -> Result<()> {
        Ok(self.transport.send_to_client(to, payload)?)
    }

    /// Broadcasts the commit index if it has changed. This replaces the empty `MsgAppend`s that raft-rs would send.
    pub(super) fn announce_commit(&mut self) -> Result<()> {
        if self.raw.raft.should_bcast_commit() && !self.transport.is_commit_announced() {
            self.transport.announce_commit()?;
        }
        Ok(())
    }

    fn step_incoming(&mut self) -> Result<()> {
        self.append_records()?;
        while let Some(incoming) = self.transport.next_incoming() {
            match incoming {
                Incoming::Message(peer, bytes) => match Message::parse_from_carllerche_bytes(&bytes.into()) {
                    // Ignore raft-rs's errors, as if the message had been lost. It rejects proposals while
                    // there is no leader, and responses from removed members.
                    Ok(message) if message.to == self.raw.raft.id => drop(self.step_message(message)?),
                    _ => self.reject(self.endpoint().members()[peer.index()]),
                },
                Incoming::Restarted(peer) => {
                    self.network.appends.remove(&peer);
                    leader::probe_again(&mut self.raw.raft, self.members.id(peer));
                }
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

    fn check_keys(&mut self) {
        let Some((next_check, previous_total)) =
            self.network.key_check.as_mut().filter(|(next_check, _)| *next_check <= Instant::now())
        else {
            return;
        };
        *next_check = Instant::now() + KEY_CHECK_INTERVAL;
        let Ok(stats) = self.transport.endpoint().stats() else { return };
        // Count the packets with an unknown key or an invalid authentication tag.
        let drops = stats
            .kernel
            .iter()
            .chain(&stats.refused)
            .filter(|(verdict, _)| matches!(verdict, Verdict::DropKey | Verdict::DropTag));
        let total: u64 = drops.map(|(_, count)| count).sum();
        if let new @ 1.. = total.saturating_sub(std::mem::replace(previous_total, total)) {
            self.stats.messages_rejected += new;
            self.network.warn(format_args!(
                "{new} packets failed authentication: check that all members have the same keys"
            ));
        }
    }

    fn reject(&mut self, from: SocketAddr) {
        self.stats.messages_rejected += 1;
        self.network.warn(format_args!(
            "rejected a message from {from}: check that it lists the same members in the same order, with the same group and keys"
        ));
    }
}
