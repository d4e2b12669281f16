//! Watchers of all writes, which must see each one exactly once, in order and promptly (C33).

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::oracle::Oracle;
use super::outcomes::Outcomes;
use super::writes::{Watched, Write};
use crate::client::queue::Queue;
use crate::client::{Reason, Watcher};
use crate::simulate::coverage::Case;
use crate::simulate::fault_profile::MS;
use crate::simulate::world::World;
use crate::simulate::{Checked, Violation};

/// A client's watchers take a response at these intervals. The last one is too slow for its buffer, and so keeps leaving the member.
const INTERVALS_MS: [u64; 3] = [1, 1, 90];
/// The second watcher is replaced at this interval, which interrupts the polls of the others.
const REPLACEMENT_INTERVAL_MS: u64 = 700;

struct Observer {
    watcher: Watcher<Vec<u8>>,
    seen: Vec<Write>,
    started_at: u64,
    /// When `next` last returned.
    heard_at: u64,
    /// Whether the logs may have forked unnoticed since its start, so that nothing identifies its history.
    may_fork: bool,
}

impl Observer {
    fn new(queue: &Arc<Queue>, now: u64) -> Self {
        let watcher = Watcher::raw(queue, b"0".into());
        Self { watcher, seen: Vec::new(), started_at: now, heard_at: now, may_fork: false }
    }

    /// Takes the next response, if there is one. Returns whether the watcher can continue.
    fn poll(&mut self, world: &mut World, outcomes: &Outcomes) -> Result<bool, String> {
        let Poll::Ready(result) = pin!(self.watcher.next()).poll(&mut Context::from_waker(Waker::noop()))
        else {
            return Ok(true);
        };
        self.heard_at = world.now;
        match result {
            Ok(response) => {
                let (count, previous, new): Watched =
                    serde_json::from_slice(&response).expect("the machine has encoded it");
                let is_same_history = previous == self.seen.last().copied();
                if count != self.seen.len() || !is_same_history && !self.may_fork {
                    let (own_count, own_last) = (self.seen.len(), self.seen.last());
                    return Err(format!(
                        "with {own_count} writes up to {own_last:?} continues after {count} up to {previous:?}"
                    ));
                }
                world.checker.coverage[Case::WatchedWrite] += new.len() as u64;
                self.seen.extend(new);
                Ok(is_same_history)
            }
            Err(Reason::StartOver) if !self.may_fork && outcomes.valid_since == 0 => {
                Err("has to start over, although the group was never recovered or created again".into())
            }
            Err(Reason::StartOver) => {
                world.checker.coverage[Case::WatcherStartsOver] += 1;
                Ok(false)
            }
            Err(
                Reason::NotServed(_) | Reason::TimedOut { .. } | Reason::ReadFailed(_) | Reason::Stopped(_),
            ) => Ok(true),
            Err(reason) => Err(format!("fails: {reason}")),
        }
    }

    /// Checks that a silence of more than the request timeout hides no write that was acknowledged before it.
    fn check_silence(&mut self, world: &World, oracle: &Oracle, outcomes: &Outcomes) -> Result<(), String> {
        // A poll's timeout starts with the last confirmation, which a member may have sent a while before.
        let timeout_ns = world.profile.patience_ms * MS + world.profile.overtake_ns_max;
        if world.now < self.heard_at + 3 * timeout_ns || self.may_fork {
            return Ok(());
        }
        let since = std::mem::replace(&mut self.heard_at, world.now);
        let missing = oracle.missing(since, &self.seen).filter(|_| outcomes.valid_since < self.started_at);
        missing.map_or(Ok(()), |(write, _)| Err(format!("stays silent, although it lacks write {write}")))
    }
}

/// The watchers of one node or client.
pub(crate) struct Watchers {
    queue: Arc<Queue>,
    observers: [Observer; INTERVALS_MS.len()],
}

impl Watchers {
    pub(crate) fn new(queue: &Arc<Queue>, now: u64) -> Self {
        // No response can arrive while this thread polls.
        queue.busy_poll.set_slice(Duration::ZERO);
        Self { queue: Arc::clone(queue), observers: INTERVALS_MS.map(|_| Observer::new(queue, now)) }
    }

    pub(crate) fn belong_to(&self, queue: &Arc<Queue>) -> bool {
        Arc::ptr_eq(&self.queue, queue)
    }

    /// Call this each millisecond. `never_pauses` says that the client can always report a timeout.
    pub(crate) fn poll(
        &mut self,
        world: &mut World,
        (oracle, outcomes): (&Oracle, &Outcomes),
        host: usize,
        never_pauses: bool,
    ) -> Checked {
        let (now, ms) = (world.now, world.now / MS + host as u64);
        let violation = |what| Violation::new("C33", host, format!("a watcher {what}"));
        for (index, observer) in self.observers.iter_mut().enumerate() {
            observer.may_fork |= oracle.may_fork;
            let continues = !ms.is_multiple_of(INTERVALS_MS[index])
                || observer.poll(world, outcomes).map_err(violation)?;
            if !continues || index == 1 && ms.is_multiple_of(REPLACEMENT_INTERVAL_MS) {
                *observer = Observer::new(&self.queue, now);
            } else if never_pauses && index == 0 {
                observer.check_silence(world, oracle, outcomes).map_err(violation)?;
            }
        }
        Ok(())
    }
}
