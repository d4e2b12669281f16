//! Normal operation: proposing, draining, slow-path appends, syncing and committing.

use super::acknowledge_log;
use crate::bounds::{Bounds, Durability};
use crate::kernel;
use crate::network::{LogMessage, LogMessageKind, Prepare};
use crate::planted_bugs::Bug;
use crate::state::{Commit, GateState, Id, Op, State, Status, Value};

pub fn leads(state: &State, at: Id) -> bool {
    let replica = state.at(at);
    replica.process.status == Status::Normal && replica.kernel.gate.state == GateState::Lead
}

fn follows(state: &State, at: Id) -> bool {
    let replica = state.at(at);
    replica.process.status == Status::Normal && replica.kernel.gate.state == GateState::Follow
}

/// Proposes the next op at the leader. This also models the no-op (barrier) that a new leader proposes.
pub fn propose(bounds: &Bounds, state: &mut State, at: Id) {
    let process = state.at(at).process;
    let op = process.log.last_op() + 1;
    if !leads(state, at) || op > bounds.ops {
        return;
    }
    let (view, leader_epoch) = (process.view, process.leader_epoch);
    let value = Value { op, view, incarnation: process.incarnation };
    state.at_mut(at).process.log.append(value);
    state.network.send_prepare(Prepare { from: at, view, leader_epoch, op, value });
    if bounds.state_transfer {
        let log = state.at(at).process.log;
        state.network.send_log(LogMessage { kind: LogMessageKind::NewState, view, leader_epoch, log });
    }
}

/// Handles a Prepare that the kernel passed to user space (U8). The process freezes the kernel's fast path,
/// drains the kernel log, appends the op and reopens the fast path, so that the log has one writer at a time.
pub fn slow_append(bounds: &Bounds, state: &mut State, at: Id, prepare: Prepare) -> bool {
    let process = &state.at(at).process;
    let from_leader = (prepare.from, prepare.view) == (state.leader(process.view), process.view);
    if !follows(state, at) || !from_leader || !kernel::may_open(bounds, &state.at(at).kernel) {
        return false;
    }
    if bounds.bug != Some(Bug::A5AppendWithoutFreeze) {
        kernel::freeze(&mut state.at_mut(at).kernel);
        kernel::drain(bounds, state, at);
    }
    let log = &mut state.at_mut(at).process.log;
    if prepare.op != log.last_op() + 1 {
        return false;
    }
    log.append(prepare.value);
    if bounds.bug != Some(Bug::A5AppendWithoutFreeze) {
        kernel::open(bounds, state, at, GateState::Follow);
    }
    if bounds.durability == Durability::Memory {
        acknowledge_log(state, at);
    }
    true
}

/// Drains, syncs and acks the log, in `disk` mode.
pub fn sync(bounds: &Bounds, state: &mut State, at: Id) {
    if state.at(at).process.status != Status::Normal {
        return;
    }
    kernel::drain(bounds, state, at);
    let replica = state.at_mut(at);
    replica.disk.log = replica.process.log;
    acknowledge_log(state, at);
}

/// Commits every op that has a quorum of acks (L4). This runs at the end of each step, instead of as a step
/// of its own. No message in the model depends on a commit, so a leader that commits later could not commit
/// anything different.
pub fn commit(bounds: &Bounds, state: &mut State) {
    for leader in state.ids() {
        if !leads(state, leader) {
            continue;
        }
        let replica = *state.at(leader);
        let (view, leader_epoch) = (replica.process.view, replica.process.leader_epoch);
        let log = replica.process.log;
        for (op, value) in (1..).zip(log.iter()) {
            let counts_itself = bounds.durability == Durability::Memory || replica.disk.log.last_op() >= op;
            let acks = usize::from(counts_itself) + count_acks(bounds, state, leader, op);
            let threshold = if bounds.bug == Some(Bug::A6OneAckCommits) { 2 } else { state.quorum() };
            let commit = Commit { op, value, view, leader_epoch };
            if acks >= threshold
                && let Err(index) = state.committed.binary_search(&commit)
            {
                state.committed.insert(index, commit);
            }
        }
    }
}

/// L2: counts the distinct peers with a valid ack for `op`.
fn count_acks(bounds: &Bounds, state: &State, leader: Id, op: Op) -> usize {
    let process = &state.at(leader).process;
    let mut voters: Vec<Id> = state
        .network
        .acks()
        .iter()
        .filter(|ack| (ack.view, ack.leader_epoch) == (process.view, process.leader_epoch) && ack.op >= op)
        .filter(|ack| ack.from != leader && ack.incarnation >= state.fence(leader, ack.from))
        .filter(|ack| bounds.bug == Some(Bug::A7SourceUnchecked) || (ack.genuine && ack.from < state.size()))
        .map(|ack| ack.from)
        .collect();
    voters.dedup();
    voters.len()
}
