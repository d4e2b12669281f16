//! The receiving side of state transfer.
//!
//! Everything is staged until it is complete (U6), so votes describe the old log until then. If the donor's log starts too late, the
//! receiver fetches a snapshot and then the batches after it.

use std::collections::BTreeMap;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};

use crate::core::context::{Context, NEVER};
use crate::core::log::LogEntry;
use crate::core::news::News;
use crate::core::status::Transfer;
use crate::wire::peer::PeerMessage;

/// Batches that may wait for earlier ones.
const EARLY_MAX: usize = 1024;
/// Snapshot bytes per request.
pub(super) const SNAPSHOT_WINDOW_BYTES: u64 = 32 * 1024;
/// The most address space that a donor can make the receiver reserve.
const RESERVED_BYTES_MAX: u64 = 64 << 30;
/// The interval between progress events. A small snapshot arrives before the first.
const REPORT_NS: u64 = 5_000_000_000;

/// A new log: the old one up to `keep`, or a snapshot, followed by `entries`.
#[derive(Debug)]
pub struct Fetched {
    pub keep: OpNumber,
    pub snapshot: Option<(OpNumber, Bytes)>,
    pub entries: Vec<LogEntry>,
}

/// Fetches the log of a view. The handlers return whether the transfer made progress, which a replayed message never does.
#[derive(Debug)]
pub struct Fetch {
    donor: ReplicaId,
    view: View,
    upto: OpNumber,
    fetched: Fetched,
    early: BTreeMap<OpNumber, LogEntry>,
    download: Option<Download>,
    requested: OpNumber,
    retry_at: u64,
    retry_ns: u64,
}

impl Fetch {
    /// Starts to fetch ops `keep + 1 ..= upto`. It continues an `earlier` fetch of the same log, which only grows within a view.
    pub fn start(
        ctx: &mut Context,
        donor: ReplicaId,
        view: View,
        keep: OpNumber,
        upto: OpNumber,
        earlier: Option<Self>,
    ) -> Self {
        let (fetched, early, download) =
            match earlier.filter(|fetch| fetch.is_from(donor, view) && fetch.fetched.keep == keep) {
                Some(earlier) => (earlier.fetched, earlier.early, earlier.download),
                None => (Fetched { keep, snapshot: None, entries: Vec::new() }, BTreeMap::new(), None),
            };
        let mut fetch = Self {
            donor,
            view,
            upto,
            fetched,
            early,
            download,
            requested: keep,
            retry_at: NEVER,
            retry_ns: 0,
        };
        fetch.on_progress(ctx, true);
        fetch
    }

    pub fn is_from(&self, donor: ReplicaId, view: View) -> bool {
        (self.donor, self.view) == (donor, view)
    }

    pub fn download(&self) -> Option<&Download> {
        self.download.as_ref()
    }

    fn have(&self) -> OpNumber {
        let base = self.fetched.snapshot.as_ref().map_or(self.fetched.keep, |(op, _)| *op);
        self.fetched.entries.last().map_or(base, |entry| entry.last)
    }

    fn is_done(&self) -> bool {
        self.download.is_none() && self.have() >= self.upto
    }

    /// Ends the fetch if it is complete.
    pub fn finish(fetch: &mut Option<Self>) -> Option<Fetched> {
        fetch.take_if(|fetch| fetch.is_done()).map(|fetch| fetch.fetched)
    }

    pub fn deadline(&self) -> u64 {
        self.retry_at
    }

    /// Requests the next portion, or repeats the last request with backoff.
    pub fn request(&mut self, ctx: &mut Context) {
        self.retry_ns = (self.retry_ns * 2).max(ctx.config.repair_retry_ns).min(ctx.config.resend_max_ns);
        self.retry_at = ctx.now + self.retry_ns;
        if let Some(download) = &mut self.download {
            return download.request(ctx, self.donor);
        }
        self.requested = self.upto.min(OpNumber(self.have().0 + ctx.config.repair_ops));
        ctx.send(
            self.donor,
            PeerMessage::GetState { view: self.view, after: self.have(), upto: self.requested },
        );
    }

    fn on_progress(&mut self, ctx: &mut Context, needs_request: bool) -> bool {
        self.retry_ns = 0;
        if needs_request && !self.is_done() {
            self.request(ctx);
        }
        true
    }

    pub fn on_batch(&mut self, ctx: &mut Context, entry: LogEntry) -> bool {
        let before = self.have();
        if self.download.is_some() || entry.first <= before || self.early.len() >= EARLY_MAX {
            return false;
        }
        self.early.insert(entry.first, entry);
        while let Some(entry) = self.early.remove(&self.have().next()) {
            self.fetched.entries.push(entry);
        }
        let have = self.have();
        self.early.retain(|first, _| *first > have);
        have > before && self.on_progress(ctx, have >= self.requested)
    }

    /// The donor's log starts at `oldest`.
    pub fn on_compacted(&mut self, ctx: &mut Context, oldest: OpNumber) -> bool {
        if self.download.is_some() || oldest <= self.have().next() {
            return false;
        }
        self.download = Some(Download::new(ctx.now));
        self.on_progress(ctx, true)
    }

    pub fn on_chunk(&mut self, ctx: &mut Context, chunk: &Chunk) -> bool {
        match self.download.as_mut().and_then(|download| download.on_chunk(ctx, chunk)) {
            None => false,
            Some(ChunkResult::Partial { needs_request }) => self.on_progress(ctx, needs_request),
            Some(ChunkResult::Complete(bytes)) => {
                self.download = None;
                if chunk.op > self.have() {
                    self.fetched.entries.clear();
                    self.early.clear();
                    self.fetched.snapshot = Some((chunk.op, bytes));
                }
                self.on_progress(ctx, true)
            }
        }
    }
}

#[derive(Debug)]
pub struct Chunk {
    pub op: OpNumber,
    pub total_bytes: u64,
    pub offset: u64,
    pub bytes: Bytes,
}

#[derive(Debug)]
pub enum ChunkResult {
    Partial { needs_request: bool },
    Complete(Bytes),
}

/// An incoming snapshot. Its op and length are 0 until the donor reports them.
#[derive(Debug, Default)]
pub struct Download {
    op: OpNumber,
    bytes: Vec<u8>,
    total_bytes: u64,
    requested: u64,
    report_at: u64,
}

impl Download {
    pub fn new(now: u64) -> Self {
        Self { report_at: now + REPORT_NS, ..Self::default() }
    }

    pub fn status(&self) -> Option<Transfer> {
        (self.total_bytes > 0)
            .then_some(Transfer { bytes: self.bytes.len() as u64, of_bytes: self.total_bytes })
    }

    pub fn request(&mut self, ctx: &mut Context, donor: ReplicaId) {
        let offset = self.bytes.len() as u64;
        self.requested = offset + SNAPSHOT_WINDOW_BYTES;
        ctx.send(donor, PeerMessage::GetSnapshot { op: self.op, offset });
    }

    /// Returns `None` if the chunk is of no use.
    pub fn on_chunk(&mut self, ctx: &mut Context, chunk: &Chunk) -> Option<ChunkResult> {
        if chunk.op > self.op && chunk.offset == 0 {
            // The donor has a newer snapshot.
            (self.op, self.bytes, self.total_bytes, self.requested) =
                (chunk.op, Vec::new(), 0, SNAPSHOT_WINDOW_BYTES);
        }
        if chunk.op == self.op && chunk.total_bytes == 0 {
            // The donor is still encoding.
            return Some(ChunkResult::Partial { needs_request: false });
        }
        if chunk.op != self.op || chunk.offset != self.bytes.len() as u64 || chunk.bytes.is_empty() {
            return None;
        }
        if self.bytes.is_empty() {
            // Growing the buffer would stall the replica for too long. Pages are allocated as they are written.
            let _ = self.bytes.try_reserve_exact(chunk.total_bytes.min(RESERVED_BYTES_MAX) as usize);
        }
        self.total_bytes = chunk.total_bytes;
        self.bytes.extend_from_slice(&chunk.bytes);
        let bytes = self.bytes.len() as u64;
        if bytes >= self.total_bytes {
            return Some(ChunkResult::Complete(std::mem::take(&mut self.bytes).into()));
        }
        if ctx.now >= self.report_at {
            self.report_at = ctx.now + REPORT_NS;
            ctx.report(News::Fetches { bytes, of_bytes: self.total_bytes });
        }
        Some(ChunkResult::Partial { needs_request: bytes >= self.requested })
    }
}
