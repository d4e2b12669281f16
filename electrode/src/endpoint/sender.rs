//! The sender: queues Prepares, Commits, application messages and acks, and flushes them in one batch.

// In the order of the documentation; see the parent module.
mod leading;

mod messages;
mod refusals;

mod gso;
mod templates;
mod tx_thread;

use std::mem::offset_of;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ops::Range;

use zerocopy::IntoBytes;

use self::gso::{Datagram, GsoBatch, max_payload_len};
use self::refusals::Refusals;
use self::templates::Templates;
use super::fragments::MARKER;
use super::{Endpoint, Round};
use crate::abi::{FLAG_ACK_LATER, Header};
use crate::config::EndpointConfig;
use crate::error::{Error, Result};
use crate::net::has_fq;
use crate::net::socket::BatchSocket;
use crate::stats::Stats;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::wire::{Batch, Origin};

/// A burst stops growing at this many Prepares, which limits how many ops one lost ack delays.
const BURST_MAX: usize = 16;

/// The versions of one broadcast in the socket's send buffer. A version without targets has an empty range.
#[derive(Default)]
pub(super) struct Staged {
    /// The version that the egress program copies to the peers in `copied`.
    template: Range<usize>,
    copied: ReplicaSet,
    /// The version that asks the peers in `from_socket` to reply from their sockets (F13).
    socket_request: Range<usize>,
    from_socket: ReplicaSet,
    /// The version for the other peers.
    unicast: Range<usize>,
}

/// Consecutive Prepares in one flush that share an ack.
struct Burst {
    /// The location of the burst's last Prepare in the send buffer.
    staged: Staged,
    last: OpNumber,
    targets: ReplicaSet,
    count: usize,
}

pub(super) struct Sender {
    origin: Origin,
    templates: Templates,
    refusals: Refusals,
    burst: Option<Burst>,
    gso: GsoBatch,
    /// U9: the number of Commits and messages sent in this incarnation.
    sequence: u64,
    /// Whether pacing is on. Messages to members are then not coalesced, because each gets its own departure
    /// time (`bpf/src/pace.h`).
    is_paced: bool,
    /// Whether a Prepare was broadcast after the last Commit.
    has_prepared: bool,
    /// Whether this flush has a large GSO batch. The Prepares behind it take the same path at the followers.
    has_large_batch: bool,
}

impl Sender {
    pub(crate) fn new(config: &EndpointConfig) -> Self {
        let EndpointConfig { group, me, incarnation, .. } = *config;
        Self {
            origin: Origin { group, config_hash: config.wire_hash(), sender: Some(me), incarnation },
            templates: Templates::default(),
            refusals: Refusals::default(),
            burst: None,
            gso: GsoBatch::default(),
            sequence: 0,
            is_paced: false,
            has_prepared: false,
            has_large_batch: false,
        }
    }

    /// Returns how many more Prepares fill the current burst, or the next one if it is full.
    fn room_in_burst(&self) -> usize {
        BURST_MAX
            - self.burst.as_ref().map(|burst| burst.count).filter(|count| *count < BURST_MAX).unwrap_or(0)
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns whether broadcasts have fallen back to unicast.
    pub(crate) fn loses_templates(&self) -> bool {
        self.templates.are_lost()
    }

    pub(crate) fn retry_templates(&mut self) {
        self.templates.try_again();
    }

    /// Sends the next broadcast by unicast, to detect changes in the host's firewall rules.
    pub(crate) fn probe_filters(&mut self) {
        self.refusals.schedule_probe();
    }
}

pub(super) fn queue_ack(socket: &mut BatchSocket, stats: &mut Stats, ack: &Header, to: SocketAddr) {
    let staged = socket.stage(&[ack.as_bytes()]);
    socket.queue(&staged, to);
    stats.sent.acks += 1;
}

impl Endpoint {
    /// Queues the first transmission of a round, in a GSO batch if it is eligible.
    #[inline]
    pub(super) fn queue_round(&mut self, round: &Round, payload: &[u8]) {
        if !self.add_to_gso_batch(round, payload) {
            self.with_prepare(round, payload, |endpoint, prepare| {
                endpoint.queue_prepares(round, &[prepare], 1)
            });
        }
    }

    fn queue_retransmission(&mut self, round: &Round, targets: ReplicaSet, payload: &[u8]) {
        let targets = targets.intersection(self.monitor.peers(&self.config));
        self.queue_gso_batch();
        self.observe_acks();
        let wants_socket_ack = |peer: &ReplicaId| {
            let acked = self.leader.acked(&*self.fast_path, *peer);
            self.monitor.prepares.on_resend(*peer, self.gate.epoch(), acked, round.last)
        };
        let socket_acks = targets.iter().filter(wants_socket_ack).collect();
        let staged = self.with_prepare(round, payload, |endpoint, prepare| {
            endpoint.queue_requests(&[prepare], targets, socket_acks)
        });
        self.join_burst(&Round { targets, ..*round }, 1, staged);
    }

    fn queue_commit(&mut self, commit: OpNumber, targets: ReplicaSet) {
        let header = self.sender.origin.commit(self.gate.view(), self.gate.epoch(), commit, targets);
        let commit = [(self.with_sequence(header), &[][..])];
        self.queue_gso_batch();
        // F13: only Prepares show whether copies arrive, so an idle leader sends its heartbeats from the socket.
        if std::mem::take(&mut self.sender.has_prepared) {
            self.queue_broadcast(&commit, targets);
        } else {
            self.queue_unicast(&commit, targets.intersection(self.monitor.peers(&self.config)), false);
        }
    }

    /// Queues `prepares`, which together cover `round`, as one packet per target. They count as `weight` Prepares
    /// in their burst. Returns whether it used a broadcast template.
    fn queue_prepares(&mut self, round: &Round, prepares: &[Datagram<'_>], weight: usize) -> bool {
        self.sender.has_prepared = true;
        let staged = match self.monitor.prepares.is_empty() {
            true => self.queue_broadcast(prepares, round.targets),
            false => self.queue_monitored(round, prepares),
        };
        let uses_template = !staged.copied.is_empty();
        self.join_burst(round, weight, staged);
        uses_template
    }

    /// Queues Prepares while the monitor checks whether the copies and kernel acks of some followers arrive (F13).
    #[cold]
    fn queue_monitored(&mut self, round: &Round, prepares: &[Datagram<'_>]) -> Staged {
        self.queue_gso_batch();
        self.observe_acks();
        let targets = round.targets.intersection(self.monitor.peers(&self.config));
        let from_socket = self.monitor.prepares.socket_acks().intersection(targets);
        let staged = self.queue_broadcast(prepares, targets.difference(from_socket));
        self.monitor.prepares.on_broadcast(round.last, targets, staged.copied);
        Staged { from_socket, socket_request: self.queue_unicast(prepares, from_socket, true), ..staged }
    }

    /// Queues unicasts of a Prepare or AskTail, and asks the targets in `from_socket` to reply from their sockets.
    pub(super) fn queue_requests(
        &mut self,
        datagrams: &[Datagram<'_>],
        targets: ReplicaSet,
        from_socket: ReplicaSet,
    ) -> Staged {
        let unicast = self.queue_unicast(datagrams, targets.difference(from_socket), false);
        let socket_request = self.queue_unicast(datagrams, from_socket, true);
        Staged { unicast, socket_request, from_socket, ..Staged::default() }
    }

    /// Adds `count` Prepares to the burst; `staged` locates the last of them. The burst's previous Prepare
    /// then needs no ack of its own, provided that all its targets also receive the new Prepares.
    fn join_burst(&mut self, round: &Round, mut count: usize, staged: Staged) {
        if let Some(previous) = self.sender.burst.take()
            && !round.independent
            && previous.count < BURST_MAX
            && previous.last.next() == round.first
            && previous.targets.difference(round.targets).is_empty()
            && previous.staged.from_socket == staged.from_socket
        {
            let Staged { template, socket_request, unicast, .. } = &previous.staged;
            for staged in [template, socket_request, unicast].into_iter().filter(|staged| !staged.is_empty())
            {
                self.socket.staged_mut(staged)[offset_of!(Header, flags)] |= FLAG_ACK_LATER;
            }
            count += previous.count;
        }
        self.sender.burst = Some(Burst { staged, last: round.last, targets: round.targets, count });
    }

    /// Builds the round's Prepare, encrypted if the sending key requires it, and passes it to `queue`.
    fn with_prepare<T>(
        &mut self,
        round: &Round,
        payload: &[u8],
        queue: impl FnOnce(&mut Self, Datagram<'_>) -> T,
    ) -> T {
        let mut header = self.prepare_header(round, payload);
        let mut buffer = std::mem::take(&mut self.encryption.buffer);
        buffer.clear();
        let payload = self.encryption.for_members().map_or(payload, |cipher| {
            cipher.encrypt_prepare(&mut header, payload, &mut buffer);
            &buffer
        });
        let queued = queue(self, (header, payload));
        self.encryption.buffer = buffer;
        queued
    }

    fn prepare_header(&self, round: &Round, payload: &[u8]) -> Header {
        let batch = Batch {
            view: self.gate.view(),
            first: round.first,
            last: round.last,
            round_tag: round.tag,
            leader_epoch: self.gate.epoch(),
        };
        self.sender.origin.prepare(&batch, round.commit, round.targets, payload.len() as u16)
    }

    /// Assigns the next sequence number, by which receivers detect replays (U9).
    fn with_sequence(&mut self, header: Header) -> Header {
        self.sender.sequence += 1;
        Header { round_tag: self.sender.sequence.into(), ..header }
    }

    fn check_size(&self, payload: &[u8]) -> Result<()> {
        if payload.len() > self.payload_bytes_max {
            return Err(Error::TooLarge { bytes: payload.len(), max: self.payload_bytes_max });
        }
        Ok(())
    }

    /// Queues a broadcast template for the targets that it reaches, and unicasts for the rest. A unicast
    /// makes the stack resolve the neighbour (L7), and fragment the packet if needed.
    fn queue_broadcast(&mut self, datagrams: &[Datagram<'_>], targets: ReplicaSet) -> Staged {
        self.queue_gso_batch();
        let targets = targets.intersection(self.monitor.peers(&self.config));
        let Some((to, reached)) = self.template_for(targets, max_payload_len(datagrams)) else {
            return Staged { unicast: self.queue_unicast(datagrams, targets, false), ..Staged::default() };
        };
        let packet = self.stage_packet(datagrams, reached, false);
        self.socket.queue_gso_batch(&packet.all, packet.segment_len, to);
        self.sender.templates.add_sent(datagrams.len() - 1);
        // `carriers` counts broadcast templates, and `carried` the copies to be made from them.
        self.stats.carriers += datagrams.len() as u64;
        self.stats.carried += (datagrams.len() * reached.len()) as u64;
        let unicast = self.queue_unicast(datagrams, targets.difference(reached), false);
        Staged { template: packet.last, copied: reached, unicast, ..Staged::default() }
    }

    /// Returns the broadcast template's destination (`carrier`) and the targets that it reaches, or `None` to use unicast.
    fn template_for(&mut self, targets: ReplicaSet, bytes: usize) -> Option<(SocketAddr, ReplicaSet)> {
        // A template saves nothing for a single target.
        if bytes > self.path_payload_bytes() || targets.len() < 2 || self.sender.refusals.take_probe() {
            return None;
        }
        let targets = targets.difference(self.monitor.prepares.without_copies());
        let reached = self.fast_path.reached(targets).difference(self.sender.refusals.members());
        let to = self.fast_path.carrier()?;
        (reached.len() > 1 && self.sender.templates.may_send()).then_some((to, reached))
    }

    /// Stages one packet, queues a unicast of it to each target, and returns the range of its last datagram.
    ///
    /// A broadcast template cannot reuse this packet, because the egress program copies a template to every
    /// member in the header's `targets`.
    pub(super) fn queue_unicast(
        &mut self,
        datagrams: &[Datagram<'_>],
        mut targets: ReplicaSet,
        wants_socket_reply: bool,
    ) -> Range<usize> {
        // Only a single datagram can need fragmenting, because the segments of a GSO batch always fit the path MTU.
        if let [(header, payload)] = datagrams {
            let (black_holes, bytes) = self.monitor.too_long_for(payload, targets);
            if !black_holes.is_empty() {
                self.queue_fragments(header, payload, bytes, black_holes);
            }
            targets = targets.difference(black_holes);
        }
        if targets.is_empty() {
            return 0..0;
        }
        let packet = self.stage_packet(datagrams, targets, wants_socket_reply);
        for peer in targets.iter() {
            self.socket.queue_gso_batch(&packet.all, packet.segment_len, self.config.members[peer.index()]);
        }
        self.sender.refusals.on_unicast(targets);
        packet.last
    }

    fn count_sent(&mut self, header: &Header, to: ReplicaSet) {
        if let Some(kind) = header.kind() {
            self.stats.sent.add(kind, to.len() as u64);
        }
    }

    /// Returns whether [`Endpoint::set_pace`] has an effect: the egress program must be attached to a device
    /// with the fq qdisc. The library never installs fq. This queries the kernel in the calling thread's
    /// network namespace.
    pub fn can_pace(&self) -> bool {
        self.pacing_query().is_some_and(|query| query())
    }

    /// Returns the query of [`Self::can_pace`] for another thread, because its time grows with the host's interfaces.
    #[doc(hidden)]
    pub fn pacing_query(&self) -> Option<impl FnOnce() -> bool + Send + use<>> {
        self.fast_path.egress_ifindex().map(|ifindex| move || has_fq(ifindex).unwrap_or(false))
    }

    /// Paces messages to the members that [broadcasts reach](Self::reached_by_broadcast) at `bytes_per_s`. `None` disables pacing.
    ///
    /// Only packets of at least 512 bytes are delayed, and by at most 50 ms. Prepares and messages to
    /// non-members overtake them. By default, fq queues 100 packets per address and drops the rest.
    pub fn set_pace(&mut self, bytes_per_s: Option<NonZeroU64>) {
        self.sender.is_paced = bytes_per_s.is_some();
        self.fast_path.set_pace(bytes_per_s.map_or(0, |rate| (1_000_000_000 << 10) / rate));
    }

    /// Assigns the packets that may be paced to the socket that the egress program recognises. Packets for an
    /// unresolved neighbour stay unpaced, because they could fill that socket's buffer.
    fn assign_paced(&mut self) {
        if !self.sender.is_paced {
            return;
        }
        for peer in self.fast_path.reached(self.config.peers()).iter() {
            self.socket.assign_to_main(self.config.members[peer.index()]);
        }
    }

    /// Queues a datagram in fragments, with payloads of `bytes` at most.
    fn queue_fragments(&mut self, header: &Header, payload: &[u8], bytes: usize, targets: ReplicaSet) {
        let header = Header { targets: targets.mask().into(), ..*header };
        let mut datagram = [header.as_bytes(), payload].concat();
        if let Some(keys) = &self.config.keys {
            self.encryption.encrypt_queued(&mut datagram, self.fast_path.appends());
            keys.seal(&mut datagram);
        }
        let mut offset = 0;
        for chunk in datagram.chunks((bytes - 1).max(1)) {
            let fragment = self.sender.origin.message(self.gate.view(), targets, 1 + chunk.len() as u16);
            let fragment = Header {
                first: offset.into(),
                last: (datagram.len() as u64).into(),
                ..self.with_sequence(fragment)
            };
            let staged = self.socket.stage(&[fragment.as_bytes(), &[MARKER], chunk]);
            for peer in targets.iter() {
                self.socket.queue(&staged, self.config.members[peer.index()]);
            }
            self.count_sent(&fragment, targets);
            offset += chunk.len() as u64;
        }
        self.sender.refusals.on_unicast(targets);
    }
}
