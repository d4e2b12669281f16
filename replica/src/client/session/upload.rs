//! Uploads a large command to the leader in fragments.
//!
//! Only the fragment with the last byte can complete a command, so only sending that fragment counts as an
//! attempt. A retry sends a one-byte probe, and the upload resumes at the offset that the member
//! acknowledges.

use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;

use super::Group;
use super::flow::{BLOCK_FRAGMENTS, Flow, Path};
use crate::client::packets::Packets;
use crate::wire::message::{FRAGMENT_HEADER_BYTES, Fragment, Sack, WINDOW_FRAGMENTS, window_end};

/// The progress that an ack reports.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    None,
    /// Fragments have arrived after a gap.
    Selective,
    Cumulative,
}

#[derive(Debug, Default)]
pub(super) struct Upload {
    command: Bytes,
    payload_bytes: usize,
    /// The member that holds the first `acked` bytes.
    member: usize,
    acked: usize,
    flow: Option<Flow>,
    /// Nothing but probes is sent until the next ack.
    is_paused: bool,
    /// The byte ranges to send next.
    blocks: Vec<Range<usize>>,
    /// The last ack made no cumulative progress.
    pub is_stalled: bool,
}

impl Upload {
    pub(crate) fn new(command: Bytes, payload_bytes: usize, member: usize) -> Self {
        Self { command, payload_bytes, member, is_paused: true, ..Self::default() }
    }

    /// Sends the unacknowledged bytes in a new flow. If `is_shared`, it shares a congestion window with other
    /// uploads to this member.
    pub(crate) fn start(&mut self, group: &Group, is_shared: bool, now: Instant) {
        let (path, rest) = (Path::To(self.member), self.acked..self.command.len());
        self.flow =
            Some(if is_shared { Flow::on_path(group, path, rest, now) } else { Flow::new(group, rest, now) });
        self.is_paused = false;
        self.poll(group, now);
    }

    /// Shortens the datagrams to `payload_bytes`. Returns whether they were longer.
    pub(crate) fn limit_payload(&mut self, payload_bytes: usize) -> bool {
        let is_longer = self.payload_bytes > payload_bytes;
        self.payload_bytes = self.payload_bytes.min(payload_bytes);
        // Discard the backoff that a path MTU black hole has caused.
        self.flow.take_if(|_| is_longer && self.is_stalled);
        is_longer
    }

    /// Returns whether a leader has acknowledged the whole command.
    pub(crate) fn is_delivered(&self) -> bool {
        self.acked == self.command.len()
    }

    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Ends the flow of an upload that was not admitted. It must neither take a share of the window while it waits,
    /// nor mistake its discarded fragments for congestion.
    pub(crate) fn on_refused(&mut self) {
        self.flow.take_if(|_| self.acked == 0);
    }

    /// Retries the upload at `target`. The last byte can complete the command, so the probe carries it only
    /// if an earlier attempt may already have been applied.
    pub(crate) fn retry(&mut self, group: &Group, target: usize, may_be_applied: bool, now: Instant) {
        let total = self.command.len();
        self.pause();
        self.flow.iter_mut().for_each(|flow| flow.on_ack_elicited(now));
        if may_be_applied {
            self.blocks.push(total - 1..total);
        } else if window_end(total, 0, self.payload_bytes) == total {
            (self.member, self.acked) = (target, 0);
            self.start(group, false, now);
        } else {
            self.blocks.push(0..1);
        }
    }

    /// Returns whether to accept an ack from `member`. A slow leader may respond after the session has moved to another `target`.
    pub(crate) fn expects(&self, member: usize, target: usize) -> bool {
        member == target || (self.is_paused && member == self.member)
    }

    pub(crate) fn on_ack(&mut self, group: &Group, member: usize, sack: &Sack, now: Instant) -> Progress {
        // A leader that holds a single byte has received only the probe.
        let (total, received) =
            (self.command.len(), if sack.received == 1 { 0 } else { sack.received as usize });
        if received > total {
            return Progress::None;
        }
        if member != self.member {
            (self.member, self.acked, self.flow, self.is_paused) = (member, 0, None, true);
        }
        let advances = received > self.acked;
        self.is_stalled = received == self.acked;
        let mut is_new = false;
        if let Some(flow) = &mut self.flow {
            let ranges = sack.ranges.iter().map(|range| range.start as usize..range.end as usize);
            for range in std::iter::once(0..received).chain(ranges) {
                // The leader deliberately drops the last byte if it arrives after a gap. Count it as
                // delivered, so that this is not mistaken for congestion.
                let end = if range.end == total - 1 { total } else { range.end };
                is_new |= flow.on_delivered(group, range.start..end, now);
            }
        }
        // A leader discards its fragments at a view change. The flow never resends acknowledged fragments, so
        // it can continue only if the leader still has them.
        let can_finish = |flow: &Flow| flow.retransmit_at().is_some() && flow.delivered() <= received;
        let resumes = received == self.acked && self.flow.as_ref().is_some_and(can_finish);
        if (is_new || resumes) && received != total - 1 {
            (self.acked, self.is_paused) = (self.acked.max(received), false);
            self.poll(group, now);
        } else if advances || self.is_paused {
            if self.flow.as_ref().is_some_and(|flow| flow.is_established() && flow.delivered() < total) {
                Flow::reset_path(group, Path::To(member));
            }
            self.acked = received;
            self.start(group, true, now);
        }
        match (advances, is_new) {
            (true, _) => Progress::Cumulative,
            (false, true) => Progress::Selective,
            (false, false) => Progress::None,
        }
    }

    /// Returns when to call [`Self::on_deadline`] if no ack arrives.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.flow.as_ref().filter(|_| !self.is_paused)?.deadline()
    }

    /// Returns when a block in flight counts as lost.
    pub(crate) fn retransmit_at(&self) -> Option<Instant> {
        self.flow.as_ref().filter(|_| !self.is_paused)?.retransmit_at()
    }

    pub(crate) fn on_deadline(&mut self, group: &Group, now: Instant) {
        if self.retransmit_at().is_some_and(|at| now >= at) {
            self.flow.iter_mut().for_each(|flow| flow.on_ack_elicited(now));
        }
        self.poll(group, now);
    }

    /// Returns the length of every fragment. Datagrams of equal length can share a GSO or GRO batch with those of
    /// the next upload, whereas a short one would end the batch.
    fn fragment_bytes(&self) -> usize {
        let total = self.command.len();
        total.div_ceil(total.div_ceil(self.payload_bytes - FRAGMENT_HEADER_BYTES))
    }

    /// Queues as many blocks as the congestion window allows.
    fn poll(&mut self, group: &Group, now: Instant) {
        let fragment_bytes = self.fragment_bytes();
        let Some(flow) = &mut self.flow else { return };
        while let Some(block) = flow.next_block(group, BLOCK_FRAGMENTS, fragment_bytes, now) {
            match self.blocks.last_mut() {
                // Blocks that leave together request one ack per initial window.
                Some(last) if last.end == block.start && last.len() < WINDOW_FRAGMENTS * fragment_bytes => {
                    last.end = block.end;
                }
                _ => self.blocks.push(block),
            }
        }
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// Writes the queued fragments. Returns whether they include the last one, which alone carries `attempt`.
    pub(crate) fn write(
        &mut self,
        group: &Group,
        (client, request): (u64, u64),
        attempt: u16,
        out: &mut Packets,
    ) -> bool {
        let (total, fragment_bytes) = (self.command.len(), self.fragment_bytes());
        let includes_last = self.blocks.iter().any(|block| block.end == total);
        out.clear();
        for block in self.blocks.drain(..) {
            for offset in block.clone().step_by(fragment_bytes) {
                let end = block.end.min(offset + fragment_bytes);
                // A short fragment starts earlier to reach the common length. Every release accepts that overlap.
                // A probe stays one byte long.
                let offset = if block.len() > 1 { end.saturating_sub(fragment_bytes) } else { offset };
                let fragment = Fragment {
                    client,
                    request,
                    attempt: Sack::FLAG | if end == total { attempt } else { 0 },
                    total_bytes: total as u32,
                    offset: offset as u32,
                    // Request an ack for the last fragment of each block.
                    asks: end == block.end,
                    bytes: &self.command[offset..end],
                };
                out.push_with(0, |out| group.append(out, |out| fragment.encode(out)));
            }
        }
        includes_last
    }
}
