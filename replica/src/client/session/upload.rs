//! A command that goes to the leader in fragments.
//!
//! Only the fragment with the last byte can complete a command, so only that counts as a copy of the request. A retry sends one byte
//! as a probe, and the transfer continues from what the responder holds.

use std::ops::Range;
use std::time::Instant;

use super::Group;
use super::flow::{BLOCK_FRAGMENTS, Flow, Path};
use crate::client::packets::Packets;
use crate::wire::message::{PART_HEADER_BYTES, Part, Sack, window_end};

/// What an ack has shown.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    None,
    /// Fragments have arrived behind a gap.
    Selective,
    Cumulative,
}

#[derive(Debug)]
pub(super) struct Upload {
    command: Vec<u8>,
    payload_bytes: usize,
    /// The member that holds the first `acked` bytes.
    member: usize,
    acked: usize,
    flow: Option<Flow>,
    /// Nothing but probes is sent until the next ack.
    is_paused: bool,
    /// What is to be sent next.
    blocks: Vec<Range<usize>>,
    /// The last ack made no cumulative progress.
    pub lacks_parts: bool,
}

impl Upload {
    pub fn new(command: &[u8], payload_bytes: usize, member: usize) -> Self {
        let (command, blocks) = (command.to_vec(), Vec::new());
        Self {
            command,
            payload_bytes,
            member,
            acked: 0,
            flow: None,
            is_paused: true,
            blocks,
            lacks_parts: false,
        }
    }

    /// Sends what is not acknowledged in a new flow, which may share the window of its path.
    pub fn start(&mut self, group: &Group, is_shared: bool, now: Instant) {
        let (path, rest) = (Path::To(self.member), self.acked..self.command.len());
        self.flow =
            Some(if is_shared { Flow::on_path(group, path, rest, now) } else { Flow::new(group, rest, now) });
        self.is_paused = false;
        self.poll(group, now);
    }

    /// Shortens the datagrams to `payload_bytes`. Returns whether they were longer.
    pub fn cut(&mut self, payload_bytes: usize) -> bool {
        let is_longer = self.payload_bytes > payload_bytes;
        self.payload_bytes = self.payload_bytes.min(payload_bytes);
        // Losses in a path MTU black hole must not leave their backoff behind.
        self.flow.take_if(|_| is_longer && self.lacks_parts);
        is_longer
    }

    /// Whether a leader has acknowledged the whole command.
    pub fn is_delivered(&self) -> bool {
        self.acked == self.command.len()
    }

    /// When the flow last sent a block or made progress.
    pub fn active_at(&self) -> Option<Instant> {
        self.flow.as_ref().map(|flow| flow.active_at)
    }

    pub fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Tries again at `target`. Unless the request is `in_doubt` already, a probe does not put it in doubt without need.
    pub fn retry(&mut self, group: &Group, target: usize, in_doubt: bool, now: Instant) {
        let total = self.command.len();
        self.pause();
        self.flow.iter_mut().for_each(|flow| flow.on_ack_elicited(now));
        if in_doubt {
            self.blocks.push(total - 1..total);
        } else if window_end(total, 0, self.payload_bytes) == total {
            (self.member, self.acked) = (target, 0);
            self.start(group, false, now);
        } else {
            self.blocks.push(0..1);
        }
    }

    /// Whether an ack from `member` counts. A slow leader may respond after the session has turned to another `target`.
    pub fn expects(&self, member: usize, target: usize) -> bool {
        member == target || (self.is_paused && member == self.member)
    }

    /// A leader without selective acks discards what follows a gap, so it gets one initial window per ack.
    pub fn on_ack(
        &mut self,
        group: &Group,
        member: usize,
        sack: &Sack,
        is_selective: bool,
        now: Instant,
    ) -> Progress {
        // One byte is what a probe leaves behind.
        let (total, have) = (self.command.len(), if sack.have == 1 { 0 } else { sack.have as usize });
        if have >= total + usize::from(is_selective) {
            return Progress::None;
        }
        if member != self.member {
            (self.member, self.acked, self.flow, self.is_paused) = (member, 0, None, true);
        }
        let advances = have > self.acked;
        self.lacks_parts = have == self.acked;
        let mut is_news = false;
        if let Some(flow) = self.flow.as_mut().filter(|_| is_selective) {
            let ranges = sack.ranges.iter().map(|range| range.start as usize..range.end as usize);
            for range in std::iter::once(0..have).chain(ranges) {
                // The leader drops the last byte if it arrives behind a gap, which is no sign of congestion.
                let end = if range.end == total - 1 { total } else { range.end };
                is_news |= flow.on_delivered(group, range.start..end, now);
            }
        }
        // A leader discards fragments at a view change, and this flow would never repeat those that were acknowledged.
        let can_finish = |flow: &Flow| flow.deadline().is_some() && flow.delivered() <= have;
        let resumes = is_selective && have == self.acked && self.flow.as_ref().is_some_and(can_finish);
        if (is_news || resumes) && have != total - 1 {
            (self.acked, self.is_paused) = (self.acked.max(have), false);
            self.poll(group, now);
        } else if advances || self.is_paused {
            if self.flow.as_ref().is_some_and(|flow| flow.is_established() && flow.delivered() < total) {
                Flow::forget(group, Path::To(member));
            }
            self.acked = have;
            self.start(group, is_selective, now);
        }
        match (advances, is_news) {
            (true, _) => Progress::Cumulative,
            (false, true) => Progress::Selective,
            (false, false) => Progress::None,
        }
    }

    /// When to call [`Self::on_deadline`] if no ack arrives.
    pub fn deadline(&self) -> Option<Instant> {
        self.flow.as_ref().filter(|_| !self.is_paused)?.deadline()
    }

    pub fn on_deadline(&mut self, group: &Group, now: Instant) {
        self.flow.iter_mut().for_each(|flow| flow.on_ack_elicited(now));
        self.poll(group, now);
    }

    /// Queues what the window allows.
    fn poll(&mut self, group: &Group, now: Instant) {
        let Some(flow) = &mut self.flow else { return };
        let fragment_bytes = self.payload_bytes - PART_HEADER_BYTES;
        while let Some(block) = flow.next_block(group, BLOCK_FRAGMENTS, fragment_bytes, now) {
            match self.blocks.last_mut() {
                // The initial window draws a single ack.
                Some(last) if !flow.is_established() && last.end == block.start => last.end = block.end,
                _ => self.blocks.push(block),
            }
        }
    }

    pub fn has_output(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// Writes the queued fragments. Returns whether they include the last one, which alone carries `attempt`.
    pub fn write(
        &mut self,
        group: &Group,
        (client, request): (u64, u64),
        attempt: u16,
        is_local: bool,
        out: &mut Packets,
    ) -> bool {
        let (total, fragment_bytes) = (self.command.len(), self.payload_bytes - PART_HEADER_BYTES);
        let is_copy = self.blocks.iter().any(|block| block.end == total);
        let flag = if is_local { 0 } else { Sack::FLAG };
        out.clear();
        for block in self.blocks.drain(..) {
            for offset in block.clone().step_by(fragment_bytes) {
                let end = block.end.min(offset + fragment_bytes);
                let part = Part {
                    client,
                    request,
                    attempt: flag | if end == total { attempt } else { 0 },
                    total_bytes: total as u32,
                    offset: offset as u32,
                    asks: end == block.end,
                    bytes: &self.command[offset..end],
                };
                out.push_with(0, |out| group.append(out, is_local, |out| part.encode(out)));
            }
        }
        is_copy
    }
}
