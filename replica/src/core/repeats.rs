//! Answers that a leader's kernel repeats (L14): what was asked, and what has changed since.
//!
//! The kernel's table is the driver's. Here is what it needs to keep it right: questions worth keeping, the message that answers one
//! now, and whatever a command changed. A follower's kernel repeats one answer, to writes: who leads.

use super::{Replica, Role};
use crate::machine::{Changes, StateMachine};
use crate::wire::message::{ClientReply, ClientRequest, Packet, READ, ReplyStatus, part_bytes_max};
use electrode::endpoint::Rests;
use std::net::SocketAddr;

/// When so many questions found no free place in the kernel's table, it hears of no more in that period. To keep an answer costs as much as
/// to give it, in vain where there are far more keys than places; and what is asked often is soon among those that it hears of.
const CROWDED_MAX: u32 = 16;
const PERIOD_NS: u64 = 1_000_000;

/// When so many answers have changed while the kernel gave none at all, and that for so long, it gets no new ones for a while: where each key is written
/// before it is read again, keeping them costs a leader several per cent. Clients that join their requests get time to try one alone.
const VAIN_MAX: usize = 256;
const VAIN_NS: u64 = 50_000_000;
const REST_NS: u64 = 1_000_000_000;

/// Questions of which the kernel has yet to hear.
#[derive(Debug, Default)]
pub(super) struct Questions {
    asked: Vec<Asked>,
    /// How many more may find no place in this period, and when it ends.
    room: u32,
    until: u64,
    /// Since the kernel has answered last: when the first answer was forgotten, and how many were.
    vain: Option<(u64, usize)>,
}

impl Questions {
    /// This one was answered.
    pub(super) fn note(&mut self, now: u64, by: SocketAddr, client: u64, request: u64, command: &[u8]) {
        if now >= self.until {
            (self.room, self.until) = (CROWDED_MAX, now + PERIOD_NS);
        }
        // Whoever is in this process has no address, and does not ask the kernel.
        if self.room > 0 && by.port() != 0 {
            let mut message = Vec::new();
            let encoded = ClientRequest { client, request, attempt: 0, command }.encode(&mut message);
            self.asked.extend(encoded.ok().map(|()| Asked { by, message }));
        }
    }
}

/// A question that was answered here.
#[derive(Debug)]
pub struct Asked {
    /// By whom.
    pub by: SocketAddr,
    /// The message that asked.
    pub message: Vec<u8>,
}

impl<M: StateMachine> Replica<M> {
    /// Questions that were answered since this was called last.
    pub fn take_questions(&mut self) -> Vec<Asked> {
        if let Role::Leader(leader) = &mut self.role {
            std::mem::take(&mut leader.questions.asked)
        } else {
            Vec::new()
        }
    }

    /// One of them found no free place in the kernel's table. Whether to go on with the others.
    pub fn on_crowded(&mut self) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        leader.questions.room = leader.questions.room.saturating_sub(1);
        leader.questions.room > 0
    }

    /// So many answers were forgotten, for they changed before anybody asked again.
    pub fn on_forgotten(&mut self, now: u64, answers: usize) {
        let (Role::Leader(leader), 1..) = (&mut self.role, answers) else { return };
        let (since, count) = leader.questions.vain.get_or_insert((now, 0));
        *count += answers;
        if *count >= VAIN_MAX && now >= *since + VAIN_NS {
            leader.questions = Questions { until: now + REST_NS, ..Questions::default() };
        }
    }

    /// Appends the message that answers a question by the state of this moment, and tells what it rests on; `None` if the question has
    /// to come here each time.
    pub fn repeat(&self, question: &[u8], answer: &mut Vec<u8>) -> Option<Rests> {
        let Ok(Packet::Request(ClientRequest { client, request, command, .. })) = Packet::parse(question)
        else {
            return None;
        };
        let rests = self.service.try_ground(command)?.rests();
        let mut result = Vec::new();
        let is_read = self.service.try_read(command, &mut result);
        if !is_read || result.len() > part_bytes_max(self.reach.of_all()) {
            return None;
        }
        let (status, leader, view) = (ReplyStatus::Ok, self.config.me, self.view);
        ClientReply { status, leader, view, client, request, attempt: 0, result: &result }.encode(answer);
        Some(rests)
    }

    /// This follower has told somebody who leads.
    pub(super) fn note_referral(&mut self, by: SocketAddr, asked: &ClientRequest<'_>) {
        if let Role::Follower(follower) = &mut self.role
            && self.config.kernel_answers
            && (asked.request & READ, asked.attempt) == (0, 1)
        {
            follower.referred = Some(by).filter(|by| by.port() != 0);
        }
    }

    /// The last writer that was told so since this was called last, with a write, and the message that answers any.
    pub fn take_referral(&mut self) -> Option<(Asked, Vec<u8>)> {
        let Role::Follower(follower) = &mut self.role else { return None };
        let (by, mut message, mut answer) = (follower.referred.take()?, Vec::new(), Vec::new());
        let write = ClientRequest { client: 0, request: 0, attempt: 1, command: &[] };
        write.encode(&mut message).ok()?;
        self.refusal(write, ReplyStatus::NotLeader, &mut Vec::new()).encode(&mut answer);
        Some((Asked { by, message }, answer))
    }

    /// From now on, or no longer, is noted what commands change.
    pub fn watch_changes(&mut self, on: bool) {
        self.service.watch_changes(on);
    }

    /// Puts what has changed since this was called last in place of `changes`.
    pub fn take_changes(&mut self, changes: &mut Changes) {
        self.service.take_changes(changes);
    }

    /// Whether anything was asked, or has changed, since the kernel was told of it.
    pub fn has_news_for_kernel(&self) -> bool {
        self.service.has_changed()
            || matches!(&self.role, Role::Leader(leader) if !leader.questions.asked.is_empty())
    }

    /// The kernel answers by the lease: it is to go on.
    pub fn on_repeated(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.lease.want();
            leader.questions.vain = None;
        }
    }
}
