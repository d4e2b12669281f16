//! Checks what a member trusts about an application's watches, after each op of the replay.

use super::replay::Subject;
use crate::core::service::Service;
use crate::machine::{CacheKey, Changes, Invalidations, StateMachine};

/// A watcher that still gets responses after this many, without a further op, is taken to repeat itself.
const RESPONSES_MAX: usize = 100_000;

struct Watcher {
    first_query: Vec<u8>,
    query: Vec<u8>,
    /// The key that it waits for, unless that has been invalidated.
    key: Option<CacheKey>,
}

pub(super) struct Watchers<'a, M> {
    subject: &'a Subject<M>,
    /// The op and the query of those that have not started yet, in order.
    later: &'a [(u64, Vec<u8>)],
    running: Vec<Watcher>,
}

impl<'a, M: StateMachine> Watchers<'a, M> {
    pub(super) fn new(subject: &'a Subject<M>, later: &'a [(u64, Vec<u8>)]) -> Self {
        Self { subject, later, running: Vec::new() }
    }

    /// Lets every watcher take its responses in the state after `op`.
    pub(super) fn check(&mut self, service: &mut Service<M>, op: u64) -> Result<(), String> {
        while let [(start, query), later @ ..] = self.later
            && *start <= op
        {
            self.later = later;
            self.running.push(Watcher { first_query: query.clone(), query: query.clone(), key: None });
        }
        let mut invalidations = Invalidations::default();
        service.take_invalidations(&mut invalidations);
        service.track_invalidations(!self.running.is_empty());
        for watcher in &mut self.running {
            watcher.key.take_if(|key| invalidations.all || invalidations.keys.contains(&key.hash()));
            if let Err(cause) = watcher.catch_up(service.machine()) {
                return Err(format!(
                    "after op {op}, the watcher of {} {cause}",
                    self.subject.show(&watcher.query)
                ));
            }
        }
        Ok(())
    }

    /// Checks that a watcher can move to a member that has restored `snapshot`, whether it lags or not.
    pub(super) fn compare(&self, original: &M, restored: &M, snapshot: &str) -> Result<(), String> {
        let mut queries = self.running.iter().flat_map(|watcher| [&watcher.first_query, &watcher.query]);
        match queries.find(|query| original.watch(query).ok() != restored.watch(query).ok()) {
            None => Ok(()),
            Some(query) => Err(format!(
                "the watcher of {} gets another result after restoring {snapshot}. Does the snapshot hold the latest changes, in order?",
                self.subject.show(query)
            )),
        }
    }
}

impl Watcher {
    fn catch_up(&mut self, machine: &impl StateMachine) -> Result<(), String> {
        for _ in 0..RESPONSES_MAX {
            match machine.watch(&self.query).map_err(|error| format!("fails: {error}"))? {
                // A member would still wait for the old key.
                Changes::Pending(key) => {
                    self.key.get_or_insert(key);
                    return Ok(());
                }
                Changes::Ready { .. } if self.key.is_some() => {
                    return Err("has a change, but is not woken. Do `invalidations` and `timer_invalidations` list its key?".into());
                }
                Changes::Ready { next, .. } if next == self.query => break,
                Changes::Ready { next, .. } => self.query = next,
                Changes::Refused => return Err("is refused".into()),
            }
        }
        Err("never catches up. Does the cursor in `next` follow what the response reports?".into())
    }
}
