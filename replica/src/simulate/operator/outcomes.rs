//! Checks that the members keep what the results of calls promise (C24).

use std::collections::{BTreeMap, BTreeSet};

use electrode::types::View;

use super::writes::{FROM_COPY, Write};
use crate::simulate::{Checked, Violation};

#[derive(Default)]
pub(crate) struct Outcomes {
    /// The last time at which the group may have given up or revived ops. The results of earlier calls promise nothing.
    pub valid_since: u64,
    /// The reads that missed such a write.
    pub given_up_reads: u64,
    /// The client table is so small that a session can be evicted during its own request, which may then be applied twice (W3).
    evicts_sessions: bool,
    /// The index of each write in the state that has applied it last.
    positions: BTreeMap<Write, usize>,
    not_applied: BTreeSet<Write>,
    /// The previous write of the same writer.
    pub predecessors: BTreeMap<Write, Write>,
    /// The only view in which a leader may log a write.
    pub fences: BTreeMap<Write, View>,
    pub with_ticket: BTreeSet<Write>,
    /// The numbers of successful reads after ordered writes, and of successful writes with a ticket.
    pub completed: [u64; 2],
}

fn violation(member: usize, write: Write, what: &str) -> Checked {
    Err(Violation::new("C24", member, format!("write {write} {what}")))
}

impl Outcomes {
    pub(crate) fn new(evicts_sessions: bool) -> Self {
        Self { evicts_sessions, ..Self::default() }
    }

    fn is_binding(&self, write: Write) -> bool {
        write > self.valid_since && write & FROM_COPY == 0
    }

    pub(crate) fn on_not_applied(&mut self, write: Write) -> Checked {
        self.not_applied.insert(write);
        if self.is_binding(write) && self.positions.contains_key(&write) {
            return violation(0, write, "is reported as not applied, but it was");
        }
        Ok(())
    }

    /// Checks a read of a write that had succeeded before.
    pub(crate) fn on_read(&mut self, write: Write, is_found: bool) -> Checked {
        self.completed[0] += 1;
        self.given_up_reads += u64::from(!is_found && write <= self.valid_since);
        if !is_found && self.is_binding(write) {
            return violation(0, write, "has succeeded, but a later read misses it");
        }
        Ok(())
    }

    pub(crate) fn on_logged(&self, leader: usize, view: View, write: Write) -> Checked {
        match self.fences.get(&write) {
            Some(fence) if *fence != view => violation(leader, write, "is logged beyond its fence"),
            _ => Ok(()),
        }
    }

    /// Checks the writes that a member has just applied, which are those in `state` from the index `first`.
    pub(crate) fn on_applied(&mut self, member: usize, state: &[Write], first: usize) -> Checked {
        for (index, &write) in state.iter().enumerate().skip(first) {
            let is_earlier =
                |other| self.positions.get(&other).is_some_and(|at| *at < index && state[*at] == other);
            if is_earlier(write) {
                if !self.evicts_sessions || self.with_ticket.contains(&write) {
                    return violation(member, write, "is applied twice");
                }
                continue;
            }
            if self.is_binding(write) && self.not_applied.contains(&write) {
                return violation(member, write, "is applied, although it was reported as not applied");
            }
            if self.is_binding(write)
                && self.predecessors.get(&write).is_some_and(|other| !is_earlier(*other))
            {
                return violation(member, write, "is applied before its predecessor");
            }
            self.positions.insert(write, index);
        }
        Ok(())
    }
}
