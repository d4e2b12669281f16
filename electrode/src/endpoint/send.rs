//! What an endpoint sends: rounds, resends, commit numbers, the application's messages, acks.

use std::mem::offset_of;
use std::net::SocketAddr;
use std::ops::Range;

use zerocopy::IntoBytes;

use super::train::{Datagram, longest};
use super::{Endpoint, Round, role_name};
use crate::abi::{FLAG_ACK_LATER, Header};
use crate::backend::RoundSlot;
use crate::error::{Error, Result};
use crate::rules::same_address;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::wire::Batch;
use crate::words::GateState;

/// A burst of so many Prepares takes no more, nor a train: how much a lost ack delays.
const BURST_MAX: usize = 16;

/// One broadcast in the socket's arena: what the carrier takes, and what leaves by itself. Either may be empty.
type Staged = [Range<usize>; 2];

/// The Prepares that are queued to leave together.
pub(super) struct Burst {
    /// The last of them, and who gets it.
    staged: Staged,
    last: OpNumber,
    targets: ReplicaSet,
    count: usize,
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
        if let Some(reason) = self.leader.obstacle(round, self.config.quorum_window) {
            return Err(Error::Round { first: round.first.0, last: round.last.0, reason });
        }
        // L1: the slot is there before the packet can leave.
        self.path.begin_round(&RoundSlot {
            epoch: self.epoch,
            view: self.view,
            op: round.last,
            tag: round.tag,
            voters: round.voters,
            threshold: round.threshold,
        });
        self.leader.begin(*round);
        let header = self.prepare_header(round, payload.len());
        if !self.board_train(round, header, payload) {
            self.queue_prepares(round, &[(header, payload)]);
        }
        Ok(())
    }

    /// One packet for each target of `round`, which has the ops of all these Prepares. Whether a carrier takes any.
    pub(super) fn queue_prepares(&mut self, round: &Round, prepares: &[Datagram<'_>]) -> bool {
        let staged = self.queue_to(prepares, round.targets);
        let is_carried = !staged[0].is_empty();
        self.join_burst(round, prepares.len(), staged);
        is_carried
    }

    /// What leaves together needs one ack: each Prepare of a burst but the last is acknowledged with it. Who
    /// got the earlier one must get the later one too. A train is `count` of them, of which the last is `staged`.
    fn join_burst(&mut self, round: &Round, mut count: usize, staged: Staged) {
        if let Some(before) = self.burst.take()
            && !round.independent
            && before.count < BURST_MAX
            && before.last.next() == round.first
            && before.targets.difference(round.targets).is_empty()
        {
            for staged in before.staged.iter().filter(|staged| !staged.is_empty()) {
                self.socket.staged_mut(staged)[offset_of!(Header, flags)] |= FLAG_ACK_LATER;
            }
            count += before.count;
        }
        self.burst = Some(Burst { staged, last: round.last, targets: round.targets, count });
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
        let header = self.prepare_header(round, payload.len());
        let targets = targets.intersection(self.config.peers());
        self.queue_train();
        let staged = self.queue_each(&[(header, payload)], targets);
        self.join_burst(&Round { targets, ..*round }, 1, [0..0, staged]);
        Ok(())
    }

    fn check_round(&self, round: &Round, payload: &[u8]) -> Result<()> {
        if self.state != GateState::Lead {
            return Err(Error::Role { what: "a Prepare", needs: "lead", is: role_name(self.state) });
        }
        if payload.len() > self.payload_bytes_max {
            return Err(Error::TooLarge { bytes: payload.len(), max: self.payload_bytes_max });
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

    fn prepare_header(&self, round: &Round, payload_bytes: usize) -> Header {
        let batch = Batch {
            view: self.view,
            first: round.first,
            last: round.last,
            round_tag: round.tag,
            leader_epoch: self.epoch,
        };
        self.origin.prepare(&batch, round.commit, round.targets, payload_bytes as u16)
    }

    /// Queues a Commit, with which an idle leader announces its commit number to `targets` (F10).
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not leading.
    #[doc(alias = "heartbeat")]
    pub fn send_commit(&mut self, commit: OpNumber, targets: ReplicaSet) -> Result<()> {
        if self.state != GateState::Lead {
            return Err(Error::Role { what: "a Commit", needs: "lead", is: role_name(self.state) });
        }
        let header = self.origin.commit(self.view, self.epoch, commit, targets);
        let header = self.counted(header);
        self.queue_to(&[(header, &[])], targets);
        Ok(())
    }

    /// U9: Commits and messages are counted, so that whoever gets an old one again can tell.
    pub(super) fn counted(&mut self, header: Header) -> Header {
        self.sent += 1;
        Header { round_tag: self.sent.into(), ..header }
    }

    /// Queues an application message for any address.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if the payload is too large.
    pub fn send_message(&mut self, to: SocketAddr, payload: &[u8]) -> Result<()> {
        self.check_message(payload)?;
        self.queue_train();
        let targets = (0..).map(ReplicaId).zip(&self.config.members);
        let targets: ReplicaSet =
            targets.filter(|(_, home)| same_address(**home, to)).map(|(id, _)| id).collect();
        let header = self.origin.message(self.view, targets, payload.len() as u16);
        let header = self.counted(header);
        let (narrow, bytes) = self.paths.too_long_for(payload, targets);
        if !narrow.is_empty() {
            self.queue_pieces(&header, payload, bytes, targets);
            return Ok(());
        }
        match targets.is_empty() {
            true => self.stats.sent.outside += 1,
            false => self.stats.sent.messages += 1,
        }
        self.refusals.ask(targets);
        let staged = self.socket.stage(&[header.as_bytes(), payload]);
        match self.is_paced && !targets.is_empty() {
            true => self.socket.queue(&staged, to),
            false => self.socket.queue_joining(&staged, to),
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

    /// Queues an application message for several members as one broadcast.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if the payload is too large.
    pub fn broadcast_message(&mut self, targets: ReplicaSet, payload: &[u8]) -> Result<()> {
        self.check_message(payload)?;
        let header = self.origin.message(self.view, targets, payload.len() as u16);
        let header = self.counted(header);
        self.queue_to(&[(header, payload)], targets);
        Ok(())
    }

    fn check_message(&self, payload: &[u8]) -> Result<()> {
        if payload.len() > self.payload_bytes_max {
            return Err(Error::TooLarge { bytes: payload.len(), max: self.payload_bytes_max });
        }
        Ok(())
    }

    /// One copy for all who can be reached by one, single ones for the rest: a peer whose neighbour is
    /// unresolved gets a unicast send, which resolves it (L7). The stack also cuts what the way does not hold.
    fn queue_to(&mut self, datagrams: &[Datagram<'_>], targets: ReplicaSet) -> Staged {
        self.queue_train();
        let targets = targets.intersection(self.config.peers());
        let Some((to, reached)) = self.carrier_for(targets, longest(datagrams)) else {
            return [0..0, self.queue_each(datagrams, targets)];
        };
        let packet = self.stage_packet(datagrams, reached);
        self.socket.queue_cut(&packet.all, packet.each, to);
        self.carriers.send_along(datagrams.len() - 1);
        self.stats.carriers += datagrams.len() as u64;
        self.stats.carried += (datagrams.len() * reached.len()) as u64;
        [packet.last, self.queue_each(datagrams, targets.difference(reached))]
    }

    /// Where a carrier goes, if one is to, and which of `targets` it reaches.
    fn carrier_for(&mut self, targets: ReplicaSet, bytes: usize) -> Option<(SocketAddr, ReplicaSet)> {
        // One copy needs no clone: the socket does it as well.
        if bytes > self.payload_bytes_whole() || targets.len() < 2 || self.refusals.take_due() {
            return None;
        }
        let reached = self.path.reached(targets).difference(self.refusals.members());
        let to = self.path.carrier()?;
        (reached.len() > 1 && self.carriers.may_send()).then_some((to, reached))
    }

    /// A packet that names those whom it is for, and a send for each of them. They share one, and so its tags:
    /// what the carrier takes names others, for the program makes a copy for each that it names. Returns its last datagram.
    pub(super) fn queue_each(&mut self, datagrams: &[Datagram<'_>], mut targets: ReplicaSet) -> Range<usize> {
        // A train has nothing that is too long for anybody.
        if let [(header, payload)] = datagrams {
            let (narrow, bytes) = self.paths.too_long_for(payload, targets);
            if !narrow.is_empty() {
                self.queue_pieces(header, payload, bytes, narrow);
            }
            targets = targets.difference(narrow);
        }
        if targets.is_empty() {
            return 0..0;
        }
        let packet = self.stage_packet(datagrams, targets);
        for peer in targets.iter() {
            self.socket.queue_cut(&packet.all, packet.each, self.config.members[peer.index()]);
        }
        self.refusals.ask(targets);
        packet.last
    }

    pub(super) fn note_sent(&mut self, header: &Header, to: ReplicaSet) {
        if let Some(kind) = header.kind() {
            self.stats.sent.note(kind, to.len() as u64);
        }
    }

    /// Acknowledges ops up to `op` to the leader, with [`Acks::ByCaller`](crate::config::Acks::ByCaller).
    /// Opening the gate resets the durable op, so call this again afterwards.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not following.
    pub fn acknowledge(&mut self, op: OpNumber) -> Result<()> {
        if self.state != GateState::Follow {
            return Err(Error::Role { what: "an ack", needs: "follow", is: role_name(self.state) });
        }
        let op = op.min(self.follower.held);
        if op.0 == 0 {
            return Ok(());
        }
        self.follower.make_durable(op);
        self.tell_durable();
        if !self.last_batch.is_of(self.view) {
            // Nothing of this view to echo yet. A resend will find the op durable, here or in the kernel (F8).
            return Ok(());
        }
        self.queue_ack(self.origin.prepare_ok(&self.last_batch.batch(op), Some(self.leader_id)));
        Ok(())
    }

    fn queue_ack(&mut self, header: Header) {
        let staged = self.socket.stage(&[header.as_bytes()]);
        self.socket.queue(&staged, self.config.members[self.leader_id.index()]);
        self.stats.sent.acks += 1;
    }

    /// Sends all queued packets.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the socket is broken. A datagram that the kernel refuses is treated as packet loss,
    /// not as an error.
    pub fn flush(&mut self) -> Result<()> {
        self.queue_train();
        self.burst = None;
        if self.socket.has_queued() {
            self.share_with_courier();
            if let Some(keys) = &self.config.keys {
                // Here, and not where it is staged: a burst changes flags of what already waits.
                self.socket.each_staged(|datagram| keys.seal(datagram));
            }
            self.socket.flush().map_err(Error::io("sendmmsg"))?;
            self.refusals.settle(&self.config.members, self.socket.refused());
            self.note_missed_trains();
            if let Some(met) = self.path.carriers_met() {
                self.stats.carriers_lost += self.carriers.settle(met);
            }
        }
        Ok(())
    }

    /// Sends the acks that the follower's half has gathered (U7).
    pub(super) fn send_acks(&mut self) {
        let to = self.config.members[self.leader_id.index()];
        for header in self.follower.take_acks(self.config.me, self.config.incarnation) {
            let staged = self.socket.stage(&[header.as_bytes()]);
            self.socket.queue(&staged, to);
            self.stats.sent.acks += 1;
        }
    }
}
