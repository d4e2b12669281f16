//! The receiving side of state transfer.
//!
//! Fetched data replaces the local log only when it is complete (U6), so the replica votes with its old log
//! until then. If the donor has compacted the missing ops, the receiver fetches a snapshot and then the
//! batches after it. It requests both in blocks, as many at a time as its congestion window allows.

use std::collections::BTreeMap;

use bytes::Bytes;
use electrode::flow::{Limits, Requester};
use electrode::types::{OpNumber, ReplicaId, View};

use super::{IncomingSnapshot, Restorer};
use crate::core::config::WINDOW_BYTES_MAX;
use crate::core::context::{Context, NEVER};
use crate::core::events::ReplicaEvent;
use crate::core::executor::hang_timeout_ns;
use crate::core::log::LogEntry;
use crate::core::snapshot::RETAINED_BYTES;
use crate::core::status::Transfer;
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;

/// Ops that may be requested beyond the first missing one.
const AHEAD_OPS: u64 = 16 * 1024;
/// The most bytes per request. This is part of the wire protocol, because [`PeerMessage::GetSnapshot`] implies it.
pub(super) const BLOCK_BYTES: u64 = 32 * 1024;
/// The offset of an empty chunk of op 0, by which a donor offers [`PeerMessage::GetSnapshotRange`]. Older releases ignore it.
pub(super) const OFFERS_RANGES: u64 = 1;
/// The interval between progress events. A small snapshot completes before the first event.
const REPORT_NS: u64 = 5_000_000_000;
/// How often a paused download checks whether the restore has caught up.
const POLL_NS: u64 = 1_000_000;
/// How often a paused download sends a keepalive, so that the donor retains the snapshot.
const KEEPALIVE_NS: u64 = 100_000_000;

fn requester(ctx: &Context, start: u64) -> Requester {
    let timeout = ctx.config.repair_retry_ns..=ctx.config.resend_max_ns;
    let window = BLOCK_BYTES / 2..=WINDOW_BYTES_MAX;
    Requester::new(Limits::new(ctx.config.payload_bytes_max as u64, window, timeout), start)
}

fn block_bytes(requester: &Requester) -> u64 {
    requester.response_bytes_max().min(BLOCK_BYTES)
}

/// A new log: the old one up to `keep`, or a snapshot, followed by `entries`.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub keep: OpNumber,
    pub snapshot: Option<IncomingSnapshot>,
    pub entries: Vec<LogEntry>,
}

/// Fetches the log of a view. The handlers return whether the transfer made progress, which a replayed message never does.
#[derive(Debug)]
pub(crate) struct Fetch {
    donor: ReplicaId,
    view: View,
    upto: OpNumber,
    fetched: Fetched,
    out_of_order: BTreeMap<OpNumber, LogEntry>,
    download: Option<Download>,
    /// Schedules the requests. It works on ranges, in which op `n` is `n - 1 .. n`.
    requester: Requester,
    /// The number of ops that fill a block, estimated from the last batch.
    block_ops: u64,
    /// The size of the fetched batches, or `None` once a snapshot has been requested.
    log_bytes: Option<u64>,
    /// Whether the donor has the log too.
    is_download_optional: bool,
}

impl Fetch {
    /// Starts to fetch ops `keep + 1 ..= upto`. If `earlier` is a fetch from the same donor and view, its
    /// progress is reused, because a log only grows within a view.
    pub(crate) fn start(
        ctx: &mut Context,
        donor: ReplicaId,
        view: View,
        keep: OpNumber,
        upto: OpNumber,
        earlier: Option<Self>,
    ) -> Self {
        let mut fetch = match earlier.filter(|fetch| fetch.is_from(donor, view) && fetch.fetched.keep == keep)
        {
            Some(earlier) => Self {
                upto,
                requester: requester(ctx, earlier.last_op().0),
                // A donor that has sent nothing may be unable to take a snapshot.
                download: earlier
                    .download
                    .filter(|old| !earlier.is_download_optional || old.requester.received() > 0)
                    .map(|old| Download {
                        requester: requester(ctx, old.requester.received()),
                        uses_ranges: false,
                        ..old
                    }),
                ..earlier
            },
            None => Self {
                donor,
                view,
                upto,
                fetched: Fetched { keep, snapshot: None, entries: Vec::new() },
                out_of_order: BTreeMap::new(),
                download: None,
                requester: requester(ctx, keep.0),
                block_ops: ctx.config.repair_ops,
                log_bytes: Some(0),
                is_download_optional: false,
            },
        };
        fetch.request(ctx);
        fetch
    }

    pub(crate) fn source(&self) -> (ReplicaId, View) {
        (self.donor, self.view)
    }

    pub(crate) fn is_from(&self, donor: ReplicaId, view: View) -> bool {
        self.source() == (donor, view)
    }

    pub(crate) fn download(&self) -> Option<&Download> {
        self.download.as_ref()
    }

    fn last_op(&self) -> OpNumber {
        let base = self.fetched.snapshot.as_ref().map_or(self.fetched.keep, IncomingSnapshot::op);
        self.fetched.entries.last().map_or(base, |entry| entry.last)
    }

    fn is_done(&self) -> bool {
        self.download.is_none() && self.last_op() >= self.upto
    }

    /// Ends the fetch if it is complete.
    pub(crate) fn finish(fetch: &mut Option<Self>) -> Option<Fetched> {
        fetch.take_if(|fetch| fetch.is_done()).map(|fetch| fetch.fetched)
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.download.as_ref().map_or(self.requester.deadline().unwrap_or(NEVER), Download::deadline)
    }

    /// Sends the requests that are due.
    pub(crate) fn request(&mut self, ctx: &mut Context) {
        if let Some(download) = &mut self.download {
            return download.request(ctx, self.donor);
        }
        let end = self.upto.0.min(self.last_op().0 + AHEAD_OPS);
        let bytes = block_bytes(&self.requester);
        let length = (self.block_ops * bytes).div_ceil(BLOCK_BYTES);
        while let Some(ops) = self.requester.next_request(ctx.now, end, length, bytes as u32) {
            let (after, upto) = (OpNumber(ops.start), OpNumber(ops.end));
            ctx.send(self.donor, PeerMessage::GetState { view: self.view, after, upto });
        }
    }

    pub(crate) fn on_batch(&mut self, ctx: &mut Context, entry: LogEntry) -> bool {
        let before = self.last_op();
        if self.download.is_some() || entry.first <= before || entry.first.0 > before.0 + AHEAD_OPS {
            return false;
        }
        let ops = entry.first.0 - 1..entry.last.0;
        let block_ops = (BLOCK_BYTES / entry.payload.len().max(1) as u64).saturating_mul(ops.end - ops.start);
        self.block_ops = block_ops.clamp(1, ctx.config.repair_ops);
        self.out_of_order.insert(entry.first, entry);
        while let Some(entry) = self.out_of_order.remove(&self.last_op().next()) {
            self.log_bytes = self.log_bytes.map(|bytes| bytes + entry.payload.len() as u64);
            self.fetched.entries.push(entry);
        }
        let last_op = self.last_op();
        let is_new = self.requester.on_received(ctx.now, if last_op > before { 0..last_op.0 } else { ops });
        self.request(ctx);
        is_new || last_op > before
    }

    /// Gives up the fetched batches for a snapshot if they exceed `bytes_max` (D28). This happens at most once, because the
    /// donor's snapshot may hold none of them.
    pub(crate) fn limit_log(&mut self, ctx: &mut Context, bytes_max: u64) {
        if self.log_bytes.take_if(|bytes| *bytes > bytes_max).is_some() {
            self.fetched.entries.clear();
            self.out_of_order.clear();
            (self.download, self.is_download_optional) = (Some(Download::new(ctx)), true);
            self.request(ctx);
        }
    }

    /// Switches to a snapshot download if the donor's log, which starts at `oldest`, no longer holds the missing ops.
    pub(crate) fn on_compacted(&mut self, ctx: &mut Context, oldest: OpNumber) -> bool {
        if self.download.is_some() || oldest <= self.last_op().next() {
            return false;
        }
        if self.fetched.snapshot.take().is_some() {
            ctx.report(ReplicaEvent::TransferRestarts);
            // Free the outdated data before downloading the next snapshot.
            self.fetched.entries.clear();
            self.out_of_order.clear();
        }
        (self.download, self.log_bytes, self.is_download_optional) = (Some(Download::new(ctx)), None, false);
        self.request(ctx);
        true
    }

    pub(crate) fn on_chunk(
        &mut self,
        ctx: &mut Context,
        restorer: &Restorer<impl StateMachine>,
        chunk: Option<&Chunk>,
    ) -> bool {
        match self.download.as_mut().and_then(|download| download.on_chunk(ctx, restorer, chunk)) {
            None => return false,
            Some(ChunkResult::Partial) => {}
            Some(ChunkResult::Complete(snapshot)) => {
                self.download = None;
                if snapshot.op() > self.last_op() {
                    self.fetched.entries.clear();
                    self.out_of_order.clear();
                    self.fetched.snapshot = Some(snapshot);
                }
                self.requester = requester(ctx, self.last_op().0);
            }
        }
        self.request(ctx);
        true
    }
}

#[derive(Debug)]
pub(crate) struct Chunk {
    pub op: OpNumber,
    pub total_bytes: u64,
    pub offset: u64,
    pub bytes: Bytes,
}

#[derive(Debug)]
pub(crate) enum ChunkResult {
    Partial,
    Complete(IncomingSnapshot),
}

/// A snapshot download. Its op and length are 0 until the donor reports them.
#[derive(Debug)]
pub(crate) struct Download {
    op: OpNumber,
    snapshot: Option<IncomingSnapshot>,
    total_bytes: u64,
    requester: Requester,
    report_at: u64,
    /// Set while the download is paused for the restore to catch up: when the pause began, and when to poll next.
    waiting: Option<(u64, u64)>,
    keepalive_at: u64,
    is_stalled: bool,
    /// Whether the donor has offered to send less than a block.
    uses_ranges: bool,
}

impl Download {
    pub(crate) fn new(ctx: &Context) -> Self {
        let (requester, report_at) = (requester(ctx, 0), ctx.now + REPORT_NS);
        Self {
            op: OpNumber(0),
            snapshot: None,
            total_bytes: 0,
            requester,
            report_at,
            waiting: None,
            keepalive_at: 0,
            is_stalled: false,
            uses_ranges: false,
        }
    }

    pub(crate) fn status(&self) -> Option<Transfer> {
        (self.total_bytes > 0)
            .then_some(Transfer { bytes: self.requester.received(), of_bytes: self.total_bytes })
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.waiting.map(|(_, poll_at)| poll_at).or(self.requester.deadline()).unwrap_or(NEVER)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(crate) fn waiting_since(&self) -> Option<u64> {
        self.waiting.map(|(since, _)| since)
    }

    /// Sends the requests that are due. They stay within the range that the donor retains, so that it can
    /// retransmit the oldest block.
    pub(crate) fn request(&mut self, ctx: &mut Context, donor: ReplicaId) {
        if self.waiting_since().is_some_and(|since| ctx.now >= since.max(self.keepalive_at) + KEEPALIVE_NS) {
            self.keepalive_at = ctx.now;
            ctx.send(donor, PeerMessage::GetSnapshot { op: self.op, offset: self.total_bytes });
        }
        let window_end = self.requester.received() / BLOCK_BYTES * BLOCK_BYTES + RETAINED_BYTES - BLOCK_BYTES;
        let end = self.total_bytes.clamp(BLOCK_BYTES, window_end);
        let chunk_bytes = ctx.config.chunk_bytes() as u64;
        let length = match block_bytes(&self.requester) {
            bytes if self.uses_ranges => (bytes / chunk_bytes).max(1) * chunk_bytes,
            _ => BLOCK_BYTES,
        };
        while self.waiting.is_none()
            && let Some(block) = self.requester.next_request(ctx.now, end, length, length as u32)
        {
            let (op, offset, end) = (self.op, block.start, block.end);
            let request = match self.uses_ranges {
                true => PeerMessage::GetSnapshotRange { op, offset, end },
                false => PeerMessage::GetSnapshot { op, offset },
            };
            ctx.send(donor, request);
        }
    }

    /// Handles a chunk, or only polls the restore if `chunk` is `None`. Returns `None` if the chunk is a
    /// duplicate or otherwise unusable.
    pub(crate) fn on_chunk(
        &mut self,
        ctx: &mut Context,
        restorer: &Restorer<impl StateMachine>,
        chunk: Option<&Chunk>,
    ) -> Option<ChunkResult> {
        let Some(chunk) = chunk else { return self.poll(ctx) };
        if (chunk.op, chunk.total_bytes, chunk.offset) == (OpNumber(0), 0, OFFERS_RANGES) {
            self.uses_ranges = true;
            return None;
        }
        if chunk.op > self.op && chunk.offset == 0 {
            if self.snapshot.is_some() {
                ctx.report(ReplicaEvent::TransferRestarts);
            }
            // The donor has a newer snapshot, and answers any request with its first block.
            *self = Self { op: chunk.op, report_at: self.report_at, ..Self::new(ctx) };
            self.requester.next_request(ctx.now, BLOCK_BYTES, BLOCK_BYTES, BLOCK_BYTES as u32);
            self.requester.on_keepalive(ctx.now);
        }
        if chunk.op == self.op && chunk.total_bytes == 0 {
            // The donor is still encoding.
            self.requester.on_keepalive(ctx.now);
            return self.waiting.is_none().then_some(ChunkResult::Partial);
        }
        let end = chunk.offset.checked_add(chunk.bytes.len() as u64)?;
        if chunk.op != self.op || !self.requester.on_received(ctx.now, chunk.offset..end) {
            return None;
        }
        if self.snapshot.is_some() && chunk.total_bytes != self.total_bytes {
            // The reported length has changed. Restart, because it is unknown which length is right.
            *self = Self { report_at: self.report_at, ..Self::new(ctx) };
            return Some(ChunkResult::Partial);
        }
        self.total_bytes = chunk.total_bytes;
        self.snapshot
            .get_or_insert_with(|| {
                restorer.start(chunk.op, chunk.total_bytes, ctx.config.client_sessions_max)
            })
            .write(chunk.offset, &chunk.bytes);
        self.poll(ctx)
    }

    fn poll(&mut self, ctx: &mut Context) -> Option<ChunkResult> {
        if let Some(snapshot) = self.snapshot.take_if(|snapshot| snapshot.lacks_space()) {
            // The attempt to install it ends the transfer.
            return Some(ChunkResult::Complete(snapshot));
        }
        let bytes = self.requester.received();
        let keeps_up = self.snapshot.as_mut()?.feed(bytes);
        self.waiting = (!keeps_up).then(|| (self.waiting_since().unwrap_or(ctx.now), ctx.now + POLL_NS));
        let waited = self.waiting_since().map_or(0, |since| ctx.now - since);
        let was_stalled = std::mem::replace(&mut self.is_stalled, waited >= hang_timeout_ns(&ctx.config));
        if self.is_stalled && !was_stalled {
            ctx.report(ReplicaEvent::SlowRestore { ms: waited / 1_000_000 });
        }
        if keeps_up && bytes >= self.total_bytes {
            return self.snapshot.take().map(ChunkResult::Complete);
        }
        if ctx.now >= self.report_at {
            self.report_at = ctx.now + REPORT_NS;
            let total_bytes = self.total_bytes;
            ctx.report(if keeps_up {
                ReplicaEvent::Fetches { bytes, of_bytes: total_bytes }
            } else {
                ReplicaEvent::Restoring { bytes, of_bytes: total_bytes }
            });
        }
        Some(ChunkResult::Partial)
    }
}
