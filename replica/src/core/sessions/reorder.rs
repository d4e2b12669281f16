//! The reorder buffer: ordered writes that reached the leader before their predecessors (W1).
//!
//! To its client, a buffered write is a datagram that is still on its way. It may be dropped at any time.

use super::Caller;
use crate::core::large::session_cache::{Limits, SessionCache, Size};
use crate::wire::message::{Conditions, Sack};

const LIMITS: Limits = Limits { entries: 4096, bytes: 16 << 20, idle_ns: 2_000_000_000 };

#[derive(Debug)]
pub struct EarlyWrite {
    pub caller: Caller,
    pub command: Vec<u8>,
    pub conditions: Conditions,
}

impl Size for EarlyWrite {
    fn size(&self) -> usize {
        self.command.len()
    }
}

/// Early writes, by the session and number of their predecessors.
#[derive(Debug)]
pub struct ReorderBuffer(SessionCache<EarlyWrite>);

impl Default for ReorderBuffer {
    fn default() -> Self {
        Self(SessionCache::new(LIMITS))
    }
}

impl ReorderBuffer {
    /// Keeps the latest copy of a write. Returns the earlier copy, which the leader can reject.
    pub fn insert(&mut self, now: u64, (client, request): (u64, u64), write: EarlyWrite) -> Option<Caller> {
        let (new, attempt) = (write.caller, |caller: Caller| caller.attempt & !Sack::FLAG);
        let held = self.0.get(now, client, request).map(|held| held.caller);
        let held = held.filter(|held| (held.client, held.request) == (new.client, new.request));
        if held.is_some_and(|held| attempt(held) > attempt(new)) {
            return Some(new);
        }
        self.0.insert(now, client, request, write);
        held.filter(|held| attempt(*held) < attempt(new))
    }

    pub fn take_successor(&mut self, predecessor: Caller) -> Option<EarlyWrite> {
        if self.0.request(predecessor.client)? == predecessor.request {
            self.0.remove(predecessor.client)
        } else {
            None
        }
    }

    pub fn expire(&mut self, now: u64) {
        self.0.expire(now);
    }
}
