//! Keeping right what the kernel answers by itself (L14).

use super::Driver;
use crate::core::Asked;
use crate::machine::{Changes, StateMachine};
use electrode::endpoint::Rests;

/// What the kernel was told last.
#[derive(Debug, Default)]
pub(super) struct Told {
    /// Until when it may answer, and the group's time.
    times: (u64, u64),
    /// Room for what has changed.
    changes: Changes,
    /// When anybody asked last.
    asked_at: u64,
    /// Whether that was a leader's.
    leads: bool,
}

/// Answers are forgotten when nobody has asked anything for so long: keeping them right costs each write a little.
const IDLE_NS: u64 = 10_000_000_000;
/// A follower's kernel tells writers who leads for so long after its process did: that may know better by then.
const REFERS_NS: u64 = 100_000_000;

impl<M: StateMachine> Driver<M> {
    /// Tells the kernel what has changed, before anybody else is told; then what was asked, and until when nobody else can lead.
    pub(super) fn renew_answers(&mut self) {
        let Self { endpoint, replica, slept, told, way, .. } = self;
        if let Some((Asked { by, message }, answer)) = replica.take_referral()
            && let Some(mut answers) = endpoint.answers()
        {
            answers.admit(by);
            answers.keep(&message, &answer, Rests { on: 0, until: None });
            answers.allow_until(way.since + REFERS_NS, slept.ns);
        }
        let times = (replica.lease_until(), replica.service().clock_ms());
        if !replica.config().kernel_answers || times == told.times && !replica.has_news_for_kernel() {
            return;
        }
        told.times = times;
        let Some(mut answers) = endpoint.answers() else { return };
        if !replica.is_leading() {
            // What is told from now on may be told by somebody else, too.
            if std::mem::take(&mut told.leads) {
                answers.allow_until(0, 0);
                answers.clear();
            }
            return replica.watch_changes(false);
        }
        told.leads = true;
        if !answers.is_empty() {
            replica.take_changes(&mut told.changes);
            if told.changes.all || way.since > told.asked_at + IDLE_NS {
                answers.clear();
            }
            told.changes.keys.sort_unstable();
            told.changes.keys.dedup();
            let before = answers.len();
            for key in &told.changes.keys {
                answers.changed(*key, &mut |question, answer| replica.repeat(question, answer));
            }
            replica.on_forgotten(way.since, before - answers.len());
        }
        for Asked { by, message } in replica.take_questions() {
            told.asked_at = way.since;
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
        answers.allow_until(if is_empty { 0 } else { replica.lease_until() }, slept.ns);
    }

    /// Whether the kernel has answered: its lease is to go on.
    pub(super) fn look_for_readers(&mut self) {
        if self.replica.config().kernel_answers
            && self.endpoint.answers().is_some_and(|mut answers| answers.were_given())
        {
            self.told.asked_at = self.way.since;
            self.replica.on_repeated();
        }
    }
}
