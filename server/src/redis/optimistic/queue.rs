//! Per-key queues that batch a server's optimistically executed requests.
//!
//! The first request in a queue *leads* a round: it batches the compatible waiting requests with its own,
//! executes the batch, and sends each request its outcome.
//!
//! The queues only reduce conflicts, and correctness does not depend on them. Rounds of different queues can
//! run concurrently, like those of different replicas.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;

use super::attempt::{Attempt, Verdict};
use crate::redis::outcome::Refusal;

/// Only this many of a request's keys determine its queue.
const KEYS_MAX: usize = 8;
/// The longest wait for the previous round. After it, a request starts its own round concurrently.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The maximum number of waiting requests that are examined at once for inclusion in a round.
const CANDIDATES_MAX: usize = 256;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Vec<(Arc<Attempt>, oneshot::Sender<Verdict>)>>,
    round_lock: Arc<tokio::sync::Mutex<()>>,
}

/// A key's queue, and the number of requests in progress that use the key.
type Entry = (Arc<Queue>, usize);

#[derive(Default)]
pub(crate) struct Queues(Mutex<HashMap<Vec<u8>, Entry>>);

impl Queues {
    pub(crate) fn enter<'a>(&'a self, attempt: &'a Arc<Attempt>) -> Ticket<'a> {
        let mut by_key = lock(&self.0);
        let busiest = keys(attempt).filter_map(|key| by_key.get(key)).max_by_key(|(_, count)| *count);
        let queue = busiest.map_or_else(Arc::default, |(queue, _)| Arc::clone(queue));
        for key in keys(attempt) {
            by_key.entry(key.clone()).or_insert_with(|| (Arc::clone(&queue), 0)).1 += 1;
        }
        Ticket { queues: self, queue, attempt, round_guard: None }
    }
}

/// Returns the keys that select the attempt's queue. A read that bypasses the log cannot conflict, so no keys
/// are returned for it.
fn keys(attempt: &Attempt) -> impl Iterator<Item = &Vec<u8>> {
    attempt.needs.keys.iter().take(if attempt.needs.requires_op { KEYS_MAX } else { 0 })
}

/// An attempt's place in a queue.
pub(crate) struct Ticket<'a> {
    queues: &'a Queues,
    queue: Arc<Queue>,
    attempt: &'a Arc<Attempt>,
    round_guard: Option<OwnedMutexGuard<()>>,
}

impl Ticket<'_> {
    /// Waits in the queue. Returns the attempt's outcome if another request's round executed it, or `None` if
    /// the caller must lead a round.
    pub(crate) async fn wait(&mut self) -> Option<Verdict> {
        let (sender, mut verdict) = oneshot::channel();
        lock(&self.queue.waiting).push((Arc::clone(self.attempt), sender));
        let interrupted = |_| Verdict::Failed(Refusal::Plain("UNKNOWN the request was interrupted"));
        let round_guard = tokio::select! {
            biased;
            verdict = &mut verdict => return Some(verdict.unwrap_or_else(interrupted)),
            round_guard = timeout(WAIT_MAX, Arc::clone(&self.queue.round_lock).lock_owned()) => round_guard.ok(),
        };
        if lock(&self.queue.waiting)
            .extract_if(.., |(other, _)| Arc::ptr_eq(other, self.attempt))
            .next()
            .is_some()
        {
            self.round_guard = round_guard;
            return None;
        }
        drop(round_guard);
        Some(verdict.await.unwrap_or_else(interrupted))
    }

    /// Removes the waiting attempts for which `accept` returns true, and returns the channels for their outcomes.
    pub(crate) fn take(
        &self,
        mut accept: impl FnMut(&Arc<Attempt>) -> bool,
    ) -> Vec<oneshot::Sender<Verdict>> {
        let mut waiting = lock(&self.queue.waiting);
        let candidates = ..waiting.len().min(CANDIDATES_MAX);
        waiting.extract_if(candidates, |(attempt, _)| accept(attempt)).map(|(_, sender)| sender).collect()
    }

    /// Lets the next round start before this one ends.
    pub(crate) fn release_round_lock(&mut self) {
        self.round_guard = None;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut by_key = lock(&self.queues.0);
        for key in keys(self.attempt) {
            match by_key.get_mut(key) {
                Some((_, count @ 2..)) => *count -= 1,
                _ => drop(by_key.remove(key)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_requests_with_shared_key_wait() {
        let attempts = ["ab", "c", "b", "a"].map(|keys| {
            let mut attempt = Attempt::new(Vec::new(), Default::default(), Default::default());
            (attempt.needs.keys, attempt.needs.requires_op) =
                (keys.bytes().map(|key| vec![key]).collect(), true);
            Arc::new(attempt)
        });
        let queues = Queues::default();
        let mut tickets = attempts.each_ref().map(|attempt| queues.enter(attempt));
        let [first, unrelated, taken, late] = &mut tickets;
        assert!(first.wait().await.is_none() && first.round_guard.is_some());
        assert!(unrelated.wait().await.is_none() && unrelated.round_guard.is_some());
        let round = async { first.take(|_| true).remove(0).send(Verdict::Deferred).unwrap() };
        assert_eq!(tokio::join!(taken.wait(), round).0, Some(Verdict::Deferred));
        assert!(late.wait().await.is_none() && late.round_guard.is_none(), "the wait times out");
        drop(tickets);
        assert!(lock(&queues.0).is_empty());
    }
}
