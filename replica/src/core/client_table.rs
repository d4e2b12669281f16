//! The client table: each session's last committed request number and its result (VR Revisited, section 4.1).
//!
//! The table is part of the replicated state. It changes only when an op is applied, so all replicas hold the
//! same table after the same op. It never records an uncommitted request (C9); the leader tracks those in
//! [`crate::core::in_flight`].
//!
//! At `capacity`, the session with the oldest commit is evicted. This depends only on op order, so all
//! replicas evict the same session. Later requests of an evicted session are rejected ([`Lookup::Unknown`]),
//! because they may already have been executed. A copy of its first write is rejected too, because its
//! [stamp] is not above the table's *horizon*: the latest logical time of any evicted entry (W6).
//!
//! Without a stamp, a copy of the first write looks like a new session, so it is
//! rejected only while the leader remembers the evicted ID. That lasts for at least 7 times `capacity`
//! further evictions, or until the leader loads a later snapshot.
//!
//! Long results share a memory budget. When it is exceeded, the oldest long results are discarded, but their sessions remain.
//!
//! A session's last cancelled write (W3) is stored as a separate table entry. Its key is the bitwise
//! complement of the session's ID, and its request number has the [`READ`] bit set. Older releases, which
//! lack cancellation, load and store that entry like any other session.

mod evicted;
mod stored_result;

use crate::machine::RESPONSE_BYTES_MAX;
use crate::machine::no_response::TOO_LONG;
use crate::wire::cancellation::Cancellation;
use crate::wire::message::READ;
use crate::wire::stamp;
use evicted::Evicted;
use std::collections::HashMap;
use stored_result::StoredResult;

/// The result of looking up a request.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Lookup<'a> {
    /// The session was never seen or was evicted.
    Unknown,
    /// The request is newer than any that has committed in this session.
    New,
    /// The request is the session's last committed one. Holds its result.
    Cached(&'a [u8]),
    /// The request is older than the session's last committed one, so the client already has its reply.
    Stale,
}

const NIL: u32 = u32::MAX;
/// The budget for results above [`RESPONSE_BYTES_MAX`].
const LONG_BYTES_MAX: usize = 64 << 20;

/// Returns how many bytes of [`LONG_BYTES_MAX`] `result` uses.
fn long_bytes(result: &[u8]) -> usize {
    if result.len() > RESPONSE_BYTES_MAX { result.len() } else { 0 }
}

#[derive(Clone, Debug)]
struct Session {
    client: u64,
    request: u64,
    result: StoredResult,
    /// Links to the neighbouring slots in the list that is ordered by last commit.
    older: u32,
    newer: u32,
}

/// The sessions, linked in order of their last commit. Slots are reused, so a commit in the steady state
/// allocates nothing unless its result is long.
#[derive(Debug)]
pub(crate) struct ClientTable {
    slots: HashMap<u64, u32, ahash::RandomState>,
    sessions: Vec<Session>,
    evicted: Evicted,
    /// The latest logical time of any evicted entry. It stays 0 below protocol version 5, where no write has a stamp.
    horizon: u64,
    /// The latest logical time of any entry, evicted or not.
    latest: u64,
    /// Whether any write was ever cancelled. While false, writes skip the cancellation lookup.
    has_cancellations: bool,
    capacity: usize,
    oldest: u32,
    newest: u32,
    long_bytes: usize,
    /// The slot at which dropping long results resumes: no older session has one. `NIL` means the oldest session.
    trim_cursor: u32,
    /// The result of the last commit.
    result: Vec<u8>,
}

impl ClientTable {
    /// Creates an empty table for at most `capacity` sessions. All replicas must use the same capacity.
    pub(crate) fn new(capacity: usize) -> Self {
        assert!(capacity > 0 && capacity < NIL as usize, "capacity of the client table");
        Self {
            slots: HashMap::default(),
            sessions: Vec::new(),
            evicted: Evicted::default(),
            horizon: 0,
            latest: 0,
            has_cancellations: false,
            capacity,
            oldest: NIL,
            newest: NIL,
            long_bytes: 0,
            trim_cursor: NIL,
            result: Vec::new(),
        }
    }

    /// Looks up a request without affecting the eviction order.
    pub(crate) fn lookup(&self, client: u64, request: u64) -> Lookup<'_> {
        let Some(&slot) = self.slots.get(&client) else { return Lookup::Unknown };
        let session = &self.sessions[slot as usize];
        match request.cmp(&session.request) {
            std::cmp::Ordering::Greater => Lookup::New,
            std::cmp::Ordering::Equal => Lookup::Cached(session.result.as_slice()),
            std::cmp::Ordering::Less => Lookup::Stale,
        }
    }

    /// Whether this replica remembers evicting the session.
    pub(super) fn was_evicted(&self, client: u64) -> bool {
        self.evicted.contains(client) || self.evicted.contains(!client)
    }

    /// Whether a write with this number may have been applied or cancelled in a session that was evicted since.
    pub(super) fn is_behind_horizon(&self, request: u64) -> bool {
        stamp::time_of(request) <= self.horizon
    }

    /// Returns a logical time that the horizon cannot pass until all present entries are evicted.
    pub(super) fn latest_time(&self) -> u64 {
        self.latest
    }

    /// Sets the horizon of a table that is loaded from a snapshot.
    pub(super) fn restore_horizon(&mut self, horizon: u64) {
        (self.horizon, self.latest) = (horizon, self.latest.max(horizon));
    }

    /// Returns the session's last cancellation.
    #[inline]
    pub(super) fn cancellation(&self, client: u64) -> Option<Cancellation> {
        let slot = self.has_cancellations.then(|| self.slots.get(&!client))??;
        let Session { request, result, .. } = &self.sessions[*slot as usize];
        (request & READ != 0).then(|| Cancellation {
            client,
            request: request & !READ,
            is_evicted: result.as_slice() != [0],
        })
    }

    pub(super) fn cancel(&mut self, Cancellation { client, request, is_evicted }: Cancellation) {
        self.commit(!client, request | READ, |result| result.push(is_evicted.into()));
    }

    /// Commits `request` and returns the result that `execute` appends to an empty buffer. Returns `None`
    /// without calling `execute` if this or a later request of the session has already committed.
    pub(crate) fn commit(
        &mut self,
        client: u64,
        request: u64,
        execute: impl FnOnce(&mut Vec<u8>),
    ) -> Option<&[u8]> {
        let slot = match self.slots.get(&client) {
            Some(&slot) if request <= self.sessions[slot as usize].request => return None,
            Some(&slot) => {
                self.unlink(slot);
                slot
            }
            None => self.allocate_slot(client),
        };
        self.link_newest(slot);
        self.result.clear();
        execute(&mut self.result);
        let session = &mut self.sessions[slot as usize];
        session.request = request;
        self.latest = self.latest.max(stamp::time_of(request));
        self.has_cancellations |= request & READ != 0;
        self.long_bytes = self.long_bytes + long_bytes(&self.result) - long_bytes(session.result.as_slice());
        session.result.set(&self.result);
        while self.long_bytes > LONG_BYTES_MAX {
            self.trim_next();
        }
        Some(&self.result)
    }

    #[cold]
    fn trim_next(&mut self) {
        let slot = if self.trim_cursor == NIL { self.oldest } else { self.trim_cursor };
        let session = &mut self.sessions[slot as usize];
        if let bytes @ 1.. = long_bytes(session.result.as_slice()) {
            self.long_bytes -= bytes;
            session.result = StoredResult::EMPTY;
            session.result.set(TOO_LONG);
        }
        self.trim_cursor = session.newer;
    }

    /// Returns a copy of the sessions for a snapshot.
    pub(crate) fn snapshot(&self) -> Sessions {
        Sessions { sessions: self.sessions.clone(), oldest: self.oldest, horizon: self.horizon }
    }

    /// Number of sessions.
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns an unlinked slot for a new session, evicting the oldest session at capacity.
    fn allocate_slot(&mut self, client: u64) -> u32 {
        let slot = if self.sessions.len() < self.capacity {
            let slot = self.sessions.len() as u32;
            self.sessions.push(Session {
                client,
                request: 0,
                result: StoredResult::EMPTY,
                older: NIL,
                newer: NIL,
            });
            slot
        } else {
            let slot = self.oldest;
            self.unlink(slot);
            let evicted = std::mem::replace(&mut self.sessions[slot as usize].client, client);
            self.horizon = self.horizon.max(stamp::time_of(self.sessions[slot as usize].request));
            self.slots.remove(&evicted);
            self.evicted.insert(evicted, self.capacity);
            slot
        };
        self.slots.insert(client, slot);
        slot
    }

    fn unlink(&mut self, slot: u32) {
        let Session { older, newer, .. } = self.sessions[slot as usize];
        if self.trim_cursor == slot {
            self.trim_cursor = newer;
        }
        match older {
            NIL => self.oldest = newer,
            _ => self.sessions[older as usize].newer = newer,
        }
        match newer {
            NIL => self.newest = older,
            _ => self.sessions[newer as usize].older = older,
        }
    }

    fn link_newest(&mut self, slot: u32) {
        let older = std::mem::replace(&mut self.newest, slot);
        match older {
            NIL => self.oldest = slot,
            _ => self.sessions[older as usize].newer = slot,
        }
        let session = &mut self.sessions[slot as usize];
        (session.older, session.newer) = (older, NIL);
    }
}

/// A point-in-time copy of a table's sessions.
#[derive(Clone, Debug)]
pub(crate) struct Sessions {
    sessions: Vec<Session>,
    oldest: u32,
    pub horizon: u64,
}

impl Sessions {
    /// Iterates over `(client, request, result)` in eviction order. Committing them to an empty table in this
    /// order reproduces the table.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        let mut next = self.oldest;
        std::iter::from_fn(move || {
            let session = self.sessions.get(next as usize)?;
            next = session.newer;
            Some((session.client, session.request, session.result.as_slice()))
        })
    }

    /// Number of sessions.
    pub(crate) fn len(&self) -> usize {
        self.sessions.len()
    }
}

impl PartialEq for Sessions {
    /// Ignores slot positions.
    fn eq(&self, other: &Self) -> bool {
        self.horizon == other.horizon && self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn commit(table: &mut ClientTable, client: u64, request: u64) -> bool {
        let execute = |result: &mut Vec<u8>| {
            assert!(result.is_empty(), "the buffer is cleared between requests");
            result.extend_from_slice(&request.to_le_bytes());
        };
        table.commit(client, request, execute).is_some()
    }

    #[test]
    fn request_commits_once_and_result_is_cached() {
        let mut table = ClientTable::new(4);
        assert_eq!(table.lookup(7, 1), Lookup::Unknown);
        assert!(commit(&mut table, 7, 1));
        assert_eq!(table.lookup(7, 1), Lookup::Cached(&1u64.to_le_bytes()));
        assert!(!commit(&mut table, 7, 1));
        assert_eq!(table.lookup(7, 2), Lookup::New);
        assert_eq!(table.lookup(7, 2), Lookup::New, "a lookup records nothing");
        assert!(commit(&mut table, 7, 2));
        assert_eq!(table.lookup(7, 1), Lookup::Stale);
        assert!(!commit(&mut table, 7, 1));
        assert_eq!(table.lookup(7, 2), Lookup::Cached(&2u64.to_le_bytes()));
    }

    #[test]
    fn drops_oldest_long_results_but_keeps_sessions() {
        let (mut table, long) = (ClientTable::new(8), vec![7; LONG_BYTES_MAX / 3]);
        assert!(commit(&mut table, 9, 1));
        let mut write = |client, request| {
            table.commit(client, request, |out| out.extend_from_slice(&long));
            table.snapshot().iter().filter(|row| row.2[..] != *TOO_LONG).map(|row| row.0).collect::<Vec<_>>()
        };
        assert_eq!([1, 2, 3].map(|client| write(client, 1))[2], [9, 1, 2, 3]);
        assert_eq!(write(4, 1), [9, 2, 3, 4]);
        assert_eq!(write(1, 1), [9, 2, 3, 4], "a retry is not executed");
        assert_eq!(write(2, 2), [9, 3, 4, 2]);
        assert_eq!(write(1, 2), [9, 4, 2, 1]);
        assert_eq!(table.lookup(3, 1), Lookup::Cached(TOO_LONG));
    }

    proptest! {
        #[test]
        fn matches_reference_model(
            capacity in 1usize..6,
            steps in proptest::collection::vec((0u64..8, 1u64..6), 0..200),
        ) {
            let mut table = ClientTable::new(capacity);
            let mut list: Vec<(u64, u64)> = Vec::new();
            for (client, request) in steps {
                let at = list.iter().position(|session| session.0 == client);
                let known = at.map(|at| list[at].1);
                let executes = known.is_none_or(|last| request > last);
                prop_assert_eq!(commit(&mut table, client, request), executes);
                if executes {
                    match at {
                        Some(at) => { list.remove(at); }
                        None if list.len() == capacity => { list.remove(0); }
                        None => {}
                    }
                    list.push((client, request));
                }
                prop_assert_eq!(table.len(), list.len());
                let order: Vec<_> = table.snapshot().iter().map(|(client, request, _)| (client, request)).collect();
                prop_assert_eq!(&order, &list, "the order of eviction");
                for client in 0..8 {
                    let expected = list.iter().find(|session| session.0 == client).map(|session| session.1);
                    let bytes = expected.unwrap_or(0).to_le_bytes();
                    let lookup = table.lookup(client, expected.unwrap_or(1));
                    prop_assert_eq!(lookup, if expected.is_some() { Lookup::Cached(&bytes) } else { Lookup::Unknown });
                }
            }
        }
    }
}
