//! Many requests at a time, each in a session of its own. Sans-IO: a node feeds it from its driver, a client from a socket.
//!
//! A session has one request under way, so as many are in use as there are calls; they are used again, and to the group they are
//! like any client's.

use std::collections::HashMap;
use std::time::Instant;

use electrode::abi::HEADER_BYTES;

use super::handout::{Answer, hand_out};
use super::packets::Packets;
use super::queue::Request;
use super::session::{CommandTooLong, Group, Session, Step};
use super::{Reason, WriteError};
use crate::machine::Verb;
use crate::wire::message::Packet;

/// One session, and the call that it serves.
#[derive(Debug)]
struct Line {
    session: Session,
    /// As which it is known: a session whose request fails takes another one.
    id: u64,
    call: Option<Request>,
}

/// Calls under way.
#[derive(Debug)]
pub(crate) struct Calls {
    group: Group,
    lines: Vec<Line>,
    free: Vec<usize>,
    by_session: HashMap<u64, usize, ahash::RandomState>,
    /// Whom new requests ask first.
    target: usize,
    /// When a line has to be looked at, at the earliest.
    look_at: Option<Instant>,
    /// What is to leave, each packet for a member.
    outgoing: Packets,
    /// Who is to be woken, once all else is done.
    answered: Vec<(Request, Answer)>,
}

impl Calls {
    pub fn new(group: Group, target: usize) -> Self {
        Self {
            group,
            lines: Vec::new(),
            free: Vec::new(),
            by_session: HashMap::default(),
            target,
            look_at: None,
            outgoing: Packets::default(),
            answered: Vec::new(),
        }
    }

    /// When [`Self::on_time`] has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        self.look_at
    }

    /// Begins a call.
    pub fn begin(&mut self, call: Request, now: Instant) {
        if call.answer.is_closed() {
            // Whoever asked is gone, and nothing was sent.
            return;
        }
        if let Err(CommandTooLong { bytes, max }) = self.group.check(&call.bytes) {
            return self.answered.push((call, Err(WriteError::NotApplied(Reason::TooLong { bytes, max }))));
        }
        let index = self.free.pop().unwrap_or_else(|| {
            let mut session = Session::new(self.target).with_discovery();
            if let Some(first) = self.lines.first() {
                session = session.timed_like(&first.session);
            }
            self.lines.push(Line { session, id: 0, call: None });
            self.lines.len() - 1
        });
        let line = &mut self.lines[index];
        if let Some(ticket) = call.ticket {
            line.session = Session::of_ticket(ticket).with_discovery().timed_like(&line.session);
        }
        line.session.set_target(self.target);
        line.session.begin_as(&self.group, call.verb, &call.bytes, now);
        line.call = Some(call);
        self.send(index);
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
        for packet in line.session.packets() {
            self.outgoing.push(line.session.target(), &packet[HEADER_BYTES..]);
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
        let session = &mut self.lines[index].session;
        match session.on_packet(&self.group, packet, now) {
            Step::Send => self.send(index),
            Step::Wait(at) => self.look_again(at),
            Step::Done => {
                self.target = session.target();
                let answer = session.take_result(packet);
                self.finish(index, Ok(answer));
            }
            Step::Failed(error) => self.finish(index, Err(error.into())),
        }
        true
    }

    /// Time passed.
    pub fn on_time(&mut self, now: Instant) {
        if self.look_at.is_none_or(|at| now < at) {
            return;
        }
        self.look_at = None;
        for index in 0..self.lines.len() {
            if self.lines[index].call.is_some() {
                match self.lines[index].session.on_time(&self.group, now) {
                    Step::Send => self.send(index),
                    Step::Wait(at) => self.look_again(at),
                    Step::Failed(error) => self.finish(index, Err(error.into())),
                    Step::Done => unreachable!("only an answer completes a request"),
                }
            }
        }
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

    fn finish(&mut self, index: usize, answer: Answer) {
        let line = &mut self.lines[index];
        let Some(call) = line.call.take() else { return };
        if call.ticket.is_some() {
            // That session is its caller's.
            line.session = Session::new(self.target).with_discovery().timed_like(&line.session);
            let old = std::mem::take(&mut line.id);
            self.forget(old, index);
        }
        self.free.push(index);
        self.answered.push((call, answer));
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

    /// Nothing more will be sent or heard: every call under way ends, and says what is known of it.
    pub fn stop(&mut self, reason: &str) {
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
    use crate::wire::message::{ClientReply, ReplyStatus};
    use electrode::types::{ReplicaId, View};

    /// A ticket's next write may be on another line than its last one was, whose line then serves somebody else.
    #[test]
    fn a_ticket_that_is_used_again_hears_its_answer() {
        let group = Group::new(&crate::Group::loopback(3).unwrap());
        let (mut calls, now) = (Calls::new(group, 0), Instant::now());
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
