//! Routes client requests to the read paths or to write admission.

use std::borrow::Cow;
use std::net::SocketAddr;

use electrode::endpoint::Validity;
use electrode::types::{OpNumber, ReplicaId, View};

use crate::core::executor::{Read, ReadKind};
use crate::core::large::SHORT_ENTRY_BYTES;
use crate::core::plant::PlantedBug;
use crate::core::read::{CacheFill, cache_entry, is_query};
use crate::core::service::Service;
use crate::core::sessions::Caller;
use crate::core::{Replica, Role};
use crate::machine::{Invalidations, RequestKind, StateMachine};
use crate::wire::cancellation::Cancellation;
use crate::wire::message::{
    CHUNK_HEADER_BYTES, ClientReply, ClientRequest, Conditions, Fragment, FragmentAck, LOCAL, READ,
    ReplyStatus, SnapshotChunk, SnapshotRequest, Write,
};
use crate::wire::sync::SYNC;

/// The maximum number of member addresses in the response to a leader query. It keeps the response within
/// three times the size of the query, which limits amplification attacks.
const ADDRESSES_PER_QUERY: usize = 3;

impl<M: StateMachine> Replica<M> {
    /// Handles a client's request.
    pub fn on_request(&mut self, now: u64, from: SocketAddr, request: ClientRequest<'_>) {
        self.route_request(now, from, request, None);
    }

    /// Handles a fragment of a client's request.
    pub fn on_fragment(&mut self, now: u64, from: SocketAddr, fragment: Fragment<'_>) {
        self.route_fragment(now, from, fragment, None);
    }

    /// Handles a request from this process, which is whole whatever its length. A long write waits for its turn like an upload.
    pub(crate) fn on_local_request(
        &mut self,
        now: u64,
        from: SocketAddr,
        whole: ClientRequest<'_>,
        conditions: Option<&Conditions>,
    ) {
        let ClientRequest { client, request, attempt, command: bytes } = whole;
        if bytes.len() <= SHORT_ENTRY_BYTES || request & READ != 0 {
            return self.route_request(now, from, whole, conditions);
        }
        let total_bytes = bytes.len() as u32;
        let fragment = Fragment { client, request, attempt, total_bytes, offset: 0, asks: true, bytes };
        self.route_fragment(now, from, fragment, conditions);
    }

    /// Handles a conditional write or a fragment of one.
    pub(crate) fn on_conditional(
        &mut self,
        now: u64,
        from: SocketAddr,
        conditions: &Conditions,
        write: Write<'_>,
    ) {
        match write {
            Write::Request(request) => self.route_request(now, from, request, Some(conditions)),
            Write::Fragment(fragment) => self.route_fragment(now, from, fragment, Some(conditions)),
        }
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
        let (caller, command) = (Caller::new(from, request), request.command);
        if !self.read_stale(caller, command) {
            self.route(caller, command, conditions, true);
        }
    }

    pub(super) fn route(
        &mut self,
        caller: Caller,
        command: &[u8],
        conditions: Option<&Conditions>,
        follower_may_read: bool,
    ) {
        if self.hold_for_successor(caller) {
            return;
        }
        let is_sync = caller.request & (READ | SYNC) == READ | SYNC && !caller.is_watch();
        if self.state.is_leader() && is_sync {
            self.on_sync_request(caller, command);
        } else if self.state.is_leader() {
            self.serve(caller, command, conditions);
        } else if is_sync || !(follower_may_read && self.read_as_follower(caller, command)) {
            self.reject_as_non_leader(caller);
        }
    }

    /// Whether requests must wait, because a job holds the state, its replay is unchecked, or the replica stops.
    #[inline]
    fn defers_requests(&self) -> bool {
        self.is_job_running() || self.state.pauses_after().is_some()
    }

    pub(super) fn serve_deferred(&mut self) {
        while self.state.pauses_after().is_none()
            && let Some((caller, command, conditions)) = self.deferred.pop()
        {
            self.route(caller, &command, conditions.as_ref(), false);
        }
    }

    /// Adds a fragment to its request, and serves the request once it is complete. Only fragments that
    /// request an ack (`asks`) get a rejection.
    fn route_fragment(
        &mut self,
        now: u64,
        from: SocketAddr,
        fragment: Fragment<'_>,
        conditions: Option<&Conditions>,
    ) {
        self.ctx.advance(now);
        let caller = Caller {
            address: from,
            client: fragment.client,
            request: fragment.request,
            attempt: fragment.attempt,
        };
        if fragment == Cancellation::request(fragment.client, fragment.request & !READ) {
            self.route(caller, &[], conditions, false);
        } else if !self.state.is_leader() {
            if fragment.asks {
                self.ctx.counters.requests += 1;
                self.reject_as_non_leader(caller);
            }
        } else if fragment.total_bytes as usize > self.ctx.config.command_bytes_max() {
            if fragment.asks {
                self.reply_bad_request(caller);
            }
        } else if fragment.asks
            && fragment.request & READ == 0
            && match self.defers_requests() {
                true => self.sessions.is_in_flight(caller),
                false => !self.is_new_write(caller, conditions.is_some()),
            }
        {
            self.sessions.transfers.discard_fragments(caller);
        } else {
            self.reassemble(caller, &fragment, conditions);
        }
    }

    fn reassemble(&mut self, caller: Caller, fragment: &Fragment<'_>, conditions: Option<&Conditions>) {
        let (now, transfers) = (self.ctx.now, &mut self.sessions.transfers);
        if transfers.reassembly.must_wait(
            now,
            caller.address,
            fragment,
            self.pipeline.upload_budget(&self.ctx),
        ) {
            if fragment.asks {
                self.reply_try_again(caller);
            }
        } else if let Some(command) = transfers.add_fragment(&mut self.ctx, caller.address, fragment) {
            self.ctx.counters.requests += 1;
            // The window shrinks if the group falls behind, and grows only if it is the limit.
            let direction: isize = if self.pipeline.keeps_up(&self.ctx) {
                transfers.reassembly.0.has_waiting().into()
            } else {
                -1
            };
            if self.serve(caller, &command, conditions) {
                let is_ordered = conditions.is_some_and(|conditions| conditions.after.is_some());
                if let Cow::Owned(command) = command {
                    self.sessions.transfers.keep_command(now, caller, command, is_ordered);
                }
            } else if caller.request & READ == 0 {
                self.pipeline.resize_upload_window(now, direction * command.len() as isize);
            }
        }
    }

    /// Starts the waiting transfers whose turn has come. An upload also needs room in the backlog, which takes it next.
    #[inline]
    pub(in crate::core) fn admit_transfers(&mut self) {
        while self.sessions.transfers.has_waiting() {
            if self.sessions.transfers.reassembly.0.has_waiting() {
                self.pipeline.on_uploads_waiting(&self.ctx);
            }
            self.sessions.transfers.reassembly.0.queueing_ns = self.pipeline.queueing_ns(self.ctx.now);
            let budget = self.pipeline.upload_budget(&self.ctx);
            let Some((caller, query)) = self.sessions.transfers.admit_waiting(&mut self.ctx, budget) else {
                break;
            };
            self.route(caller, &query, None, false);
        }
    }

    /// Handles a fragment ack, with which a client requests more of a large result or asks which member leads.
    pub fn on_fragment_ack(&mut self, now: u64, from: SocketAddr, ack: FragmentAck) {
        self.ctx.advance(now);
        // The ack's value is the number of bytes received or, in a leader query, the number of members that the client knows.
        let (caller, ack) = (
            Caller { address: from, client: ack.client, request: ack.request, attempt: 0 },
            ack.have as usize,
        );
        if caller.request == FragmentAck::LEADER_QUERY {
            self.on_leader_query(caller, ack);
        } else if !self.state.is_leader() {
            self.reject_as_non_leader(caller);
        } else if !self.sessions.transfers.send_result(
            &mut self.ctx,
            caller,
            ack,
            self.peers.client_payload_bytes(),
        ) {
            self.reply_try_again(caller);
        }
    }

    /// Responds with the leader's ID and with member addresses that the client may lack. The client already
    /// knows the first `known_members` members.
    fn on_leader_query(&mut self, caller: Caller, known_members: usize) {
        if self.state.is_normal() {
            let wanted = self
                .addresses()
                .iter()
                .filter(|entry| entry.member == self.state.leader() || entry.member.index() >= known_members);
            let result = self.ctx.encode_addresses(wanted.take(ADDRESSES_PER_QUERY));
            let reply = caller.response(&self.state, ReplyStatus::NotLeader, &result);
            self.ctx.send_datagram(caller.address, reply.encoded_bytes(), |out| reply.encode(out));
        }
    }

    /// Handles a client's request for a chunk of a backup.
    pub fn on_backup_request(&mut self, now: u64, from: SocketAddr, request: SnapshotRequest) {
        self.ctx.advance(now);
        if !self.state.has_log() {
            return self.ctx.ignore();
        }
        // The client then asks another member. Without a leader, it has chosen this one despite a warning.
        let is_suspect = self.state.is_follower() && !self.state.is_trusted();
        if is_suspect || self.donor.has_failed(now) || self.backlog.load(now).is_hung {
            let refusal = SnapshotChunk::refusal(request.nonce);
            return self.ctx.send_datagram(from, CHUNK_HEADER_BYTES, |out| refusal.encode(out));
        }
        self.donor.on_backup_request(&mut self.ctx, &self.state, &mut self.executor, from, request);
    }

    /// Handles a complete request at the leader. Returns whether it is a write that the client will retry.
    fn serve(&mut self, caller: Caller, command: &[u8], conditions: Option<&Conditions>) -> bool {
        if self.sessions.transfers.awaits_result(self.ctx.now, caller) {
            self.reply_try_again(caller);
            return false;
        }
        if self.defers_requests() {
            let is_full = !self.deferred.push(caller, command, conditions);
            if is_full {
                self.reply_try_again(caller);
            }
            return is_full;
        }
        // Client ID 0 is reserved for the leader's internal ops.
        let is_valid =
            caller.request != 0 && caller.client != 0 && command.len() <= self.ctx.config.command_bytes_max();
        let declared = if caller.request & READ == 0 { RequestKind::Write } else { RequestKind::Read };
        let is_write = is_valid && declared == RequestKind::Write;
        if is_write && caller.attempt == Cancellation::ATTEMPT && command.is_empty() {
            self.cancel_write(caller, conditions.is_some());
            return false;
        }
        let (machine, version) = (self.executor.idle_service().machine(), self.protocol_version());
        let classify = || match caller.is_watch() {
            true => Some((RequestKind::Read, false)),
            false => Some((
                machine.check(command, declared)?,
                machine.required_protocol_version(command) > version,
            )),
        };
        let (kind, is_too_new) = self.ctx.catch_panic(classify).flatten().filter(|_| is_valid).unzip();
        match kind {
            None | Some(RequestKind::Read)
                if is_write && self.answer_as_retry(caller, conditions.is_some()) => {}
            Some(kind) if is_too_new == Some(true) => {
                // Check for a retry first: a leader that missed the protocol upgrade may have this write in
                // its log from an earlier view.
                if kind == RequestKind::Read || self.is_new_write(caller, conditions.is_some()) {
                    self.reply_bad_request(caller);
                }
            }
            // Only writes may have conditions. A read would bypass them, and would never release the write
            // that is ordered after it.
            Some(RequestKind::Read) if conditions.is_some() => self.reply_bad_request(caller),
            Some(RequestKind::Read)
                if self.is_machine_slow()
                    && (self.reads.leader.has(caller) || self.executor.has_read(caller)) => {}
            Some(RequestKind::Read)
                if self.reads.leader.push(
                    &mut self.ctx,
                    &self.state,
                    self.leader.inherited_op,
                    caller,
                    command,
                ) => {}
            Some(RequestKind::Read) => self.reply_try_again(caller),
            // A write must have a write's request number. With the `READ` bit set, all later writes of its
            // session would look stale.
            Some(RequestKind::Write) if declared == RequestKind::Write => {
                return self.serve_write(caller, command, conditions);
            }
            _ => self.reply_bad_request(caller),
        }
        false
    }

    fn reject_as_non_leader(&mut self, caller: Caller) {
        match self.state.role() {
            Role::Follower => {
                self.ctx.counters.requests_not_leader += 1;
                self.reads.cache.on_redirected(&self.ctx, caller);
                caller.redirect(&mut self.ctx, &self.state);
            }
            Role::Stopped => self.ctx.ignore(),
            _ => self.reply_try_again(caller),
        }
    }

    pub(in crate::core) fn reply_bad_request(&mut self, caller: Caller) {
        self.ctx.counters.requests_bad += 1;
        caller.reply(&mut self.ctx, &self.state, ReplyStatus::BadRequest, &[]);
    }

    pub(in crate::core) fn reply_try_again(&mut self, caller: Caller) {
        let is_stalled =
            self.ctx.now >= self.stalled_since().saturating_add(self.ctx.config.leader_timeout_ns);
        let reason = if is_stalled { ClientReply::NO_QUORUM } else { ClientReply::BUSY };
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
        let Self { ctx, state, .. } = self;
        if caller.request & (READ | LOCAL) == READ | LOCAL
            && state.has_log()
            && state.is_loaded()
            && let Some((ready, machine)) = self.executor.reads()
            && (ready.len() as u64) < ctx.config.window_ops
            && ctx.catch_panic(|| is_query(machine, state, query)) == Some(true)
        {
            let (query, time_ms) = (ctx.payloads.copy(query), self.time.extrapolated_ms(ctx.now));
            ready.push_back(Read { kind: ReadKind::Stale, caller, query, time_ms });
            return true;
        }
        false
    }

    fn read_as_follower(&mut self, caller: Caller, query: &[u8]) -> bool {
        let service = self.executor.service().filter(|_| self.state.is_follower());
        service.is_some_and(|service| {
            self.reads.quorum.push(&mut self.ctx, &self.state, service.machine(), caller, query)
        })
    }

    pub(in crate::core) fn advance_quorum_reads(&mut self) {
        if let Some((ready, _)) = self.executor.reads().filter(|(ready, _)| ready.is_empty()) {
            let time_ms = self.time.extrapolated_ms(self.ctx.now);
            self.reads.quorum.release(&mut self.ctx, &self.state, ready, time_ms);
        }
        self.reads.quorum.send_query(&mut self.ctx, &self.state);
    }

    /// Executes the reads that need to wait no longer, and sends a query for the others.
    pub(in crate::core) fn advance_leader_reads(&mut self) {
        self.answer_reads(false);
        self.reads.leader.send_query(&mut self.ctx, &self.state);
    }

    /// Executes the leader's reads that need to wait no longer. They stay in their bounded queue while earlier ones
    /// still wait for the state machine.
    pub(in crate::core) fn answer_reads(&mut self, has_lease: bool) {
        if !self.has_reads() || !self.state.is_leader() {
            return;
        }
        let now_ms = self.cluster_time_ms();
        if let Some((ready, machine)) = self.executor.reads()
            && ready.iter().all(|read| read.kind != ReadKind::Leader)
        {
            self.reads.leader.release(&self.ctx, &self.state, (ready, machine), now_ms, has_lease);
        }
    }

    /// Sets whether this replica uses a lease when it leads. It grants leases either way (L12).
    pub(crate) fn set_read_leases(&mut self, enabled: bool) {
        self.ctx.uses_lease = enabled || self.ctx.planted(PlantedBug::LeaseWithoutOptIn);
    }

    /// Answers the waiting reads if the lease is valid. The caller must sample `now` after the reads have arrived.
    pub fn read_by_lease(&mut self, now: u64) {
        self.ctx.advance(now);
        self.reads.lease.renew(&self.ctx, &self.state, &self.peers);
        let waiting = self.reads.leader.count();
        if waiting > 0 && self.ctx.uses_lease {
            // The renewals of a lease are ops, and watchers must log nothing.
            if !self.reads.leader.has_only_watches() {
                self.reads.lease.mark_used();
            }
            if now < self.lease_until() {
                self.answer_reads(true);
                self.ctx.counters.reads_by_lease += (waiting - self.reads.leader.count()) as u64;
            }
        }
    }

    /// Returns whether reads are waiting at this leader.
    pub fn has_reads(&self) -> bool {
        self.reads.leader.count() > 0
    }

    /// Whether the lease is in use and needs [`Self::on_acked`] for its renewal.
    pub fn awaits_acks(&self) -> bool {
        // The kernel read cache (`has_read_cache`) also relies on the lease.
        (self.has_reads() || self.ctx.config.has_read_cache)
            && self.reads.lease.applied_renewal(&self.ctx, &self.state).is_some()
    }

    /// Returns when the lease ends, or 0 if there is no lease.
    pub fn lease_until(&self) -> u64 {
        if self.state.is_leader() { self.reads.lease.until() } else { 0 }
    }

    /// Drops the lease, for example because the host was suspended and its clock stood still.
    pub fn lose_lease(&mut self) {
        self.reads.lease = Default::default();
    }

    /// Handles a response to [`Action::AskTails`](crate::core::Action::AskTails): `last` is the last op in the log of
    /// `from`, which may be this replica.
    pub fn on_tail(&mut self, from: ReplicaId, view: View, number: u64, last: OpNumber) {
        if view == self.state.view() && self.state.is_leader() {
            self.reads.leader.on_tail(&self.ctx, &self.state, from, number, last);
            self.answer_reads(false);
        } else if view == self.state.view() {
            self.reads.quorum.on_tail(&self.ctx, from, number, last);
        }
    }

    /// Like [`Self::on_tail`], but takes the arrival time in order to measure the round-trip time.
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
    /// Returns whether there are pending cache entries to add or to invalidate.
    pub fn has_cache_updates(&self) -> bool {
        self.executor.service().is_some_and(Service::has_invalidations) || self.reads.cache.has_pending()
    }

    /// Takes the reads to cache.
    pub fn take_cache_fills(&mut self) -> Vec<CacheFill> {
        self.reads.cache.take_pending()
    }

    /// Executes the encoded read `request`, appends its reply to `response`, and returns the cache key.
    /// Returns `None` if the read cannot be cached.
    pub fn cacheable_response(&self, request: &[u8], response: &mut Vec<u8>) -> Option<Validity> {
        cache_entry(
            &self.state,
            self.executor.service()?,
            self.peers.client_result_bytes(),
            request,
            response,
        )
    }

    /// Takes a cache entry with which the kernel redirects a client's writes to the leader. The entry is for
    /// the client that this follower redirected last, and consists of a sample request and the response.
    pub fn take_redirect(&mut self) -> Option<(CacheFill, Vec<u8>)> {
        self.reads.cache.take_redirect(&self.ctx, &self.state)
    }

    /// Sets whether the kernel read cache is available. It is unavailable while traffic is encrypted or clients need a key.
    pub(crate) fn set_kernel_reads(&mut self, enabled: bool) {
        self.ctx.config.has_read_cache = enabled;
        self.take_cache_fills();
    }

    /// Starts or stops collecting invalidations.
    pub fn track_invalidations(&mut self, enabled: bool) {
        self.executor.service_mut().into_iter().for_each(|service| service.track_invalidations(enabled));
    }

    /// Replaces `invalidations` with the invalidations since the last call.
    pub fn take_invalidations(&mut self, invalidations: &mut Invalidations) {
        match self.executor.service_mut() {
            Some(service) => service.take_invalidations(invalidations),
            None => invalidations.clear(),
        }
    }

    /// Records that a new cache entry found no free slot. Returns whether the driver should go on adding the remaining entries.
    pub fn on_cache_collision(&mut self) -> bool {
        self.reads.cache.on_collision()
    }

    /// Records how many entries were invalidated before their first hit.
    pub fn on_cache_invalidated(&mut self, now: u64, entries: usize) {
        if entries > 0 && self.state.is_leader() {
            self.reads.cache.on_invalidated(now, entries);
        }
    }

    /// Records a cache hit, which counts as a use of the lease.
    pub fn on_cache_hit(&mut self) {
        self.reads.lease.mark_used();
        self.reads.cache.on_hit();
    }

    /// Returns what the cluster time will be at the monotonic time `ns`, assuming that this replica still leads then.
    pub fn time_ms_at(&mut self, ns: u64) -> u64 {
        self.cluster_time_ms() + ns.saturating_sub(self.ctx.now) / 1_000_000
    }
}
