//! Serves clients from the store: deduplicates their writes, orders their reads and builds the replies.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;

use bytes::Bytes;
use electrode::Endpoint;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode_replica::RoleName;
use electrode_replica::internal::client::{Node, NodeStatus};
use electrode_replica::internal::core::{
    CLIENT_SESSIONS_MAX, Counters, InFlight, InFlightLookup, Lookup, Service, Status,
};
use electrode_replica::internal::wire::batch::BatchEntry;
use electrode_replica::internal::wire::message::{
    ClientReply, ClientRequest, Fragment, Packet, ReplyStatus, fragment_bytes_max,
};
use electrode_store::session::READ;
use electrode_store::{Command, KvStore};
use microbench::node::{Frontend, Progress, Result, Write};

use super::transfers::Transfers;

/// A pending read. It is not logged, but waits for the first query that follows its arrival.
struct Read {
    query: u64,
    /// The entry to apply first, once the query has a result.
    index: Option<u64>,
    to: SocketAddr,
    id: (u64, u64),
    command: Bytes,
}

#[derive(Default)]
pub(super) struct Replies {
    bytes: Vec<u8>,
    ranges: Vec<(SocketAddr, Range<usize>)>,
}

impl Replies {
    pub fn push(&mut self, to: SocketAddr, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        write(&mut self.bytes);
        self.ranges.push((to, start..self.bytes.len()));
    }
}

pub struct StoreFrontend {
    me: ReplicaId,
    datagram_bytes_max: usize,
    progress: Progress,
    service: Service<KvStore>,
    applied: u64,
    in_flight: InFlight,
    reads: VecDeque<Read>,
    /// The number of the latest query.
    query: u64,
    replies: Replies,
    transfers: Transfers,
    /// The address, nonce and length of each status request.
    status_requests: Vec<(SocketAddr, u64, usize)>,
}

impl Frontend for StoreFrontend {
    fn new(me: ReplicaId, datagram_bytes_max: usize) -> Self {
        let (progress, applied, in_flight, reads, replies, status_requests) = Default::default();
        let service = Service::new(CLIENT_SESSIONS_MAX);
        Self {
            me,
            datagram_bytes_max,
            progress,
            service,
            applied,
            in_flight,
            reads,
            query: 0,
            replies,
            transfers: Transfers::new(me, datagram_bytes_max),
            status_requests,
        }
    }

    fn applied(&self) -> u64 {
        self.applied
    }

    /// A change of view or leader drops the pending requests, which their clients will retry.
    fn set_progress(&mut self, progress: Progress) {
        if (progress.view, progress.leader) != (self.progress.view, self.progress.leader) {
            (self.in_flight, self.reads) = Default::default();
        }
        self.progress = progress;
    }

    fn on_datagram(&mut self, from: SocketAddr, payload: &[u8], propose: impl FnOnce(Write<'_>)) {
        match Packet::parse(payload) {
            Ok(Packet::Request(request)) => self.on_request(from, request, propose),
            Ok(Packet::Fragment(fragment)) => {
                if let Some(command) = &self.transfers.on_fragment(from, &fragment, &mut self.replies) {
                    let Fragment { client, request, attempt, .. } = fragment;
                    self.on_request(from, ClientRequest { client, request, attempt, command }, propose);
                }
            }
            Ok(Packet::FragmentAck(ack)) => self.transfers.on_ack(from, ack, &mut self.replies),
            Ok(Packet::StatusRequest { nonce, bytes }) => self.status_requests.push((from, nonce, bytes)),
            _ => {}
        }
    }

    fn take_read_query(&mut self) -> Option<u64> {
        self.query = self.reads.back().map(|read| read.query).filter(|query| *query > self.query)?;
        Some(self.query)
    }

    fn on_read_index(&mut self, query: u64, index: u64) {
        for read in self.reads.iter_mut().take_while(|read| read.query <= query) {
            read.index.get_or_insert(index);
        }
        self.serve_reads();
    }

    /// Applies the next entry, and answers the reads that waited for it.
    fn apply(&mut self, Write { client, request, command }: Write<'_>) {
        self.applied += 1;
        let result =
            self.service.apply(OpNumber(self.applied), 0, BatchEntry::whole(client, request, command));
        if let Some((result, to)) = result.zip(self.in_flight.complete(client, request)) {
            self.replies.push(to, |out| ok_reply(self.me, (client, request), result).encode(out));
        }
        self.serve_reads();
    }

    fn snapshot(&self) -> Bytes {
        self.service.snapshot(OpNumber(self.applied)).encode()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<()> {
        (self.service, OpNumber(self.applied)) = Service::restore(snapshot, CLIENT_SESSIONS_MAX)?;
        Ok(())
    }

    fn answer_status_requests(&mut self, endpoint: &Endpoint) -> Result<()> {
        while let Some((to, nonce, bytes_max)) = self.status_requests.pop() {
            let status =
                NodeStatus { replica: self.status(), node: Node { incarnation: 1, ..Node::of(endpoint)? } };
            if let Some(reply) = status.into_reply(nonce, bytes_max.min(self.datagram_bytes_max)) {
                self.replies.push(to, |out| out.extend(reply));
            }
        }
        Ok(())
    }

    fn send_replies(&mut self, mut send: impl FnMut(SocketAddr, &[u8]) -> Result<()>) -> Result<()> {
        let Replies { bytes, ranges } = &mut self.replies;
        ranges.drain(..).try_for_each(|(to, reply)| send(to, &bytes[reply]))?;
        bytes.clear();
        Ok(())
    }
}

impl StoreFrontend {
    pub fn is_leader(&self) -> bool {
        self.progress.leader == Some(self.me)
    }

    fn serve_reads(&mut self) {
        let due = self.reads.partition_point(|read| read.index.is_some_and(|index| index <= self.applied));
        for read in self.reads.drain(..due) {
            let mut result = Vec::new();
            self.service.read(&read.command, &mut result);
            let mut status = ReplyStatus::Ok;
            if result.len() > fragment_bytes_max(self.datagram_bytes_max) {
                (status, result) = (ReplyStatus::Large, self.transfers.keep_result(read.to, read.id, result));
            }
            let reply = ClientReply { status, ..ok_reply(self.me, read.id, &result) };
            self.replies.push(read.to, |out| reply.encode(out));
        }
    }

    fn on_request(&mut self, from: SocketAddr, request: ClientRequest<'_>, propose: impl FnOnce(Write<'_>)) {
        match self.admit(from, &request) {
            Ok(true) => {
                propose(Write { client: request.client, request: request.request, command: request.command })
            }
            Ok(false) => {}
            Err((status, result)) => {
                let leader = self.progress.leader.unwrap_or(self.me);
                let reply = ok_reply(leader, (request.client, request.request), &result);
                self.replies
                    .push(from, |out| ClientReply { status, attempt: request.attempt, ..reply }.encode(out));
            }
        }
    }

    /// Returns whether the request is a new write. `Err` holds a reply to send immediately.
    fn admit(
        &mut self,
        from: SocketAddr,
        request: &ClientRequest<'_>,
    ) -> std::result::Result<bool, (ReplyStatus, Vec<u8>)> {
        let ClientRequest { client, request: number, command, .. } = *request;
        match Command::parse(command) {
            _ if !self.is_leader() => return Err((ReplyStatus::NotLeader, Vec::new())),
            Ok(parsed) if client != 0 && parsed.is_read() => {
                let command = Bytes::copy_from_slice(command);
                self.reads.push_back(Read {
                    query: self.query + 1,
                    index: None,
                    to: from,
                    id: (client, number),
                    command,
                });
                return Ok(false);
            }
            // The `READ` bit marks the request numbers of reads, so a write must not have it.
            Ok(_) if client != 0 && number != 0 && number & READ == 0 => {}
            _ => return Err((ReplyStatus::BadRequest, Vec::new())),
        }
        match self.in_flight.lookup(client, number, from) {
            InFlightLookup::Newer => {}
            InFlightLookup::Duplicate | InFlightLookup::Stale => return Ok(false),
            InFlightLookup::Absent => match self.service.lookup(client, number) {
                // An unknown session is accepted: a new leader may not have applied its first write yet, and
                // the benchmarks never evict sessions.
                Lookup::New | Lookup::Unknown => {}
                Lookup::Stale => return Ok(false),
                Lookup::Cached(result) => return Err((ReplyStatus::Ok, result.to_vec())),
            },
        }
        self.in_flight.insert(client, number, from);
        Ok(true)
    }

    fn status(&self) -> Status {
        let Progress { view, leader, first, last, commit } = self.progress;
        Status {
            diverged: None,
            state_differs: false,
            has_only_alarm: false,
            id: self.me,
            view: View(view),
            last_normal_view: View(view),
            role: match leader {
                Some(_) if self.is_leader() => RoleName::Leader,
                Some(_) => RoleName::Follower,
                None => RoleName::Forming,
            },
            leader: leader.unwrap_or(self.me),
            last_op: OpNumber(last),
            commit: OpNumber(commit),
            applied: OpNumber(self.applied),
            digest: self.service.digest(),
            log_first_op: OpNumber(first),
            log_bytes: 0,
            keys: self.service.keys() as u64,
            state_bytes: 0,
            state_bytes_max: None,
            refused_writes: 0,
            voters: None,
            transfer: None,
            // The member is not a learner.
            is_learner: false,
            client_sessions: self.service.client_sessions() as u64,
            counters: Counters::default(),
        }
    }
}

fn ok_reply(leader: ReplicaId, (client, request): (u64, u64), result: &[u8]) -> ClientReply<'_> {
    ClientReply { status: ReplyStatus::Ok, leader, view: View(0), client, request, attempt: 0, result }
}
