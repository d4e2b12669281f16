//! Linearizable reads without an entry in the log (L9). With a lease they need no op either ([`super::lease`]).
//!
//! A read waits for the first op that was sent after it arrived. When that op has its quorum, this replica was
//! still the leader after the read arrived, and everything that was committed before is applied: reading then
//! gives the newest value. All reads that wait share one op; if no write comes along, it is a barrier, an op
//! that does nothing. An ack of anything sent earlier proves nothing.

use super::fitting;
use super::{Action, NEVER, Replica, Role, Warning};
use crate::core::large::RESULT_BYTES_MAX;
use crate::machine::{StateMachine, Verb};
use crate::wire::batch::BatchEntry;
use crate::wire::message::{ClientReply, ClientRequest, LOCAL, READ, ReplyStatus, part_bytes_max};
use bytes::Bytes;
use electrode::types::OpNumber;
use std::net::SocketAddr;

/// Bytes of results that are read at once. Whatever is left is read in the next step, after what arrived meanwhile.
const BYTES_AT_ONCE: usize = 4 << 20;

/// Bytes of commands that may wait for their proof.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// A read that waits for its proof.
#[derive(Debug)]
pub(super) struct Read {
    /// The op that proves it.
    needs: OpNumber,
    to: SocketAddr,
    client: u64,
    request: u64,
    command: Bytes,
}

impl<M: StateMachine> Replica<M> {
    /// A read arrived at the leader.
    pub(super) fn lead_read(&mut self, to: SocketAddr, request: ClientRequest<'_>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let waiting = leader.reads_bytes + request.command.len();
        if leader.reads.len() as u64 >= self.config.window_ops || waiting > WAITING_BYTES_MAX {
            self.counters.requests_try_again += 1;
            return self.answer(to, request, ReplyStatus::TryAgain);
        }
        leader.reads_bytes = waiting;
        self.counters.reads += 1;
        let command = self.payloads.copy(request.command);
        let (client, request) = (request.client, request.request);
        leader.reads.push_back(Read { needs: self.log.last_op().next(), to, client, request, command });
    }

    /// Answers whoever is content with what is here; anything longer than a datagram is for the leader.
    pub(super) fn read_locally(&mut self, to: SocketAddr, asked: ClientRequest<'_>) -> bool {
        let ClientRequest { request, command, .. } = asked;
        // What was applied stays true between two views; one that recovers may have nothing.
        let has_state = !matches!(self.role, Role::Forming(_) | Role::Recovering(_) | Role::Stopped);
        let is_wanted = request & READ != 0 && request & LOCAL != 0 && has_state;
        is_wanted
            && self.is_state_loaded()
            && self.service.machine().check(command, Verb::Read) == Some(Verb::Read)
            && self.answer_as_it_is(to, asked)
    }

    /// Answers from the state as it is here, if one datagram holds that. The result stays in `read_result`.
    pub(super) fn answer_as_it_is(&mut self, to: SocketAddr, asked: ClientRequest<'_>) -> bool {
        let ClientRequest { client, request, attempt, command } = asked;
        self.read_result.clear();
        let time_ms = self.clocks.extrapolated_ms(self.now);
        let is_read = self.service.try_read_at(command, time_ms, &mut self.read_result);
        if !is_read || self.read_result.len() > part_bytes_max(self.reach.of_all()) {
            return false;
        }
        let (status, leader, view) = (ReplyStatus::Ok, self.leader(), self.view);
        let reply = ClientReply { status, leader, view, client, request, attempt, result: &self.read_result };
        self.outbox.reply(to, &reply);
        true
    }

    /// Queues an op that does nothing, if reads wait and nothing else would prove them.
    pub(super) fn barrier_for_reads(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let waits = leader.reads.back().is_some_and(|read| read.needs > self.log.last_op())
            || leader.lease.is_due(self.now);
        let room = leader.rounds.len() < self.config.pipeline_batches;
        if waits && room && leader.batcher.queued_ops() == 0 {
            self.prepare_barrier();
        }
    }

    /// Queues an op that does nothing.
    pub(super) fn prepare_barrier(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        self.counters.barriers += 1;
        leader.batcher.set_now(self.now);
        leader.batcher.push(BatchEntry::NO_OP);
    }

    /// Answers the reads whose op is committed and applied.
    pub(super) fn answer_reads(&mut self) {
        self.answer_reads_upto(self.applied, None);
    }

    /// Whether the time changes the answer to a read that waits.
    pub(super) fn answers_end(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let machine = self.service.machine();
        leader.reads.iter().any(|read| machine.ends_ms(&read.command).is_some())
    }

    /// Answers the reads that are proven by an op up to this one, as many as do not hold up everything else. Without such an op,
    /// `time_ms` is the time, and nothing that it has changed is answered.
    pub(super) fn answer_reads_upto(&mut self, proven: OpNumber, time_ms: Option<u64>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reads_at = NEVER;
        let mut bytes = 0;
        let machine = self.service.machine();
        let is_over = |read: &Read| {
            time_ms.is_some_and(|time_ms| machine.ends_ms(&read.command).is_some_and(|end| end <= time_ms))
        };
        while leader.reads.front().is_some_and(|read| read.needs <= proven && !is_over(read))
            && let Some(read) = leader.reads.pop_front()
        {
            if bytes >= BYTES_AT_ONCE {
                leader.reads.push_front(read);
                leader.reads_at = self.now;
                return;
            }
            self.read_result.clear();
            leader.reads_bytes -= read.command.len();
            if !self.service.try_read_at(&read.command, time_ms.unwrap_or(0), &mut self.read_result) {
                self.outbox.push(Action::Warn(Warning::QuestionPanicked));
                let (status, leader, view) = (ReplyStatus::BadRequest, self.config.me, self.view);
                let Read { to, client, request, .. } = read;
                let reply = ClientReply { status, leader, view, client, request, attempt: 0, result: &[] };
                self.outbox.reply(to, &reply);
                continue;
            }
            bytes += self.read_result.len();
            let description;
            let result = fitting(&self.read_result, RESULT_BYTES_MAX);
            let (status, result) = if result.len() <= part_bytes_max(self.reach.of_all()) {
                (ReplyStatus::Ok, result)
            } else {
                let result = Bytes::copy_from_slice(result);
                description = ClientReply::describe_large(&result);
                leader.results.keep(self.now, read.to, read.client, read.request, result);
                (ReplyStatus::Large, &description[..])
            };
            let Read { to, client, request, command, .. } = read;
            if self.config.kernel_answers && status == ReplyStatus::Ok {
                leader.questions.note(self.now, to, client, request, &command);
            }
            let (leader, view) = (self.config.me, self.view);
            let reply = ClientReply { status, leader, view, client, request, attempt: 0, result };
            self.outbox.reply(to, &reply);
        }
    }
}
