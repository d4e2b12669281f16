//! The node without its socket: requests and messages in, replies and messages out.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use electrode::courtesy::Courtesy;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Event};
use omnipaxos::errors::ConfigError;
use omnipaxos::messages::Message;
use omnipaxos::messages::sequence_paxos::{Compaction, PaxosMessage, PaxosMsg};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;
use paxos_demo::batch::BatchEntry;
use paxos_demo::client_table::Lookup;
use paxos_demo::in_flight::{InFlight, InFlightLookup};
use paxos_demo::message::{ClientReply, ClientRequest, ReplyStatus, part_bytes_max};
use paxos_demo::replica::CLIENT_SESSIONS_MAX;
use paxos_demo::service::Service;
use paxos_demo::session::READ;
use paxos_demo::state_machine::{Command, fitting};
use paxos_demo::status::{Counters, RoleName, Status};

use super::Op;
use super::fast::{FastPath, Paxos};
use super::wire::{Inbox, Outbox, member_of};

/// Room that a message takes beside its entries: names, ballot, numbers and the length of the list.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
/// The log is trimmed whenever it has grown by so many entries.
const TRIM_ENTRIES: usize = 1024;
/// Entries that a follower applies between two looks at the clock.
const STEP_ENTRIES: usize = 16;
/// A follower that had more entries in one turn is falling behind, and keeps its CPU in the next: its kernel's log must not fill.
const BEHIND_ENTRIES: usize = 2048;

/// A read that waits for its proof: as with us where no lease holds, the first entry that was proposed after it arrived.
#[derive(Debug)]
struct Read {
    /// Log length at which that one is in it.
    needs: usize,
    to: SocketAddr,
    client: u64,
    request: u64,
    command: Bytes,
}

/// Replies that wait to be sent, back to back.
#[derive(Debug, Default)]
pub struct Replies {
    bytes: Vec<u8>,
    each: Vec<(SocketAddr, Range<usize>)>,
}

impl Replies {
    fn push(&mut self, to: SocketAddr, reply: &ClientReply<'_>) {
        let start = self.bytes.len();
        reply.encode(&mut self.bytes);
        self.each.push((to, start..self.bytes.len()));
    }

    /// Hands them over.
    pub fn take<E>(&mut self, mut send: impl FnMut(SocketAddr, &[u8]) -> Result<(), E>) -> Result<(), E> {
        for (to, reply) in self.each.drain(..) {
            send(to, &self.bytes[reply])?;
        }
        self.bytes.clear();
        Ok(())
    }
}

/// The library's node, the replicated state and what waits for it.
pub struct Core {
    me: ReplicaId,
    paxos: Paxos,
    /// Where the kernel does what most messages are for.
    fast: Option<FastPath>,
    /// A follower's turn at what the kernel has logged, if it has time to spare.
    turn: Option<Courtesy>,
    /// Messages of the others, not handled yet.
    incoming: Vec<Message<Op>>,
    /// Room for what the library wants sent.
    outgoing: Vec<Message<Op>>,
    inbox: Inbox,
    /// For the others.
    pub outbox: Outbox,
    /// For clients.
    pub replies: Replies,
    /// Status requests: who, their nonce and length.
    pub asked: Vec<(SocketAddr, u64, usize)>,
    service: Service,
    /// Entries applied.
    applied: usize,
    in_flight: InFlight,
    reads: VecDeque<Read>,
    /// Bytes of the entries that were proposed since messages were last taken from the library.
    proposed_bytes: usize,
    datagram_bytes_max: usize,
    /// Length of the log at which it is trimmed next.
    trim_at: usize,
    result: Vec<u8>,
}

impl Core {
    /// An empty log in a group of so many members.
    pub fn new(
        me: ReplicaId,
        members: usize,
        datagram_bytes_max: usize,
        is_fast: bool,
        cluster: ClusterConfig,
        server: ServerConfig,
    ) -> Result<Self, ConfigError> {
        Ok(Self {
            me,
            paxos: cluster.build_for_server(server, MemoryStorage::default())?,
            fast: is_fast.then(|| FastPath::new(me, members)),
            turn: None,
            incoming: Vec::new(),
            outgoing: Vec::new(),
            inbox: Inbox::new(members),
            outbox: Outbox::new(members, datagram_bytes_max),
            replies: Replies::default(),
            asked: Vec::new(),
            service: Service::new(CLIENT_SESSIONS_MAX),
            applied: 0,
            in_flight: InFlight::default(),
            reads: VecDeque::new(),
            proposed_bytes: 0,
            datagram_bytes_max,
            trim_at: TRIM_ENTRIES,
            result: Vec::new(),
        })
    }

    /// A member's datagram.
    pub fn on_peer(&mut self, from: ReplicaId, bytes: &[u8]) {
        if let Err(error) = self.inbox.take(from, bytes, &mut self.incoming) {
            eprintln!("warning: from {from}: {error}");
        }
    }

    /// A client's request.
    pub fn on_request(&mut self, from: SocketAddr, request: ClientRequest<'_>) {
        if !self.leads() {
            return self.answer(from, &request, ReplyStatus::NotLeader, &[]);
        }
        let ClientRequest { client, request: number, command, .. } = request;
        match Command::parse(command) {
            Ok(parsed) if client != 0 && parsed.is_read() => {
                let needs = self.paxos.get_accepted_idx() + 1;
                let command = Bytes::copy_from_slice(command);
                self.reads.push_back(Read { needs, to: from, client, request: number, command });
            }
            Ok(_) if client != 0 && number != 0 && number & READ == 0 => self.on_write(from, &request),
            _ => self.answer(from, &request, ReplyStatus::BadRequest, &[]),
        }
    }

    fn on_write(&mut self, from: SocketAddr, request: &ClientRequest<'_>) {
        let ClientRequest { client, request: number, command, .. } = *request;
        match self.in_flight.lookup(client, number, from) {
            InFlightLookup::Newer => {}
            InFlightLookup::Duplicate | InFlightLookup::Stale => return,
            InFlightLookup::Absent => match self.service.lookup(client, number) {
                Lookup::New => {}
                Lookup::Unknown if number == 1 => {}
                Lookup::Unknown => return self.answer(from, request, ReplyStatus::SessionUnknown, &[]),
                Lookup::Stale => return,
                Lookup::Cached(result) => {
                    let result = result.to_vec();
                    return self.answer(from, request, ReplyStatus::Ok, &result);
                }
            },
        }
        self.in_flight.insert(client, number, from);
        self.propose(Op { client, request: number, command: Bytes::copy_from_slice(command) });
    }

    /// Proposes an entry. What was proposed before leaves first if both do not fit one datagram.
    fn propose(&mut self, op: Op) {
        let bytes = op.command.len() + Op::OVERHEAD_BYTES;
        if self.proposed_bytes + bytes + MESSAGE_OVERHEAD_BYTES > self.datagram_bytes_max {
            self.take_outgoing();
        }
        self.proposed_bytes += bytes;
        self.paxos.append(op).unwrap_or_else(|error| panic!("nobody reconfigures the group: {error:?}"));
    }

    /// Moves what the library wants sent to the outbox.
    fn take_outgoing(&mut self) {
        self.paxos.take_outgoing_messages(&mut self.outgoing);
        if let Some(fast) = &mut self.fast {
            fast.gather(&self.paxos);
            self.outgoing.retain(|message| !FastPath::replaces(message));
        }
        for message in self.outgoing.drain(..) {
            self.outbox.push(&message);
        }
        self.proposed_bytes = 0;
    }

    /// The library's clock.
    pub fn tick(&mut self, endpoint: &mut Endpoint) -> electrode::Result<()> {
        match &mut self.fast {
            Some(fast) => fast.tick(&mut self.paxos, endpoint)?,
            None => self.paxos.tick(),
        }
        Ok(())
    }

    /// Something that the kernel has done.
    pub fn on_event(&mut self, event: &Event<'_>) {
        if let Some(fast) = &mut self.fast {
            fast.take(event, &mut self.paxos);
            self.turn.iter_mut().for_each(Courtesy::after_step);
        }
    }

    /// Sends what was gathered, all of it if it has waited long enough for company.
    pub fn send(&mut self, endpoint: &mut Endpoint, all: bool, now: Instant) -> electrode::Result<()> {
        if let Some(fast) = &mut self.fast {
            fast.send(endpoint, self.paxos.get_decided_idx(), all, now)?;
        }
        self.outbox.take(all, |to, datagram| endpoint.send_to_member(to, datagram))?;
        self.replies.take(|to, reply| endpoint.send_message(to, reply))
    }

    /// When something may have to be sent again.
    pub fn resend_at(&self) -> Option<Instant> {
        self.fast.as_ref()?.resend_at()
    }

    /// Whether something waits for company.
    pub fn has_waiting(&self) -> bool {
        let decided = self.paxos.get_decided_idx();
        self.outbox.has_waiting() || self.fast.as_ref().is_some_and(|fast| fast.has_news(decided))
    }

    /// Trims the log to what somebody may still need, a little at a time: all nodes drop it at once.
    fn trim(&mut self) {
        let length = self.paxos.get_accepted_idx();
        if length >= self.trim_at && self.leads() {
            self.trim_at = length + TRIM_ENTRIES;
            // Refused while somebody has less than is decided: then the next time.
            let _ = self.paxos.trim(None);
        }
    }

    /// Handles what arrived after the requests were proposed, applies what is decided, and gathers what is to be sent.
    pub fn settle(&mut self, endpoint: &mut Endpoint) -> electrode::Result<()> {
        let applied_before = self.applied;
        for message in std::mem::take(&mut self.incoming) {
            if let Some(trimmed) = trims(&message) {
                // Applied before it goes.
                self.apply();
                if self.paxos.get_decided_idx() < trimmed {
                    self.incoming.push(message);
                    continue;
                }
            }
            match &mut self.fast {
                Some(fast) => fast.hand_in(message, &mut self.paxos, endpoint)?,
                None => self.paxos.handle_incoming(message),
            }
        }
        if let Some(fast) = &mut self.fast {
            fast.count(&mut self.paxos, endpoint);
        }
        if !self.leads() {
            // Their clients ask again.
            self.in_flight = InFlight::default();
            self.reads.clear();
        }
        self.apply();
        self.answer_reads();
        if self.reads.back().is_some_and(|read| read.needs > self.paxos.get_accepted_idx()) {
            // Nothing else would prove it.
            self.propose(Op::no_op());
        }
        self.trim();
        self.take_outgoing();
        let has_time =
            self.fast.is_some() && !self.leads() && self.applied - applied_before <= BEHIND_ENTRIES;
        self.turn = has_time.then(Courtesy::default);
        Ok(())
    }

    fn apply(&mut self) {
        if self.paxos.get_decided_idx() <= self.applied {
            return;
        }
        for entry in self.paxos.read_decided_suffix(self.applied).unwrap_or_default() {
            if self.applied.is_multiple_of(STEP_ENTRIES) {
                self.turn.iter_mut().for_each(Courtesy::after_step);
            }
            let LogEntry::Decided(op) = entry else {
                unreachable!("neither trimmed before it was applied nor a stop sign: {entry:?}")
            };
            self.applied += 1;
            let Op { client, request, command } = op;
            let entry = BatchEntry::whole(client, request, &command);
            let result = self.service.apply(OpNumber(self.applied as u64), 0, entry);
            let (Some(result), Some(to)) = (result, self.in_flight.complete(client, request)) else {
                continue;
            };
            self.replies.push(to, &ok_reply(self.me, client, request, result));
        }
    }

    fn answer_reads(&mut self) {
        while self.reads.front().is_some_and(|read| read.needs <= self.applied) {
            let Some(read) = self.reads.pop_front() else { return };
            self.result.clear();
            self.service.read(&read.command, &mut self.result);
            let result = fitting(&self.result, part_bytes_max(self.datagram_bytes_max));
            self.replies.push(read.to, &ok_reply(self.me, read.client, read.request, result));
        }
    }

    fn answer(&mut self, to: SocketAddr, request: &ClientRequest<'_>, status: ReplyStatus, result: &[u8]) {
        let leader = self.leader().unwrap_or(self.me);
        let reply = ok_reply(leader, request.client, request.request, result);
        self.replies.push(to, &ClientReply { status, attempt: request.attempt, ..reply });
    }

    fn leader(&self) -> Option<ReplicaId> {
        self.paxos.get_current_leader().and_then(|(node, _)| member_of(node))
    }

    /// Whether this node leads and its log is that of a majority.
    fn leads(&self) -> bool {
        matches!(self.paxos.get_current_leader(), Some((node, true)) if node == self.paxos.get_pid())
    }

    /// What a status reply says: the library's ballot is the view, its decided index the commit number.
    pub fn status(&self) -> Status {
        let view = View(u64::from(self.paxos.get_promise().n));
        let role = match self.paxos.get_current_leader() {
            Some((node, true)) if node == self.paxos.get_pid() => RoleName::Leader,
            Some((_, true)) => RoleName::Follower,
            _ => RoleName::Forming,
        };
        let op = |index: usize| OpNumber(index as u64);
        Status {
            diverged: None,
            id: self.me,
            view,
            last_normal_view: view,
            role,
            leader: self.leader().unwrap_or(self.me),
            last_op: op(self.paxos.get_accepted_idx()),
            commit: op(self.paxos.get_decided_idx()),
            applied: op(self.applied),
            digest: self.service.digest(),
            log_first_op: op(self.paxos.get_compacted_idx() + 1),
            log_bytes: 0,
            keys: self.service.keys() as u64,
            state_bytes: 0,
            state_bytes_max: None,
            refused_writes: 0,
            voters: None,
            transfer: None,
            observes: false,
            client_sessions: self.service.client_sessions() as u64,
            counters: Counters::default(),
        }
    }
}

fn ok_reply(leader: ReplicaId, client: u64, request: u64, result: &[u8]) -> ClientReply<'_> {
    ClientReply { status: ReplyStatus::Ok, leader, view: View(0), client, request, attempt: 0, result }
}

/// To which entry the log is to be trimmed.
fn trims(message: &Message<Op>) -> Option<usize> {
    match message {
        Message::SequencePaxos(PaxosMessage { msg: PaxosMsg::Compaction(Compaction::Trim(to)), .. }) => {
            Some(*to)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
