//! Downloads a large result from the leader in fragments.
//!
//! Each request fetches a block of up to [`WINDOW_FRAGMENTS`] fragments. Only one request is in flight until
//! the first block shows that the leader has validated the client's address, and how long its fragments are.

use std::sync::Arc;
use std::time::Instant;

use super::Group;
use super::flow::{BLOCK_FRAGMENTS, Flow, Path};
use crate::client::packets::Packets;
use crate::core::large;
use crate::wire::message::{Fragment, FragmentAck, WINDOW_FRAGMENTS};

/// The start of a result, which a repeated read need not fetch again.
#[derive(Debug, Default)]
pub(super) struct Prefix {
    /// The result's length and checksum.
    result_id: (usize, u64),
    bytes: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct Download {
    total_bytes: usize,
    checksum: u64,
    /// The network path, or `None` if the leader is in this process. It then sends the result whole, and has no checksum.
    path: Option<Path>,
    /// Whether the leader accepts requests for fewer than `WINDOW_FRAGMENTS` fragments.
    has_short_blocks: bool,
    /// Counts this download among the path's transfers until `flow` is created.
    reservation: Option<Arc<()>>,
    /// The number of fragments in the first block.
    first_block: usize,
    /// The bytes received so far, with zeros in the gaps.
    result: Vec<u8>,
    /// The congestion state and the length of the leader's fragments.
    flow: Option<(Flow, usize)>,
    /// The offset and the number of fragments of each request to send next.
    requests: Vec<(usize, usize)>,
    pub requested_at: Instant,
    has_retried: bool,
}

impl Download {
    pub(crate) fn new(
        group: &Group,
        total_bytes: usize,
        checksum: u64,
        path: Option<Path>,
        prefix: Prefix,
        now: Instant,
    ) -> Self {
        let result = if prefix.result_id == (total_bytes, checksum) { prefix.bytes } else { Vec::new() };
        let reservation = path
            .and_then(|path| {
                group
                    .paths()
                    .get(&path)
                    .filter(|state| state.has_short_blocks)
                    .map(|state| Arc::clone(&state.users))
            })
            .filter(|_| total_bytes > WINDOW_FRAGMENTS * group.payload_bytes(false));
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

    pub(crate) fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    fn received(&self) -> usize {
        self.flow.as_ref().map_or(self.result.len(), |(flow, _)| flow.delivered())
    }

    /// Returns whether the fragment adds to the result.
    pub(crate) fn add(&mut self, group: &Group, fragment: &Fragment<'_>, now: Instant) -> bool {
        let range = fragment.offset as usize..fragment.offset as usize + fragment.bytes.len();
        if fragment.total_bytes as usize != self.total_bytes
            || range.end > self.total_bytes
            || range.is_empty()
            || self.path.is_none() && range.len() < self.total_bytes
        {
            return false;
        }
        // `asks` marks the last fragment of a block. Any other fragment shows the leader's full fragment length.
        if let Some(path) = self.path.filter(|_| self.flow.is_none() && !fragment.asks) {
            let mut flow = Flow::on_path(group, path, self.result.len()..self.total_bytes, self.requested_at);
            (self.has_short_blocks, self.reservation) = (fragment.attempt == FragmentAck::SHORT_BLOCKS, None);
            group.paths().entry(path).or_default().has_short_blocks = self.has_short_blocks;
            // The first block has been requested already.
            flow.next_block(group, self.first_block, range.len(), self.requested_at);
            self.flow = Some((flow, range.len()));
        }
        let is_new = match &mut self.flow {
            Some((flow, _)) => flow.on_delivered(group, range.clone(), now),
            None => range.start == self.result.len(),
        };
        if is_new {
            self.result.reserve_exact(self.total_bytes - self.result.len());
            if range.start == self.result.len() {
                self.result.extend_from_slice(fragment.bytes);
            } else {
                self.result.resize(self.result.len().max(range.end), 0);
                self.result[range].copy_from_slice(fragment.bytes);
            }
            self.has_retried = false;
            self.poll(group, now);
        }
        is_new
    }

    /// Returns when to call [`Self::poll`] if no fragment arrives.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.flow.as_ref()?.0.deadline()
    }

    /// Returns when a block in flight counts as lost.
    pub(crate) fn retransmit_at(&self) -> Option<Instant> {
        self.flow.as_ref()?.0.retransmit_at()
    }

    /// Queues the requests that the window allows.
    pub(crate) fn poll(&mut self, group: &Group, now: Instant) {
        let Some((flow, fragment_bytes)) = &mut self.flow else {
            return self.requests.push((self.result.len(), self.first_block));
        };
        let limit = |fragments| if self.has_short_blocks { fragments } else { WINDOW_FRAGMENTS };
        let fragments = limit(block_fragments(flow.users()));
        while let Some(block) = flow.next_block(group, fragments, *fragment_bytes, now) {
            self.requests.push((block.start, limit(block.len().div_ceil(*fragment_bytes))));
        }
    }

    /// Requests the first gap again. Returns false if the previous retry got no response.
    pub(crate) fn retry(&mut self) -> bool {
        // The member may have been rolled back to a release that ignores requests for short blocks.
        self.first_block = WINDOW_FRAGMENTS;
        self.requests.push((self.received(), if self.has_short_blocks { 1 } else { WINDOW_FRAGMENTS }));
        !std::mem::replace(&mut self.has_retried, true)
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Writes the queued requests.
    pub(crate) fn write(
        &mut self,
        group: &Group,
        (client, request): (u64, u64),
        now: Instant,
        out: &mut Packets,
    ) {
        self.requested_at = now;
        out.clear();
        for (offset, fragments) in self.requests.drain(..) {
            let message = FragmentAck::for_block(client, request, offset, fragments);
            out.push_with(0, |out| group.append(out, |out| message.encode(out)));
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.received() == self.total_bytes
    }

    pub(crate) fn into_prefix(mut self) -> Prefix {
        self.result.truncate(self.received());
        Prefix { result_id: (self.total_bytes, self.checksum), bytes: self.result }
    }

    /// Returns the result, or `None` on a checksum mismatch, as when the fragments came from two executions of the read.
    pub(crate) fn into_result(self) -> Option<Vec<u8>> {
        (self.path.is_none() || large::checksum(&self.result) == self.checksum).then_some(self.result)
    }
}

/// Returns the number of fragments to request at once. It shrinks with the number of concurrent downloads,
/// because each always has a block in flight.
fn block_fragments(downloads: usize) -> usize {
    (WINDOW_FRAGMENTS / downloads.max(1)).max(BLOCK_FRAGMENTS)
}
