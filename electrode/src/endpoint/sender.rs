//! The sender: queues Prepares, Commits, application messages and acks, and flushes them in one batch.

mod gso;
mod refusals;
mod templates;
mod tx_thread;

use std::mem::offset_of;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ops::Range;

use zerocopy::{FromBytes, IntoBytes};

use self::gso::{Datagram, GsoBatch, max_payload_len};
use self::refusals::Refusals;
use self::templates::Templates;
use super::fragments::MARKER;
use super::{Endpoint, Round};
use crate::abi::{FLAG_ACK_LATER, Header, JUMBO_BYTES_MAX};
use crate::auth::PREPARE_OVERHEAD_BYTES;
use crate::backend::RoundSlot;
use crate::config::EndpointConfig;
use crate::error::{Error, Result};
use crate::net::has_fq;
use crate::net::socket::BatchSocket;
use crate::rules::same_address;
use crate::stats::Stats;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::wire::{Batch, Origin};
use crate::words::GateState;

/// A burst stops growing at this many Prepares, which limits how many ops one lost ack delays.
const BURST_MAX: usize = 16;

/// The byte ranges of one broadcast in the socket's send buffer: the template, which the egress program
/// copies to peers, and the unicast version. Either may be empty.
type StagedRanges = [Range<usize>; 2];

/// Consecutive Prepares in one flush that share an ack.
struct Burst {
    /// The location of the burst's last Prepare in the send buffer.
    staged: StagedRanges,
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
}

impl Sender {
    pub fn new(config: &EndpointConfig) -> Self {
        let EndpointConfig { group, me, incarnation, .. } = *config;
        Self {
            origin: Origin { group, config_hash: config.wire_hash(), sender: Some(me), incarnation },
            templates: Templates::default(),
            refusals: Refusals::default(),
            burst: None,
            gso: GsoBatch::default(),
            sequence: 0,
            is_paced: false,
        }
    }

    /// Returns how many more Prepares fill the current burst, or the next one if it is full.
    fn room_in_burst(&self) -> usize {
        BURST_MAX
            - self.burst.as_ref().map(|burst| burst.count).filter(|count| *count < BURST_MAX).unwrap_or(0)
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns whether broadcasts have fallen back to unicast.
    pub fn loses_templates(&self) -> bool {
        self.templates.are_lost()
    }

    pub fn retry_templates(&mut self) {
        self.templates.try_again();
    }

    /// Sends the next broadcast by unicast, to detect changes in the host's firewall rules.
    pub fn probe_filters(&mut self) {
        self.refusals.schedule_probe();
    }
}

pub(super) fn queue_ack(socket: &mut BatchSocket, stats: &mut Stats, ack: &Header, to: SocketAddr) {
    let staged = socket.stage(&[ack.as_bytes()]);
    socket.queue(&staged, to);
    stats.sent.acks += 1;
}

impl Endpoint {
    /// Queues a Prepare for `round.targets` and starts counting its acks (paper section 4.1).
    ///
    /// [`Endpoint::flush`] or the next poll sends all queued packets in a batch.
    /// [`Event::Quorum`](super::Event::Quorum) reports when the round completes.
    ///
    /// # Errors
    ///
    /// - [`Error::Role`] if the endpoint is not leading.
    /// - [`Error::TooLarge`] if the payload exceeds [`Endpoint::payload_bytes_max`].
    /// - [`Error::Round`] if the ops are invalid or out of order, the quorum window is full, or independent
    ///   and cumulative rounds would be in flight together.
    #[doc(alias = "broadcast", alias = "AppendEntries")]
    pub fn elec_broadcast(&mut self, round: &Round, payload: &[u8]) -> Result<()> {
        self.check_round(round, payload)?;
        if let Some(reason) = self.leader.reject_reason(round, self.config.quorum_window) {
            return Err(Error::Round { first: round.first.0, last: round.last.0, reason });
        }
        // L1: publish the round before its packet can be sent.
        self.fast_path.begin_round(&RoundSlot {
            epoch: self.gate.epoch(),
            view: self.gate.view(),
            op: round.last,
            tag: round.tag,
            voters: round.voters,
            threshold: round.threshold,
        });
        self.leader.begin(*round);
        self.with_prepare(round, payload, |endpoint, (header, payload)| {
            if !endpoint.add_to_gso_batch(round, header, payload) {
                endpoint.queue_prepares(round, &[(header, payload)], 1);
            }
        });
        Ok(())
    }

    /// Queues `prepares`, which together cover `round`, as one packet per target. They count as `weight` Prepares
    /// in their burst. Returns whether it used a broadcast template.
    fn queue_prepares(&mut self, round: &Round, prepares: &[Datagram<'_>], weight: usize) -> bool {
        let staged = self.queue_broadcast(prepares, round.targets);
        let uses_template = !staged[0].is_empty();
        self.join_burst(round, weight, staged);
        uses_template
    }

    /// Adds `count` Prepares to the burst; `staged` locates the last of them. The burst's previous Prepare
    /// then needs no ack of its own, provided that all its targets also receive the new Prepares.
    fn join_burst(&mut self, round: &Round, mut count: usize, staged: StagedRanges) {
        if let Some(previous) = self.sender.burst.take()
            && !round.independent
            && previous.count < BURST_MAX
            && previous.last.next() == round.first
            && previous.targets.difference(round.targets).is_empty()
        {
            for staged in previous.staged.iter().filter(|staged| !staged.is_empty()) {
                self.socket.staged_mut(staged)[offset_of!(Header, flags)] |= FLAG_ACK_LATER;
            }
            count += previous.count;
        }
        self.sender.burst = Some(Burst { staged, last: round.last, targets: round.targets, count });
    }

    /// Queues a retransmission of a Prepare, which must have the same ops and payload (L6).
    ///
    /// Each target gets a unicast through the network stack, which also resolves an unknown or changed
    /// neighbour. Use this for rounds broadcast since the gate was opened: acks for earlier ops are not
    /// counted.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not leading; [`Error::TooLarge`] if the payload is too large;
    /// [`Error::Round`] if the ops are invalid.
    #[doc(alias = "retransmit")]
    pub fn resend(&mut self, round: &Round, targets: ReplicaSet, payload: &[u8]) -> Result<()> {
        self.check_round(round, payload)?;
        let targets = targets.intersection(self.monitor.peers(&self.config));
        self.queue_gso_batch();
        let staged = self
            .with_prepare(round, payload, |endpoint, prepare| endpoint.queue_unicast(&[prepare], targets));
        self.join_burst(&Round { targets, ..*round }, 1, [0..0, staged]);
        Ok(())
    }

    fn check_round(&mut self, round: &Round, payload: &[u8]) -> Result<()> {
        self.gate.require(GateState::Lead, "a Prepare")?;
        self.check_size(payload)?;
        let max = JUMBO_BYTES_MAX - PREPARE_OVERHEAD_BYTES;
        if payload.len() > max && self.encryption.for_members().is_some() {
            return Err(Error::TooLarge { bytes: payload.len(), max });
        }
        if round.first.0 == 0 || round.last < round.first || round.last.0 >> crate::abi::OP_BITS != 0 {
            return Err(Error::Round {
                first: round.first.0,
                last: round.last.0,
                reason: "op numbers start at 1 and must fit in 48 bits",
            });
        }
        Ok(())
    }

    /// Builds the round's Prepare, encrypted if the sending key requires it, and passes it to `queue`.
    fn with_prepare<T>(
        &mut self,
        round: &Round,
        payload: &[u8],
        queue: impl FnOnce(&mut Self, Datagram<'_>) -> T,
    ) -> T {
        let batch = Batch {
            view: self.gate.view(),
            first: round.first,
            last: round.last,
            round_tag: round.tag,
            leader_epoch: self.gate.epoch(),
        };
        let mut header =
            self.sender.origin.prepare(&batch, round.commit, round.targets, payload.len() as u16);
        let mut buffer = std::mem::take(&mut self.encryption.buffer);
        let payload = self.encryption.for_members().map_or(payload, |cipher| {
            cipher.encrypt_prepare(&mut header, payload, &mut buffer);
            &buffer
        });
        let queued = queue(self, (header, payload));
        self.encryption.buffer = buffer;
        queued
    }

    /// Queues a Commit, with which an idle leader announces its commit number to `targets` (F10).
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not leading.
    #[doc(alias = "heartbeat")]
    pub fn send_commit(&mut self, commit: OpNumber, targets: ReplicaSet) -> Result<()> {
        self.gate.require(GateState::Lead, "a Commit")?;
        let header = self.sender.origin.commit(self.gate.view(), self.gate.epoch(), commit, targets);
        let header = self.with_sequence(header);
        self.queue_broadcast(&[(header, &[])], targets);
        Ok(())
    }

    /// Assigns the next sequence number, by which receivers detect replays (U9).
    fn with_sequence(&mut self, header: Header) -> Header {
        self.sender.sequence += 1;
        Header { round_tag: self.sender.sequence.into(), ..header }
    }

    /// Queues an application message for any address.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if the payload is too large.
    pub fn send_message(&mut self, to: SocketAddr, payload: &[u8]) -> Result<()> {
        self.send_messages(to, [payload])
    }

    /// Queues several application messages for one address. That costs less than [`Self::send_message`] for each.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] at the first payload that is too large. The earlier ones are queued.
    pub fn send_messages<'a>(
        &mut self,
        to: SocketAddr,
        payloads: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<()> {
        let targets = (0..).map(ReplicaId).zip(&self.config.members);
        let targets = targets.filter(|(_, addr)| same_address(**addr, to)).map(|(id, _)| id).collect();
        self.queue_messages(to, targets, payloads)
    }

    #[inline]
    fn queue_messages<'a>(
        &mut self,
        to: SocketAddr,
        targets: ReplicaSet,
        payloads: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<()> {
        self.queue_gso_batch();
        let common = self.sender.origin.message(self.gate.view(), targets, 0);
        for payload in payloads {
            self.check_size(payload)?;
            let header =
                self.with_sequence(Header { payload_bytes: (payload.len() as u16).into(), ..common });
            if targets.is_empty() {
                // `outside` counts messages to non-members.
                self.stats.sent.outside += 1;
            } else {
                let (black_holes, bytes) = self.monitor.too_long_for(payload, targets);
                if !black_holes.is_empty() {
                    self.queue_fragments(&header, payload, bytes, targets);
                    continue;
                }
                self.stats.sent.messages += 1;
                self.sender.refusals.on_unicast(targets);
            }
            // Copying a header that was just written would stall the CPU, so the fields that vary are set in place.
            let staged = self.socket.stage(&[common.as_bytes(), payload]);
            let (copy, body) =
                Header::mut_from_prefix(self.socket.staged_mut(&staged)).expect("a header was staged");
            (copy.payload_bytes, copy.round_tag) = (header.payload_bytes, header.round_tag);
            if self.encryption.is_on()
                && targets.is_empty()
                && let Some(cipher) = self.encryption.for_client(to)
            {
                cipher.encrypt_message(copy, body);
            }
            match self.sender.is_paced && !targets.is_empty() {
                true => self.socket.queue(&staged, to),
                false => self.socket.queue_batchable(&staged, to),
            }
        }
        Ok(())
    }

    /// Queues an application message for a member.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if `to` is not a member; [`Error::TooLarge`] if the payload is too large.
    pub fn send_to_member(&mut self, to: ReplicaId, payload: &[u8]) -> Result<()> {
        let Some(addr) = self.config.members.get(to.index()).copied() else {
            return Err(Error::Config(format!("{to} is not a member")));
        };
        self.send_message(addr, payload)
    }

    /// Like [`Self::send_to_member`], for a member that may have moved to `address`. Only that member accepts the
    /// message, if the group has keys.
    ///
    /// # Errors
    ///
    /// As for `send_to_member`.
    pub fn send_to_member_at(&mut self, to: ReplicaId, address: SocketAddr, payload: &[u8]) -> Result<()> {
        if to.index() >= self.config.members.len() {
            return Err(Error::Config(format!("{to} is not a member")));
        }
        self.queue_messages(address, ReplicaSet::EMPTY.with(to), [payload])
    }

    /// Queues an application message for several members as one broadcast.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if the payload is too large.
    pub fn broadcast_message(&mut self, targets: ReplicaSet, payload: &[u8]) -> Result<()> {
        self.check_size(payload)?;
        let header = self.sender.origin.message(self.gate.view(), targets, payload.len() as u16);
        let header = self.with_sequence(header);
        self.queue_broadcast(&[(header, payload)], targets);
        Ok(())
    }

    fn check_size(&self, payload: &[u8]) -> Result<()> {
        if payload.len() > self.payload_bytes_max {
            return Err(Error::TooLarge { bytes: payload.len(), max: self.payload_bytes_max });
        }
        Ok(())
    }

    /// Queues a broadcast template for the targets that it reaches, and unicasts for the rest. A unicast
    /// makes the stack resolve the neighbour (L7), and fragment the packet if needed.
    fn queue_broadcast(&mut self, datagrams: &[Datagram<'_>], targets: ReplicaSet) -> StagedRanges {
        self.queue_gso_batch();
        let targets = targets.intersection(self.monitor.peers(&self.config));
        let Some((to, reached)) = self.template_for(targets, max_payload_len(datagrams)) else {
            return [0..0, self.queue_unicast(datagrams, targets)];
        };
        let packet = self.stage_packet(datagrams, reached);
        self.socket.queue_gso_batch(&packet.all, packet.segment_len, to);
        self.sender.templates.add_sent(datagrams.len() - 1);
        // `carriers` counts broadcast templates, and `carried` the copies to be made from them.
        self.stats.carriers += datagrams.len() as u64;
        self.stats.carried += (datagrams.len() * reached.len()) as u64;
        [packet.last, self.queue_unicast(datagrams, targets.difference(reached))]
    }

    /// Returns the broadcast template's destination (`carrier`) and the targets that it reaches, or `None` to use unicast.
    fn template_for(&mut self, targets: ReplicaSet, bytes: usize) -> Option<(SocketAddr, ReplicaSet)> {
        // A template saves nothing for a single target.
        if bytes > self.path_payload_bytes() || targets.len() < 2 || self.sender.refusals.take_probe() {
            return None;
        }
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
        let packet = self.stage_packet(datagrams, targets);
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

    /// Sends all queued packets.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the socket is broken. A datagram that the kernel refuses is treated as packet loss,
    /// not as an error.
    pub fn flush(&mut self) -> Result<()> {
        self.queue_gso_batch();
        self.sender.burst = None;
        if self.socket.has_queued() {
            self.share_with_tx_thread();
            if let Some(keys) = &self.config.keys {
                // Tags are computed only now, because a burst changes the flags of staged packets.
                self.socket.each_staged(|datagram| {
                    self.encryption.encrypt_queued(datagram);
                    keys.seal(datagram);
                });
            }
            self.socket.flush().map_err(Error::io("sendmmsg"))?;
            self.sender.refusals.on_flush(&self.config.members, self.socket.refused());
            self.collect_missed();
            // Detect templates that did not reach the egress program.
            if let Some(seen) = self.fast_path.carriers_met() {
                self.stats.carriers_lost += self.sender.templates.on_flush(seen);
            }
        }
        Ok(())
    }

    /// Returns whether [`Endpoint::set_pace`] has an effect: the egress program must be attached to a device
    /// with the fq qdisc. The library never installs fq. This queries the kernel in the calling thread's
    /// network namespace.
    pub fn can_pace(&self) -> bool {
        self.fast_path.egress_ifindex().is_some_and(|ifindex| has_fq(ifindex).unwrap_or(false))
    }

    /// Paces messages to members at `bytes_per_s`. `None` disables pacing.
    ///
    /// Only packets of at least 512 bytes are delayed, and by at most 50 ms. Prepares and messages to
    /// non-members overtake them. By default, fq queues 100 packets per address and drops the rest.
    pub fn set_pace(&mut self, bytes_per_s: Option<NonZeroU64>) {
        self.sender.is_paced = bytes_per_s.is_some();
        self.fast_path.set_pace(bytes_per_s.map_or(0, |rate| (1_000_000_000 << 10) / rate));
    }

    /// Queues a datagram in fragments, with payloads of `bytes` at most.
    fn queue_fragments(&mut self, header: &Header, payload: &[u8], bytes: usize, targets: ReplicaSet) {
        let header = Header { targets: targets.mask().into(), ..*header };
        let mut datagram = [header.as_bytes(), payload].concat();
        if let Some(keys) = &self.config.keys {
            self.encryption.encrypt_queued(&mut datagram);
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
