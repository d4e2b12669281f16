//! The invariants C1 to C8 of `paper-notes/rules.md`, and reachability properties that show that the search is not vacuous.

use stateright::Property;

use crate::bounds::Bounds;
use crate::network::{Ack, Vote};
use crate::specification::Specification;
use crate::state::{GateState, Kernel, Log, Op, Replica, State, Status, Value, View};

pub const C1: &str = "C1 one value per committed op";
pub const C1_KEPT: &str = "C1 committed ops are never lost";
pub const C2: &str = "C2 a replica holds the ops that it acked";
pub const C3: &str = "C3 a vote includes all acked ops";
pub const C4: &str = "C4 a quorum acked each committed op";
pub const C5: &str = "C5 one leader commits in a view";
pub const C6: &str = "C6 logs have no holes";
pub const C8: &str = "C8 a drain yields all acked ops";

pub const LATER_COMMIT: &str = "something is committed in the last view";
pub const INHERITED: &str = "an inherited op is committed";
pub const APPEND_INTERRUPTED: &str = "a freeze cuts off an append";
pub const ACK_AFTER_RESTART: &str = "a replica that crashed acks again";

/// Returns the properties that apply within `bounds`.
pub fn all(bounds: &Bounds) -> Vec<Property<Specification>> {
    let mut all = vec![
        Property::always(C1, |_, state| one_value_per_committed_op(state)),
        Property::always(C1_KEPT, |_, state| committed_is_kept(state)),
        Property::always(C2, |model: &Specification, state| acked_is_held(state, model.bounds.is_disk())),
        Property::always(C3, |_, state| acked_is_in_the_vote(state)),
        Property::always(C4, |_, state| committed_has_a_quorum(state)),
        Property::always(C5, |_, state| one_leader_commits_in_a_view(state)),
        Property::always(C6, |_, state| logs_have_no_holes(state)),
        Property::always(C8, |_, state| acked_is_in_the_drain(state)),
        Property::sometimes(LATER_COMMIT, |model: &Specification, state: &State| {
            state.committed.iter().any(|commit| commit.view + 1 == model.bounds.views)
        }),
        Property::sometimes(INHERITED, |_, state: &State| {
            state.committed.iter().any(|commit| commit.view > commit.value.view)
        }),
    ];
    if bounds.cpus > 0 {
        all.push(Property::sometimes(APPEND_INTERRUPTED, |_, state: &State| {
            let frozen = |kernel: &Kernel| kernel.gate.state == GateState::Frozen && kernel.gate.busy;
            state.replicas.iter().any(|replica| frozen(&replica.kernel))
        }));
    }
    if bounds.restarts > 0 {
        all.push(Property::sometimes(ACK_AFTER_RESTART, |_, state: &State| {
            state.network.acks().iter().any(|ack| ack.incarnation > 1)
        }));
    }
    all
}

fn one_value_per_committed_op(state: &State) -> bool {
    let values = |op: Op| state.committed.iter().filter(move |c| c.op == op).map(|commit| commit.value);
    state.committed.iter().all(|commit| values(commit.op).all(|value| value == commit.value))
}

/// Every leader of a later view has each committed op, and no replica in the same view has a different value.
fn committed_is_kept(state: &State) -> bool {
    let keeps = |replica: &Replica| {
        let normal = replica.process.status == Status::Normal;
        let leads = replica.kernel.gate.state == GateState::Lead;
        state.committed.iter().all(|commit| {
            let value = replica.process.log.get(commit.op);
            let holds = value == Some(commit.value);
            let later = normal && leads && replica.process.view > commit.view;
            let same = normal && replica.process.view == commit.view;
            (!later || holds) && (!same || holds || value.is_none())
        })
    };
    state.replicas.iter().all(keeps)
}

/// A replica holds the ops that it acked, as long as its view and incarnation are unchanged.
fn acked_is_held(state: &State, disk: bool) -> bool {
    genuine_acks(state).all(|ack| {
        let replica = state.at(ack.from);
        let is_current = replica.process.status == Status::Normal
            && (replica.process.view, replica.process.incarnation) == (ack.view, ack.incarnation);
        let held = |op| if disk { replica.disk.log.get(op) } else { held(replica, op) };
        !is_current || (1..=ack.op).all(|op| held(op) == leader_value(state, ack, op))
    })
}

/// A vote contains every op that its sender acked in its last normal view, and the sender acks nothing in any
/// view between that one and the view of the vote. This must also hold for acks sent after the vote.
fn acked_is_in_the_vote(state: &State) -> bool {
    let is_consistent = |ack: &Ack, vote: &Vote| {
        if ack.from != vote.from || ack.view >= vote.view || ack.view < vote.last_normal_view {
            return true;
        }
        let has = |op| vote.log.get(op) == leader_value(state, ack, op);
        ack.view == vote.last_normal_view && (1..=ack.op).all(has)
    };
    state.network.votes().iter().all(|vote| genuine_acks(state).all(|ack| is_consistent(ack, vote)))
}

fn committed_has_a_quorum(state: &State) -> bool {
    state.committed.iter().all(|commit| {
        let acked = |ack: &&Ack| {
            (ack.view, ack.leader_epoch) == (commit.view, commit.leader_epoch)
                && ack.op >= commit.op
                && ack.from != state.leader(commit.view)
        };
        let mut voters: Vec<_> = genuine_acks(state).filter(acked).map(|ack| ack.from).collect();
        voters.dedup();
        voters.len() + 1 >= state.quorum()
    })
}

fn one_leader_commits_in_a_view(state: &State) -> bool {
    let leader_epoch =
        |view: View| state.committed.iter().find(|c| c.view == view).map(|commit| commit.leader_epoch);
    state.committed.iter().all(|commit| leader_epoch(commit.view) == Some(commit.leader_epoch))
}

fn logs_have_no_holes(state: &State) -> bool {
    let is_contiguous = |log: Log| (1..).zip(log.iter()).all(|(op, value)| value.op == op);
    state.replicas.iter().all(|replica| is_contiguous(replica.process.log))
}

/// Once a replica has frozen its fast path and drained the kernel log, its process has every op that it acked
/// in its last normal view.
fn acked_is_in_the_drain(state: &State) -> bool {
    genuine_acks(state).all(|ack| {
        let Replica { kernel, process, .. } = state.at(ack.from);
        let drained = process.status == Status::ViewChange && kernel.gate.state == GateState::Frozen;
        let applies = drained && process.last_normal_view == ack.view;
        !applies || (1..=ack.op).all(|op| process.log.get(op) == leader_value(state, ack, op))
    })
}

fn genuine_acks(state: &State) -> impl Iterator<Item = &Ack> {
    state.network.acks().iter().filter(|ack| ack.genuine)
}

fn leader_value(state: &State, ack: &Ack, op: Op) -> Option<Value> {
    // An ack for an op that was never proposed must match no log.
    const NOTHING: Value = Value { op: 0, view: 0, incarnation: 0 };
    state.network.leader_value_at(ack.view, ack.leader_epoch, op).or(Some(NOTHING))
}

/// Returns a replica's value for `op`, from the process's log or else the kernel's.
fn held(replica: &Replica, op: Op) -> Option<Value> {
    let in_kernel = || replica.kernel.slots.iter().flatten().map(|slot| slot.value).find(|v| v.op == op);
    replica.process.log.get(op).or_else(in_kernel)
}
