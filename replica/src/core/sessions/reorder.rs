//! The reorder buffer: ordered writes that reached the leader before their predecessors (W1).
//!
//! A buffered write may be dropped at any time. To the client, that is the same as a lost datagram.

use super::Caller;
use crate::core::large::session_cache::{Limits, SessionCache};
use crate::wire::message::{Conditions, Sack};

const LIMITS: Limits = Limits {
    short_entry_bytes: usize::MAX,
    entries: [4096, 0],
    bytes: [16 << 20, 0],
    idle_ns: 2_000_000_000,
};

#[derive(Debug)]
pub(crate) struct EarlyWrite {
    pub caller: Caller,
    pub command: Vec<u8>,
    pub conditions: Conditions,
}

/// Out-of-order writes, keyed by the client ID and request number of their predecessors.
#[derive(Debug)]
pub(crate) struct ReorderBuffer(SessionCache<EarlyWrite>);

impl Default for ReorderBuffer {
    fn default() -> Self {
        Self(SessionCache::new(LIMITS))
    }
}

impl ReorderBuffer {
    /// Buffers a write until its predecessor arrives. If another attempt of the same write is buffered, keeps
    /// the later attempt and returns the caller of the earlier one, which the leader can reject.
    pub(crate) fn insert(
        &mut self,
        now: u64,
        (client, request): (u64, u64),
        write: EarlyWrite,
    ) -> Option<Caller> {
        let (new, attempt) = (write.caller, |caller: Caller| caller.attempt & !Sack::FLAG);
        let buffered = self.0.get(now, client, request).map(|buffered| buffered.caller);
        let buffered =
            buffered.filter(|buffered| (buffered.client, buffered.request) == (new.client, new.request));
        if buffered.is_some_and(|buffered| attempt(buffered) > attempt(new)) {
            return Some(new);
        }
        self.0.insert(now, (client, request), write.command.len(), write);
        buffered.filter(|buffered| attempt(*buffered) < attempt(new))
    }

    pub(crate) fn take_successor(&mut self, predecessor: Caller) -> Option<EarlyWrite> {
        if self.0.request(predecessor.client)? == predecessor.request {
            self.0.remove(predecessor.client)
        } else {
            None
        }
    }

    pub(crate) fn expire(&mut self, now: u64) {
        self.0.expire(now);
    }
}
