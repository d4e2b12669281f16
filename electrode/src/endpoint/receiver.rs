//! The receiver: drains the kernel log, and applies [`crate::rules`] to the packets that no kernel program consumed.

mod follower;
mod following;
mod quorum_read;
mod replay;

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;

use self::follower::{Arrival, Follower, LastBatch};
use self::replay::ReplayGuard;
use super::fragments::{self, Reassembly};
use super::sender::queue_ack;
use super::{Endpoint, Event, PersistRequest};
use crate::abi::{Header, Kind, MEMBERS_MAX, OP_BITS, SENDER_CLIENT, Verdict};
use crate::auth;
use crate::backend::client_path::FRAME_BYTES_MAX;
use crate::backend::{LeaderProgress, Logged};
use crate::config::EndpointConfig;
use crate::error::{Error, Result};
use crate::net::socket::{BATCH, Queue, Received, Ring};
use crate::read_cache;
use crate::rules;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::wire;
use crate::words::GateState;

#[derive(Default)]
pub(super) struct Receiver {
    follower: Follower,
    last_batch: LastBatch,
    replay: ReplayGuard,
    fragments: Reassembly,
    /// The expected incarnation of each member.
    incarnations: [u32; MEMBERS_MAX],
    commit_reported: OpNumber,
    last_leader_ns: u64,
    is_log_pinned: bool,
    /// The caller has yet to persist some delivered entries.
    must_persist: bool,
    /// Whether the kernel log is frozen in order to append in user space (U8).
    owns_log: bool,
    /// Whether it stays frozen after this poll, because the leader is sending Prepares that the kernel cannot authenticate (E4).
    /// Reopening it after each would use up the epochs, and their wrap waits for a grace period.
    keeps_log: bool,
}

impl Receiver {
    pub(crate) fn new(config: &EndpointConfig) -> Self {
        let incarnations = [config.peer_incarnation; MEMBERS_MAX];
        Self { follower: Follower::new(config.acks), incarnations, ..Self::default() }
    }

    /// Resets the state when the gate opens.
    pub(crate) fn restart(&mut self, same_view: bool, leader: ReplicaId, last_op: OpNumber) {
        self.replay.open(same_view, leader, last_op);
        self.follower.restart(last_op);
        self.commit_reported = OpNumber(0);
    }

    /// Records that the kernel has its log back, or that the gate is frozen.
    pub(crate) fn release_log(&mut self) {
        (self.owns_log, self.keeps_log) = (false, false);
    }

    /// Returns whether this poll ends by handing the log back to the kernel.
    fn will_reopen(&self) -> bool {
        self.owns_log && !self.keeps_log
    }

    pub(crate) fn follower(&self) -> &Follower {
        &self.follower
    }

    pub(crate) fn leader_progress(&self) -> LeaderProgress {
        self.replay.leader()
    }

    pub(crate) fn expected_incarnation(&self, member: ReplicaId) -> u32 {
        self.incarnations[member.index()]
    }

    pub(crate) fn is_persisted(&self) -> bool {
        !self.must_persist
    }
}

impl Endpoint {
    /// Delivers the kernel log and about `budget` datagrams, and queues their acks.
    pub(super) fn receive(&mut self, budget: usize, f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        self.drain(f)?;
        let [no_members, no_clients] = std::mem::take(&mut self.empty_queues);
        // A follower that has stalled since its wait must find the heartbeats before it checks its timers.
        let no_members = no_members && (!no_clients || self.gate.state() == GateState::Lead);
        let mut left = budget;
        if let Some(path) = &mut self.client_path {
            (path.now, path.is_reading_ring) = (self.clock.now_ns(), false);
        }
        // The multicast socket is read along with the members' queue, and may not be empty.
        if !no_members || self.group_socket.is_some() {
            left = left.saturating_sub(self.receive_from(Queue::Members, left, f)?);
        }
        if budget > 0 {
            let mut taken = self.receive_from_client_path(left.max(BATCH), f)?;
            if !no_clients {
                taken += self.receive_from(Queue::Clients, left.saturating_sub(taken).max(1), f)?;
            }
            if taken > 0 && self.receiver.will_reopen() {
                // U8: more Prepares may have missed the frozen kernel log meanwhile.
                self.receive_from(Queue::Members, left, f)?;
            }
        }
        self.close_gap(f)?;
        self.persist(f)?;
        if self.receiver.will_reopen() {
            // U8: hand the log back to the kernel. Prepares that are still in the socket wait for the next poll.
            self.reopen(false)?;
        }
        self.send_acks();
        Ok(())
    }

    /// Reports the commit number if it has advanced (F10), and any unreported gap in the log.
    pub(super) fn report_commit_and_gap(&mut self, f: &mut dyn FnMut(Event<'_>)) {
        let Receiver { follower, commit_reported, .. } = &mut self.receiver;
        follower.commit = follower.commit.max(self.fast_path.commit_seen(self.gate.epoch()));
        if follower.commit > *commit_reported {
            *commit_reported = follower.commit;
            f(Event::Commit { view: self.gate.view(), commit: follower.commit });
        }
        if let Some((last_contiguous, missing)) = follower.take_gap() {
            f(Event::Gap { have: last_contiguous, missing });
        }
    }

    /// Delivers the kernel log (U2) and releases its slots.
    pub(super) fn drain(&mut self, f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        if self.gate.state() != GateState::Follow || !self.fast_path.appends() {
            self.encryption.on_drained();
            return Ok(());
        }
        let from = self.receiver.follower.last_op;
        let (last_batch, stats) = (&mut self.receiver.last_batch, &mut self.stats);
        let (mut unreadable, has_keys) = (None, self.config.keys.is_some());
        let tail = self.fast_path.drain(from, &mut |logged: Logged<'_>| {
            let payload = match has_keys && logged.leader_epoch.marks_encrypted() {
                true => self.encryption.decrypt_logged(logged.position(), logged.payload),
                false => Some(logged.payload),
            };
            let Some(payload) = payload.filter(|_| unreadable.is_none()) else {
                unreadable.get_or_insert(logged.first.0);
                return;
            };
            last_batch.record(logged.view, logged.round_tag, logged.leader_epoch);
            stats.logged_by_kernel += 1;
            f(Logged { payload, ..logged }.into());
        });
        let last_op = unreadable.map_or(tail, |op| OpNumber(op - 1));
        if last_op != from {
            self.receiver.follower.last_op = last_op;
            if self.receiver.is_log_pinned {
                self.receiver.must_persist = true;
            } else {
                self.fast_path.release(last_op);
            }
        }
        if let Some(op) = unreadable {
            // E2: every later drain fails too, so this member never votes without an op that it has acknowledged.
            self.fast_path.freeze()?;
            return Err(Error::Undecryptable { op });
        }
        self.encryption.on_drained();
        Ok(())
    }

    /// Asks the caller, through `Event::Keep`, to persist the delivered entries. This must precede any ack,
    /// slot reuse or new epoch.
    pub(super) fn persist(&mut self, f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        if !std::mem::take(&mut self.receiver.must_persist) {
            return Ok(());
        }
        let is_persisted = AtomicBool::new(false);
        f(Event::Keep(PersistRequest(&is_persisted)));
        if !is_persisted.into_inner() {
            self.force_freeze()?;
            return Err(Error::NotKept);
        }
        self.fast_path.release(self.receiver.follower.last_op);
        Ok(())
    }

    /// Processes about `budget` datagrams from a queue, and returns their number.
    fn receive_from(&mut self, queue: Queue, budget: usize, f: &mut dyn FnMut(Event<'_>)) -> Result<usize> {
        let mut taken = 0;
        while taken < budget {
            let received = self.receive_batch(queue, f)?;
            taken += received.datagrams;
            // U8: while the kernel log is frozen, Prepares arrive on the socket, so read until the socket is empty.
            if received.datagrams == 0 || !(received.more || self.receiver.will_reopen()) {
                break;
            }
        }
        Ok(taken)
    }

    /// Processes up to `budget` requests from the ring.
    fn receive_from_client_path(&mut self, budget: usize, f: &mut dyn FnMut(Event<'_>)) -> Result<usize> {
        let Some(path) = &mut self.client_path else { return Ok(0) };
        path.is_reading_ring = true;
        let (mut buffer, mut taken) = ([0; FRAME_BYTES_MAX], 0);
        while taken < budget
            && let Some((from, bytes)) = self.client_path.as_mut().and_then(|path| path.receive(&mut buffer))
        {
            self.on_received(bytes, from, false, f)?;
            taken += 1;
        }
        self.client_path.iter_mut().for_each(|path| path.is_reading_ring = false);
        Ok(taken)
    }

    /// Processes one batch of datagrams from this queue of each socket.
    fn receive_batch(&mut self, queue: Queue, f: &mut dyn FnMut(Event<'_>)) -> Result<Received> {
        let received = self.socket.receive(queue).map_err(Error::io("recvmmsg"))?;
        if received.datagrams > 0 {
            let ring = self.socket.take_ring();
            let result = self.on_ring(&ring, false, f);
            self.socket.put_ring(ring);
            result?;
        }
        let Some(group) = &mut self.group_socket else { return Ok(received) };
        let multicast = group.receive(queue).map_err(Error::io("recvmmsg"))?;
        if multicast.datagrams > 0 {
            let ring = group.take_ring();
            let result = self.on_ring(&ring, true, f);
            if let Some(group) = &mut self.group_socket {
                group.put_ring(ring);
            }
            result?;
        }
        Ok(Received {
            datagrams: received.datagrams + multicast.datagrams,
            more: received.more || multicast.more,
        })
    }

    fn on_ring(&mut self, ring: &Ring, is_multicast: bool, f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        for i in 0..ring.len() {
            let (bytes, from) = ring.datagram(i);
            self.on_received(bytes, from, is_multicast, f)?;
        }
        Ok(())
    }

    /// Processes a datagram. A multicast one is skipped unless its `targets` include this member.
    fn on_received(
        &mut self,
        bytes: &[u8],
        from: SocketAddr,
        is_multicast: bool,
        f: &mut dyn FnMut(Event<'_>),
    ) -> Result<()> {
        match wire::parse(bytes) {
            Ok((header, _))
                if is_multicast && !ReplicaSet::from_mask(header.targets.get()).contains(self.config.me) => {}
            Ok((header, payload)) => {
                self.count_received(header);
                self.on_datagram(header, payload, from, f)?;
            }
            Err(_) => self.stats.malformed += 1,
        }
        Ok(())
    }

    fn on_datagram(
        &mut self,
        header: &Header,
        payload: &[u8],
        from: SocketAddr,
        f: &mut dyn FnMut(Event<'_>),
    ) -> Result<()> {
        let own_hash = self.config.wire_hash();
        if let Err(verdict) = rules::admit_config(header, self.config.group, own_hash) {
            self.stats.count_refused(verdict);
            let config_hash = header.config_hash.get();
            let keys_differ = auth::differ_by_keys(config_hash, own_hash);
            f(Event::Misconfigured { from, config_hash, keys_differ });
            return Ok(());
        }
        if let Err(verdict) = self.authenticate(header, payload) {
            self.stats.count_refused(verdict);
            return Ok(());
        }
        if !self.encryption.is_on() && !header.has_header_tag() {
            return self.on_plaintext(header, payload, from, f);
        }
        let client = self.is_from_client(header).then_some(from);
        let (mut opened, mut buffer) = (*header, std::mem::take(&mut self.encryption.buffer));
        match self.encryption.decrypt(&mut opened, payload, client, &mut buffer) {
            Ok(payload) => {
                self.observe_tag(header, client.is_none());
                self.on_plaintext(&opened, payload, from, f)?;
            }
            Err(verdict) => self.stats.count_refused(verdict),
        }
        self.encryption.buffer = buffer;
        Ok(())
    }

    /// Records what an authentic header says about its sender's tags (E4).
    fn observe_tag(&mut self, header: &Header, is_from_member: bool) {
        let Some(sender) = header.sender().filter(|_| is_from_member) else { return };
        if header.kind() != Some(Kind::Message) {
            self.receiver.keeps_log = header.has_header_tag();
        } else if !fragments::is_fragment(header) {
            let expected = self.receiver.incarnations[sender.index()];
            let is_expected = rules::is_expected_incarnation(expected, header.incarnation.get());
            self.encryption.header_tags.on_message(sender, header, is_expected);
        }
    }

    /// Processes an authenticated and decrypted datagram.
    fn on_plaintext(
        &mut self,
        header: &Header,
        payload: &[u8],
        from: SocketAddr,
        f: &mut dyn FnMut(Event<'_>),
    ) -> Result<()> {
        let Some(kind) = header.kind() else { return Ok(()) };
        let sender = header.sender().filter(|sender| self.has_address(*sender, from));
        if let Some(sender) = sender {
            self.adopt_incarnation(sender, header.incarnation.get());
            self.on_passed_input_rules(sender);
        }
        if kind == Kind::Message {
            if fragments::is_fragment(header) {
                let datagram =
                    sender.and_then(|sender| self.receiver.fragments.push(sender, header, payload));
                return datagram.map_or(Ok(()), |datagram| self.on_reassembled(&datagram, from, f));
            }
            let (incarnation, seq) = (header.incarnation.get(), header.round_tag.get());
            if sender.is_some() && seq >> OP_BITS != 0 {
                // Messages and Commits share one sequence, and the kernel stores its numbers in 48 bits (U9).
                self.stats.count_refused(Verdict::PassMalformed);
                return Ok(());
            }
            let fresh = sender.is_some_and(|sender| {
                let expected = self.receiver.incarnations[sender.index()];
                if rules::is_expected_incarnation(expected, incarnation) {
                    self.receiver.replay.is_new_message(sender, seq)
                } else {
                    incarnation > expected
                        && self.receiver.replay.is_new_from_unexpected(sender, incarnation, seq)
                }
            });
            if header.sender == SENDER_CLIENT && read_cache::attempt(payload) > Some(1) {
                self.on_client_retry(from, payload);
            }
            if let Some(path) = self.client_path.as_mut().filter(|_| header.sender == SENDER_CLIENT) {
                path.on_request(from, payload, &self.config.members);
            }
            let is_unlisted =
                usize::from(header.sender) >= self.config.members.len() && !self.is_from_client(header);
            if sender.is_none()
                && self.config.keys.is_some()
                && usize::from(header.sender) < self.config.members.len()
            {
                f(Event::Misaddressed { from, sender: ReplicaId(header.sender), payload });
            }
            f(Event::Message {
                from,
                sender,
                incarnation,
                fresh: fresh
                    || is_unlisted
                        && self.receiver.replay.is_new_from_unexpected(
                            ReplicaId(header.sender),
                            incarnation,
                            seq,
                        ),
                payload,
            });
            return Ok(());
        }
        if let Err(verdict) = self.admit(kind, header, from, f) {
            self.stats.count_refused(verdict);
            return Ok(());
        }
        match kind {
            Kind::PrepareOk => self.leader.on_ack(ReplicaId(header.sender), header),
            Kind::Prepare => self.on_prepare(header, payload, f)?,
            // `admit` has already handled Commits, and the requests (`AskTail`) and responses (`Tail`) of quorum reads.
            Kind::Commit | Kind::Message | Kind::AskTail | Kind::Tail => {}
        }
        Ok(())
    }

    /// Processes a reassembled datagram.
    fn on_reassembled(
        &mut self,
        datagram: &[u8],
        from: SocketAddr,
        f: &mut dyn FnMut(Event<'_>),
    ) -> Result<()> {
        match wire::parse(datagram) {
            Ok((header, payload))
                if header.kind() != Some(Kind::Message) || !fragments::is_fragment(header) =>
            {
                self.on_datagram(header, payload, from, f)
            }
            _ => {
                self.stats.malformed += 1;
                Ok(())
            }
        }
    }

    /// Counts a packet by its claimed sender, before authentication. `heard` has the receive counters, and
    /// `outside` is for non-members.
    fn count_received(&mut self, header: &Header) {
        match header.kind() {
            Some(Kind::Message) if usize::from(header.sender) >= self.config.members.len() => {
                self.stats.heard.outside += 1;
            }
            Some(kind) => self.stats.heard.add(kind, 1),
            None => {}
        }
    }

    /// Returns whether the header claims to be from a client. In a group that may grow, an unlisted sender
    /// can be a new member, and must authenticate as a member.
    fn is_from_client(&self, header: &Header) -> bool {
        usize::from(header.sender)
            >= if self.config.may_grow { MEMBERS_MAX } else { self.config.members.len() }
    }

    fn has_address(&self, member: ReplicaId, from: SocketAddr) -> bool {
        self.config.members.get(member.index()).is_some_and(|addr| rules::same_address(*addr, from))
    }

    /// Rejects packets that claim to be from this member, and verifies the authentication tag if the sender needs one (F4).
    fn authenticate(&self, header: &Header, payload: &[u8]) -> std::result::Result<(), Verdict> {
        if self.is_from_client(header) {
            let keys =
                self.config.client_keys.as_ref().filter(|_| !self.encryption.is_required_of_client(header));
            return keys.map_or(Ok(()), |keys| keys.admit_client(header, payload));
        }
        if header.sender == self.config.me.0 {
            return Err(Verdict::DropSource);
        }
        let covered = auth::tag::covered(header, payload);
        self.config.keys.as_ref().map_or(Ok(()), |keys| keys.admit(self.config.me, header, covered))
    }

    /// Validates a packet's view and sender and the gate's state (F2 to F4, L2). Also records the leader's
    /// commit number and heartbeat.
    fn admit(
        &mut self,
        kind: Kind,
        header: &Header,
        from: SocketAddr,
        f: &mut dyn FnMut(Event<'_>),
    ) -> std::result::Result<(), Verdict> {
        if let Err(verdict) = rules::admit_view(self.gate.view(), header.view()) {
            // Require a member's address and current incarnation. Otherwise a non-member, or a replayed
            // packet from an earlier cluster, could trigger endless requests for the new view.
            if verdict == Verdict::PassViewNew
                && let Some(sender) = header.sender()
                && self.has_address(sender, from)
                && rules::is_expected_incarnation(
                    self.receiver.incarnations[sender.index()],
                    header.incarnation.get(),
                )
            {
                f(Event::NewerView { view: header.view(), sender });
            }
            return Err(verdict);
        }
        if matches!(kind, Kind::AskTail | Kind::Tail) {
            return self.on_tail(kind, header, from, f);
        }
        rules::admit_gate(kind, self.gate.state())?;
        let members = &self.config.members;
        let expected = |peer: ReplicaId| self.receiver.incarnations[peer.index()];
        if kind == Kind::PrepareOk {
            rules::admit_ack(self.config.me, members, expected, header, from)?;
            rules::admit_addressee(self.config.incarnation, header)?;
            if !self.leader.is_current(self.gate.view(), header) {
                return Err(Verdict::DropVoteStale);
            }
        } else {
            rules::admit_leader(self.gate.leader(), members, expected, header, from)?;
            self.receiver.follower.commit = self.receiver.follower.commit.max(header.commit());
            // Include the highest op and sequence number that the kernel has received from the leader.
            self.receiver.replay.merge(self.fast_path.heard(self.gate.epoch()));
            if self.receiver.replay.is_new_from_leader(header) {
                self.receiver.last_leader_ns = self.clock.now_ns();
            }
        }
        Ok(())
    }

    fn on_prepare(&mut self, header: &Header, payload: &[u8], f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        self.drain(f)?;
        if header.wants_socket_reply() {
            self.on_socket_request(header);
        }
        if self.receiver.follower.on_prepare(header, payload) == Arrival::Next {
            self.acquire_log(f)?;
            // Check again: the kernel may have logged this batch between the first check and the freeze.
            if self.receiver.follower.on_prepare(header, payload) == Arrival::Next {
                self.append(header, payload, f);
            }
        }
        Ok(())
    }

    /// Takes over the log from the kernel by freezing and draining it, at most once per poll. The two must
    /// never append concurrently (U8).
    fn acquire_log(&mut self, f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        if self.fast_path.appends() && !self.receiver.owns_log && !self.planted_bugs().append_beside_kernel {
            self.fast_path.freeze()?;
            self.drain(f)?;
            self.receiver.owns_log = true;
            self.stats.taken_over += 1;
        }
        Ok(())
    }

    fn append(&mut self, header: &Header, payload: &[u8], f: &mut dyn FnMut(Event<'_>)) {
        assert!(self.gate.state() == GateState::Follow, "U1: only a follower appends");
        assert!(header.first() == self.receiver.follower.last_op.next(), "U7: the log must have no gap");
        self.receiver.last_batch.record(header.view(), header.round_tag.get(), header.leader_epoch());
        self.stats.logged_by_user += 1;
        self.receiver.must_persist = self.receiver.is_log_pinned;
        f(Event::Logged { view: header.view(), first: header.first(), last: header.last(), payload });
        self.receiver.follower.on_appended(header);
    }

    /// Appends the buffered batches that have become contiguous.
    fn close_gap(&mut self, f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        // Batches buffered before a freeze belong to a view that this replica has left. Its view-change vote
        // would not cover them (U1, C3).
        if self.gate.state() != GateState::Follow || !self.receiver.follower.has_gap() {
            return Ok(());
        }
        self.drain(f)?;
        while let Some((header, payload)) = self.receiver.follower.take_next_buffered() {
            self.acquire_log(f)?;
            if header.first() == self.receiver.follower.last_op.next() {
                self.append(&header, &payload, f);
            }
        }
        Ok(())
    }

    /// Queues the pending acks (U7).
    fn send_acks(&mut self) {
        assert!(self.receiver.is_persisted(), "U7: ops must be persisted before they are acknowledged");
        let to = self.config.members[self.gate.leader().index()];
        for header in self.receiver.follower.take_acks(self.config.me, self.config.incarnation) {
            queue_ack(&mut self.socket, &mut self.stats, &header, to);
        }
    }

    /// F8: publishes the durable op, which is tagged with the epoch.
    pub(super) fn publish_durable(&mut self) {
        if let Some(durable) = self.receiver.follower.durable().filter(|op| op.0 > 0) {
            self.fast_path.durable(self.gate.epoch(), durable);
        }
    }

    /// Copies the kernel's commit number and replay protection state, because a new epoch resets them (F10, U9).
    pub(super) fn save_kernel_progress(&mut self) {
        self.receiver.follower.commit =
            self.receiver.follower.commit.max(self.fast_path.commit_seen(self.gate.epoch()));
        self.receiver.replay.merge(self.fast_path.heard(self.gate.epoch()));
    }
}
