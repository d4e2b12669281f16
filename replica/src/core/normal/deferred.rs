//! A queue for requests that reach the leader while a state machine job is running. They have to wait,
//! because validation and deduplication read the state, which the job holds.

use std::collections::{BTreeSet, VecDeque};

use crate::core::sessions::Caller;
use crate::wire::message::Conditions;

const REQUESTS_MAX: usize = 1 << 15;
const BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(crate) struct Deferred {
    queue: VecDeque<(Caller, Vec<u8>, Option<Conditions>)>,
    /// The requests in the queue that still need a reply.
    unanswered: BTreeSet<(u64, u64)>,
    bytes: usize,
}

impl Deferred {
    /// Queues a request unless it is already queued. Returns false if the queue is full.
    pub(crate) fn push(&mut self, caller: Caller, command: &[u8], conditions: Option<&Conditions>) -> bool {
        let has_room = self.queue.len() < REQUESTS_MAX && self.bytes + command.len() <= BYTES_MAX;
        if has_room && self.unanswered.insert(caller.id()) {
            self.bytes += command.len();
            self.queue.push_back((caller, command.to_vec(), conditions.copied()));
        }
        has_room
    }

    /// Drops a queued retry, because the job has answered the original request.
    #[inline]
    pub(crate) fn discard(&mut self, caller: Caller) {
        self.unanswered.remove(&caller.id());
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<(Caller, Vec<u8>, Option<Conditions>)> {
        loop {
            let (caller, command, conditions) = self.queue.pop_front()?;
            self.bytes -= command.len();
            if self.unanswered.remove(&caller.id()) {
                return Some((caller, command, conditions));
            }
        }
    }
}
