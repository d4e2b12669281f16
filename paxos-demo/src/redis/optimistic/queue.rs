//! Queues for a server's requests that share a key. The first request leads a round, which includes the
//! waiting requests that fit.
//!
//! Only speed depends on this: rounds of different queues can overlap, like those of different replicas.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;

use super::attempt::{Attempt, Verdict};
use crate::redis::outcome::Refusal;

/// Only this many of a request's keys determine its queue.
const KEYS_MAX: usize = 8;
/// After this wait, a request leads a round although the previous one has not ended.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Waiting requests that a round considers at a time.
const CANDIDATES_MAX: usize = 256;

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Vec<(Arc<Attempt>, oneshot::Sender<Verdict>)>>,
    lead: Arc<tokio::sync::Mutex<()>>,
}

/// A key's queue, and how many requests have that key.
type Entry = (Arc<Queue>, usize);

#[derive(Default)]
pub struct Queues(Mutex<HashMap<Vec<u8>, Entry>>);

impl Queues {
    pub fn enter<'a>(&'a self, attempt: &'a Arc<Attempt>) -> Ticket<'a> {
        let mut by_key = lock(&self.0);
        let busiest = keys(attempt).filter_map(|key| by_key.get(key)).max_by_key(|(_, count)| *count);
        let queue = busiest.map_or_else(Arc::default, |(queue, _)| Arc::clone(queue));
        for key in keys(attempt) {
            by_key.entry(key.clone()).or_insert_with(|| (Arc::clone(&queue), 0)).1 += 1;
        }
        Ticket { queues: self, queue, attempt, lead: None }
    }
}

/// A request without an op conflicts with nothing.
fn keys(attempt: &Attempt) -> impl Iterator<Item = &Vec<u8>> {
    attempt.needs.keys.iter().take(if attempt.needs.op { KEYS_MAX } else { 0 })
}

/// An attempt's place in a queue.
pub struct Ticket<'a> {
    queues: &'a Queues,
    queue: Arc<Queue>,
    attempt: &'a Arc<Attempt>,
    lead: Option<OwnedMutexGuard<()>>,
}

impl Ticket<'_> {
    /// Returns the verdict of another round that included the attempt, or `None` if the attempt must lead its own.
    pub async fn wait(&mut self) -> Option<Verdict> {
        let (sender, mut verdict) = oneshot::channel();
        lock(&self.queue.waiting).push((Arc::clone(self.attempt), sender));
        let lost = |_| Verdict::Failed(Refusal::Plain("UNKNOWN the request was interrupted"));
        let lead = tokio::select! {
            biased;
            verdict = &mut verdict => return Some(verdict.unwrap_or_else(lost)),
            lead = timeout(WAIT_MAX, Arc::clone(&self.queue.lead).lock_owned()) => lead.ok(),
        };
        if lock(&self.queue.waiting)
            .extract_if(.., |(other, _)| Arc::ptr_eq(other, self.attempt))
            .next()
            .is_some()
        {
            self.lead = lead;
            return None;
        }
        drop(lead);
        Some(verdict.await.unwrap_or_else(lost))
    }

    /// Removes the waiting attempts that `accept` takes, and returns where to send their verdicts.
    pub fn take(&self, mut accept: impl FnMut(&Arc<Attempt>) -> bool) -> Vec<oneshot::Sender<Verdict>> {
        let mut waiting = lock(&self.queue.waiting);
        let candidates = ..waiting.len().min(CANDIDATES_MAX);
        waiting.extract_if(candidates, |(attempt, _)| accept(attempt)).map(|(_, sender)| sender).collect()
    }

    /// Lets the next round start before this one ends.
    pub fn release_lead(&mut self) {
        self.lead = None;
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
            (attempt.needs.keys, attempt.needs.op) = (keys.bytes().map(|key| vec![key]).collect(), true);
            Arc::new(attempt)
        });
        let queues = Queues::default();
        let mut tickets = attempts.each_ref().map(|attempt| queues.enter(attempt));
        let [first, unrelated, taken, late] = &mut tickets;
        assert!(first.wait().await.is_none() && first.lead.is_some());
        assert!(unrelated.wait().await.is_none() && unrelated.lead.is_some());
        let round = async { first.take(|_| true).remove(0).send(Verdict::Deferred).unwrap() };
        assert_eq!(tokio::join!(taken.wait(), round).0, Some(Verdict::Deferred));
        assert!(late.wait().await.is_none() && late.lead.is_none(), "the wait times out");
        drop(tickets);
        assert!(lock(&queues.0).is_empty());
    }
}
