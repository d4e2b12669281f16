//! Committed ops become state, in order, and at the leader replies.

use super::fitting;
use super::{BatchFlaw, Fatal, Replica, Role};
use crate::core::log::LogEntry;
use crate::machine::{Halt, StateMachine};
use crate::wire::batch;
use crate::wire::message::{ClientReply, ReplyStatus};
use electrode::types::OpNumber;

/// Why a batch is not applied.
enum Cause {
    Batch(BatchFlaw),
    Machine(Halt),
}

impl<E: Into<BatchFlaw>> From<E> for Cause {
    fn from(flaw: E) -> Self {
        Self::Batch(flaw.into())
    }
}

impl From<Halt> for Cause {
    fn from(halt: Halt) -> Self {
        Self::Machine(halt)
    }
}

impl<M: StateMachine> Replica<M> {
    /// Applies committed ops in order; a leader answers whoever waits for them.
    pub(super) fn apply_committed(&mut self) {
        let before = self.service.electorate();
        while self.applied < self.commit {
            let next = self.applied.next();
            let entry = self.log.get(next).expect("only applied ops are forgotten").clone();
            if let Err(cause) = self.apply_batch(&entry) {
                let LogEntry { view, first, last, .. } = entry;
                return self.stop(match cause {
                    Cause::Batch(flaw) => Fatal::MalformedBatch { view, first, last, flaw },
                    Cause::Machine(halt) => Fatal::Halted { op: self.applied.next(), reason: halt.0 },
                });
            }
        }
        if self.service.electorate() != before {
            self.note_electorate();
        }
        self.note_places();
    }

    /// Applies what is committed and not yet applied of one batch.
    fn apply_batch(&mut self, batch: &LogEntry) -> Result<(), Cause> {
        let upto = batch.last.min(self.commit);
        let mut op = batch.first;
        let (time_ms, entries) = batch::open(&batch.payload)?;
        for entry in entries {
            let entry = entry?;
            if op > batch.last {
                return Err(BatchFlaw::Count.into());
            }
            if op > upto {
                break;
            }
            if op > self.applied {
                if op == OpNumber(1) {
                    self.name_founding(time_ms, entry);
                }
                let result = self.service.execute(op, time_ms, entry)?;
                self.applied = op;
                self.counters.ops_applied += 1;
                if entry.is_last_part()
                    && let Role::Leader(leader) = &mut self.role
                    && let Some(to) = leader.in_flight.complete(entry.client, entry.request)
                    && let Some(result) = result
                {
                    let reply = ClientReply {
                        status: ReplyStatus::Ok,
                        leader: self.config.me,
                        view: self.view,
                        client: entry.client,
                        request: entry.request,
                        attempt: 0,
                        result: fitting(result, self.config.part_bytes_max()),
                    };
                    self.outbox.reply(to, &reply);
                }
            }
            op = op.next();
        }
        if self.applied < upto { Err(BatchFlaw::Count.into()) } else { Ok(()) }
    }
}
