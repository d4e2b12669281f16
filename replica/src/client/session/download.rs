//! A result that comes from the leader in fragments.
//!
//! Each request draws a block of up to [`WINDOW_PARTS`] fragments. Only one is in flight until the first block shows that the leader has
//! validated the client's address, and how long its fragments are.

use std::sync::Arc;
use std::time::Instant;

use super::Group;
use super::flow::{BLOCK_FRAGMENTS, Flow, Path};
use crate::client::packets::Packets;
use crate::core::large;
use crate::wire::message::{Have, Part, WINDOW_PARTS};

/// The start of a result, which a repeated read need not fetch again.
#[derive(Debug, Default)]
pub(super) struct Prefix {
    /// The result's length and checksum.
    of: (usize, u64),
    bytes: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct Download {
    total_bytes: usize,
    checksum: u64,
    /// `None` for a leader in this process.
    path: Option<Path>,
    has_short_blocks: bool,
    /// Counts as a user of the path until the flow exists.
    reservation: Option<Arc<()>>,
    /// The fragments in the first block.
    first_block: usize,
    /// Gaps hold zeros.
    result: Vec<u8>,
    /// With the length of the leader's fragments.
    flow: Option<(Flow, usize)>,
    /// The offset and the number of fragments of each request to send next.
    requests: Vec<(usize, usize)>,
    requested_at: Instant,
    has_retried: bool,
}

impl Download {
    pub fn new(
        group: &Group,
        total_bytes: usize,
        checksum: u64,
        path: Option<Path>,
        prefix: Prefix,
        now: Instant,
    ) -> Self {
        let result = if prefix.of == (total_bytes, checksum) { prefix.bytes } else { Vec::new() };
        let reservation = path
            .and_then(|path| {
                group
                    .paths()
                    .get(&path)
                    .filter(|state| state.has_short_blocks)
                    .map(|state| Arc::clone(&state.users))
            })
            .filter(|_| total_bytes > WINDOW_PARTS * group.payload_bytes(false));
        let first_block =
            block_fragments(reservation.as_ref().map_or(1, |users| Arc::strong_count(users) - 1));
        let requests = vec![(result.len(), first_block)];
        Self {
            total_bytes,
            checksum,
            path,
            has_short_blocks: false,
            reservation,
            first_block,
            result,
            flow: None,
            requests,
            requested_at: now,
            has_retried: false,
        }
    }

    pub fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    fn received(&self) -> usize {
        self.flow.as_ref().map_or(self.result.len(), |(flow, _)| flow.delivered())
    }

    /// Returns whether the fragment adds to the result.
    pub fn add(&mut self, group: &Group, part: &Part<'_>, now: Instant) -> bool {
        let range = part.offset as usize..part.offset as usize + part.bytes.len();
        if part.total_bytes as usize != self.total_bytes || range.end > self.total_bytes || range.is_empty() {
            return false;
        }
        if self.flow.is_none() && !part.asks {
            let rest = self.result.len()..self.total_bytes;
            let mut flow = match self.path {
                Some(path) => Flow::on_path(group, path, rest, self.requested_at),
                None => Flow::new(group, rest, self.requested_at),
            };
            (self.has_short_blocks, self.reservation) = (part.attempt == Have::SHORT_BLOCKS, None);
            if let Some(path) = self.path {
                group.paths().entry(path).or_default().has_short_blocks = self.has_short_blocks;
            }
            // The first block is on its way already.
            flow.next_block(group, self.first_block, range.len(), self.requested_at);
            self.flow = Some((flow, range.len()));
        }
        let is_news = match &mut self.flow {
            Some((flow, _)) => flow.on_delivered(group, range.clone(), now),
            None => range.start == self.result.len(),
        };
        if is_news {
            self.result.reserve_exact(self.total_bytes - self.result.len());
            if range.start == self.result.len() {
                self.result.extend_from_slice(part.bytes);
            } else {
                self.result.resize(self.result.len().max(range.end), 0);
                self.result[range].copy_from_slice(part.bytes);
            }
            self.has_retried = false;
            self.poll(group, now);
        }
        is_news
    }

    /// When to call [`Self::poll`] if no fragment arrives.
    pub fn deadline(&self) -> Option<Instant> {
        self.flow.as_ref()?.0.deadline()
    }

    /// Queues the requests that the window allows.
    pub fn poll(&mut self, group: &Group, now: Instant) {
        let Some((flow, fragment_bytes)) = &mut self.flow else {
            return self.requests.push((self.result.len(), self.first_block));
        };
        let limit = |fragments| if self.has_short_blocks { fragments } else { WINDOW_PARTS };
        let fragments = limit(block_fragments(flow.users()));
        while let Some(block) = flow.next_block(group, fragments, *fragment_bytes, now) {
            self.requests.push((block.start, limit(block.len().div_ceil(*fragment_bytes))));
        }
    }

    /// Requests the first gap again. Returns false if the last retry drew nothing.
    pub fn retry(&mut self) -> bool {
        // The member may have been rolled back to a release that ignores requests for short blocks.
        self.first_block = WINDOW_PARTS;
        self.requests.push((self.received(), if self.has_short_blocks { 1 } else { WINDOW_PARTS }));
        !std::mem::replace(&mut self.has_retried, true)
    }

    pub fn has_output(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Writes the queued requests.
    pub fn write(&mut self, group: &Group, (client, request): (u64, u64), now: Instant, out: &mut Packets) {
        self.requested_at = now;
        out.clear();
        for (offset, fragments) in self.requests.drain(..) {
            let have = Have::for_block(client, request, offset, fragments);
            out.push_with(0, |out| group.append(out, self.path.is_none(), |out| have.encode(out)));
        }
    }

    pub fn is_complete(&self) -> bool {
        self.received() == self.total_bytes
    }

    pub fn into_prefix(mut self) -> Prefix {
        self.result.truncate(self.received());
        Prefix { of: (self.total_bytes, self.checksum), bytes: self.result }
    }

    /// `None` if the fragments came from two executions of the read.
    pub fn into_result(self) -> Option<Vec<u8>> {
        (large::checksum(&self.result) == self.checksum).then_some(self.result)
    }
}

/// Concurrent downloads request shorter blocks, because each always has one in flight.
fn block_fragments(downloads: usize) -> usize {
    (WINDOW_PARTS / downloads.max(1)).max(BLOCK_FRAGMENTS)
}
