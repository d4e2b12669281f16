//! Fills and invalidates the kernel read cache (L14).

use crate::core::{Asked, Replica};
use crate::machine::{Changes, StateMachine};
use electrode::Endpoint;
use electrode::endpoint::Rests;

/// The cache is cleared after this long without a read, because invalidation costs each write a little.
const IDLE_NS: u64 = 10_000_000_000;
/// How long a follower's kernel repeats a redirect to the leader.
const REFERS_NS: u64 = 100_000_000;

#[derive(Debug, Default)]
pub(super) struct ReadCache {
    /// The end of the lease and the cluster time, at the last update.
    times: (u64, u64),
    /// A buffer for invalidations.
    changes: Changes,
    /// The time of the last read.
    asked_at: u64,
    /// Whether the entries are a leader's.
    leads: bool,
    pub slept: Slept,
}

impl ReadCache {
    /// Applies invalidations, adds entries and extends the kernel's lease. It must run before any response leaves.
    pub fn update(&mut self, endpoint: &mut Endpoint, replica: &mut Replica<impl StateMachine>, now: u64) {
        if let Some((Asked { by, message }, answer)) = replica.take_referral()
            && let Some(mut answers) = endpoint.answers()
        {
            answers.admit(by);
            answers.keep(&message, &answer, Rests { on: 0, until: None });
            answers.allow_until(now + REFERS_NS, self.slept.ns);
        }
        if !replica.config().kernel_answers {
            return replica.watch_changes(false);
        }
        let times = (replica.lease_until(), replica.applied_time_ms());
        if times == self.times && !replica.has_news_for_kernel() {
            return;
        }
        self.times = times;
        let Some(mut answers) = endpoint.answers() else { return };
        if !replica.is_leading() {
            // What is told from now on may be told by somebody else, too.
            if std::mem::take(&mut self.leads) {
                answers.allow_until(0, 0);
                answers.clear();
            }
            return replica.watch_changes(false);
        }
        self.leads = true;
        if !answers.is_empty() {
            replica.take_changes(&mut self.changes);
            if self.changes.all || now > self.asked_at + IDLE_NS {
                answers.clear();
            }
            self.changes.keys.sort_unstable();
            self.changes.keys.dedup();
            let before = answers.len();
            // A refreshed entry reveals the change, so the kernel must not serve the others until they are current too.
            if !self.changes.keys.is_empty() && before > 1 {
                answers.allow_until(0, 0);
            }
            for key in &self.changes.keys {
                answers.changed(*key, &mut |question, answer| replica.repeat(question, answer));
            }
            replica.on_forgotten(now, before - answers.len());
        }
        for Asked { by, message } in replica.take_questions() {
            self.asked_at = now;
            answers.admit(by);
            let mut answer = Vec::new();
            let rests = replica.repeat(&message, &mut answer);
            let is_crowded = rests.is_some_and(|rests| answers.keep(&message, &answer, rests));
            if is_crowded && !replica.on_crowded() {
                break;
            }
        }
        // What ends while the kernel may answer is left to the process.
        if answers.end_sometime() {
            answers.pass_time(replica.time_ms_at(replica.lease_until()));
        }
        let is_empty = answers.is_empty();
        replica.watch_changes(!is_empty);
        answers.allow_until(if is_empty { 0 } else { replica.lease_until() }, self.slept.ns);
    }

    /// Tells the replica about cache hits, so that it renews its lease.
    pub fn poll_hits(&mut self, endpoint: &mut Endpoint, replica: &mut Replica<impl StateMachine>, now: u64) {
        if replica.config().kernel_answers
            && endpoint.answers().is_some_and(|mut answers| answers.were_given())
        {
            self.asked_at = now;
            replica.on_repeated();
        }
    }
}

/// A clock that counts on while a machine sleeps runs ahead of one that does not by more than this only if it slept.
const JITTER_NS: u64 = 5_000_000;

/// How long this machine has slept.
#[derive(Debug, Default)]
pub(super) struct Slept {
    ns: u64,
}

impl Slept {
    /// Whether it slept since the last look.
    pub fn has_grown(&mut self, ns: u64) -> bool {
        let grown = ns > self.ns + JITTER_NS;
        self.ns = if grown { ns } else { self.ns.min(ns) };
        grown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleep_is_noticed_once() {
        const MS: u64 = 1_000_000;
        let mut slept = Slept::default();
        let looks = [7000 * MS, 7003 * MS, 7000 * MS, 7004 * MS, 7200 * MS, 7200 * MS];
        assert_eq!(looks.map(|ns| slept.has_grown(ns)), [true, false, false, false, true, false]);
    }
}
