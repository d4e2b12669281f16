//! The test oracle that tracks which writes must survive.

use std::collections::{BTreeMap, BTreeSet};

use super::writes::Write;
use crate::simulate::{Checked, Violation};

#[derive(Default)]
pub(crate) struct Oracle {
    /// The writes that must survive, with the time of their acknowledgement and their op.
    required: BTreeMap<Write, (u64, u64)>,
    recovered_at: Option<u64>,
    /// The operator has made a mistake that, according to the manual, members cannot detect. Until the next
    /// repair, their logs may diverge.
    pub may_fork: bool,
    /// The time and the op of every acknowledged write.
    acks: BTreeMap<Write, (u64, u64)>,
    pub last_ack_at: u64,
    /// The writes that must survive a recovery too, because the client has waited for them and no disk was lost since.
    pub synced: BTreeSet<Write>,
}

impl Oracle {
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acks.len() as u64
    }

    /// Returns the last time at which the group may have given up or revived ops.
    pub(crate) fn uncertain_until(&self, now: u64) -> u64 {
        if self.may_fork { now } else { self.recovered_at.unwrap_or(0) }
    }

    /// Records that a leader has acknowledged a write. Returns false if this is the reply to a retry.
    pub(crate) fn on_acknowledged(&mut self, now: u64, write: Write, op: u64) -> bool {
        let is_first = !self.acks.contains_key(&write);
        if is_first {
            self.acks.insert(write, (now, op));
            self.required.insert(write, (now, op));
            self.last_ack_at = now;
        }
        is_first
    }

    /// Returns a write that was acknowledged before the time `before`, and is not in `state`, with that time and its op.
    pub(crate) fn missing(&self, before: u64, state: &[Write]) -> Option<(&Write, &(u64, u64))> {
        let mut held = state.to_vec();
        held.sort_unstable();
        let mut earlier = self.required.iter().filter(|(_, (at, _))| *at < before && !self.may_fork);
        earlier.rfind(|(write, _)| held.binary_search(write).is_err())
    }

    /// C15, C16: a leader that acknowledges a write holds every write that was acknowledged before this one was sent.
    pub(crate) fn check_leader(&self, leader: usize, write: Write, state: &[Write]) -> Checked {
        let Some((lost, (at, op))) = self.missing(write, state) else { return Ok(()) };
        let checker = if self.recovered_at.is_some_and(|since| *lost > since) { "C16" } else { "C15" };
        let detail = format!(
            "serves {} writes, without op {op}, which was acknowledged at {} ms",
            state.len(),
            at / 1_000_000
        );
        Err(Violation::new(checker, leader, detail))
    }

    /// Records a recovery. It must keep the writes acknowledged before `complete_until`, and the writes
    /// `held` by the members that take part in it.
    pub(crate) fn on_recovery(&mut self, now: u64, complete_until: u64, held: &BTreeSet<Write>) {
        self.recovered_at = Some(now);
        self.required.retain(|write, (at, _)| {
            *at < complete_until || held.contains(write) || self.synced.contains(write)
        });
    }

    /// Records that a caller's `sync` has covered this write.
    pub(crate) fn on_synced(&mut self, write: Write) {
        self.required.extend(self.acks.get(&write).map(|ack| (write, *ack)));
        self.synced.insert(write);
    }

    /// Stops requiring any write that is not in `writes`.
    pub(crate) fn keep_only(&mut self, writes: &BTreeSet<Write>) {
        self.required.retain(|write, _| writes.contains(write));
    }
}

/// C19: whatever the operator does, a member that serves still holds the writes that it knew to be committed.
pub(crate) fn check_retained(member: usize, known: &[Write], state: &[Write]) -> Checked {
    if state.starts_with(known) {
        return Ok(());
    }
    let kept = known.iter().zip(state).take_while(|(a, b)| a == b).count();
    Err(Violation::new(
        "C19",
        member,
        format!("had applied {} writes, and serves with only {kept} of them", known.len()),
    ))
}
