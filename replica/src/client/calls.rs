//! Many requests at a time, each in a session of its own. Sans-IO: a node feeds it from its driver, a client from a socket.
//!
//! A session has one request under way, so as many are in use as there are calls; they are used again, and to the group they are
//! like any client's. An ordered write names the session and number of its predecessor for as long as that is in flight (W1).

use std::collections::HashMap;
use std::time::{Duration, Instant};

use electrode::abi::HEADER_BYTES;

use super::handout::{Answer, hand_out};
use super::packets::Packets;
use super::queue::{Mode, Request, lock, not_started};
use super::session::{CommandTooLong, Group, RequestError, Session, Step};
use super::waiting::Waiting;
use super::{Reason, WriteError};
use crate::machine::Verb;
use crate::wire::message::{ClientReply, Conditions, Packet, ReplyStatus, TAG_HAVE};

const QUEUED_TOO_LONG: &str = "it was queued behind other requests and never sent";

/// One session, and the call that it serves.
#[derive(Debug)]
struct Line {
    session: Session,
    /// As which it is known: a session whose request fails takes another one.
    id: u64,
    call: Option<Request>,
    /// The call is a write that was applied, and its response is being fetched.
    is_applied: bool,
    /// The lines of the adjacent writes in its sequence, while those are in flight.
    predecessor: Option<usize>,
    successor: Option<usize>,
}

/// Calls under way.
#[derive(Debug)]
pub(crate) struct Calls {
    group: Group,
    lines: Vec<Line>,
    free: Vec<usize>,
    requests_max: usize,
    waiting: Waiting,
    by_session: HashMap<u64, usize, ahash::RandomState>,
    /// Whom new requests ask first.
    target: usize,
    /// The member in this process.
    pub in_process: Option<usize>,
    /// When a line has to be looked at, at the earliest.
    look_at: Option<Instant>,
    /// What is to leave, each packet for a member.
    outgoing: Packets,
    /// Who is to be woken, once all else is done.
    answered: Vec<(Request, Answer)>,
}

impl Calls {
    pub fn new(group: Group, target: usize, requests_max: usize) -> Self {
        Self {
            group,
            lines: Vec::new(),
            free: Vec::new(),
            requests_max: requests_max.max(1),
            waiting: Waiting::default(),
            by_session: HashMap::default(),
            target,
            in_process: None,
            look_at: None,
            outgoing: Packets::default(),
            answered: Vec::new(),
        }
    }

    /// When [`Self::on_time`] has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        let Some(since) = self.waiting.since() else { return self.look_at };
        let at = if self.has_room() { since } else { since + self.wait_max() };
        Some(self.look_at.map_or(at, |look_at| look_at.min(at)))
    }

    fn has_room(&self) -> bool {
        self.lines.len() - self.free.len() < self.requests_max
    }

    /// Sending a write just before its deadline would only make its outcome unknown.
    fn wait_max(&self) -> Duration {
        self.group.timeout() - self.group.retry().min(self.group.timeout() / 4)
    }

    /// Starts a call, now or after those that came before it.
    pub fn begin(&mut self, call: Request, now: Instant) {
        if self.has_room() && self.waiting.since().is_none() {
            self.start(call, now)
        } else {
            self.waiting.push(call, now)
        }
    }

    fn start_waiting(&mut self, now: Instant, may_send: bool) {
        while let Some(since) = self.waiting.since()
            && (may_send && self.has_room() || now >= since + self.wait_max())
            && let Some(call) = self.waiting.pop()
        {
            self.start(call, now);
        }
    }

    fn start(&mut self, call: Request, now: Instant) {
        if call.is_abandoned() || matches!(call.mode, Mode::Turn) {
            return self.answered.push((call, Ok(Vec::new())));
        }
        let is_ordered = matches!(call.mode, Mode::Ordered(..));
        let queued = call.queued_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        if let Some(reason) = self.refusal(&call, queued) {
            if let Mode::Ordered(sequence, _) = &call.mode {
                lock(sequence).has_failed = true;
            }
            return self.answered.push((call, Err(WriteError::NotApplied(reason))));
        }
        let index = self.free.pop().unwrap_or_else(|| {
            let mut session = Session::new(self.target).with_discovery();
            if let Some(first) = self.lines.first() {
                session = session.timed_like(&first.session);
            }
            self.lines.push(Line {
                session,
                id: 0,
                call: None,
                is_applied: false,
                predecessor: None,
                successor: None,
            });
            self.lines.len() - 1
        });
        if let Mode::Ordered(sequence, _) = &call.mode
            && let Some(tail) = lock(sequence).tail.replace(index)
        {
            (self.lines[tail].successor, self.lines[index].predecessor) = (Some(index), Some(tail));
        }
        let line = &mut self.lines[index];
        if let Mode::Ticket(ticket) = call.mode {
            line.session = Session::of_ticket(ticket).with_discovery().timed_like(&line.session);
        }
        (line.session.queued, line.session.in_process) = (queued, self.in_process);
        line.session.headroom = if is_ordered { Conditions::BYTES } else { 0 };
        line.session.set_target(self.target);
        line.session.begin_as(&self.group, call.verb, &call.bytes, now);
        line.call = Some(call);
        self.send(index);
    }

    /// Why a call must not be sent.
    fn refusal(&self, call: &Request, queued: Duration) -> Option<Reason> {
        if let Err(CommandTooLong { bytes, max }) = self.group.check(&call.bytes) {
            return Some(Reason::TooLong { bytes, max });
        }
        if matches!(&call.mode, Mode::Ordered(sequence, _) if lock(sequence).has_failed) {
            return Some(Reason::EarlierWriteFailed);
        }
        (call.queued_at.is_some() && queued >= self.wait_max()).then_some(Reason::NotServed(QUEUED_TOO_LONG))
    }

    fn conditions(&self, line: &Line) -> Option<Conditions> {
        let Mode::Ordered(_, view) = line.call.as_ref()?.mode else { return None };
        let predecessor = line.predecessor.map(|index| &self.lines[index].session);
        Some(Conditions { view, after: predecessor.map(|session| (session.id(), session.request())) })
    }

    /// Sends what the session of a line has to say.
    fn send(&mut self, index: usize) {
        let line = &mut self.lines[index];
        if line.id != line.session.id() {
            let old = std::mem::replace(&mut line.id, line.session.id());
            self.forget(old, index);
            self.by_session.insert(self.lines[index].id, index);
        }
        let line = &self.lines[index];
        let conditions = self.conditions(line);
        for payload in line.session.packets().map(|packet| &packet[HEADER_BYTES..]) {
            self.outgoing.push_with(line.session.target(), |out| {
                if let Some(conditions) = conditions.filter(|_| payload[0] != TAG_HAVE) {
                    conditions.encode(out);
                }
                out.extend_from_slice(payload);
            });
        }
        let at = line.session.resend_at();
        self.look_again(at);
    }

    /// This line has another session now. Its old one may be another line's: whoever has a ticket may have used it again.
    fn forget(&mut self, session: u64, index: usize) {
        if self.by_session.get(&session) == Some(&index) {
            self.by_session.remove(&session);
        }
    }

    fn look_again(&mut self, at: Instant) {
        self.look_at = Some(self.look_at.map_or(at, |look_at| look_at.min(at)));
    }

    /// Handles a response. Returns whether it was for one of these sessions.
    pub fn on_packet(&mut self, packet: &Packet<'_>, now: Instant) -> bool {
        let session = match packet {
            Packet::Reply(reply) => reply.client,
            Packet::Have(have) => have.client,
            Packet::Part(part) => part.client,
            _ => return false,
        };
        let Some(&index) = self.by_session.get(&session) else { return false };
        let Line { session, call, is_applied, .. } = &mut self.lines[index];
        let mut read_failure = None;
        if let (Packet::Reply(reply), Some(call)) = (packet, call)
            && reply.request == session.request()
        {
            *is_applied |= reply.status == ReplyStatus::Large && call.verb == Verb::Write;
            match (&call.mode, reply.status) {
                (Mode::Ordered(sequence, _), ReplyStatus::Ok | ReplyStatus::Large) => {
                    let last_op = &mut lock(sequence).last_op;
                    *last_op = reply.view.0.max(*last_op);
                }
                // Unlike other rejections, this one covers every copy of the write.
                (Mode::Ordered(..), ReplyStatus::BadRequest) if reply.result == ClientReply::FENCED => {
                    self.finish(index, Err(WriteError::NotApplied(Reason::Fenced)));
                    return true;
                }
                (_, ReplyStatus::BadRequest) => {
                    read_failure = reply.result.strip_prefix(ClientReply::READ_FAILED);
                }
                _ => {}
            }
        }
        match session.on_packet(&self.group, packet, now) {
            Step::Send => self.send(index),
            Step::Wait(at) => self.look_again(at),
            Step::Done => {
                self.target = session.target();
                let answer = session.take_result(packet);
                self.finish(index, Ok(answer));
            }
            Step::Failed(error) => {
                let reason =
                    read_failure.map(|cause| Reason::ReadFailed(String::from_utf8_lossy(cause).into()));
                self.finish(index, Err(reason.map_or(error.into(), WriteError::NotApplied)))
            }
        }
        true
    }

    /// Time passed.
    pub fn on_time(&mut self, now: Instant) {
        self.start_waiting(now, true);
        if self.look_at.is_none_or(|at| now < at) {
            return;
        }
        self.look_at = None;
        for index in 0..self.lines.len() {
            if self.lines[index].call.is_some() {
                match self.lines[index].session.on_time(&self.group, now) {
                    Step::Send => self.send(index),
                    Step::Wait(at) => self.look_again(at),
                    Step::Failed(error) => self.time_out(index, error),
                    Step::Done => unreachable!("only an answer completes a request"),
                }
            }
        }
    }

    /// Fails the calls whose time is up, and sends nothing.
    pub fn expire(&mut self, new: impl IntoIterator<Item = Request>, now: Instant) {
        new.into_iter().for_each(|call| self.waiting.push(call, now));
        self.start_waiting(now, false);
        for index in 0..self.lines.len() {
            let Line { session, call, .. } = &mut self.lines[index];
            if call.is_some()
                && now >= session.deadline(&self.group)
                && let Step::Failed(error) = session.on_time(&self.group, now)
            {
                self.time_out(index, error);
            }
        }
    }

    fn time_out(&mut self, index: usize, error: RequestError) {
        let error = match (error, self.lines[index].session.refusal()) {
            (RequestError::Unknown { .. }, Some(reason)) => WriteError::Unknown(Reason::NotServed(reason)),
            (error, _) => error.into(),
        };
        self.finish(index, Err(error));
    }

    /// `leader` leads now: whatever waits asks it at once.
    pub fn turn_to(&mut self, leader: usize, now: Instant) {
        self.target = leader;
        for index in 0..self.lines.len() {
            let Line { session, call, .. } = &mut self.lines[index];
            if call.is_some() && session.ask_now(&self.group, leader, now) {
                self.send(index);
            }
        }
    }

    /// Ends a call. If it failed, so do the writes that are ordered after it.
    fn finish(&mut self, index: usize, answer: Answer) {
        let is_settled = matches!(answer, Err(WriteError::NotApplied(_)));
        let mut next = self.release(index, answer);
        while let Some(index) = next {
            let error = if is_settled { WriteError::NotApplied } else { WriteError::Unknown };
            next = self.release(index, Err(error(Reason::EarlierWriteFailed)));
        }
    }

    /// Frees a line and answers its call. Returns the successor of a write that may not have been applied.
    fn release(&mut self, index: usize, mut answer: Answer) -> Option<usize> {
        let line = &mut self.lines[index];
        let call = line.call.take()?;
        let is_applied = std::mem::take(&mut line.is_applied);
        if is_applied {
            answer = answer.map_err(|error| WriteError::Applied(error.into_reason()));
        }
        let has_failed = answer.is_err() && !is_applied;
        let (predecessor, successor) = (line.predecessor.take(), line.successor.take());
        let ends_session = match &call.mode {
            Mode::Independent | Mode::Turn => false,
            // That session is its caller's.
            Mode::Ticket(_) => true,
            Mode::Ordered(sequence, _) => {
                let mut sequence = lock(sequence);
                sequence.tail.take_if(|tail| *tail == index);
                sequence.has_failed |= has_failed;
                // A later write of this session would make the leader admit the successor.
                answer.is_err()
            }
        };
        if ends_session {
            line.session = Session::new(self.target).with_discovery().timed_like(&line.session);
            let old = std::mem::take(&mut line.id);
            self.forget(old, index);
        }
        predecessor.into_iter().for_each(|other| self.lines[other].successor = None);
        successor.into_iter().for_each(|other| self.lines[other].predecessor = None);
        self.free.push(index);
        self.answered.push((call, answer));
        successor.filter(|_| has_failed)
    }

    /// What is to be sent now. To be given back with [`Self::sent`].
    pub fn take_outgoing(&mut self) -> Option<Packets> {
        (!self.outgoing.is_empty()).then(|| std::mem::take(&mut self.outgoing))
    }

    /// Gives the memory of what was sent back.
    pub fn sent(&mut self, mut sent: Packets) {
        sent.clear();
        if self.outgoing.is_empty() {
            self.outgoing = sent;
        }
    }

    /// Wakes whoever has an answer.
    pub fn wake_callers(&mut self) {
        hand_out(&mut self.answered);
    }

    /// Takes the responses, for a caller that must unlock the calls before it wakes anybody.
    pub fn swap_answered(&mut self, empty: &mut Vec<(Request, Answer)>) {
        std::mem::swap(&mut self.answered, empty);
    }

    /// Nothing more will be sent or heard: every call under way ends, and says what is known of it.
    pub fn stop(&mut self, reason: &str) {
        while let Some(call) = self.waiting.pop() {
            self.answered.push((call, Err(not_started(reason))));
        }
        for index in 0..self.lines.len() {
            let Line { session, call, .. } = &self.lines[index];
            if let Some(call) = call {
                let stopped = Reason::Stopped(reason.to_owned());
                let settled = call.verb == Verb::Read || session.sends() == 0;
                let error = if settled { WriteError::NotApplied } else { WriteError::Unknown };
                self.finish(index, Err(error(stopped)));
            }
        }
        self.wake_callers();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::client::Ticket;
    use crate::client::queue::Consumer;
    use electrode::types::{ReplicaId, View};

    #[test]
    fn queueing_counts_towards_the_timeout() {
        let group = Group::new(&crate::Group::loopback(3).unwrap());
        for (queued, is_sent) in [(group.timeout() / 2, true), (group.timeout(), false)] {
            let (mut calls, mut consumer) = (Calls::new(group.clone(), 0, 1), Consumer::new(1).unwrap());
            let mut context = Context::from_waker(Waker::noop());
            let mut call = Box::pin(consumer.queue.clone().submit(Verb::Write, vec![1], None));
            assert!(call.as_mut().poll(&mut context).is_pending());
            let mut request = consumer.take().0.next().unwrap();
            let start = *request.queued_at.insert(Instant::now());
            calls.begin(request, start + queued);
            while let Some(now) = calls.deadline() {
                assert!(now <= start + group.timeout());
                calls.on_time(now);
            }
            calls.wake_callers();
            assert_eq!(calls.take_outgoing().is_some(), is_sent);
            let expected = match is_sent {
                true => WriteError::Unknown(Reason::TimedOut { waited_ms: 5000 }),
                false => WriteError::NotApplied(Reason::NotServed(QUEUED_TOO_LONG)),
            };
            assert_eq!(pollster::block_on(call), Err(expected));
        }
    }

    /// W1: a delayed copy of the successor must never find its predecessor's session ahead.
    #[test]
    fn the_session_of_a_refused_ordered_write_is_not_reused() {
        let (mut calls, now) =
            (Calls::new(Group::new(&crate::Group::loopback(3).unwrap()), 0, 2), Instant::now());
        let mut consumer = Consumer::new(2).unwrap();
        calls.in_process = Some(0);
        let writer = crate::Writer::raw(&consumer.queue);
        let sent = [1, 2].map(|n| writer.send(vec![n]).wait().unwrap());
        consumer.take().0.for_each(|request| calls.begin(request, now));
        let (client, status, leader, view) =
            (calls.lines[0].id, ReplyStatus::BadRequest, ReplicaId(0), View(0));
        let reply = ClientReply { status, leader, view, client, request: 1, attempt: 1, result: b"" };
        calls.on_packet(&Packet::Reply(reply), now);
        calls.wake_callers();
        let errors = [Reason::Refused, Reason::EarlierWriteFailed].map(WriteError::NotApplied);
        assert_eq!(sent.map(|call| call.wait().unwrap_err()), errors);
        assert_ne!(calls.lines[0].session.id(), client);
    }

    /// A ticket's next write may be on another line than its last one was, whose line then serves somebody else.
    #[test]
    fn a_ticket_that_is_used_again_hears_its_answer() {
        let group = Group::new(&crate::Group::loopback(3).unwrap());
        let (mut calls, now) = (Calls::new(group, 0, 10), Instant::now());
        let mut consumer = Consumer::new(10).unwrap();
        let ticket = Ticket { session: 7, number: 1 };
        let mut begin = |calls: &mut Calls, ticket| {
            let mut call = Box::pin(consumer.queue.clone().submit(Verb::Write, vec![1], ticket));
            let mut context = Context::from_waker(Waker::noop());
            assert!(call.as_mut().poll(&mut context).is_pending());
            let request = consumer.take().0.next().unwrap();
            calls.begin(request, now);
            call
        };
        let answer = |calls: &mut Calls, session, request| {
            let (status, leader, view) = (ReplyStatus::Ok, ReplicaId(0), View(0));
            let reply =
                ClientReply { status, leader, view, client: session, request, attempt: 1, result: b"" };
            assert!(calls.on_packet(&Packet::Reply(reply), now));
            calls.wake_callers();
        };
        let first = begin(&mut calls, Some(ticket));
        let other = begin(&mut calls, None);
        let others = calls.lines[1].id;
        answer(&mut calls, 7, 1);
        answer(&mut calls, others, 1);
        let second = begin(&mut calls, Some(ticket.next()));
        let third = begin(&mut calls, None);
        answer(&mut calls, 7, 2);
        assert_eq!(pollster::block_on(first), Ok(vec![]));
        assert_eq!(pollster::block_on(other), Ok(vec![]));
        assert_eq!(pollster::block_on(second), Ok(vec![]));
        assert!(!calls.by_session.contains_key(&7), "its line has another session");
        drop(third);
    }
}
