//! Packs concurrent reads into one datagram, for a leader that serves them from its kernel read cache (L14).
//! This sans-IO layer sits between the sessions and their socket, and is transparent to them.
//!
//! Reads never wait for a batch to fill. If the kernel cannot serve the whole batch, it passes it to user
//! space. The reads of a lost batch are retried individually. Batches go only to a member whose kernel has
//! recently served a read, because that proves that the member supports them.

use std::time::{Duration, Instant};

use electrode::internal::read_cache::{BATCH_BYTES_MAX, FROM_KERNEL, QUERY_BYTES_MAX};

use super::packets::Packets;
use super::session::{Group, random_id};
use crate::wire::message::{ClientReply, Packet, READ, ReadBatch};

/// How long a member gets batches after a response from its kernel.
const BATCHING_PERIOD: Duration = Duration::from_secs(1);
/// How long batches are limited to the minimum MTU after a loss.
const MIN_MTU_PERIOD: Duration = Duration::from_secs(60);
/// The number of recent batches whose responses are accepted.
const SENT_MAX: u64 = 1024;
/// Batches reserve room for the longest result in the current and the previous window of this many results.
const RESULT_WINDOW: u32 = 64;

/// A batch that has been sent.
#[derive(Debug, Default)]
struct SentBatch {
    number: u64,
    /// Session and request of each read.
    requests: Vec<(u64, u64)>,
}

/// Batches the reads of one socket.
#[derive(Debug)]
pub struct ReadBatcher {
    id: u64,
    /// The member that gets batches, and until when.
    target: Option<(usize, Instant)>,
    min_mtu_until: Option<Instant>,
    /// The longest result in the current and the previous window.
    longest: [usize; 2],
    results: u32,
    /// Reads that have not been sent yet.
    waiting: Packets,
    /// The number of batches sent. `sent` is a ring of the most recent ones.
    count: u64,
    sent: Vec<SentBatch>,
    reads: Vec<u8>,
    datagram: Vec<u8>,
}

impl Default for ReadBatcher {
    fn default() -> Self {
        Self::with_id(random_id())
    }
}

impl ReadBatcher {
    /// Creates a batcher with the given client ID, which must never have been used before.
    pub fn with_id(id: u64) -> Self {
        Self {
            id,
            target: None,
            min_mtu_until: None,
            longest: [0; 2],
            results: 0,
            waiting: Packets::default(),
            count: 0,
            sent: Vec::new(),
            reads: Vec::new(),
            datagram: Vec::new(),
        }
    }

    /// Returns whether reads to this member are batched.
    pub fn is_enabled_for(&self, member: usize, now: Instant) -> bool {
        self.target.is_some_and(|(target, until)| target == member && now < until)
    }

    /// Buffers a payload for the next [`Self::send`] if it is a read that can be batched. Returns whether it did.
    pub fn try_buffer(&mut self, member: usize, payload: &[u8], now: Instant) -> bool {
        if !self.is_enabled_for(member, now) {
            return false;
        }
        let Ok(Packet::Request(request)) = Packet::parse(payload) else { return false };
        if !ReadBatch::accepts(&request) || request.command.len() > QUERY_BYTES_MAX {
            return false;
        }
        if request.attempt > 1 {
            self.min_mtu_until = Some(now + MIN_MTU_PERIOD);
            return false;
        }
        self.waiting.push(member, payload);
        true
    }

    /// Passes the buffered reads to `send` as datagrams, with their recipients. Do not send them with GSO,
    /// because the kernel read cache ignores coalesced datagrams.
    pub fn send(&mut self, group: &Group, now: Instant, mut send: impl FnMut(usize, &[u8])) {
        let Self { id, waiting, count, sent, reads, datagram, .. } = self;
        let room =
            group.payload_bytes(self.min_mtu_until.is_some_and(|until| now < until)).min(BATCH_BYTES_MAX);
        let result_bytes = self.longest[0].max(self.longest[1]);
        {
            let mut waiting = waiting.iter().peekable();
            while let Some((member, first)) = waiting.next() {
                reads.clear();
                ReadBatch::push(reads, first);
                let mut batch_len = 1;
                while let Some((_, next)) = waiting.next_if(|(to, next)| {
                    let reads_bytes = reads.len() + next.len().next_multiple_of(8);
                    *to == member && ReadBatch::bytes(batch_len + 1, reads_bytes, result_bytes) <= room
                }) {
                    ReadBatch::push(reads, next);
                    batch_len += 1;
                }
                if batch_len == 1 {
                    group.encode_payload(first, datagram);
                } else {
                    let bytes = ReadBatch::bytes(batch_len, reads.len(), result_bytes);
                    let batch = ReadBatch { client: *id, number: *count, reads, bytes };
                    group.encode(datagram, |out| batch.encode(out));
                    sent.resize_with(SENT_MAX.min(*count + 1) as usize, SentBatch::default);
                    let SentBatch { number, requests } = &mut sent[(*count % SENT_MAX) as usize];
                    *number = *count;
                    requests.clear();
                    requests.extend(batch.requests().map(|read| (read.client, read.request)));
                    *count += 1;
                }
                send(member, datagram);
            }
        }
        waiting.clear();
    }

    /// Passes a received packet to the callback. A batch response is split into one reply per read.
    pub fn receive(
        &mut self,
        group: &Group,
        datagram: &[u8],
        now: Instant,
        mut on_packet: impl FnMut(&Packet<'_>),
    ) {
        let Some((header, packet)) = group.parse_with_header(datagram) else { return };
        let mut record_length = |reply: &ClientReply<'_>| {
            self.results += 1;
            if self.results.is_multiple_of(RESULT_WINDOW) {
                (self.results, self.longest) = (0, [0, self.longest[0]]);
            }
            self.longest[0] = self.longest[0].max(reply.result.len());
        };
        match packet {
            // The response to a read batch.
            Packet::ReadBatchReply(batch) => {
                let sent = self.sent.get((batch.number % SENT_MAX) as usize);
                let Some(sent) = sent.filter(|sent| (batch.client, batch.number) == (self.id, sent.number))
                else {
                    return;
                };
                for reply in batch.replies(sent.requests.iter().copied()) {
                    record_length(&reply);
                    on_packet(&Packet::Reply(reply));
                }
            }
            Packet::Reply(reply) if reply.request & READ != 0 => {
                record_length(&reply);
                on_packet(&packet);
            }
            _ => return on_packet(&packet),
        }
        if header.leader_epoch == FROM_KERNEL {
            self.target = header.sender().map(|sender| (sender.index(), now + BATCHING_PERIOD));
        }
    }
}

#[cfg(test)]
mod tests;
