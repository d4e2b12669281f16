//! Routes client requests to the read paths, and admits writes to the pipeline.

use std::net::SocketAddr;

use electrode::endpoint::Rests;
use electrode::types::{OpNumber, ReplicaId, View};

use crate::core::peers::UNBOUNDED;
use crate::core::plant::Plant;
use crate::core::read::{Asked, Source};
use crate::core::sessions::{Caller, EarlyWrite, Novelty};
use crate::core::{Replica, Role, Warning};
use crate::machine::{Changes, StateMachine, Verb};
use crate::wire::info::Version;
use crate::wire::message::{
    ClientReply, ClientRequest, Conditions, GetCopy, Have, LOCAL, Packet, Part, READ, ReplyStatus,
};
use crate::wire::place::Place;

/// Member addresses in the response to a leader query. They keep it within three times the size of the query.
const ADDRESSES_PER_QUERY: usize = 3;

/// The leader refuses writes that could make the state larger than a voter can hold. They enter no log, so replicas stay equal
/// whatever their limits are.
#[derive(Debug, Default)]
pub struct Quota {
    pub refused_writes: u64,
    is_reported: bool,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Admission {
    Accepted,
    /// A retry may be accepted.
    Postponed,
    /// The write is a duplicate, or was rejected.
    Dropped,
}

impl<M: StateMachine> Replica<M> {
    /// A client's request arrived.
    pub fn on_request(&mut self, now: u64, from: SocketAddr, request: ClientRequest<'_>) {
        self.route_request(now, from, request, None);
    }

    /// A fragment of a client's request arrived.
    pub fn on_part(&mut self, now: u64, from: SocketAddr, part: Part<'_>) {
        self.route_part(now, from, part, None);
    }

    /// Handles a conditional write or a fragment of one. Returns false for any other datagram.
    pub(crate) fn on_conditional(&mut self, now: u64, from: SocketAddr, datagram: &[u8]) -> bool {
        match Conditions::parse(datagram) {
            Some((conditions, Packet::Request(request))) => {
                self.route_request(now, from, request, Some(&conditions))
            }
            Some((conditions, Packet::Part(part))) => self.route_part(now, from, part, Some(&conditions)),
            _ => return false,
        }
        true
    }

    fn route_request(
        &mut self,
        now: u64,
        from: SocketAddr,
        request: ClientRequest<'_>,
        conditions: Option<&Conditions>,
    ) {
        self.ctx.advance(now);
        self.ctx.counters.requests += 1;
        let (caller, command) = (Caller::of(from, request), request.command);
        if self.read_stale(caller, command) || self.hold_for_successor(caller) {
            return;
        }
        if self.state.is_leader() {
            self.serve(caller, command, conditions);
        } else if !(self.state.is_follower()
            && self.reads.quorum.push(&mut self.ctx, self.service.machine(), caller, command))
        {
            self.reject_as_non_leader(caller);
        }
    }

    fn route_part(&mut self, now: u64, from: SocketAddr, part: Part<'_>, conditions: Option<&Conditions>) {
        self.ctx.advance(now);
        let caller =
            Caller { address: from, client: part.client, request: part.request, attempt: part.attempt };
        if !self.state.is_leader() {
            if part.asks {
                self.ctx.counters.requests += 1;
                self.reject_as_non_leader(caller);
            }
        } else if part.total_bytes as usize > self.ctx.config.command_bytes_max() {
            if part.asks {
                self.reject_as_bad(caller);
            }
        } else if part.asks && part.request & READ == 0 && !self.is_new_write(caller, conditions.is_some()) {
            self.sessions.discard_fragments(caller);
        } else if let Some(command) = self.sessions.add_fragment(&mut self.ctx, from, &part) {
            self.ctx.counters.requests += 1;
            if self.serve(caller, &command, conditions) {
                self.sessions.keep_command(self.ctx.now, caller, command);
            }
        }
    }

    /// A client requests more of a large result, or asks who leads.
    pub fn on_have(&mut self, now: u64, from: SocketAddr, have: Have) {
        self.ctx.advance(now);
        let (caller, have) = (
            Caller { address: from, client: have.client, request: have.request, attempt: 0 },
            have.have as usize,
        );
        if caller.request == Have::LEADER_QUERY {
            self.on_leader_query(caller, have);
        } else if !self.state.is_leader() {
            self.reject_as_non_leader(caller);
        } else if !self.sessions.send_result(&mut self.ctx, caller, have, self.peers.client_payload_bytes()) {
            self.reject_for_now(caller);
        }
    }

    /// The client knows the first `known` members, and learns the addresses of the next ones.
    fn on_leader_query(&mut self, caller: Caller, known: usize) {
        if self.state.is_normal() {
            let wanted = self
                .places()
                .iter()
                .filter(|place| place.member == self.state.leader() || place.member.index() >= known);
            let result: Vec<u8> = wanted.take(ADDRESSES_PER_QUERY).flat_map(Place::bytes).collect();
            let reply = caller.response(&self.state, ReplyStatus::NotLeader, &result);
            self.ctx.send_datagram(caller.address, reply.encoded_bytes(), |out| reply.encode(out));
        }
    }

    /// A client requests a chunk of a backup.
    pub fn on_get_copy(&mut self, now: u64, from: SocketAddr, question: GetCopy) {
        self.ctx.advance(now);
        if !self.state.has_log() {
            return self.ctx.ignore();
        }
        self.donor.on_get_copy(&mut self.ctx, &self.state, &self.service, from, question);
    }

    /// Handles a complete request at the leader. Returns whether it is a write that the client will retry.
    fn serve(&mut self, caller: Caller, command: &[u8], conditions: Option<&Conditions>) -> bool {
        // Client 0 is the leader itself.
        let is_valid =
            caller.request != 0 && caller.client != 0 && command.len() <= self.ctx.config.command_bytes_max();
        let asked = if caller.request & READ == 0 { Verb::Write } else { Verb::Read };
        match self.service.machine().check(command, asked).filter(|_| is_valid) {
            // A read would bypass the conditions, and would never admit its successor.
            Some(Verb::Read) if conditions.is_some() => self.reject_as_bad(caller),
            Some(Verb::Read) if self.reads.push(&mut self.ctx, &self.state, caller, command) => {}
            Some(Verb::Read) => self.reject_for_now(caller),
            // A write with a read's number would make its session skip the numbers in between.
            Some(Verb::Write) if asked == Verb::Write => {
                return self.serve_write(caller, command, conditions);
            }
            _ => self.reject_as_bad(caller),
        }
        false
    }

    /// Admits a write, and then the buffered writes that are ordered after it.
    fn serve_write(&mut self, caller: Caller, command: &[u8], conditions: Option<&Conditions>) -> bool {
        let first = self.admit_write(caller, command, conditions);
        let (mut last, mut admission) = (caller, first);
        while conditions.is_some()
            && admission == Admission::Accepted
            && let Some(next) = self.sessions.early.take_successor(last)
        {
            self.sessions.discard_fragments(next.caller);
            (last, admission) =
                (next.caller, self.admit_write(next.caller, &next.command, Some(&next.conditions)));
        }
        first == Admission::Postponed
    }

    fn admit_write(&mut self, caller: Caller, command: &[u8], conditions: Option<&Conditions>) -> Admission {
        if !self.state.view_version().has_gated_writes() && self.service.machine().is_recent(command) {
            self.upgrade_for(caller);
            return Admission::Dropped;
        }
        if !self.is_new_write(caller, conditions.is_some()) {
            return Admission::Dropped;
        }
        if let Some(unmet) = conditions.and_then(|conditions| self.enforce(caller, command, *conditions)) {
            return unmet;
        }
        let has_time =
            self.time.confirm(&mut self.ctx, &self.state, &mut self.peers, self.service.clock_ms());
        if has_time && !self.is_within_quota(caller, command) {
            return Admission::Dropped;
        }
        if !has_time || !self.pipeline.push_write(&self.ctx, &self.state, caller, command) {
            self.reject_for_now(caller);
            return Admission::Postponed;
        }
        self.sessions.accept(&mut self.ctx, caller, conditions.is_some());
        Admission::Accepted
    }

    /// Rejects a new write outside its view (W2), or buffers it until its predecessor is accepted (W1). `None` if it may proceed.
    fn enforce(&mut self, caller: Caller, command: &[u8], conditions: Conditions) -> Option<Admission> {
        let Self { ctx, state, sessions, .. } = self;
        if let Some(view) = conditions.view.filter(|view| *view != state.view() && !ctx.planted(Plant::W2)) {
            // Until an op of this view is applied, a copy that the old leader accepted can still take effect.
            let is_final = state.applied() > self.leader.view_start(state).length || ctx.planted(Plant::W3);
            if view < state.view() && is_final {
                caller.reply(ctx, state, ReplyStatus::BadRequest, ClientReply::FENCED);
                return Some(Admission::Dropped);
            }
            self.reject_for_now(caller);
            return Some(Admission::Postponed);
        }
        let missing = conditions
            .after
            .filter(|after| !sessions.is_ordered(&self.service, *after) && !ctx.planted(Plant::W1))?;
        let write = EarlyWrite { caller, command: command.to_vec(), conditions };
        if let Some(older_copy) = sessions.early.insert(ctx.now, missing, write) {
            self.reject_for_now(older_copy);
        }
        Some(Admission::Postponed)
    }

    /// A member of version 1 would apply a version-gated write as an error and diverge, so the group first moves to a view that excludes it.
    /// At protocol version 1, every member that was ever met has to support that first.
    fn upgrade_for(&mut self, caller: Caller) {
        let unconfirmed = self
            .peers
            .matching(|peer| peer.was_met() && !peer.supports(Version::RECONFIGURATION))
            .without(self.ctx.config.me);
        if self.state.version() < Version::RECONFIGURATION && !unconfirmed.is_empty() {
            unconfirmed.iter().for_each(|member| self.ctx.send_hello(member));
            return self.reject_as_bad(caller);
        }
        self.start_own_transfer();
        if !self.hold_for_successor(caller) {
            self.reject_for_now(caller);
        }
    }

    /// If the write is not new, its client gets a reply now or when it commits.
    fn is_new_write(&mut self, caller: Caller, is_conditional: bool) -> bool {
        match self.sessions.deduplicate(
            &mut self.ctx,
            &self.state,
            &self.peers,
            &self.service,
            caller,
            is_conditional,
        ) {
            Novelty::New => return true,
            Novelty::Known => {}
            // The session's first write may be among the inherited ops.
            Novelty::UnknownSession if self.has_unapplied_inheritance() => self.reject_for_now(caller),
            Novelty::UnknownSession => {
                self.ctx.counters.requests_session_unknown += 1;
                caller.reply(&mut self.ctx, &self.state, ReplyStatus::SessionUnknown, &[]);
            }
        }
        false
    }

    /// If the state has no room for a write, its client gets a reply.
    fn is_within_quota(&mut self, caller: Caller, command: &[u8]) -> bool {
        let (max, member) = self.peers.state_bytes_max(self.state.voters().voters());
        let (machine, log) = (self.service.machine(), self.state.log());
        let (state_bytes, max) = machine.stats().bytes.map_or((0, UNBOUNDED), |bytes| (bytes, max));
        let queued =
            self.pipeline.queued_bytes() + self.sessions.fragment_bytes() + self.service.partial_bytes();
        let needed =
            |unapplied: usize| state_bytes.saturating_add((queued + command.len() + unapplied) as u64);
        let fits = |unapplied| needed(unapplied) <= max && machine.has_room_for(command, queued + unapplied);
        // The whole log is an upper bound for its unapplied part, which is worth a scan only near the limit.
        let surely_fits = fits(log.payload_bytes());
        let scan = || log.entries_from(self.state.applied().next()).map(|entry| entry.payload.len()).sum();
        let unapplied = if surely_fits { 0 } else { scan() };
        self.quota.is_reported &= needed(unapplied) > max / 8 * 7;
        if surely_fits || fits(unapplied) || !machine.grows(command) {
            return true;
        }
        // After a restart the inherited ops are the whole log, whose size says little about the state.
        if self.reclaim_now() || self.has_unapplied_inheritance() {
            self.reject_for_now(caller);
            return false;
        }
        self.quota.refused_writes += 1;
        if needed(unapplied) > max && !std::mem::replace(&mut self.quota.is_reported, true) {
            self.ctx.warn(Warning::Full { state_bytes, max, member });
        }
        caller.reply(&mut self.ctx, &self.state, ReplyStatus::BadRequest, ClientReply::FULL);
        false
    }

    fn has_unapplied_inheritance(&self) -> bool {
        self.state.applied() < self.leader.view_start(&self.state).length
    }

    fn reject_as_non_leader(&mut self, caller: Caller) {
        match self.state.role() {
            Role::Follower => {
                self.ctx.counters.requests_not_leader += 1;
                self.reads.cache.on_redirected(&self.ctx, caller);
                caller.redirect(&mut self.ctx, &self.state);
            }
            Role::Stopped => self.ctx.ignore(),
            _ => self.reject_for_now(caller),
        }
    }

    fn reject_as_bad(&mut self, caller: Caller) {
        self.ctx.counters.requests_bad += 1;
        caller.reply(&mut self.ctx, &self.state, ReplyStatus::BadRequest, &[]);
    }

    pub(in crate::core) fn reject_for_now(&mut self, caller: Caller) {
        let is_stalled =
            self.ctx.now >= self.pipeline.stalled_since().saturating_add(self.ctx.config.leader_timeout_ns);
        let reason = if is_stalled { ClientReply::ALONE } else { ClientReply::BUSY };
        self.ctx.counters.requests_try_again += 1;
        caller.reply(
            &mut self.ctx,
            &self.state,
            ReplyStatus::TryAgain,
            if self.state.is_leader() { reason } else { &[] },
        );
    }
}

/// Reads.
impl<M: StateMachine> Replica<M> {
    fn read_stale(&mut self, caller: Caller, query: &[u8]) -> bool {
        let Self { ctx, state, peers, service, .. } = self;
        caller.request & (READ | LOCAL) == READ | LOCAL
            && state.has_log()
            && state.is_loaded()
            && service.machine().check(query, Verb::Read) == Some(Verb::Read)
            && self.reads.answer_stale(
                ctx,
                &Source { state, peers, service },
                caller,
                query,
                self.time.extrapolated_ms(ctx.now),
            )
    }

    pub(super) fn answer_reads(&mut self, confirmed: OpNumber, time_ms: Option<u64>) {
        let Self { ctx, state, peers, service, .. } = self;
        if state.is_leader() {
            self.reads.answer(ctx, &Source { state, peers, service }, &mut self.sessions, confirmed, time_ms);
        }
    }

    /// Answers the waiting reads if the lease is valid. The caller must read `now` after they have arrived.
    pub fn read_by_lease(&mut self, now: u64) {
        self.ctx.advance(now);
        self.reads.lease.renew(&self.ctx, &self.state, &self.peers);
        let waiting = self.reads.waiting();
        if waiting > 0 && self.ctx.config.vow_ns > 0 {
            self.reads.lease.mark_used();
            if now < self.lease_until() {
                let time_ms =
                    self.reads.depend_on_time(self.service.machine()).then(|| self.cluster_time_ms());
                self.answer_reads(OpNumber(u64::MAX), time_ms);
                self.ctx.counters.reads_by_lease += (waiting - self.reads.waiting()) as u64;
            }
        }
    }

    /// Whether reads wait at this leader.
    pub fn has_reads(&self) -> bool {
        self.reads.waiting() > 0
    }

    /// Whether the lease is in use and needs [`Self::on_acked`] for its renewal.
    pub fn awaits_acks(&self) -> bool {
        (self.has_reads() || self.ctx.config.kernel_answers)
            && self.reads.lease.committed_renewal(&self.state).is_some()
    }

    /// When the lease ends; 0 without one.
    pub fn lease_until(&self) -> u64 {
        if self.state.is_leader() { self.reads.lease.until() } else { 0 }
    }

    /// Drops the lease, for example because the host was suspended and its clock stood still.
    pub fn lose_lease(&mut self) {
        self.reads.lease = Default::default();
    }

    /// A member, which may be this replica, has answered the query of a quorum read with the end of its log.
    pub fn on_tail(&mut self, from: ReplicaId, view: View, number: u64, last: OpNumber) {
        if view == self.state.view() {
            self.reads.quorum.on_tail(&self.ctx, from, number, last);
        }
    }

    /// [`Self::on_tail`] with the time of arrival, which measures the round trip.
    pub(crate) fn on_tail_at(&mut self, now: u64, from: ReplicaId, view: View, number: u64, last: OpNumber) {
        self.ctx.advance(now);
        self.on_tail(from, view, number, last);
    }

    /// Whether quorum reads wait for the next commit.
    pub fn awaits_commit(&self) -> bool {
        self.reads.quorum.awaits_commit()
    }
}

/// The kernel read cache, which the driver maintains.
impl<M: StateMachine> Replica<M> {
    /// Whether there are fills or invalidations to take.
    pub fn has_news_for_kernel(&self) -> bool {
        self.service.has_changed() || self.reads.cache.has_pending()
    }

    /// Takes the reads to cache.
    pub fn take_questions(&mut self) -> Vec<Asked> {
        self.reads.cache.take_pending()
    }

    /// Appends the current response to an encoded read, and returns its cache key. `None` if it cannot be cached.
    pub fn repeat(&self, question: &[u8], answer: &mut Vec<u8>) -> Option<Rests> {
        Source { state: &self.state, peers: &self.peers, service: &self.service }
            .cache_entry(question, answer)
    }

    /// Takes a write by the client that this follower redirected last, and the response that fits any write.
    pub fn take_referral(&mut self) -> Option<(Asked, Vec<u8>)> {
        self.reads.cache.take_redirect(&self.ctx, &self.state)
    }

    /// Starts or stops collecting invalidations.
    pub fn watch_changes(&mut self, on: bool) {
        self.service.watch_changes(on);
    }

    /// Replaces `changes` with the invalidations since the last call.
    pub fn take_changes(&mut self, changes: &mut Changes) {
        self.service.take_changes(changes);
    }

    /// A fill found no free slot. Returns whether to continue with the others.
    pub fn on_crowded(&mut self) -> bool {
        self.reads.cache.on_collision()
    }

    /// This many entries were invalidated before their first hit.
    pub fn on_forgotten(&mut self, now: u64, answers: usize) {
        if answers > 0 && self.state.is_leader() {
            self.reads.cache.on_invalidated(now, answers);
        }
    }

    /// The cache had a hit, so the lease is in use.
    pub fn on_repeated(&mut self) {
        self.reads.lease.mark_used();
        self.reads.cache.on_hit();
    }

    /// The cluster time at the monotonic time `ns`, if this replica leads until then.
    pub fn time_ms_at(&mut self, ns: u64) -> u64 {
        self.cluster_time_ms() + ns.saturating_sub(self.ctx.now) / 1_000_000
    }
}
