//! Reads that are ready together leave in rows, several to a datagram, for a leader whose kernel answers them (L14). Sans-IO: it stands
//! between sessions and their socket, and they know nothing of it.
//!
//! Nothing waits for a row to fill. A row that the kernel cannot answer whole comes to the process, and one that is lost is so many
//! lost reads: their second copies travel alone. Only a member whose kernel was just heard gets rows, so none that does not know them.

use std::time::{Duration, Instant};

use electrode::answers::{QUESTION_BYTES_MAX, ROW_BYTES_MAX, TOLD_BY_KERNEL};

use super::packets::Packets;
use super::session::{Group, random_id};
use crate::wire::message::{ClientReply, Packet, READ, Row};

/// A member gets rows for so long after its kernel has answered.
const TAKES_FOR: Duration = Duration::from_secs(1);
/// After a loss rows are for so long no longer than what every network holds.
const SHORT_FOR: Duration = Duration::from_secs(60);
/// So many of the last rows can be answered.
const SENT_MAX: u64 = 1024;
/// Rows have room for the longest of the last results: of so many, and up to as many more.
const RESULTS_SEEN: u32 = 64;

/// A row that has left.
#[derive(Debug, Default)]
struct Sent {
    number: u64,
    /// Session and request of each read.
    asked: Vec<(u64, u64)>,
}

/// The rows of one socket.
#[derive(Debug)]
pub struct Rows {
    id: u64,
    /// Who gets rows, and until when.
    taker: Option<(usize, Instant)>,
    short_until: Option<Instant>,
    /// The longest of the results that are being counted, and of those before them.
    longest: [usize; 2],
    results: u32,
    /// Reads for the taker that have yet to leave.
    waiting: Packets,
    /// How many rows there were; the last ones, by their number.
    count: u64,
    sent: Vec<Sent>,
    reads: Vec<u8>,
    datagram: Vec<u8>,
}

impl Default for Rows {
    fn default() -> Self {
        Self::with_id(random_id())
    }
}

impl Rows {
    /// With an id of the caller's making, which nobody may ever have used before.
    pub fn with_id(id: u64) -> Self {
        Self {
            id,
            taker: None,
            short_until: None,
            longest: [0; 2],
            results: 0,
            waiting: Packets::default(),
            count: 0,
            sent: Vec::new(),
            reads: Vec::new(),
            datagram: Vec::new(),
        }
    }

    /// Whether this member gets rows.
    pub fn are_for(&self, member: usize, now: Instant) -> bool {
        self.taker.is_some_and(|(taker, until)| taker == member && now < until)
    }

    /// Keeps what is to go to a member, a datagram without its header, if it may leave in a row: by the next [`Self::send`].
    pub fn keep(&mut self, member: usize, payload: &[u8], now: Instant) -> bool {
        if !self.are_for(member, now) {
            return false;
        }
        let Ok(Packet::Request(request)) = Packet::parse(payload) else { return false };
        if !Row::takes(&request) || request.command.len() > QUESTION_BYTES_MAX {
            return false;
        }
        if request.attempt > 1 {
            self.short_until = Some(now + SHORT_FOR);
            return false;
        }
        self.waiting.push(member, payload);
        true
    }

    /// Hands out the datagrams of what was kept, each with its member. They must leave one by one: a kernel answers none that come joined.
    pub fn send(&mut self, group: &Group, now: Instant, mut send: impl FnMut(usize, &[u8])) {
        let Self { id, waiting, count, sent, reads, datagram, .. } = self;
        let room = group.payload_bytes(self.short_until.is_some_and(|until| now < until)).min(ROW_BYTES_MAX);
        let result_bytes = self.longest[0].max(self.longest[1]);
        {
            let mut waiting = waiting.iter().peekable();
            while let Some((member, first)) = waiting.next() {
                reads.clear();
                Row::push(reads, first);
                let mut taken = 1;
                while let Some((_, next)) = waiting.next_if(|(to, next)| {
                    let reads_bytes = reads.len() + next.len().next_multiple_of(8);
                    *to == member && Row::bytes(taken + 1, reads_bytes, result_bytes) <= room
                }) {
                    Row::push(reads, next);
                    taken += 1;
                }
                if taken == 1 {
                    group.encode_payload(first, datagram);
                } else {
                    let bytes = Row::bytes(taken, reads.len(), result_bytes);
                    let row = Row { client: *id, number: *count, reads, bytes };
                    group.encode(datagram, |out| row.encode(out));
                    sent.resize_with(SENT_MAX.min(*count + 1) as usize, Sent::default);
                    let Sent { number, asked } = &mut sent[(*count % SENT_MAX) as usize];
                    *number = *count;
                    asked.clear();
                    asked.extend(row.requests().map(|read| (read.client, read.request)));
                    *count += 1;
                }
                send(member, datagram);
            }
        }
        waiting.clear();
    }

    /// Hands on what a datagram holds: for the answer to a row, a reply to each of its reads.
    pub fn receive(
        &mut self,
        group: &Group,
        datagram: &[u8],
        now: Instant,
        mut take: impl FnMut(&Packet<'_>),
    ) {
        let Some((header, packet)) = group.parse_whole(datagram) else { return };
        let mut note = |reply: &ClientReply<'_>| {
            self.results += 1;
            if self.results.is_multiple_of(RESULTS_SEEN) {
                (self.results, self.longest) = (0, [0, self.longest[0]]);
            }
            self.longest[0] = self.longest[0].max(reply.result.len());
        };
        match packet {
            Packet::RowReply(row) => {
                let sent = self.sent.get((row.number % SENT_MAX) as usize);
                let Some(sent) = sent.filter(|sent| (row.client, row.number) == (self.id, sent.number))
                else {
                    return;
                };
                for reply in row.replies(sent.asked.iter().copied()) {
                    note(&reply);
                    take(&Packet::Reply(reply));
                }
            }
            Packet::Reply(reply) if reply.request & READ != 0 => {
                note(&reply);
                take(&packet);
            }
            _ => return take(&packet),
        }
        if header.leader_epoch == TOLD_BY_KERNEL {
            self.taker = header.sender().map(|sender| (sender.index(), now + TAKES_FOR));
        }
    }
}

#[cfg(test)]
mod tests;
