//! Linearizable reads at a follower (L16), without clocks, and without the leader where enough others are there.
//!
//! ```text
//!  reads arrive ──> a quorum is asked where its logs end ──> all of the longest one is applied here ──> answers
//! ```
//!
//! Reads share the next question that leaves. Whatever takes too long, rests on the time, or is longer than a datagram is sent on to
//! the leader.

use super::electorate::Electorate;
use super::{Action, NEVER, Replica, ReplicaConfig, Role};
use crate::core::plant::Plant;
use crate::machine::{StateMachine, Verb};
use crate::wire::message::{ClientRequest, LOCAL, READ};
use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// Reads wait so many times as long as it takes to ask again, at most, or twice that of the delay of a commit's notice.
const PATIENCE: u64 = 4;
/// What went wrong is not tried again for so many times `leader_timeout_ns`.
const REST: u64 = 3;
/// Bytes of results that are too long, after which those that wait are not even tried.
const VAIN_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
struct Read {
    to: SocketAddr,
    client: u64,
    request: u64,
    attempt: u16,
    command: Bytes,
}

impl Read {
    fn request(&self) -> ClientRequest<'_> {
        let Self { client, request, attempt, .. } = *self;
        ClientRequest { client, request, attempt, command: &self.command }
    }
}

/// One question, and the reads that had arrived when it left.
#[derive(Debug)]
struct Question {
    number: u64,
    left_at: u64,
    who: Electorate,
    /// Voters that have answered.
    heard: ReplicaSet,
    longest: OpNumber,
    /// Those that were asked first were too slow.
    is_for_all: bool,
    reads: Vec<Read>,
}

/// The reads that wait at a follower. They end with its opening.
#[derive(Debug, Default)]
pub(super) struct Tails {
    unasked: Vec<Read>,
    open: Option<Question>,
    /// They wait for ops to be applied.
    answered: VecDeque<Question>,
    /// Reads in all of these.
    waiting: u64,
    /// Who answered when all were asked, and until when they are asked first.
    quick: (ReplicaSet, u64),
    /// Until then reads are sent on at once.
    rest_until: u64,
}

impl Tails {
    fn give_up_at(&self, config: &ReplicaConfig) -> u64 {
        let patience = PATIENCE * config.repair_retry_ns.max(2 * config.commit_notice_delay_ns);
        let oldest = self.answered.front().or(self.open.as_ref());
        oldest.map_or(NEVER, |question| question.left_at + patience)
    }

    fn ask_all_at(&self, retry_ns: u64) -> u64 {
        self.open.as_ref().filter(|open| !open.is_for_all).map_or(NEVER, |open| open.left_at + retry_ns)
    }

    pub(super) fn deadline(&self, config: &ReplicaConfig) -> u64 {
        self.give_up_at(config).min(self.ask_all_at(config.repair_retry_ns))
    }
}

impl<M: StateMachine> Replica<M> {
    /// Keeps a request, if it is a read that this follower is to answer.
    pub(super) fn follow_read(&mut self, to: SocketAddr, asked: ClientRequest<'_>) -> bool {
        let ClientRequest { client, request, attempt, command } = asked;
        let Role::Follower(follower) = &mut self.role else { return false };
        let (tails, machine) = (&mut follower.tails, self.service.machine());
        let takes = self.config.follower_reads
            && request & (READ | LOCAL) == READ
            && self.now >= tails.rest_until
            && tails.waiting < self.config.window_ops
            && machine.check(command, Verb::Read) == Some(Verb::Read)
            && machine.ends_ms(command).is_none();
        if takes {
            let read = Read { to, client, request, attempt, command: self.payloads.copy(command) };
            match &mut tails.open {
                Some(open) if self.config.plants.has(Plant::P28) => open.reads.push(read),
                _ => tails.unasked.push(read),
            }
            tails.waiting += 1;
        }
        takes
    }

    /// Where a member's log ended after a question had left; the own one's, too.
    pub fn on_tail(&mut self, from: ReplicaId, view: View, number: u64, last: OpNumber) {
        let Role::Follower(follower) = &mut self.role else { return };
        let tails = &mut follower.tails;
        let is_meant =
            |open: &&mut Question| view == self.view && open.number == number && open.who.has(from);
        let Some(open) = tails.open.as_mut().filter(is_meant) else { return };
        open.heard = open.heard.with(from);
        open.longest = open.longest.max(last);
        if open.heard.len() + usize::from(self.config.plants.has(Plant::P27)) >= open.who.quorum() {
            if open.is_for_all {
                tails.quick = (open.heard, self.now + REST * self.config.leader_timeout_ns);
            }
            tails.answered.extend(tails.open.take());
        }
    }

    /// Whether reads wait for the next ops to be committed.
    pub fn awaits_commit(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if !follower.tails.answered.is_empty())
    }

    /// Answers the reads whose ops are applied, and asks for those that have come.
    pub(super) fn go_on_reading(&mut self) {
        if !matches!(&self.role, Role::Follower(follower) if follower.tails.waiting > 0) {
            return;
        }
        let (who, applied, mut vain_bytes) = (self.electorate(), self.applied, 0);
        while let Role::Follower(follower) = &mut self.role
            && follower.tails.answered.front().is_some_and(|question| question.longest <= applied)
            && let Some(question) = follower.tails.answered.pop_front()
        {
            follower.tails.waiting -= question.reads.len() as u64;
            for read in question.reads {
                // Quorums of other voters may share nobody with those that were asked.
                if question.who != who
                    || vain_bytes > VAIN_BYTES_MAX
                    || !self.answer_here(&read, &mut vain_bytes)
                {
                    self.turn_down(read.to, read.request());
                }
            }
        }
        let followers = self.followers_to_ask(who);
        let Role::Follower(follower) = &mut self.role else { return };
        let tails = &mut follower.tails;
        if tails.open.is_none() && !tails.unasked.is_empty() {
            self.counters.tail_questions += 1;
            let (number, reads) = (self.counters.tail_questions, std::mem::take(&mut tails.unasked));
            let (heard, longest) = (ReplicaSet::EMPTY, OpNumber(0));
            tails.open =
                Some(Question { number, left_at: self.now, who, heard, longest, is_for_all: false, reads });
            let targets = if self.now < tails.quick.1 { tails.quick.0 } else { followers };
            self.outbox.push(Action::AskTails { number, targets });
        }
    }

    /// As many as make a quorum with this replica: those behind it, so that each is asked as often, and the leader last.
    fn followers_to_ask(&self, who: Electorate) -> ReplicaSet {
        let (me, leader) = (self.config.me, self.leader());
        let others = || who.voters().without(me).without(leader).iter();
        let in_turn = others().filter(|other| *other > me).chain(others().filter(|other| *other < me));
        in_turn.chain([leader]).take(who.quorum() - usize::from(who.has(me))).collect()
    }

    /// Whether a read could be answered by the state of this moment.
    fn answer_here(&mut self, read: &Read, vain_bytes: &mut usize) -> bool {
        // Only an op moves the time, and only the leader makes one.
        if self.service.machine().ends_ms(&read.command).is_some() {
            return false;
        }
        let is_answered = self.answer_as_it_is(read.to, read.request());
        self.counters.reads_by_tails += u64::from(is_answered);
        *vain_bytes += if is_answered { 0 } else { self.read_result.len() };
        is_answered
    }

    /// Asks all voters if the first ones are silent, and gives up if that does not help, or if this replica is behind.
    pub(super) fn tails_tick(&mut self) {
        let Role::Follower(follower) = &mut self.role else { return };
        let (tails, retry_ns) = (&mut *follower.tails, self.config.repair_retry_ns);
        if self.now >= tails.give_up_at(&self.config) {
            let rest_until = self.now + REST * self.config.leader_timeout_ns;
            let Tails { unasked, open, answered, .. } =
                std::mem::replace(tails, Tails { rest_until, ..Tails::default() });
            for read in answered.into_iter().chain(open).flat_map(|question| question.reads).chain(unasked) {
                self.turn_down(read.to, read.request());
            }
        } else if self.now >= tails.ask_all_at(retry_ns)
            && let Some(open) = &mut tails.open
        {
            open.is_for_all = true;
            let targets = open.who.voters().difference(open.heard);
            self.outbox.push(Action::AskTails { number: open.number, targets });
        }
    }
}
