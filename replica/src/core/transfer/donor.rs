//! The sending side of state transfer and of backups.
//!
//! A snapshot holds only committed ops, so it is valid for any receiver in any view. A background thread
//! encodes it as fast as the receiver reads. While clients are writing, the donor limits the transfer rate.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ops::Range;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId};

use super::fetch::{BLOCK_BYTES, OFFERS_RANGES};
use crate::core::context::{Context, NEVER};
use crate::core::executor::Executor;
use crate::core::log::LogEntry;
use crate::core::pacer::{LoadSample, PAUSE_NS, Pacer};
use crate::core::peers::Peers;
use crate::core::snapshot::{RETAINED_BYTES, SnapshotStream};
use crate::core::state::State;
use crate::machine::StateMachine;
use crate::wire::message::{CHUNK_HEADER_BYTES, SnapshotChunk, SnapshotRequest};
use crate::wire::peer::PeerMessage;

/// The time after which an unused snapshot is dropped. Also the delay before a failed snapshot is retried.
const IDLE_NS: u64 = 10_000_000_000;
/// How long a slow member takes to restore one MiB.
const RESTORE_MIB_NS: u64 = 50_000_000;
/// A receiver that makes no progress for this many maximum retry intervals loses its snapshot to a waiting member.
const STALLED_RETRIES: u64 = 3;
/// The stall timeout for a receiver that has paused until its state machine's restore catches up. It doubles
/// each time such a receiver is preempted, so that slow restores finish eventually.
const RESTORE_PAUSE_NS: u64 = 30_000_000_000;
/// A reader that gets nothing from the encoder for this long is sent a keepalive.
const KEEPALIVE_NS: u64 = 50_000_000;
/// How often the encoder is polled.
const POLL_NS: u64 = 1_000_000;
/// The smallest burst under load, which gives about 25 MB/s.
const BURST_CHUNKS: u64 = 4;
/// A snapshot is sent this many times as fast as the log grows, because the retained log is limited to the snapshot's size.
const LOG_GROWTH_FACTOR: u64 = 3;
/// The maximum number of queued block requests, which is twice what a receiver has in flight.
const PENDING_MAX: usize = (2 * RETAINED_BYTES / BLOCK_BYTES) as usize;
/// Batches that are sampled to measure the log's growth.
const SAMPLE_BATCHES: usize = 256;

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Reader {
    Member(ReplicaId),
    Client(SocketAddr),
}

impl Reader {
    fn member(self) -> Option<ReplicaId> {
        if let Self::Member(member) = self { Some(member) } else { None }
    }
}

#[derive(Debug)]
struct OutgoingSnapshot {
    reader: Reader,
    op: OpNumber,
    /// The log after this op is retained for the receiver.
    reserved_after: OpNumber,
    /// `None` until the encoder has started.
    stream: Option<SnapshotStream>,
    /// Bytes that are requested and not sent yet, in ascending order and without overlap.
    pending: VecDeque<Range<u64>>,
    send_at: u64,
    pacer: Pacer,
    requested_at: u64,
    sent_at: u64,
    /// The last requested offset.
    offset: u64,
    /// When the offset last changed, or the reader had to wait for the encoder.
    advanced_at: u64,
}

impl OutgoingSnapshot {
    fn total_bytes(&self) -> Option<u64> {
        self.stream.as_ref().map(SnapshotStream::total_bytes)
    }

    /// Adds up to one block of `bytes` at `offset` to the pending bytes, and drops requests that are too far from it to be served.
    fn request(&mut self, offset: u64, bytes: u64) {
        self.pending.retain(|block| block.start.abs_diff(offset) <= RETAINED_BYTES);
        let at = self.pending.partition_point(|block| block.start <= offset);
        let start = self.pending.range(..at).next_back().map_or(offset, |before| before.end.max(offset));
        let limit = self.pending.get(at).map_or(self.total_bytes().unwrap_or(0), |after| after.start);
        let block = start..limit.min(offset.saturating_add(bytes.min(BLOCK_BYTES)));
        if !block.is_empty() && self.can_send_from(start) && self.pending.len() < PENDING_MAX {
            self.pending.insert(at, block);
        }
    }

    /// Returns whether the receiver has paused for its restore. It signals this by repeatedly requesting the end of the snapshot.
    fn is_restoring(&self, now: u64) -> bool {
        self.total_bytes() == Some(self.offset) && now < self.requested_at + IDLE_NS / 10
    }

    fn is_encoded(&self) -> bool {
        self.stream.as_ref().is_some_and(SnapshotStream::is_written)
    }

    fn can_send_from(&self, offset: u64) -> bool {
        self.stream.as_ref().is_none_or(|stream| stream.begin() <= offset)
    }

    fn needs_keepalive(&self, now: u64) -> bool {
        self.stream.is_none() || now >= self.sent_at + KEEPALIVE_NS
    }

    /// Returns when the snapshot expires. A member gets extra time to restore it, because the member sends
    /// nothing meanwhile but needs the retained log afterwards.
    fn expires_at(&self) -> u64 {
        let restores = self.reader.member().is_some() && self.is_encoded() && self.reserved_after == self.op;
        self.requested_at
            + IDLE_NS
            + (self.total_bytes().filter(|_| restores).unwrap_or(0) >> 20) * RESTORE_MIB_NS
    }
}

#[derive(Debug, Default)]
pub(crate) struct Donor {
    snapshots: Vec<OutgoingSnapshot>,
    /// No snapshot is encoded before this time, because the last one failed.
    retry_at: u64,
    /// Whether the failed snapshot was for a member or a backup, rather than for local storage.
    has_failed_reader: bool,
    preempted_restores: u32,
    /// Whether the network device paces the chunks, at `bytes_per_s`.
    device_paces: bool,
    bytes_per_s: Option<NonZeroU64>,
}

impl Donor {
    pub(crate) fn deadline(&self) -> u64 {
        let deadline = |out: &OutgoingSnapshot| {
            out.expires_at().min(if out.pending.is_empty() { NEVER } else { out.send_at })
        };
        self.snapshots.iter().map(deadline).min().unwrap_or(NEVER)
    }

    pub(crate) fn tick(&mut self, ctx: &mut Context, state: &State, peers: &Peers) {
        self.snapshots.retain(|out| ctx.now < out.expires_at());
        self.send_chunks(ctx, state, peers);
    }

    pub(crate) fn set_device_paces(&mut self, device_paces: bool) {
        (self.device_paces, self.bytes_per_s) = (device_paces, None);
    }

    pub(crate) fn bytes_per_s(&self) -> Option<NonZeroU64> {
        self.bytes_per_s
    }

    /// The members that fetch a snapshot or the log after it, and the op that each has reached or will reach with the snapshot.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = (ReplicaId, OpNumber)> {
        self.snapshots.iter().filter_map(|out| Some((out.reader.member()?, out.reserved_after)))
    }

    /// Returns the last op that can be compacted without affecting any receiver.
    pub(crate) fn unneeded_upto(&self) -> OpNumber {
        self.receivers().map(|(_, reserved_after)| reserved_after).min().unwrap_or(OpNumber(u64::MAX))
    }

    /// Keeps the log within `log_bytes_max`, except for the ops that snapshot receivers still need. Without
    /// that exception, a large snapshot would always arrive outdated.
    pub(crate) fn limit_log(
        &self,
        ctx: &Context,
        state: &mut State,
        peers: &Peers,
        state_bytes: u64,
        state_bytes_max: u64,
    ) {
        let (limit, size) =
            (ctx.config.log_bytes_max, |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX));
        state.compact(self.unneeded_upto(), limit);
        let Some(acked) =
            self.receivers().map(|(member, reserved_after)| reserved_after.max(peers.acked(member))).min()
        else {
            return;
        };
        let snapshot_bytes = self.snapshots.iter().map(|out| out.total_bytes().unwrap_or(state_bytes)).max();
        let limit = limit.saturating_add(limit.max(snapshot_bytes.map_or(0, size)));
        state.compact(acked, limit);
        // Under full load the log can outgrow the snapshot, which is encoded at low priority. Ops that a
        // receiver still lacks are therefore retained up to the state size limit.
        state.compact(state.applied(), limit.max(size(state_bytes_max)));
    }

    /// Records that a member has caught up to `last_op`. If it fetched a snapshot, the log after that op stays reserved for it.
    pub(crate) fn on_progress(&mut self, now: u64, member: ReplicaId, last_op: OpNumber) {
        if let Some(out) =
            self.snapshots.iter_mut().find(|out| out.reader == Reader::Member(member) && out.is_encoded())
        {
            (out.reserved_after, out.requested_at) = (out.reserved_after.max(last_op), now);
        }
    }

    /// Drops a snapshot for `member` that ends before `op`, so that its next request gets a newer one.
    pub(crate) fn drop_older(&mut self, member: ReplicaId, op: OpNumber) {
        self.snapshots.retain(|out| out.reader != Reader::Member(member) || out.op >= op);
    }

    /// Whether the log can give a member the ops after `last_op`. If not, the member is told to fetch a snapshot.
    pub(crate) fn has_log_after(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &Peers,
        to: ReplicaId,
        last_op: OpNumber,
    ) -> bool {
        self.on_progress(ctx.now, to, last_op);
        let compacted = Some(state.log().first_op()).filter(|first| last_op.next() < *first);
        let Some(oldest) =
            compacted.or_else(|| peers.last_oversized(state, to, last_op, 1).map(OpNumber::next))
        else {
            return true;
        };
        ctx.send(to, PeerMessage::StateGone { view: state.view(), oldest });
        false
    }

    /// Sends the batches that hold the ops after `after`, up to `upto` or the limit of one response.
    pub(crate) fn send_log(ctx: &mut Context, state: &State, to: ReplicaId, after: OpNumber, upto: OpNumber) {
        let mut ops = 0;
        for entry in state.log().entries_from(after.next()) {
            if entry.first > upto || ops >= ctx.config.repair_ops {
                break;
            }
            let Some(LogEntry { view: ordered_in, first, last, payload }) = ctx.load(entry) else { return };
            ops += last.0 - first.0 + 1;
            ctx.send(to, PeerMessage::NewState { view: state.view(), ordered_in, first, last, payload });
        }
    }

    /// Handles a member's request for the snapshot at `op`, from `offset` to `end` or for one block. If that snapshot is
    /// unavailable, sends the start of a newer one.
    pub(crate) fn on_get_snapshot(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &Peers,
        executor: &mut Executor<impl StateMachine>,
        to: ReplicaId,
        (op, offset, end): (OpNumber, u64, Option<u64>),
    ) {
        // The ops after the snapshot must still be in the log. For a new transfer, they must also fit the member's path MTU.
        let oversized =
            if offset == 0 { peers.last_oversized(state, to, OpNumber(0), usize::MAX) } else { None };
        let oldest = state.log().first_op().max(oversized.unwrap_or_default().next());
        let is_usable =
            |out: &OutgoingSnapshot| out.op.next() >= oldest && (op == out.op || out.can_send_from(0));
        let keepalive_op =
            match self.find_or_start_snapshot(ctx, state, executor, Reader::Member(to), is_usable) {
                None => self.may_encode(ctx, state).then_some(state.applied()),
                Some(index) => {
                    let out = &mut self.snapshots[index];
                    let (offset, end) = if op == out.op { (offset, end) } else { (0, None) };
                    if std::mem::replace(&mut out.offset, offset) != offset {
                        out.advanced_at = ctx.now;
                    }
                    if end.is_none() && offset % BLOCK_BYTES != 0 && Some(offset) < out.total_bytes() {
                        // Part of a block was lost. Whole blocks would repeat data, and may overflow a queue on the path.
                        let (view, op, bytes) = (state.view(), OpNumber(0), Bytes::new());
                        let offset = OFFERS_RANGES;
                        ctx.send(to, PeerMessage::SnapshotChunk { view, op, total_bytes: 0, offset, bytes });
                    }
                    out.request(offset, end.map_or(BLOCK_BYTES, |end| end.saturating_sub(offset)));
                    self.send_chunks(ctx, state, peers);
                    self.snapshots[index].needs_keepalive(ctx.now).then_some(self.snapshots[index].op)
                }
            };
        if let Some(op) = keepalive_op {
            let (view, bytes) = (state.view(), Bytes::new());
            ctx.send(to, PeerMessage::SnapshotChunk { view, op, total_bytes: 0, offset: 0, bytes });
        }
    }

    /// Handles a client's request for a chunk of a backup.
    pub(crate) fn on_backup_request(
        &mut self,
        ctx: &mut Context,
        state: &State,
        executor: &mut Executor<impl StateMachine>,
        to: SocketAddr,
        request: SnapshotRequest,
    ) {
        let SnapshotRequest { nonce, op, oldest, offset, bytes: room } = request;
        let room = room.min(ctx.config.payload_bytes_max).saturating_sub(CHUNK_HEADER_BYTES);
        let is_usable = |out: &OutgoingSnapshot| {
            (out.op == op && out.can_send_from(offset)) || (out.op >= oldest && out.can_send_from(0))
        };
        if oldest <= state.applied()
            && let Some(index) =
                self.find_or_start_snapshot(ctx, state, executor, Reader::Client(to), is_usable)
            && let out = &mut self.snapshots[index]
            && let Some(stream) = &mut out.stream
        {
            let offset = if out.op == op { offset } else { 0 };
            if let Some(bytes) = stream.read_at(offset, room) {
                out.sent_at = ctx.now;
                let chunk = SnapshotChunk {
                    nonce,
                    op: out.op,
                    total_bytes: stream.total_bytes(),
                    offset,
                    bytes: &bytes,
                };
                return ctx.send_datagram(to, CHUNK_HEADER_BYTES + bytes.len(), |out| chunk.encode(out));
            }
            if !out.needs_keepalive(ctx.now) {
                // The chunk will be ready when the client retries.
                return;
            }
        }
        let keepalive = SnapshotChunk { nonce, op: state.applied(), total_bytes: 0, offset: 0, bytes: &[] };
        ctx.send_datagram(to, CHUNK_HEADER_BYTES, |out| keepalive.encode(out));
    }

    /// Returns the index of the receiver's snapshot, and requests a new snapshot if there is no usable one.
    /// Returns `None` if the receiver has to wait.
    fn find_or_start_snapshot(
        &mut self,
        ctx: &mut Context,
        state: &State,
        executor: &mut Executor<impl StateMachine>,
        reader: Reader,
        is_usable: impl Fn(&OutgoingSnapshot) -> bool,
    ) -> Option<usize> {
        let (now, op, voters) = (ctx.now, state.applied(), state.voters());
        let is_broken = |out: &OutgoingSnapshot| out.stream.as_ref().is_some_and(SnapshotStream::is_broken);
        self.snapshots.retain(|out| out.reader != reader || (is_usable(out) && !is_broken(out)));
        if let Some(index) = self.snapshots.iter().position(|out| out.reader == reader) {
            self.snapshots[index].requested_at = now;
            return Some(index);
        }
        if !self.may_encode(ctx, state) {
            return None;
        }
        // Any member preempts a stalled receiver, and a voter preempts a learner. The preempted transfer restarts later.
        let restore_pause_ns = RESTORE_PAUSE_NS << self.preempted_restores.min(10);
        let is_preempted = |out: &OutgoingSnapshot| {
            let pause_ns = if out.is_restoring(now) {
                restore_pause_ns
            } else {
                STALLED_RETRIES * ctx.config.resend_max_ns
            };
            let is_stalled = out.stream.is_some() && now >= out.advanced_at + pause_ns;
            let members = reader.member().zip(out.reader.member());
            members.is_some_and(|(new, old)| is_stalled || (voters.has(new) && !voters.has(old)))
        };
        let preempted = self.snapshots.extract_if(.., |out| !out.is_encoded() && is_preempted(out));
        self.preempted_restores += preempted.filter(|out| out.is_restoring(now)).count() as u32;
        // To bound memory, at most one snapshot for a member and one for a client are encoded at a time.
        if self
            .snapshots
            .iter()
            .any(|out| out.reader.member().is_some() == reader.member().is_some() && !out.is_encoded())
        {
            return None;
        }
        executor.request_snapshot(ctx, state, true);
        self.snapshots.push(OutgoingSnapshot {
            reader,
            op,
            reserved_after: op,
            stream: None,
            pending: VecDeque::new(),
            send_at: 0,
            pacer: Pacer::default(),
            requested_at: now,
            sent_at: now,
            offset: 0,
            advanced_at: now,
        });
        Some(self.snapshots.len() - 1)
    }

    fn send_chunks(&mut self, ctx: &mut Context, state: &State, peers: &Peers) {
        let (now, view) = (ctx.now, state.view());
        for out in self.snapshots.iter_mut().filter(|out| !out.pending.is_empty() && now >= out.send_at) {
            let (Reader::Member(to), Some(stream)) = (out.reader, &mut out.stream) else { continue };
            let (chunk_bytes, mut budget, mut pause_ns) = (peers.chunk_bytes(to) as u64, u64::MAX, 0);
            self.bytes_per_s = None;
            if let Some(LoadSample { start_commit, elapsed_ns: ns }) = out.pacer.sample(now, state.commit()) {
                let sample = state.log().entries_from(start_commit.next()).take(SAMPLE_BATCHES);
                let growth: u64 = sample.map(|entry| entry.payload.len() as u64).sum();
                let (min, wanted) = (BURST_CHUNKS * chunk_bytes, LOG_GROWTH_FACTOR * growth);
                if self.device_paces {
                    let rate = |bytes: u64, ns: u64| bytes * 1_000_000_000 / ns.max(1);
                    let rate = rate(min, PAUSE_NS).max(rate(wanted, ns));
                    self.bytes_per_s = NonZeroU64::new(rate);
                    // The device's queue is short, so it gets one block at a time.
                    (budget, pause_ns) = (BLOCK_BYTES, BLOCK_BYTES * 1_000_000_000 / rate);
                } else {
                    (budget, pause_ns) = (min.max(wanted), PAUSE_NS);
                }
            }
            while let Some(block) = out.pending.front_mut().filter(|_| budget > 0) {
                let (op, offset, total_bytes) = (out.op, block.start, stream.total_bytes());
                let Some(bytes) = stream.read_at(offset, chunk_bytes.min(block.end - offset) as usize) else {
                    (out.advanced_at, pause_ns) = (now, POLL_NS);
                    break;
                };
                (block.start, out.sent_at) = (offset + bytes.len() as u64, now);
                budget = budget.saturating_sub(bytes.len() as u64);
                if block.is_empty() {
                    out.pending.pop_front();
                }
                ctx.send(to, PeerMessage::SnapshotChunk { view, op, total_bytes, offset, bytes });
            }
            out.send_at = now + pause_ns;
        }
    }

    pub(crate) fn may_encode(&self, ctx: &Context, state: &State) -> bool {
        state.applied() > OpNumber(0) && ctx.now >= self.retry_at
    }

    /// Records that the snapshot requested at op `requested` was actually taken at `op`.
    pub(crate) fn on_taken(&mut self, requested: OpNumber, op: OpNumber) {
        if let Some(out) = self.snapshots.iter_mut().find(|out| out.op == requested && out.stream.is_none()) {
            (out.op, out.reserved_after) = (op, op);
        }
    }

    pub(crate) fn on_stream(&mut self, now: u64, op: OpNumber, stream: SnapshotStream) {
        if let Some(out) = self.snapshots.iter_mut().find(|out| out.op == op && out.stream.is_none()) {
            (out.stream, out.advanced_at) = (Some(stream), now);
        }
    }

    pub(crate) fn on_encoding_failed(&mut self, now: u64) {
        self.snapshots.retain(|out| out.stream.is_some());
        (self.retry_at, self.has_failed_reader) = (now + IDLE_NS, false);
    }

    /// Records that a receiver was waiting for the failed snapshot, and drops the snapshot at op `stalled`,
    /// if any. Call this after [`Self::on_encoding_failed`].
    pub(crate) fn abandon(&mut self, stalled: Option<OpNumber>) {
        self.snapshots.retain(|out| Some(out.op) != stalled);
        self.has_failed_reader = true;
    }

    pub(crate) fn has_failed(&self, now: u64) -> bool {
        self.has_failed_reader && now < self.retry_at
    }
}
